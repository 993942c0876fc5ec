//! A client with one transaction. The transaction moves money between accounts, or reads all
//! accounts.

use std::rc::Rc;

use bytes::Bytes;
use storage::mvcc::{Direction, Row};
use storage::txn::TxnStatus;
use storage::txn::{CheckStatus, Commit, Get, Mutation, Prewrite, ResolveLock, Rollback, Scan};
use storage::{Abort, KeyError, Kv, Locked};
use util::Rng;

use super::environment::Environment;
use super::garbage::RECEIPTS;
use super::history::Outcome;
use crate::store::Property;

/// The balance of an account that no client has written.
pub(super) const INITIAL: u64 = 100;

/// The number of locks that a client tries to resolve before it gives up, in the phase with faults.
const ATTEMPTS: usize = 12;

pub(super) static SUM: Property = Property {
    name: "the sum of all accounts never changes",
    source: "snapshot isolation: a snapshot contains only whole transactions",
};

pub(super) static STATUS: Property = Property {
    name: "a committed transaction is never refused or rolled back",
    source: "the primary key decides once, and the decision is final",
};

/// A client; see the [module](self).
pub(super) struct Client {
    pub(super) environment: Rc<Environment>,
    pub(super) rng: Rng,
    pub(super) accounts: Vec<Bytes>,
    /// The index of the transaction in the history.
    pub(super) id: usize,
    pub(super) start_ts: u64,
}

/// Returns the balance of an account.
pub(super) fn balance(value: Option<&Bytes>) -> u64 {
    let Some(value) = value else { return INITIAL };
    let text = std::str::from_utf8(value).expect("balances are text");
    let number = text.split(' ').next().and_then(|number| number.parse().ok());
    number.expect("balances begin with a number")
}

impl Client {
    /// Runs a transaction that moves money between accounts.
    pub(super) async fn transfer(mut self) {
        let Some(mutations) = self.decide().await else { return };
        let place = self.id;
        self.environment.history.borrow_mut().transactions[place].writes.clone_from(&mutations);
        let primary = mutations[0].key().clone();
        let (first, others) = mutations.split_at(1);
        let mut requests = vec![first.to_vec(), others.to_vec()];
        match self.rng.below(4) {
            0 => requests = vec![mutations.clone()],
            1 => requests.reverse(),
            _ => {}
        }
        for request in requests {
            if !self.prewrite(&request, &primary).await {
                return self.roll_back(&mutations).await;
            }
            self.think().await;
        }
        let commit_ts = self.environment.next_ts();
        if !self.commit_primary(&primary, commit_ts).await {
            return;
        }
        self.report_outcome(Outcome::CommittedAt(commit_ts));
        if self.rng.chance(3, 4) {
            self.think().await;
            self.commit(others, commit_ts, ATTEMPTS).await;
        }
    }

    /// Reads some accounts, and returns the writes of the transaction: money moves from the first
    /// account to the others. Sometimes the transaction only locks one account, so that no other
    /// transaction can write it.
    async fn decide(&mut self) -> Option<Vec<Mutation>> {
        let mut accounts = self.accounts.clone();
        self.rng.shuffle(&mut accounts);
        accounts.truncate(usize::try_from(self.rng.range(2..5)).expect("few accounts"));
        let mut balances = Vec::new();
        for account in &accounts {
            balances.push(balance(self.read(account).await?.as_ref()));
        }
        self.think().await;
        let held = if accounts.len() > 2 && self.rng.chance(1, 4) { accounts.pop() } else { None };
        for place in 1..accounts.len() {
            let amount = self.rng.below(balances[0].min(20) + 1);
            balances[0] -= amount;
            balances[place] += amount;
        }
        let start_ts = self.start_ts;
        let mut mutations: Vec<Mutation> = accounts
            .iter()
            .zip(balances)
            .map(|(account, balance)| {
                if balance == INITIAL {
                    return Mutation::Delete(account.clone());
                }
                Mutation::Put(account.clone(), format!("{balance} by {start_ts}").into())
            })
            .chain(held.map(Mutation::Lock))
            .collect();
        self.rng.shuffle(&mut mutations);
        if self.rng.chance(1, 4) {
            let receipt = format!("{RECEIPTS}{}", self.id);
            mutations.insert(0, Mutation::Put(receipt.into(), "paid".into()));
        }
        Some(mutations)
    }

    /// Reads all accounts in one snapshot, and checks their sum.
    pub(super) async fn audit(mut self) -> bool {
        let (version, mut left, mut sum) = (self.start_ts, self.accounts.clone(), 0);
        let direction = Direction::Forward;
        for _ in 0.. {
            let accounts = self.accounts.clone();
            let call = self.environment.request(
                &left,
                |key| key,
                move |kv, context, keys: Vec<Bytes>| {
                    // After a merge, accounts that are counted already may lie between the keys.
                    let span = keys.first()..=keys.last();
                    let rows = accounts.iter().filter(|key| span.contains(&Some(*key))).count();
                    let limit = u32::try_from(rows).expect("few accounts");
                    let start = keys.first().cloned().unwrap_or_default();
                    let scan = Scan { start, limit, version, direction };
                    async move { kv.read(&context, scan).await }
                },
            );
            let Some(answers) = call.await else { return false };
            let Ok(answers) = answers.inspect_err(|error| self.refused("a scan", error)) else {
                return false;
            };
            left.clear();
            let mut locks = Vec::new();
            for (keys, rows) in answers {
                let locked = rows.iter().find_map(|row| match row {
                    Row::Locked(locked) => Some(locked.clone()),
                    Row::Value { .. } => None,
                });
                if let Some(locked) = locked {
                    left.extend(keys);
                    locks.push(locked);
                    continue;
                }
                sum += self.count(&keys, &rows);
            }
            for locked in locks {
                self.resolve_lock(&locked).await;
            }
            if left.is_empty() {
                break;
            }
            left.sort_unstable();
            self.think().await;
        }
        let total = INITIAL * self.accounts.len() as u64;
        let mut history = self.environment.history.borrow_mut();
        if sum == total {
            history.counts.audits += 1;
        } else {
            let read = &history.transactions[self.id].reads;
            let what = format!("the sum at {version} is {sum} instead of {total}: {read:?}");
            history.report_violation(&SUM, what);
        }
        true
    }

    /// Returns the sum of these accounts. `rows` contains only the accounts that have a value.
    fn count(&self, keys: &[Bytes], rows: &[Row]) -> u64 {
        let mut sum = 0;
        for key in keys {
            let value = rows.iter().find_map(|row| match row {
                Row::Value { key: found, value } if found == key => Some(value),
                Row::Value { .. } | Row::Locked(_) => None,
            });
            self.environment.history.borrow_mut().read(self.id, key, value);
            sum += balance(value);
        }
        sum
    }

    /// Reads an account. Returns `None` if no store answers.
    async fn read(&mut self, key: &Bytes) -> Option<Option<Bytes>> {
        let version = self.start_ts;
        for _ in 0..ATTEMPTS {
            let keys = [key.clone()];
            let call = self.environment.request(
                &keys,
                |key| key,
                move |kv, context, keys: Vec<Bytes>| {
                    let get = Get { key: keys[0].clone(), version };
                    async move { kv.read(&context, get).await }
                },
            );
            match call.await? {
                Ok(answers) => {
                    let (_, value) = answers.into_iter().next()?;
                    self.environment.history.borrow_mut().read(self.id, key, value.as_ref());
                    return Some(value);
                }
                Err(KeyError::Locked(locked)) => self.resolve_lock(&locked).await,
                Err(error) => {
                    self.refused("a read", &error);
                    return None;
                }
            }
        }
        None
    }

    async fn prewrite(&mut self, mutations: &[Mutation], primary: &Bytes) -> bool {
        let election =
            u64::try_from(self.environment.election.as_millis()).expect("elections are short");
        let ttl = *self.rng.pick(&[1, election / 4, election, election * 4]).expect("not empty");
        let start_ts = self.start_ts;
        for _ in 0..ATTEMPTS {
            let primary = primary.clone();
            let call = self.environment.request(
                mutations,
                Mutation::key,
                move |kv, context, mutations| {
                    let primary = primary.clone();
                    let prewrite = Prewrite { mutations, primary, start_ts, ttl: ttl.max(1) };
                    async move { kv.run(&context, prewrite).await }
                },
            );
            let Some(Ok(answers)) = call.await else { return false };
            self.environment.update_counts(|counts| counts.wide += u64::from(answers.len() > 1));
            let refused: Vec<KeyError> =
                answers.into_iter().flat_map(|(_, refused)| refused).collect();
            if refused.is_empty() {
                return true;
            }
            for error in refused {
                match error {
                    KeyError::Locked(locked) => self.resolve_lock(&locked).await,
                    KeyError::Conflict(_) | KeyError::Retryable(_) | KeyError::Abort(_) => {
                        return false;
                    }
                }
            }
        }
        false
    }

    /// Commits the primary key. If the result is unknown, asks for the status of the transaction.
    async fn commit_primary(&mut self, primary: &Bytes, commit_ts: u64) -> bool {
        let mutation = Mutation::Lock(primary.clone());
        let attempts = usize::try_from(self.rng.range(1..6)).expect("a few");
        match self.commit(&[mutation], commit_ts, attempts).await {
            Some(Ok(())) => return true,
            Some(Err(error)) => {
                let is_deleted = commit_ts <= self.environment.garbage.borrow().deleted_at(primary);
                if !self.is_too_old(&error) && !is_deleted {
                    self.report_outcome(Outcome::RolledBack);
                }
                return false;
            }
            None => self.environment.update_counts(|counts| counts.unknown += 1),
        }
        let (lock_ts, primary) = (self.start_ts, primary.clone());
        for _ in 0..ATTEMPTS {
            match self.status(lock_ts, &primary).await {
                Some(TxnStatus::Committed { commit_ts: found }) => {
                    if found != commit_ts {
                        self.report_violation(&format!("committed at {found}, not at {commit_ts}"));
                    }
                    return true;
                }
                Some(TxnStatus::RolledBack | TxnStatus::Expired | TxnStatus::NeverSeen) => {
                    // A commit whose record is gone looks like a rollback.
                    if commit_ts > self.environment.garbage.borrow().horizon(&primary) {
                        self.report_outcome(Outcome::RolledBack);
                    }
                    return false;
                }
                Some(TxnStatus::Alive { .. }) | None => {}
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
        let request = move |kv: Rc<Kv>, context, mutations: Vec<Mutation>| {
            let keys = mutations.iter().map(|mutation| mutation.key().clone()).collect();
            let commit = Commit { keys, start_ts, commit_ts };
            async move { kv.run(&context, commit).await }
        };
        let call = self.environment.request_at_most(attempts, mutations, Mutation::key, request);
        let answer = call.await?.map(drop);
        let reported = self.environment.history.borrow().transactions[self.id].reported;
        if let (Err(error), Some(Outcome::CommittedAt(_))) = (&answer, reported) {
            self.refused("a secondary key", error);
        }
        Some(answer)
    }

    async fn roll_back(&self, mutations: &[Mutation]) {
        let start_ts = self.start_ts;
        let call =
            self.environment.request(mutations, Mutation::key, move |kv, context, mutations| {
                let keys = mutations.iter().map(|mutation| mutation.key().clone()).collect();
                let rollback = Rollback { keys, start_ts };
                async move { kv.rollback(&context, rollback).await }
            });
        match call.await {
            Some(Ok(_)) | None => self.report_outcome(Outcome::RolledBack),
            // Only this client can commit the transaction, and it has not done so.
            Some(Err(error)) => self.report_violation(&format!("a rollback was refused: {error}")),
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
                let check = CheckStatus { primary, lock_ts, current_ts };
                async move { kv.run(&context, check).await }
            },
        );
        match call.await? {
            Ok(answers) => answers.into_iter().next().map(|(_, status)| status),
            Err(error) => {
                self.report_violation(&format!("a status was refused: {error}"));
                None
            }
        }
    }

    /// Resolves a lock according to the status of its transaction, or waits if the transaction is
    /// still running.
    async fn resolve_lock(&self, locked: &Locked) {
        let lock_ts = locked.lock.ts;
        let Some(status) = self.status(lock_ts, &locked.lock.primary).await else { return };
        self.environment.update_counts(|counts| match status {
            TxnStatus::Alive { .. } => counts.waited += 1,
            TxnStatus::Committed { .. } => counts.resolved += 1,
            TxnStatus::Expired => counts.expired += 1,
            TxnStatus::NeverSeen => counts.never_seen += 1,
            TxnStatus::RolledBack => {}
        });
        let commit_ts = match status {
            TxnStatus::Alive { .. } => {
                self.environment.time.sleep(self.environment.some_time(500)).await;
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

    /// Returns whether an error says that the safe point has passed the transaction, and this is true.
    fn is_too_old(&self, error: &KeyError) -> bool {
        let is_too_old = matches!(error, KeyError::Abort(Abort::BelowSafePoint { .. }))
            && self.start_ts <= self.environment.garbage.borrow().safe_point;
        self.environment.update_counts(|counts| counts.too_old += u64::from(is_too_old));
        is_too_old
    }

    /// Handles the error of a request that only the safe point may refuse.
    fn refused(&self, what: &str, error: &KeyError) {
        if !self.is_too_old(error) {
            self.report_violation(&format!("{what} was refused: {error}"));
        }
    }

    async fn think(&mut self) {
        let is_slow = self.rng.chance(1, 10);
        let length = self.environment.some_time(if is_slow { 3000 } else { 20 });
        self.environment.time.sleep(length).await;
    }

    fn report_outcome(&self, reported: Outcome) {
        self.environment
            .record(self.start_ts, || format!("transaction {}: {reported:?}", self.start_ts));
        self.environment.history.borrow_mut().transactions[self.id].reported = Some(reported);
    }

    fn report_violation(&self, what: &str) {
        let transaction = self.start_ts;
        let detail = format!("transaction {transaction}: {what}");
        self.environment.history.borrow_mut().report_violation(&STATUS, detail);
    }
}
