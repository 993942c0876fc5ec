//! The rules of a coordinator. The judge sees the requests, the records in the store, and what the applications are told.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use proto::Timestamp;
use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use rpc::error::Cause;
use rpc::failure::Failure;
use rpc::locks::phase::BATCH_BYTES;
use test_support::property::{Property, Verdict};

use crate::script::{ACCOUNTS, Name, Step};
use crate::store::{BALANCE, OPENED_AT, Records, State, keys_of};

/// The shortest time to live of a lock.
pub(crate) const LOCK_TTL_MS: u64 = 3000;

/// A client keeps trying for 20 seconds. So it must get through faults that cost less than this together.
const PATIENCE_MS: u64 = 15_000;

/// A client that backs off sends far fewer requests in a second, and one that does not sends 500.
const REQUESTS_PER_SECOND_MAX: usize = 200;

const fn rule(name: &'static str) -> Property {
    Property { name, source: "lesson 4D" }
}

static ALL_LOCKED: Property = rule("the primary key is committed only after all keys are locked");
static ATOMIC: Property =
    rule("all keys of a transaction are committed at one timestamp, or none is");
static PRIMARY_DECIDES: Property = rule("only the primary key decides what becomes of another key");
static ALIVE: Property =
    rule("other clients roll a transaction back only after its lock has expired");
static SNAPSHOT: Property = rule("a transaction reads exactly what was committed before its start");
static TRUTH: Property = rule("a client tells its application the truth");
static DOUBT: Property =
    rule("a client says that the outcome is unknown only if it cannot know it");
static PROMPT: Property = rule("a commit returns at its commit point");
static PROGRESS: Property = rule("a transaction fails only for a reason");
static ENDS: Property = rule("every transaction ends");
static TIDY: Property = rule("a client that can reach the stores leaves no lock behind");
static RESOLVED: Property = rule("a reader resolves the locks that a transaction has left behind");
static BACKOFF: Property = rule("a client pauses before it tries again");
static ONCE: Property = rule("a key whose prewrite has succeeded is not sent again");
static YIELDS: Property = rule("a writer does not wait for the lock of a younger transaction");
static SIZE: Property = rule("a request with several keys has at most BATCH_BYTES");

/// What a client has returned to its application.
#[derive(Clone, Debug)]
pub struct Report {
    /// The commit timestamp, if the transaction has written something.
    pub result: Result<Option<Timestamp>, Cause>,
    /// The simulated time.
    pub at: Duration,
}

/// A client with its transaction.
#[derive(Default)]
pub(crate) struct Txn {
    pub(crate) start_ts: Timestamp,
    reads: Vec<(Bytes, Bytes)>,
    pub(crate) writes: BTreeMap<Bytes, Bytes>,
    pub(crate) report: Option<Report>,
    /// The number of keys in each of its prewrites.
    pub(crate) prewrites: Vec<usize>,
    /// The number of its requests that resolve other transactions' locks.
    pub(crate) resolves: usize,
    /// The number of its requests that roll its own locks back.
    pub(crate) rollbacks: usize,
    /// The number of its locks that were left when all clients had ended.
    pub(crate) locks_left: usize,
    /// Whether the store has aborted one of its requests.
    pub(crate) was_aborted: bool,
    /// Whether that was a request in the background, which would have removed its locks.
    may_leave_locks: bool,
    /// The keys of which the client knows that they are locked.
    locked: BTreeSet<Bytes>,
    /// A key at which its prewrite has found the lock of a younger transaction.
    yields_at: Option<Bytes>,
    /// The number of its commits of the primary key that may have had an effect, as far as the client knows.
    open_commits: u32,
    /// When a response has told the client the outcome.
    told_at: Option<Duration>,
    /// Whether another client has rolled it back.
    has_expired: bool,
    /// The times of its requests in the last second.
    recent: VecDeque<Duration>,
}

impl Txn {
    fn primary(&self) -> Option<&Bytes> {
        self.writes.keys().next()
    }

    fn is_commit_of_primary(&self, request: &AnyRequest) -> bool {
        let AnyRequest::Commit(commit) = request else { return false };
        self.primary().is_some_and(|primary| commit.keys.contains(primary))
    }

    fn commit_ts(&self, records: &Records) -> Option<Timestamp> {
        let State::Committed(at) = records.state(self.primary()?, self.start_ts) else {
            return None;
        };
        Some(at)
    }
}

pub(crate) struct Judge {
    pub(crate) txns: BTreeMap<Name, Txn>,
    pub(crate) records: Records,
    /// The issued timestamps. Texts show their positions, which are shorter.
    pub(crate) timestamps: Vec<Timestamp>,
    /// Whether the faults of the script are few enough for every client to get through.
    is_calm: bool,
}

impl Judge {
    pub(crate) fn new(script: &[Step], records: Records) -> Self {
        let is_calm = script.iter().map(Step::costs_ms).sum::<u64>() < PATIENCE_MS;
        Judge { txns: BTreeMap::new(), records, timestamps: vec![OPENED_AT], is_calm }
    }

    /// Returns a timestamp as its position, such as `@3`.
    pub(crate) fn show(&self, ts: Timestamp) -> String {
        self.timestamps
            .binary_search(&ts)
            .map_or_else(|_| ts.to_string(), |position| format!("@{position}"))
    }

    fn txn(&mut self, name: Name) -> &mut Txn {
        self.txns.entry(name).or_default()
    }

    pub(crate) fn begin(&mut self, name: Name, start_ts: Timestamp) {
        self.txn(name).start_ts = start_ts;
    }

    pub(crate) fn read(&mut self, name: Name, key: Bytes, value: Bytes) {
        self.txn(name).reads.push((key, value));
    }

    pub(crate) fn write(&mut self, name: Name, writes: BTreeMap<Bytes, Bytes>) {
        self.txn(name).writes = writes;
    }

    /// Checks a request that a client sends to the store.
    pub(crate) fn on_request(
        &mut self,
        name: Name,
        request: &AnyRequest,
        now: Duration,
    ) -> Verdict {
        let txn = self.txn(name);
        txn.recent.push_back(now);
        while txn.recent.pop_front_if(|sent| *sent + Duration::from_secs(1) < now).is_some() {}
        BACKOFF.require(txn.recent.len() <= REQUESTS_PER_SECOND_MAX, || {
            format!("{name} has sent more than {REQUESTS_PER_SECOND_MAX} requests within a second.")
        })?;
        txn.open_commits += u32::from(txn.is_commit_of_primary(request));
        txn.resolves += usize::from(matches!(request, AnyRequest::ResolveLock(_)));
        txn.rollbacks += usize::from(matches!(request, AnyRequest::BatchRollback(_)));
        let AnyRequest::Prewrite(prewrite) = request else { return Ok(()) };
        let mutations = &prewrite.mutations;
        txn.prewrites.push(mutations.len());
        if let Some(key) = &txn.yields_at {
            let key = key.escape_ascii();
            return Err(YIELDS
                .violated(format!("{name} has found such a lock on {key}, and keeps trying.")));
        }
        if let Some(again) = mutations.iter().find(|it| txn.locked.contains(&it.key)) {
            return Err(
                ONCE.violated(format!("{name} prewrites {} again.", again.key.escape_ascii()))
            );
        }
        let bytes: usize = mutations.iter().map(|it| it.key.len() + it.value.len()).sum();
        SIZE.require(mutations.len() == 1 || bytes <= BATCH_BYTES, || {
            format!("{name} prewrites {} keys with {bytes} bytes at once.", mutations.len())
        })
    }

    /// Notes that the store has aborted a request.
    pub(crate) fn on_abort(&mut self, name: Name, request: &AnyRequest) {
        let txn = self.txn(name);
        txn.was_aborted = true;
        txn.may_leave_locks |= txn.report.is_some() && !txn.is_commit_of_primary(request);
    }

    /// Notes what a client learns from a response that reaches it.
    pub(crate) fn on_response(
        &mut self,
        name: Name,
        request: &AnyRequest,
        response: &Result<AnyResponse, Failure>,
        now: Duration,
    ) {
        let txn = self.txn(name);
        if let Ok(AnyResponse::Prewrite(response)) = response {
            if response.errors.is_empty() {
                txn.locked.extend(keys_of(request));
            }
            let mut locks = response.errors.iter().filter_map(|error| error.locked.as_ref());
            if let Some(younger) = locks.find(|lock| lock.lock_version > txn.start_ts.get()) {
                txn.yields_at = Some(younger.key.clone());
            }
        }
        if !txn.is_commit_of_primary(request) {
            return;
        }
        txn.open_commits = txn.open_commits.saturating_sub(1);
        let Ok(AnyResponse::Commit(response)) = response else { return };
        if response.error.as_ref().is_some_and(|error| error.commit_ts_expired.is_some()) {
            txn.open_commits = 0;
        } else if response.error.as_ref().is_none_or(|error| !error.retryable.is_empty()) {
            txn.told_at.get_or_insert(now);
        }
    }

    /// Checks the records after the store has executed a request of `sender`.
    pub(crate) fn on_records(&mut self, sender: Name, records: Records, now: Duration) -> Verdict {
        let before = std::mem::replace(&mut self.records, records);
        for name in self.txns.keys().copied().collect::<Vec<_>>() {
            self.check_keys(name)?;
            self.check_failure(name)?;
            if name != sender {
                self.check_rollbacks(name, sender, &before, now)?;
            }
        }
        Ok(())
    }

    fn check_keys(&self, name: Name) -> Verdict {
        let txn = &self.txns[&name];
        let Some(primary) = txn.primary().map(|key| key.escape_ascii()) else { return Ok(()) };
        let decision = txn.commit_ts(&self.records);
        for key in txn.writes.keys() {
            let state = self.records.state(key, txn.start_ts);
            let key = key.escape_ascii();
            return Err(match (decision, state) {
                (None, State::Committed(_)) => PRIMARY_DECIDES.violated(format!(
                    "{key} is committed for {name}, but its primary key {primary} is not."
                )),
                (Some(_), State::Nothing) => ALL_LOCKED.violated(format!(
                    "{name} is committed at {primary}, but has never locked {key}."
                )),
                (Some(_), State::RolledBack) => ATOMIC.violated(format!(
                    "{name} is committed at {primary}, but rolled back at {key}."
                )),
                (Some(decided), State::Committed(at)) if at != decided => {
                    let [decided, at] = [decided, at].map(|ts| self.show(ts));
                    ATOMIC.violated(format!(
                        "{name} has committed {primary} at {decided}, and {key} at {at}."
                    ))
                }
                (None, State::Nothing | State::Locked { .. } | State::RolledBack)
                | (Some(_), State::Locked { .. } | State::Committed(_)) => continue,
            });
        }
        Ok(())
    }

    /// Checks the keys of a transaction that another client has just rolled back.
    fn check_rollbacks(
        &mut self,
        name: Name,
        sender: Name,
        before: &Records,
        now: Duration,
    ) -> Verdict {
        let Judge { txns, records, .. } = self;
        let txn = txns.get_mut(&name).expect("the transaction exists");
        let Some(primary) = txn.primary().cloned() else { return Ok(()) };
        let is_rolled_back =
            |records: &Records, key| records.state(key, txn.start_ts) == State::RolledBack;
        let mut changed = txn
            .writes
            .keys()
            .filter(|key| is_rolled_back(records, key) && !is_rolled_back(before, key));
        let Some(key) = changed.next() else { return Ok(()) };
        if *key != primary {
            return PRIMARY_DECIDES.require(is_rolled_back(records, &primary), || {
                let [key, primary] = [key, &primary].map(|key| key.escape_ascii());
                format!("{sender} has rolled {name} back at {key}, although it may still commit at its primary key {primary}.")
            });
        }
        let ttl_ms = if let State::Locked { ttl_ms } = before.state(key, txn.start_ts) {
            ttl_ms
        } else {
            LOCK_TTL_MS
        };
        let expiry = Duration::from_millis(txn.start_ts.physical_ms() + ttl_ms);
        txn.has_expired = true;
        ALIVE.require(now >= expiry, || {
            let [now, expiry] = [now, expiry].map(|time| time.as_millis());
            format!(
                "{sender} has rolled {name} back at {now} ms, but its lock lives until {expiry} ms."
            )
        })
    }

    /// Checks that a transaction which was reported as failed is not committed.
    fn check_failure(&self, name: Name) -> Verdict {
        let txn = &self.txns[&name];
        let Some(Report { result: Err(cause), .. }) = &txn.report else { return Ok(()) };
        TRUTH.require(*cause == Cause::Undetermined || txn.commit_ts(&self.records).is_none(), || {
            format!("{name} is committed, but has reported a failure. Its application would run it again.")
        })
    }

    /// Checks what a client returns to its application.
    pub(crate) fn on_return(&mut self, name: Name, report: Report) -> Verdict {
        self.txn(name).report = Some(report.clone());
        let txn = &self.txns[&name];
        self.check_reads(name)?;
        self.check_failure(name)?;
        match report.result {
            Ok(at) => {
                let actual = txn.commit_ts(&self.records);
                let is_true = at == actual && (at.is_some() || txn.writes.is_empty());
                TRUTH.require(is_true, || {
                    let [at, actual] = [at, actual].map(|ts| ts.map_or("no timestamp".to_owned(), |ts| self.show(ts)));
                    format!("{name} has reported a commit at {at}, but its primary key is committed at {actual}.")
                })?;
                PROMPT.require(txn.told_at.is_none_or(|told_at| told_at == report.at), || {
                    format!("{name} has let its application wait after the commit of its primary key.")
                })
            }
            Err(Cause::Undetermined) => DOUBT.require(txn.told_at.is_none() && txn.open_commits > 0, || {
                format!("No commit of the primary key of {name} is in doubt, so {name} can know its outcome.")
            }),
            Err(cause) => {
                let mut others = self.txns.iter().filter(|(other, _)| **other != name);
                let has_rival = others.any(|(_, other)| other.writes.keys().any(|key| txn.writes.contains_key(key)));
                let is_conflict = has_rival && matches!(cause, Cause::Conflict(_) | Cause::Locked { .. });
                let has_reason = is_conflict || txn.has_expired || txn.was_aborted;
                PROGRESS.require(has_reason || !self.is_calm, || {
                    format!("{name} has had no conflict, and time enough, but has failed with: {cause}.")
                })
            }
        }
    }

    fn check_reads(&self, name: Name) -> Verdict {
        let txn = &self.txns[&name];
        for (key, found) in &txn.reads {
            let versions = self.txns.iter().filter_map(|(writer, other)| {
                Some((other.commit_ts(&self.records)?, *writer, other.writes.get(key)?))
            });
            let newest = versions.filter(|(at, ..)| *at <= txn.start_ts).max();
            let first = if ACCOUNTS.iter().any(|account| key == account) { BALANCE } else { "" };
            let expected = newest.map_or(first.as_bytes(), |(.., value)| value);
            SNAPSHOT.require(found == expected, || {
                let reads = txn.reads.iter().map(|(key, value)| {
                    format!("{} = {}", key.escape_ascii(), value.escape_ascii())
                });
                let reads = reads.collect::<Vec<_>>().join(", ");
                let origin = newest.map_or_default(|(at, writer, _)| {
                    format!(", which {writer} has committed at {}", self.show(at))
                });
                let [key, expected] = [key, expected].map(<[u8]>::escape_ascii);
                format!(
                    "{name} has read {reads} at {}. But {key} was {expected} then{origin}.",
                    self.show(txn.start_ts)
                )
            })?;
        }
        Ok(())
    }

    /// Fails because a client is still at work at the end of the run.
    pub(crate) fn unfinished(name: Name) -> Verdict {
        Err(ENDS.violated(format!("{name} is still at work, long after the last fault.")))
    }

    /// Checks a client that has had the time to remove its locks.
    pub(crate) fn check_tidy(&self, name: Name) -> Verdict {
        let txn = &self.txns[&name];
        let knows = txn.report.as_ref().is_some_and(|it| it.result != Err(Cause::Undetermined));
        let Some(key) = self.locked_keys(txn).next() else { return Ok(()) };
        TIDY.require(!knows || !self.is_calm || txn.may_leave_locks, || {
            format!("{name} has ended, but {} still has its lock.", key.escape_ascii())
        })
    }

    /// Checks the clients once all their tasks have ended. Those in `crashed` have left their work to others.
    pub(crate) fn on_quiet(&mut self, crashed: &BTreeSet<Name>) -> Verdict {
        for name in self.txns.keys().copied().collect::<Vec<_>>() {
            self.check_reads(name)?;
            if !crashed.contains(&name) {
                self.check_tidy(name)?;
            }
            self.txn(name).locks_left = self.locked_keys(&self.txns[&name]).count();
        }
        Ok(())
    }

    /// Checks the end of the run, after `reader` has read all keys without a fault.
    pub(crate) fn on_last_read(&self, reader: Name) -> Verdict {
        if let Some(Report { result: Err(cause), .. }) = &self.txns[&reader].report {
            return Err(
                PROGRESS.violated(format!("{reader} is alone, but has failed with: {cause}."))
            );
        }
        for (name, txn) in &self.txns {
            if let Some(key) = self.locked_keys(txn).next() {
                let key = key.escape_ascii();
                return Err(RESOLVED.violated(format!(
                    "{reader} has read {key}, but the expired lock of {name} is still there."
                )));
            }
        }
        Ok(())
    }

    fn locked_keys<'a>(&self, txn: &'a Txn) -> impl Iterator<Item = &'a Bytes> {
        txn.writes
            .keys()
            .filter(|key| matches!(self.records.state(key, txn.start_ts), State::Locked { .. }))
    }
}
