//! Tells a run: as a page, and after a failure also as a short trace.

#![expect(clippy::print_stderr, reason = "a failure tells its steps")]

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::{Action, KeyError};
use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use rpc::error::Cause;
use rpc::failure::Failure;
use test_support::trace::{Kind, Recording};

use crate::judge::{Judge, Report};
use crate::script::{ACCOUNTS, Step};
use crate::store::{BALANCE, State, keys_of};

/// The number of lines of the trace. The page has all.
const LINES_MAX: usize = 32;

/// The number of keys that a line names.
const KEYS_MAX: usize = 5;

/// The words in the lines of requests that a client sends again and again.
const RETRIED: [&str; 4] = ["=> locked by", "=> alive", "=> not the leader", "which is lost"];

pub(crate) struct Narrator {
    script: Vec<Step>,
    lines: Vec<(Duration, String)>,
    recording: Recording,
}

impl Narrator {
    pub(crate) fn new(script: &[Step], recording: Recording) -> Self {
        Narrator { script: script.to_vec(), lines: Vec::new(), recording }
    }

    /// Adds an event. The trace leaves out those of the kind [`Kind::Work`].
    pub(crate) fn say(&mut self, now: Duration, kind: Kind, text: String) {
        if kind != Kind::Work {
            self.lines.push((now, text.clone()));
        }
        self.recording.set_time(now);
        self.recording.text(kind, text);
    }

    /// Shows the records of the accounts that have changed.
    pub(crate) fn draw(&mut self, judge: &Judge) {
        for account in ACCOUNTS {
            let records = judge.records.iter().rev().filter(|(key, ..)| *key == account);
            let lines: Vec<_> =
                records.map(|(key, start_ts, state)| judge.record(key, start_ts, state)).collect();
            self.recording.key(account, lines.join("\n"));
        }
    }

    /// Returns the lines that say something new. A client that waits for a lock repeats the same requests, and takes timestamps
    /// that no other line mentions.
    fn trace(&self) -> Vec<String> {
        let mentions = |ts: &str| {
            let words = self.lines.iter().flat_map(|(_, text)| text.split([' ', ',']));
            words.filter(|word| *word == ts).count()
        };
        let is_idle =
            |text: &str| text.split_once("timestamp => ").is_some_and(|(_, ts)| mentions(ts) == 1);
        let mut seen = BTreeSet::new();
        let lines = self.lines.iter().filter(|(_, text)| {
            let without_number = text.replace(|it: char| it.is_ascii_digit(), "");
            let is_repeated = RETRIED.iter().any(|words| text.contains(words));
            !is_idle(text) && (seen.insert(without_number) || !is_repeated)
        });
        lines.map(|(time, text)| format!("{:>7} ms  {text}", time.as_millis())).collect()
    }
}

impl Drop for Narrator {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        eprintln!("The shortest history found has {} steps:", self.script.len());
        for (number, step) in (1..).zip(&self.script) {
            eprintln!("{number:>4}. {step}");
        }
        let trace = self.trace();
        let skipped = trace.len().saturating_sub(LINES_MAX);
        let omission = if skipped > 0 {
            format!(", and without the first {skipped} lines")
        } else {
            String::new()
        };
        eprintln!("This is what happens, without repeated attempts{omission}:");
        for line in &trace[skipped..] {
            eprintln!("{line}");
        }
    }
}

/// The texts, which need the judge's names for transactions and timestamps.
#[expect(clippy::wildcard_enum_match_arm, reason = "a two-phase commit sends only these")]
impl Judge {
    fn name(&self, start_ts: impl Into<Timestamp>) -> String {
        let start_ts = start_ts.into();
        let found = self.txns.iter().find(|(_, txn)| txn.start_ts == start_ts);
        found.map_or_else(
            || format!("the transaction {}", self.show(start_ts)),
            |(name, _)| name.to_string(),
        )
    }

    fn record(&self, key: &Bytes, start_ts: Timestamp, state: State) -> String {
        let txn = self.txns.values().find(|txn| txn.start_ts == start_ts);
        let Some(value) = txn.and_then(|txn| txn.writes.get(key)).map(|it| it.escape_ascii())
        else {
            return if state == State::RolledBack {
                format!("rollback of {}", self.name(start_ts))
            } else {
                format!("@0: {BALANCE}")
            };
        };
        let name = self.name(start_ts);
        match state {
            State::Locked { .. } => format!("locked by {name}, for {value}"),
            State::Committed(at) => format!("{}: {value}, by {name}", self.show(at)),
            State::RolledBack | State::Nothing => format!("rollback of {name}"),
        }
    }

    pub(crate) fn describe_request(&self, request: &AnyRequest) -> String {
        let keys = keys_of(request);
        let keys = match keys.len() {
            0 => "a whole region".to_owned(),
            1..=KEYS_MAX => {
                keys.iter().map(|key| key.escape_ascii().to_string()).collect::<Vec<_>>().join(", ")
            }
            count => format!("{count} keys from {} on", keys[0].escape_ascii()),
        };
        match request {
            AnyRequest::Get(it) => format!("get {keys} at {}", self.show(it.version.into())),
            AnyRequest::Prewrite(_) => format!("prewrite {keys}"),
            AnyRequest::Commit(it) => {
                format!("commit {keys} at {}", self.show(it.commit_version.into()))
            }
            AnyRequest::BatchRollback(_) => format!("roll back {keys}"),
            AnyRequest::CheckTxnStatus(it) => {
                format!("check the status of {} at {keys}", self.name(it.lock_ts))
            }
            AnyRequest::ResolveLock(it) => {
                let outcome = Timestamp::non_zero(it.commit_version);
                let outcome = outcome.map_or("rolled back".to_owned(), |at| {
                    format!("committed at {}", self.show(at))
                });
                format!("resolve {keys} for {}, as {outcome}", self.name(it.start_version))
            }
            AnyRequest::TxnHeartBeat(_) => format!("extend the lock of {keys}"),
            other => format!("{other:?}"),
        }
    }

    pub(crate) fn describe_response(&self, response: &Result<AnyResponse, Failure>) -> String {
        let response = match response {
            Ok(response) => response,
            Err(failure) => return failure.to_string(),
        };
        let (error, success) = match response {
            AnyResponse::Get(it) => {
                (it.error.as_deref(), it.value[..it.value.len().min(8)].escape_ascii().to_string())
            }
            AnyResponse::Prewrite(it) => (it.errors.first(), "done".to_owned()),
            AnyResponse::Commit(it) => (it.error.as_deref(), "done".to_owned()),
            AnyResponse::BatchRollback(it) => (it.error.as_deref(), "done".to_owned()),
            AnyResponse::ResolveLock(it) => (it.error.as_deref(), "done".to_owned()),
            AnyResponse::TxnHeartBeat(it) => (it.error.as_deref(), "done".to_owned()),
            AnyResponse::CheckTxnStatus(it) => {
                let status = match it.action() {
                    Action::MinCommitTsPushed => "pushed beyond the reader".to_owned(),
                    Action::TtlExpireRollback => "expired, and now rolled back".to_owned(),
                    Action::LockNotExistRollback => "never locked, and now rolled back".to_owned(),
                    _ if it.lock_ttl > 0 => "alive".to_owned(),
                    _ if it.commit_version > 0 => {
                        format!("committed at {}", self.show(it.commit_version.into()))
                    }
                    _ => "rolled back".to_owned(),
                };
                (it.error.as_deref(), status)
            }
            other => (None, format!("{other:?}")),
        };
        error.map_or(success, |error| self.describe_error(error))
    }

    fn describe_error(&self, error: &KeyError) -> String {
        if let Some(lock) = &error.locked {
            format!("locked by {}", self.name(lock.lock_version))
        } else if let Some(conflict) = &error.conflict {
            format!(
                "conflict with the record of {} at {}",
                conflict.key.escape_ascii(),
                self.show(conflict.conflict_ts.into())
            )
        } else if error.commit_ts_expired.is_some() {
            "too early, because a reader has pushed it".to_owned()
        } else if error.txn_not_found.is_some() {
            "not locked yet".to_owned()
        } else if error.primary_mismatch.is_some() {
            "this is not its primary key".to_owned()
        } else if error.abort.is_empty() {
            "its lock is gone".to_owned()
        } else {
            format!("aborted: {}", error.abort)
        }
    }

    pub(crate) fn describe_report(&self, report: &Report) -> String {
        match &report.result {
            Ok(None) => "done".to_owned(),
            Ok(Some(at)) => format!("committed at {}", self.show(*at)),
            Err(Cause::Undetermined) => "the outcome is unknown".to_owned(),
            // These have long timestamps.
            Err(Cause::Conflict(_)) => "failed, because of a conflict".to_owned(),
            Err(Cause::Locked { .. }) => "failed, because of a lock".to_owned(),
            Err(Cause::RolledBack(_)) => "failed, because it was rolled back".to_owned(),
            Err(cause) => format!("failed: {cause}"),
        }
    }
}
