//! The common state of the clients: the storage and its leader, the clock, and the history.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use proto::kvrpcpb::Context;
use util::Rng;

use super::modes::Late;
use super::slow::{Delay, Leader, Slow};
use super::{ATTEMPTS_MAX, LOCK_TTL_MS};
use crate::tests::local_recovery::with_local_recovery;
use crate::txn::{CheckStatus, Mutation, PrimaryLock, ResolveLock, StatusOptions, TxnStatus};
use crate::{Error, KeyError, Kv, Limits, Locked, Result};

/// The history of a client: its requests and their responses.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub(super) start_ts: u64,
    pub(super) reads: BTreeMap<Bytes, Option<Bytes>>,
    /// For each pessimistic lock, the timestamp as of which it has returned the value, and the value.
    pub(super) locked: BTreeMap<Bytes, (u64, Option<Bytes>)>,
    pub(super) writes: Vec<Mutation>,
    pub(super) outcome: Option<Outcome>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    CommittedAt(u64),
    RolledBack,
}

/// How often certain events occurred in all runs.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    pub(super) committed: u64,
    pub(super) rolled_back: u64,
    pub(super) rejected: u64,
    pub(super) deaths: u64,
    pub(super) waited: u64,
    pub(super) expired: u64,
    pub(super) unknown: u64,
    pub(super) leaders: u64,
    pub(super) collected: u64,
    pub(super) write_skew: u64,
    pub(super) one_phase: u64,
    pub(super) declined: u64,
    pub(super) forced: u64,
    pub(super) released: u64,
    pub(super) late: u64,
    pub(super) async_commits: u64,
    pub(super) pushed: u64,
    pub(super) hostile: u64,
}

pub(super) struct Simulation {
    pub(super) storage: Arc<Slow>,
    /// Each leader has its own `Kv`, with its own latches.
    pub(super) kv: RefCell<Arc<Kv>>,
    pub(super) late: RefCell<Vec<Late>>,
    pub(super) history: RefCell<Vec<Transaction>>,
    /// The start timestamps of the active clients.
    pub(super) alive: RefCell<BTreeMap<usize, u64>>,
    pub(super) seen: RefCell<Coverage>,
}

pub(super) type Response<T> = Option<std::result::Result<T, KeyError>>;

impl Simulation {
    pub(super) fn new(rng: &Rng) -> Rc<Self> {
        let storage = Slow::new(rng.fork("storage"));
        Rc::new(Simulation {
            kv: RefCell::new(leader(&storage)),
            storage,
            late: RefCell::default(),
            history: RefCell::default(),
            alive: RefCell::default(),
            seen: RefCell::default(),
        })
    }

    pub(super) fn next_ts(&self) -> u64 {
        self.storage.next_ts()
    }

    pub(super) fn change_leader(&self) {
        self.storage.change_leader();
        *self.kv.borrow_mut() = leader(&self.storage);
        self.seen.borrow_mut().leaders += 1;
    }

    /// Retries a request until the response is not a region error. Returns `None` after too many
    /// attempts.
    pub(super) async fn ask<T>(&self, request: impl AsyncFn(&Kv) -> Result<T>) -> Response<T> {
        for _ in 0..ATTEMPTS_MAX {
            let kv = Arc::clone(&self.kv.borrow());
            match request(&kv).await {
                Ok(response) => return Some(Ok(response)),
                Err(Error::Key(error)) => return Some(Err(*error)),
                Err(Error::Region(_)) => Delay(2).await,
                Err(error) => panic!("{error}"),
            }
        }
        None
    }

    /// Resolves a lock like a real client. Returns whether the client can try again immediately.
    pub(super) async fn settle(&self, locked: &Locked, now: u64) -> bool {
        let lock_ts = locked.lock.ts;
        let primary = locked.lock.primary.clone();
        let check = CheckStatus { primary, lock_ts, current_ts: now.into(), ..Default::default() };
        let status =
            self.ask(async |kv| kv.check_status(&Context::default(), check.clone()).await).await;
        let Some(Ok(status)) = status else { return false };
        self.seen.borrow_mut().note(&status);
        let commit_ts = match status {
            TxnStatus::Alive(_) | TxnStatus::Abandoned { .. } => return false,
            TxnStatus::Committed { commit_ts } => Some(commit_ts),
            TxnStatus::RolledBack | TxnStatus::Expired | TxnStatus::NeverSeen => None,
        };
        let resolve = ResolveLock::new(lock_ts, commit_ts);
        self.ask(async |kv| kv.resolve_lock(&Context::default(), resolve.clone()).await)
            .await
            .is_some()
    }

    /// Pushes the transaction of a lock beyond a read. Returns whether the read may ignore its locks.
    pub(super) async fn push(&self, locked: &Locked, caller_start_ts: u64) -> bool {
        let options = StatusOptions {
            caller_start_ts: caller_start_ts.into(),
            awaits_prewrite: true,
            ..StatusOptions::default()
        };
        let primary = locked.lock.primary.clone();
        let check = CheckStatus {
            primary,
            lock_ts: locked.lock.ts,
            current_ts: self.next_ts().into(),
            options,
        };
        let status = self.ask(async |kv| kv.check_status(&Context::default(), check.clone()).await);
        let Some(Ok(TxnStatus::Alive(lock))) = status.await else { return false };
        let is_pushed = matches!(*lock, PrimaryLock::Prewritten { is_pushed: true, .. });
        self.seen.borrow_mut().pushed += u64::from(is_pushed);
        is_pushed
    }

    pub(super) fn with<T>(&self, id: usize, change: impl FnOnce(&mut Transaction) -> T) -> T {
        change(&mut self.history.borrow_mut()[id])
    }
}

pub(super) fn leader(slow: &Arc<Slow>) -> Arc<Kv> {
    let term = slow.state.lock().term;
    let leader = Leader { slow: Arc::clone(slow), term };
    let limits = Limits { lock_ttl_ms: LOCK_TTL_MS, ..Limits::default() };
    with_local_recovery(Kv::new(Arc::new(leader), limits).with_timestamps(Arc::clone(slow) as _))
}

impl Transaction {
    pub(super) fn note(&mut self, key: &Bytes, value: Option<&Bytes>) {
        let before = self.reads.insert(key.clone(), value.cloned());
        assert!(
            before.is_none_or(|before| before.as_ref() == value),
            "a repeated read must return the same value"
        );
    }
}

impl Coverage {
    pub(super) fn note(&mut self, status: &TxnStatus) {
        match status {
            TxnStatus::Alive(_) => self.waited += 1,
            TxnStatus::Expired => self.expired += 1,
            TxnStatus::NeverSeen => self.unknown += 1,
            TxnStatus::Committed { .. } | TxnStatus::RolledBack | TxnStatus::Abandoned { .. } => {}
        }
    }

    pub(super) fn add(&mut self, other: &Coverage) {
        self.committed += other.committed;
        self.rolled_back += other.rolled_back;
        self.rejected += other.rejected;
        self.deaths += other.deaths;
        self.waited += other.waited;
        self.expired += other.expired;
        self.unknown += other.unknown;
        self.leaders += other.leaders;
        self.collected += other.collected;
        self.write_skew += other.write_skew;
        self.one_phase += other.one_phase;
        self.declined += other.declined;
        self.forced += other.forced;
        self.released += other.released;
        self.late += other.late;
        self.async_commits += other.async_commits;
        self.pushed += other.pushed;
        self.hostile += other.hostile;
    }

    /// Checks that the runs have reached the interesting cases.
    pub(super) fn assert_interesting(&self) {
        let Coverage { committed, rolled_back, rejected, deaths, waited, .. } = *self;
        let Coverage { expired, unknown, leaders, collected, write_skew, .. } = *self;
        let Coverage { one_phase, declined, forced, released, late, .. } = *self;
        let all = [committed, rolled_back, rejected, deaths, waited, expired, unknown];
        let rare = [leaders, collected, write_skew, one_phase, declined, forced, released, late];
        assert!(
            all.iter()
                .chain(&rare)
                .chain(&[self.async_commits, self.pushed, self.hostile])
                .all(|count| *count >= 100),
            "{self:?}"
        );
        assert!(committed > rolled_back / 4, "too few transactions commit: {self:?}");
    }
}
