//! The transactions that the course does not have: with one-phase or async commit, and with pessimistic locks.
//!
//! Duplicates of their requests arrive at any later time, and their locks in memory vanish at any time.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::Context;

use super::ATTEMPTS_MAX;
use super::client::Client;
use super::simulation::{Outcome, Simulation};
use super::slow::Delay;
use crate::txn::{
    AcquireLocks, AsyncCommit, CheckStatus, Locking, Mutation, Prewrite, PrewriteOptions,
    Prewritten, ReleaseLocks, Rollback, StatusOptions, TxnStatus,
};
use crate::{KeyError, PessimisticallyLocked};

/// A delayed request whose client no longer waits for the response.
pub(super) enum Late {
    Prewrite(Prewrite),
    Acquire(AcquireLocks),
}

impl Late {
    pub(super) async fn deliver(self, simulation: Rc<Simulation>) {
        let kv = Arc::clone(&simulation.kv.borrow());
        let context = Context::default();
        let is_executed = match self {
            Late::Prewrite(prewrite) => kv.run(&context, prewrite).await.is_ok(),
            Late::Acquire(acquire) => kv.run(&context, acquire).await.is_ok(),
        };
        simulation.seen.borrow_mut().late += u64::from(is_executed);
    }
}

impl Client {
    pub(super) async fn write_in_any_mode(&mut self, mutations: &[Mutation]) {
        let primary = mutations[0].key();
        let mut locked = BTreeMap::new();
        for mutation in mutations.iter().take(usize::try_from(self.rng.below(3)).unwrap()) {
            let Some(ts) = self.lock(mutation.key(), primary).await else {
                return self.roll_back(mutations).await;
            };
            locked.insert(mutation.key().clone(), ts);
        }
        if !locked.is_empty() && self.rng.chance(1, 4) {
            self.simulation.release(self.start_ts).await;
            Delay(self.rng.below(40)).await;
        }
        let secondaries = mutations[1..].iter().map(|it| it.key().clone()).collect();
        let async_commit = AsyncCommit { secondaries };
        let options = PrewriteOptions {
            try_one_pc: self.rng.chance(1, 3),
            async_commit: self.rng.chance(2, 3).then_some(async_commit),
            min_commit_ts: (self.start_ts + 1).into(),
            max_commit_ts: if self.rng.chance(1, 2) { 0.into() } else { Timestamp::MAX },
            for_update_ts: locked.values().copied().max().unwrap_or(0).into(),
            locking: if locked.is_empty() {
                Locking::Optimistic
            } else {
                Locking::Pessimistic(locked.into_iter().map(|(key, ts)| (key, ts.into())).collect())
            },
            ..PrewriteOptions::default()
        };
        let requests =
            if options.try_one_pc { vec![mutations.to_vec()] } else { self.divide(mutations) };
        // The commit timestamp, as long as no store has declined.
        let mut async_ts = Some(0);
        for request in requests {
            let start_ts = self.start_ts;
            let ttl = self.rng.range(1..40);
            let prewrite = Prewrite {
                mutations: request,
                primary: primary.clone(),
                start_ts: start_ts.into(),
                ttl,
                options: options.clone(),
            };
            match self.prewrite_with(&prewrite).await {
                Some(Prewritten::Locked) => async_ts = None,
                Some(Prewritten::AsyncLocked { min_commit_ts }) => {
                    async_ts = async_ts.map(|ts| min_commit_ts.max(ts.into())).map(Timestamp::get);
                }
                Some(Prewritten::Committed { commit_ts }) => {
                    self.simulation.seen.borrow_mut().one_phase += 1;
                    return self.report(Outcome::CommittedAt(commit_ts.get()));
                }
                // TiKV's Rust client may roll back although the outcome is unknown.
                None if self.rng.chance(1, 2) => return self.abort(mutations).await,
                Some(Prewritten::Rejected(_)) | None => return self.decide(mutations).await,
            }
        }
        if let Some(commit_ts) = async_ts {
            self.simulation.seen.borrow_mut().async_commits += 1;
            self.report(Outcome::CommittedAt(commit_ts));
            for request in self.divide(mutations) {
                self.commit(&request, commit_ts).await;
            }
            return;
        }
        self.simulation.seen.borrow_mut().declined += u64::from(options.try_one_pc);
        self.second_phase(mutations).await;
    }

    /// Locks and reads a key. Returns the timestamp as of which the value was read.
    async fn lock(&mut self, key: &Bytes, primary: &Bytes) -> Option<u64> {
        let simulation = Rc::clone(&self.simulation);
        let force = self.rng.chance(2, 3);
        for _ in 0..ATTEMPTS_MAX {
            let acquire = AcquireLocks {
                keys: vec![key.clone()],
                primary: primary.clone(),
                start_ts: self.start_ts.into(),
                for_update_ts: if force {
                    self.start_ts.into()
                } else {
                    simulation.next_ts().into()
                },
                ttl: self.rng.range(1..40),
                read: true,
                force,
                ..AcquireLocks::default()
            };
            if self.rng.chance(1, 5) {
                simulation.late.borrow_mut().push(Late::Acquire(acquire.clone()));
            }
            match simulation
                .ask(async |kv| kv.run(&Context::default(), acquire.clone()).await)
                .await?
            {
                Ok(found) => {
                    simulation.seen.borrow_mut().forced +=
                        u64::from(found[0].conflict_ts.is_some());
                    let ts = found[0].conflict_ts.unwrap_or(acquire.for_update_ts);
                    let read = (ts.get(), found[0].value.clone());
                    simulation
                        .with(self.id, |transaction| transaction.locked.insert(key.clone(), read));
                    return Some(ts.get());
                }
                Err(error) => simulation.clear(&error).await?,
            }
        }
        None
    }

    async fn prewrite_with(&mut self, prewrite: &Prewrite) -> Option<Prewritten> {
        let simulation = Rc::clone(&self.simulation);
        let context = Context::default();
        if self.rng.chance(1, 4) {
            simulation.late.borrow_mut().push(Late::Prewrite(prewrite.clone()));
        }
        for _ in 0..ATTEMPTS_MAX {
            let response = simulation.ask(async |kv| kv.run(&context, prewrite.clone()).await);
            let response = response.await?.ok()?;
            if self.rng.chance(1, 12) {
                return None; // as if the response were lost
            }
            let Prewritten::Rejected(errors) = &response else { return Some(response) };
            for error in errors {
                simulation.clear(error).await?;
            }
        }
        None
    }

    /// Ends a transaction whose prewrite has failed. Another copy of the prewrite may commit it until then.
    async fn decide(&self, mutations: &[Mutation]) {
        let primary = mutations[0].key().clone();
        let check = CheckStatus {
            primary,
            lock_ts: self.start_ts.into(),
            current_ts: Timestamp::MAX,
            ..Default::default()
        };
        match self.simulation.status(check, false).await {
            Some(TxnStatus::Committed { commit_ts }) => {
                self.report(Outcome::CommittedAt(commit_ts.get()));
            }
            Some(TxnStatus::RolledBack | TxnStatus::Expired | TxnStatus::NeverSeen) => {
                self.report(Outcome::RolledBack);
                self.roll_back(&mutations[1..]).await;
            }
            Some(other) => panic!("expected a final status, got {other:?}"),
            None => {}
        }
    }

    /// Rolls back the keys one by one, the primary key last, whatever the responses are.
    async fn abort(&self, mutations: &[Mutation]) {
        for mutation in mutations.iter().rev() {
            let rollback =
                Rollback { keys: vec![mutation.key().clone()], start_ts: self.start_ts.into() };
            self.simulation
                .ask(async |kv| kv.rollback(&Context::default(), rollback.clone()).await)
                .await;
        }
    }

    fn report(&self, outcome: Outcome) {
        self.simulation.with(self.id, |transaction| transaction.outcome = Some(outcome));
    }
}

impl Simulation {
    async fn release(&self, start_ts: u64) {
        let all = || ReleaseLocks {
            keys: Vec::new(),
            start_ts: start_ts.into(),
            for_update_ts: Timestamp::MAX,
        };
        let response =
            self.ask(async |kv| kv.locker().release(&Context::default(), all()).await).await;
        response.transpose().unwrap();
    }

    async fn status(
        &self,
        check: CheckStatus,
        resolving_pessimistic_lock: bool,
    ) -> Option<TxnStatus> {
        let options = StatusOptions { resolving_pessimistic_lock, ..StatusOptions::default() };
        let check = CheckStatus { options, ..check };
        self.ask(async |kv| kv.check_status(&Context::default(), check.clone()).await)
            .await
            .map(Result::unwrap)
    }

    /// Tries to resolve the lock that has stopped a request. Returns `None` if a retry is useless.
    async fn clear(&self, error: &KeyError) -> Option<()> {
        if let KeyError::Locked(locked) = error {
            self.settle(locked, self.next_ts()).await;
            return Some(());
        }
        let KeyError::PessimisticallyLocked(PessimisticallyLocked { lock, .. }) = error else {
            return None;
        };
        let primary = lock.primary.clone();
        let lock_ts = lock.start_ts;
        let check = CheckStatus {
            primary,
            lock_ts,
            current_ts: self.next_ts().into(),
            ..Default::default()
        };
        if !matches!(self.status(check, true).await?, TxnStatus::Alive(_)) {
            self.release(lock_ts.get()).await;
            self.seen.borrow_mut().released += 1;
        }
        Some(())
    }
}
