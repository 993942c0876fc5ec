//! A client that knows only the commands of the course, as TinySQL does. Unlike the client library, it may prewrite its
//! primary key last, and its locks may expire immediately.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use storage::mvcc::{Direction, Row};
use storage::txn::TxnStatus;
use storage::txn::{
    CheckStatus, Commit, Get, Locking, Mutation, Prewrite, PrewriteOptions, ResolveLock, Rollback,
    Scan,
};
use storage::{Abort, KeyError, Kv, Locked, Retryable};
use tinykv_client::KeyRange;

use super::environment::Environment;
use super::history::{Outcome, Transaction};
use super::transfer::Transfer;
use crate::store::Property;

/// The number of locks that a client tries to resolve before it gives up, in the phase with faults.
const ATTEMPTS: usize = 12;

pub(super) static STATUS: Property = Property {
    name: "a committed transaction is never rejected or rolled back",
    source: "the primary key decides once, and the decision is final",
};

/// A client with one transaction; see the [module](self).
pub(super) struct CourseClient {
    environment: Rc<Environment>,
    start_ts: u64,
}

impl CourseClient {
    pub(super) fn new(environment: &Rc<Environment>) -> Self {
        CourseClient { environment: Rc::clone(environment), start_ts: environment.next_ts() }
    }

    pub(super) async fn transfer(self, transfer: &Transfer) {
        let Some(mutations) = self.decide(transfer).await else { return };
        let primary = mutations[0].key().clone();
        let (first, others) = mutations.split_at(1);
        let mut requests = vec![first.to_vec(), others.to_vec()];
        match self.environment.pick(&[0, 1, 2, 3]) {
            Some(0) => requests = vec![mutations.clone()],
            Some(1) => requests.reverse(),
            _ => {}
        }
        for request in requests {
            if !self.prewrite(&request, &primary).await {
                return self.roll_back(&mutations).await;
            }
            self.environment.think().await;
        }
        let commit_ts = self.environment.next_ts();
        if !self.commit_primary(&primary, commit_ts).await {
            return;
        }
        self.report_outcome(Outcome::Committed(commit_ts..=commit_ts));
        self.environment.update_counts(|counts| counts.course += 1);
        if self.environment.chance(3, 4) {
            self.environment.think().await;
            self.commit(others, commit_ts, ATTEMPTS).await;
        }
    }

    /// Reads the accounts, and returns the writes.
    async fn decide(&self, transfer: &Transfer) -> Option<Vec<Mutation>> {
        let history = &self.environment.history;
        let start_ts = self.start_ts;
        let mut reads = Vec::new();
        for account in &transfer.accounts {
            let value = self.read(account).await?;
            reads.push(history.borrow_mut().read(account, value, start_ts..=start_ts));
        }
        self.environment.think().await;
        let writes = transfer.writes(start_ts, &reads);
        let asked_at = self.environment.last_ts();
        let transaction =
            Transaction { asked_at, reads, writes: writes.clone(), ..Default::default() };
        history.borrow_mut().transactions.insert(start_ts, transaction);
        Some(writes)
    }

    /// Reads an account with a get or a reverse scan. Returns `None` if no store responds.
    async fn read(&self, key: &Bytes) -> Option<Option<Bytes>> {
        let version = self.start_ts;
        let scans = self.environment.chance(1, 2);
        for _ in 0..ATTEMPTS {
            let keys = [key.clone()];
            let call = self.environment.request(
                &keys,
                |key| key,
                move |kv, context, keys: Vec<Bytes>| async move {
                    if !scans {
                        return kv.read(&context, Get::new(keys[0].clone(), version.into())).await;
                    }
                    let start = KeyRange::prefix(&keys[0]).end;
                    let scan = Scan {
                        start,
                        limit: 1,
                        version: version.into(),
                        direction: Direction::Reverse,
                        ..Default::default()
                    };
                    match kv.read(&context, scan).await?.pop() {
                        Some(Row::Locked(locked)) => Err(KeyError::Locked(locked).into()),
                        Some(Row::Value { key, value }) => Ok((key == keys[0]).then_some(value)),
                        None => Ok(None),
                    }
                },
            );
            match call.await? {
                Ok(mut responses) => return responses.pop().map(|(_, value)| value),
                Err(KeyError::Locked(locked)) => self.resolve_lock(&locked).await,
                Err(error) => {
                    self.rejected("a read", &error);
                    return None;
                }
            }
        }
        None
    }

    async fn prewrite(&self, mutations: &[Mutation], primary: &Bytes) -> bool {
        let election =
            u64::try_from(self.environment.election.as_millis()).expect("elections are short");
        let ttl =
            self.environment.pick(&[1, election / 4, election, election * 4]).expect("not empty");
        let start_ts = self.start_ts;
        for _ in 0..ATTEMPTS {
            let primary = primary.clone();
            let call = self.environment.request(
                mutations,
                Mutation::key,
                move |kv, context, mutations| {
                    let primary = primary.clone();
                    let prewrite = Prewrite {
                        mutations,
                        primary,
                        start_ts: start_ts.into(),
                        ttl: ttl.max(1),
                        options: PrewriteOptions {
                            locking: Locking::Unaware,
                            ..PrewriteOptions::default()
                        },
                    };
                    async move { kv.run(&context, prewrite).await }
                },
            );
            let Some(Ok(responses)) = call.await else { return false };
            self.environment.update_counts(|counts| counts.wide += u64::from(responses.len() > 1));
            let rejected: Vec<KeyError> =
                responses.into_iter().flat_map(|(_, response)| response.into_errors()).collect();
            if rejected.is_empty() {
                return true;
            }
            for error in rejected {
                if let KeyError::PessimisticallyLocked(_) = error {
                    self.report_violation("the course does not know pessimistic locks");
                }
                let KeyError::Locked(locked) = error else { return false };
                self.resolve_lock(&locked).await;
            }
        }
        false
    }

    /// Commits the primary key. If the result is unknown, asks for the status of the transaction.
    async fn commit_primary(&self, primary: &Bytes, commit_ts: u64) -> bool {
        let mutation = Mutation::Lock(primary.clone());
        let attempts = self.environment.pick(&[1, 3, 5]).expect("not empty");
        match self.commit(&[mutation], commit_ts, attempts).await {
            Some(Ok(())) => return true,
            Some(Err(error)) => {
                let is_deleted = commit_ts <= self.environment.garbage.borrow().deleted_at(primary);
                if !self.is_too_old(&error) && !is_deleted {
                    self.report_outcome(Outcome::RolledBack { deleted: 0 });
                }
                return false;
            }
            None => self.environment.update_counts(|counts| counts.unknown += 1),
        }
        let lock_ts = self.start_ts;
        let primary = primary.clone();
        for _ in 0..ATTEMPTS {
            match self.status(lock_ts, &primary).await {
                Some(TxnStatus::Committed { commit_ts: found }) => {
                    if found != commit_ts.into() {
                        self.report_violation(&format!("committed at {found}, not at {commit_ts}"));
                    }
                    return true;
                }
                Some(TxnStatus::RolledBack | TxnStatus::Expired | TxnStatus::NeverSeen) => {
                    // A commit whose record is gone looks like a rollback.
                    if commit_ts > self.environment.garbage.borrow().horizon(&primary) {
                        self.report_outcome(Outcome::RolledBack { deleted: 0 });
                    }
                    return false;
                }
                Some(TxnStatus::Alive(_) | TxnStatus::Abandoned { .. }) | None => {}
            }
            self.environment.time.sleep(self.environment.some_time(1000)).await;
        }
        false
    }

    /// Commits keys. Returns `None` if the result is unknown.
    async fn commit(
        &self,
        mutations: &[Mutation],
        commit_ts: u64,
        attempts: usize,
    ) -> Option<Result<(), KeyError>> {
        let start_ts = self.start_ts;
        let request = move |kv: Arc<Kv>, context, mutations: Vec<Mutation>| {
            let keys = mutations.iter().map(|mutation| mutation.key().clone()).collect();
            let commit = Commit { keys, start_ts: start_ts.into(), commit_ts: commit_ts.into() };
            async move { kv.run(&context, commit).await }
        };
        let call = self.environment.request_at_most(attempts, mutations, Mutation::key, request);
        let response = match call.await? {
            // As in the course's handler. A range delete may have removed the commit record.
            Ok(_) | Err(KeyError::Retryable(Retryable::LockNotFound { .. })) => Ok(()),
            Err(error) => Err(error),
        };
        let reported = self.environment.history.borrow().transactions[&start_ts].reported.clone();
        if let (Err(error), Some(Outcome::Committed(_))) = (&response, reported) {
            self.rejected("a secondary key", error);
        }
        Some(response)
    }

    async fn roll_back(&self, mutations: &[Mutation]) {
        let start_ts = self.start_ts;
        let call =
            self.environment.request(mutations, Mutation::key, move |kv, context, mutations| {
                let keys = mutations.iter().map(|mutation| mutation.key().clone()).collect();
                let rollback = Rollback { keys, start_ts: start_ts.into() };
                async move { kv.rollback(&context, rollback).await }
            });
        match call.await {
            Some(Ok(_)) | None => self.report_outcome(Outcome::RolledBack { deleted: 0 }),
            // Only this client can commit the transaction, and it has not done so.
            Some(Err(error)) => self.report_violation(&format!("a rollback was rejected: {error}")),
        }
    }

    /// Asks for the status of a transaction.
    async fn status(&self, lock_ts: u64, primary: &Bytes) -> Option<TxnStatus> {
        let current_ts = self.environment.next_ts();
        let keys = [primary.clone()];
        let call = self.environment.request(
            &keys,
            |key| key,
            move |kv, context, keys: Vec<Bytes>| {
                let primary = keys[0].clone();
                let check = CheckStatus {
                    primary,
                    lock_ts: lock_ts.into(),
                    current_ts: current_ts.into(),
                    ..Default::default()
                };
                async move { kv.check_status(&context, check).await }
            },
        );
        match call.await? {
            Ok(responses) => responses.into_iter().next().map(|(_, status)| status),
            // Only a hostile client writes such a lock, and it stays until it has expired.
            Err(KeyError::PrimaryMismatch(_)) if !self.is_correct(lock_ts) => None,
            Err(error) => {
                self.report_violation(&format!("a status was rejected: {error}"));
                None
            }
        }
    }

    /// Resolves a lock according to the status of its transaction, or waits if the transaction is
    /// still running.
    async fn resolve_lock(&self, locked: &Locked) {
        let lock_ts = locked.lock.ts;
        let Some(status) = self.status(lock_ts.get(), &locked.lock.primary).await else { return };
        self.environment.update_counts(|counts| match status {
            TxnStatus::Alive(_) => counts.waited += 1,
            TxnStatus::Committed { .. } => counts.resolved += 1,
            TxnStatus::Expired => counts.expired += 1,
            TxnStatus::NeverSeen => counts.never_seen += 1,
            TxnStatus::RolledBack | TxnStatus::Abandoned { .. } => {}
        });
        let commit_ts = match status {
            TxnStatus::Alive(_) | TxnStatus::Abandoned { .. } => {
                self.environment.time.sleep(self.environment.delay() * 10).await;
                return;
            }
            TxnStatus::Committed { commit_ts } => Some(commit_ts),
            TxnStatus::RolledBack | TxnStatus::Expired | TxnStatus::NeverSeen => None,
        };
        let keys = [locked.key.clone()];
        let call = self.environment.request(
            &keys,
            |key| key,
            move |kv, context, _| async move {
                kv.resolve_lock(&context, ResolveLock::new(lock_ts, commit_ts)).await
            },
        );
        if let Some(Err(error)) = call.await {
            self.report_violation(&format!("a lock was not resolved: {error}"));
        }
    }

    /// Returns whether a transaction belongs to a correct client.
    fn is_correct(&self, start_ts: u64) -> bool {
        self.environment.history.borrow().transactions.contains_key(&start_ts)
    }

    /// Returns whether an error correctly says that the transaction is older than the safe point.
    fn is_too_old(&self, error: &KeyError) -> bool {
        let is_too_old = matches!(error, KeyError::Abort(Abort::BelowSafePoint { .. }))
            && self.start_ts <= self.environment.garbage.borrow().safe_point;
        self.environment.update_counts(|counts| counts.too_old += u64::from(is_too_old));
        is_too_old
    }

    /// Handles the error of a request that only the safe point may reject.
    fn rejected(&self, what: &str, error: &KeyError) {
        if !self.is_too_old(error) {
            self.report_violation(&format!("{what} was rejected: {error}"));
        }
    }

    fn report_outcome(&self, reported: Outcome) {
        self.environment
            .record(self.start_ts, || format!("transaction {}: {reported:?}", self.start_ts));
        self.environment.history.borrow_mut().report(self.start_ts, reported);
    }

    fn report_violation(&self, what: &str) {
        let transaction = self.start_ts;
        let detail = format!("transaction {transaction}: {what}");
        self.environment.history.borrow_mut().report_violation(&STATUS, detail);
    }
}
