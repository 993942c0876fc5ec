//! Golden scripts of transactions.
//!
//! A script in `testscripts/` contains blocks of commands, each followed by `---` and the expected
//! output. Its first line says what it shows. `UPDATE_GOLDENFILES=1` writes the new output; review
//! the difference like code.
//!
//! The name of a client precedes its commands. Timestamps are numbers, or milliseconds (`20ms`) if
//! the time to live matters. A script never uses two timestamps of the same millisecond.
//!
//! | command | what it does |
//! |---|---|
//! | `ann: begin 10` | starts a transaction; the buffered changes of the last one are lost, as if the client had failed |
//! | `ann: put a=1 b=2`, `ann: delete a`, `ann: lock a` | buffers changes; the first key is the primary key |
//! | `ann: get a b`, `ann: scan a limit=3` | reads at the start timestamp |
//! | `ann: prewrite ttl=5`, `ann: prewrite b` | locks all buffered keys, or only these |
//! | `ann: commit 12`, `ann: commit 12 b` | commits all keys, or only these |
//! | `ann: rollback`, `ann: rollback b` | rolls back all keys, or only these |
//! | `get a at=12`, `scan a limit=3 at=12 reverse` | a read without a transaction |
//! | `check a start=10 now=30ms` | returns the status of the transaction with this primary key and start timestamp |
//! | `resolve 10 commit=12`, `resolve 10` | commits the locks of a transaction, or rolls them back |
//! | `settle a` | resolves the lock on `a` like a reader: checks the primary key, and then resolves |
//! | `locks 20`, `safe-point 20`, `collect 20` | returns old locks, raises the safe point, and collects garbage |
//! | `dump` | prints all records |
//! | `hits "a mark"` | prints how often a coverage mark was reached |

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use engine::Cf;
use goldenscript::{ArgumentConsumer, Command, Context as ScriptContext, Runner};
use proto::Timestamp;
use proto::kvrpcpb::Context;
use util::mark;

use super::fixture::{Recorder, course_limits, wait};
use crate::mvcc::{Direction, Lock, Row, Write, decode_user_key, split_key};
use crate::txn::{
    CheckStatus, Commit, Get, Mutation, Prewrite, ResolveLock, Rollback, Scan, ScanLocks, TxnStatus,
};
use crate::{Abort, Error as StorageError, KeyError, Kv, Retryable};

type Output = Result<String, Box<dyn Error>>;

#[test]
fn percolator() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("testscripts");
    let count = test_support::scripts::run_all(&directory, Script::new);
    assert!(count >= 20, "only {count} scripts were found");
}

struct Script {
    kv: Kv,
    storage: Arc<Recorder>,
    clients: BTreeMap<String, Client>,
}

/// The transaction of a client.
#[derive(Clone, Default)]
struct Client {
    start_ts: u64,
    buffer: Vec<Mutation>,
}

impl Client {
    fn primary(&self) -> Result<Bytes, Box<dyn Error>> {
        Ok(self.buffer.first().ok_or("nothing is buffered")?.key().clone())
    }

    /// Returns the keys of the arguments, or all buffered keys.
    fn keys(&self, args: &mut ArgumentConsumer<'_>) -> Vec<Bytes> {
        let named: Vec<Bytes> = std::iter::from_fn(|| args.next_pos()).map(text).collect();
        if named.is_empty() {
            return self.buffer.iter().map(|mutation| mutation.key().clone()).collect();
        }
        named
    }
}

impl Script {
    fn new() -> Self {
        let storage = Recorder::new();
        let kv = Kv::new(Arc::clone(&storage) as _, course_limits());
        Script { kv, storage, clients: BTreeMap::new() }
    }
}

impl Runner for Script {
    type Command = Command;

    fn start_script(&mut self) -> Result<(), Box<dyn Error>> {
        mark::reset();
        Ok(())
    }

    fn run(&mut self, command: &Command, context: &ScriptContext) -> Output {
        let mut args = command.consume_args();
        let output = match &context.prefix {
            Some(client) => self.act(client, &command.name, &mut args)?,
            None => self.serve(&command.name, &mut args)?,
        };
        args.reject_next()?;
        Ok(output)
    }
}

/// Commands of a client.
impl Script {
    fn act(&mut self, name: &str, verb: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        let client = self.clients.entry(name.to_owned()).or_default();
        match verb {
            "begin" => {
                let start_ts = timestamp(args.next_pos().ok_or("when?")?)?;
                *client = Client { start_ts, buffer: Vec::new() };
            }
            "put" => {
                while let Some((key, value)) = args.next_key() {
                    client.buffer.push(Mutation::Put(text(key), text(value)));
                }
            }
            "delete" | "lock" => {
                while let Some(key) = args.next_pos().map(text) {
                    let is_delete = verb == "delete";
                    let mutation =
                        if is_delete { Mutation::Delete(key) } else { Mutation::Lock(key) };
                    client.buffer.push(mutation);
                }
            }
            _ => return self.request(&self.clients[name].clone(), verb, args),
        }
        Ok(String::new())
    }

    fn request(&self, client: &Client, verb: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        let start_ts = client.start_ts;
        let region = Context::default();
        match verb {
            "get" => {
                let mut output = String::new();
                while let Some(key) = args.next_pos() {
                    output += &self.get(key, start_ts);
                }
                Ok(output)
            }
            "scan" => self.scan(args, start_ts),
            "prewrite" => {
                let ttl = args.take_key("ttl").map_or(Ok(0), str::parse)?;
                let primary = client.primary()?;
                let keys = client.keys(args);
                let named = client.buffer.iter().filter(|mutation| keys.contains(mutation.key()));
                let mutations = named.cloned().collect();
                let prewrite = Prewrite {
                    mutations,
                    primary,
                    start_ts: start_ts.into(),
                    ttl,
                    ..Default::default()
                };
                let rejected = match wait(self.kv.run(&region, prewrite)) {
                    Ok(prewritten) => prewritten.into_errors(),
                    Err(error) => return Ok(rejection(&error)),
                };
                if rejected.is_empty() {
                    return Ok("locked\n".to_owned());
                }
                let mut output = String::new();
                for error in &rejected {
                    writeln!(output, "rejected: {}", key_error(error))?;
                }
                Ok(output)
            }
            "commit" => {
                let commit_ts = timestamp(args.next_pos().ok_or("when?")?)?;
                let commit = Commit {
                    keys: client.keys(args),
                    start_ts: start_ts.into(),
                    commit_ts: commit_ts.into(),
                };
                Ok(done("committed", wait(self.kv.run(&region, commit))))
            }
            "rollback" => {
                let rollback = Rollback { keys: client.keys(args), start_ts: start_ts.into() };
                Ok(done("rolled back", wait(self.kv.rollback(&region, rollback))))
            }
            _ => Err(format!("no command {verb} of a client").into()),
        }
    }
}

/// Other commands.
impl Script {
    fn serve(&self, verb: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        match verb {
            "get" => {
                let at = at(args)?;
                Ok(self.get(args.next_pos().ok_or("which key?")?, at))
            }
            "scan" => {
                let at = at(args)?;
                self.scan(args, at)
            }
            "check" => {
                let lock_ts = timestamp(args.take_key("start").ok_or("which start?")?)?;
                let current_ts = timestamp(args.take_key("now").ok_or("what time is it?")?)?;
                let primary = text(args.next_pos().ok_or("which key?")?);
                match self.check(primary, lock_ts, current_ts) {
                    Ok(status) => Ok(format!("{}\n", status_text(&status))),
                    Err(error) => Ok(rejection(&error)),
                }
            }
            "resolve" => {
                let commit_ts = args.take_key("commit").map(timestamp).transpose()?;
                let start_ts = timestamp(args.next_pos().ok_or("which transaction?")?)?;
                Ok(self.resolve(start_ts, commit_ts))
            }
            "settle" => {
                let now = args.take_key("now").map_or(Ok(0), timestamp)?;
                self.settle(args.next_pos().ok_or("which key?")?, now)
            }
            "locks" | "safe-point" | "collect" => self.collect(verb, args),
            "dump" => Ok(self.dump()),
            "hits" => Ok(format!("{}\n", mark::hits(args.next_pos().ok_or("which mark?")?))),
            _ => Err(format!("no command {verb}").into()),
        }
    }

    fn get(&self, key: &str, version: u64) -> String {
        match wait(self.kv.read(&Context::default(), Get::new(text(key), version.into()))) {
            Ok(None) => format!("{key}: none\n"),
            Ok(Some(value)) => format!("{key} = {}\n", show(&value)),
            Err(error) => rejection(&error),
        }
    }

    fn scan(&self, args: &mut ArgumentConsumer<'_>, version: u64) -> Output {
        let limit = args.take_key("limit").map_or(Ok(100), str::parse)?;
        let start = text(args.next_pos().unwrap_or_default());
        let direction = match args.next_pos() {
            Some("reverse") => Direction::Reverse,
            Some(_) | None => Direction::Forward,
        };
        let scan = Scan { start, limit, version: version.into(), direction, ..Default::default() };
        match wait(self.kv.read(&Context::default(), scan)) {
            Ok(rows) => Ok(rows.iter().map(row_text).collect()),
            Err(error) => Ok(rejection(&error)),
        }
    }

    fn check(&self, primary: Bytes, lock_ts: u64, current_ts: u64) -> crate::Result<TxnStatus> {
        let check = CheckStatus {
            primary,
            lock_ts: lock_ts.into(),
            current_ts: current_ts.into(),
            ..Default::default()
        };
        wait(self.kv.run(&Context::default(), check))
    }

    fn resolve(&self, start_ts: u64, commit_ts: Option<u64>) -> String {
        let resolve = ResolveLock::new(start_ts.into(), commit_ts.map(Timestamp::new));
        done("resolved", wait(self.kv.resolve_lock(&Context::default(), resolve)))
    }

    fn settle(&self, key: &str, now: u64) -> Output {
        let locks = self.storage.rows(Cf::Lock);
        let Some((_, record)) = locks.iter().find(|(locked, _)| locked == key) else {
            return Ok(format!("{key} is not locked\n"));
        };
        let lock = Lock::parse(record)?;
        let status = self.check(lock.primary.clone(), lock.ts.get(), now)?;
        let mut output = format!("{}: {}\n", show(&lock.primary), status_text(&status));
        output += &match status {
            TxnStatus::Alive(_) | TxnStatus::Abandoned { .. } => "wait\n".to_owned(),
            TxnStatus::Committed { commit_ts } => {
                self.resolve(lock.ts.get(), Some(commit_ts.get()))
            }
            TxnStatus::RolledBack | TxnStatus::Expired | TxnStatus::NeverSeen => {
                self.resolve(lock.ts.get(), None)
            }
        };
        Ok(output)
    }

    fn collect(&self, verb: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        let region = Context::default();
        let ts = timestamp(args.next_pos().ok_or("up to when?")?)?;
        match verb {
            "locks" => {
                let scan = ScanLocks {
                    start: Bytes::new(),
                    end: Bytes::new(),
                    max_ts: ts.into(),
                    limit: 100,
                };
                let found = wait(self.kv.read(&region, scan))?;
                let rows = found.locks.into_iter().map(|locked| row_text(&Row::Locked(locked)));
                Ok(rows.collect())
            }
            "safe-point" => {
                Ok(format!("{}\n", term_epoch(wait(self.kv.raise_safe_point(ts.into()))?.get())))
            }
            _ => match wait(self.kv.collect_garbage(&region, ts.into())) {
                Ok(removed) => Ok(format!("{removed} records\n")),
                Err(error) => Ok(rejection(&error)),
            },
        }
    }

    fn dump(&self) -> String {
        let mut output = String::new();
        for (key, record) in self.storage.rows(Cf::Lock) {
            let lock = Lock::parse(&record).unwrap();
            let kind = lock.kind;
            let ts = term_epoch(lock.ts.get());
            let primary = show(&lock.primary);
            let key = show(&key);
            writeln!(
                output,
                "lock    {key} = {kind:?} start={ts} primary={primary} ttl={}",
                lock.ttl
            )
            .unwrap();
        }
        for (key, record) in self.storage.rows(Cf::Write) {
            let Write { kind, start_ts } = Write::parse(&record).unwrap();
            writeln!(
                output,
                "write   {} = {kind:?} start={}",
                version(&key),
                term_epoch(start_ts.get())
            )
            .unwrap();
        }
        for (key, value) in self.storage.rows(Cf::Default) {
            writeln!(output, "default {} = {}", version(&key), show(&value)).unwrap();
        }
        output
    }
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn show(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn version(key: &[u8]) -> String {
    let user_key = decode_user_key(key).unwrap();
    format!("{}@{}", show(&user_key), term_epoch(split_key(key).unwrap().1.get()))
}

fn at(args: &mut ArgumentConsumer<'_>) -> Result<u64, Box<dyn Error>> {
    args.take_key("at").map_or(Ok(u64::MAX), timestamp)
}

fn timestamp(text: &str) -> Result<u64, Box<dyn Error>> {
    match text.strip_suffix("ms") {
        Some(ms) => Ok(ms.parse::<u64>()? * Timestamp::PER_MS),
        None if text == "max" => Ok(u64::MAX),
        None => Ok(text.parse()?),
    }
}

fn term_epoch(ts: u64) -> String {
    if ts >= Timestamp::PER_MS { format!("{}ms", ts / Timestamp::PER_MS) } else { ts.to_string() }
}

fn row_text(row: &Row) -> String {
    match row {
        Row::Value { key, value } => format!("{} = {}\n", show(key), show(value)),
        Row::Locked(locked) => format!("{}\n", key_error(&KeyError::Locked(locked.clone()))),
    }
}

fn status_text(status: &TxnStatus) -> String {
    match status {
        TxnStatus::Alive(lock) => format!("alive, time to live {} ms", lock.ttl()),
        TxnStatus::Abandoned { .. } => "abandoned".to_owned(),
        TxnStatus::Committed { commit_ts } => {
            format!("committed at {}", term_epoch((*commit_ts).get()))
        }
        TxnStatus::RolledBack => "was rolled back".to_owned(),
        TxnStatus::Expired => "expired, rolled back now".to_owned(),
        TxnStatus::NeverSeen => "never seen, rolled back now".to_owned(),
    }
}

fn done(what: &str, result: crate::Result<()>) -> String {
    match result {
        Ok(()) => format!("{what}\n"),
        Err(error) => rejection(&error),
    }
}

/// Returns the text of an error for a client. Other errors fail the script.
fn rejection(error: &StorageError) -> String {
    match error.as_key_error() {
        Some(KeyError::Locked(locked)) => row_text(&Row::Locked(locked.clone())),
        Some(error) => format!("rejected: {}\n", key_error(error)),
        None => format!("rejected: {error}\n"),
    }
}

fn key_error(error: &KeyError) -> String {
    match error {
        KeyError::Locked(locked) => {
            let key = show(&locked.key);
            let primary = show(&locked.lock.primary);
            format!("{key} is locked by {}, primary {primary}", term_epoch(locked.lock.ts.get()))
        }
        KeyError::Conflict(conflict) => {
            let at = term_epoch(conflict.conflict_ts.get());
            format!("conflict on {} at {at}", show(&conflict.key))
        }
        KeyError::AlreadyExists { .. }
        | KeyError::CommitTsExpired { .. }
        | KeyError::AssertionFailed(_)
        | KeyError::Deadlock { .. }
        | KeyError::PessimisticallyLocked(_)
        | KeyError::PrimaryMismatch(_)
        | KeyError::TxnNotFound { .. }
        | KeyError::Retryable(
            Retryable::LockNotFound { .. } | Retryable::PessimisticLockNotFound { .. },
        )
        | KeyError::Abort(Abort::Prewritten { .. }) => error.to_string(),
        KeyError::Retryable(Retryable::RolledBack { .. }) => "it was rolled back".to_owned(),
        KeyError::Retryable(Retryable::LockLost { holder_ts, .. }) => {
            format!("its lock is lost, {} holds the key", term_epoch((*holder_ts).get()))
        }
        KeyError::Abort(Abort::Committed { commit_ts, .. }) => {
            format!("it is committed at {}", term_epoch((*commit_ts).get()))
        }
        KeyError::Abort(Abort::BelowSafePoint { ts, safe_point }) => {
            format!(
                "{} is below the safe point {}",
                term_epoch((*ts).get()),
                term_epoch((*safe_point).get())
            )
        }
        KeyError::Abort(Abort::TimestampTaken { ts, start_ts }) => {
            format!(
                "{} is taken by the transaction of {}",
                term_epoch((*ts).get()),
                term_epoch((*start_ts).get())
            )
        }
    }
}
