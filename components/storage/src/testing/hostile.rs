//! A hostile client for the model and the simulation: it sends arbitrary well-formed transactional requests.
//!
//! It locks only its own keys, but names any key as a primary or secondary key. Its transactions never have the start
//! timestamp of another client's transaction, because whoever knows that timestamp can end the transaction.

use std::time::Duration;

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use util::Rng;

use crate::txn::{
    AcquireLocks, AsyncCommit, CheckSecondaries, CheckStatus, Commit, Heartbeat, Locking, Mutation,
    Prewrite, PrewriteOptions, ResolveLock, Rollback, StatusOptions,
};
use crate::{Error, Kv, Result};

/// The number of transactions that the client has at a time. With few, its requests affect each other.
const TRANSACTIONS: usize = 3;

/// An offset to the logical part of a timestamp that no scheduler of a test reaches.
const INVENTED: u64 = Timestamp::PER_MS / 2;

const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;

/// The state of the client.
pub struct Hostile {
    rng: Rng,
    own_keys: Vec<Bytes>,
    all_keys: Vec<Bytes>,
    starts: Vec<Timestamp>,
    /// Timestamps that it has used for anything.
    used: Vec<Timestamp>,
}

/// A request for one key.
#[derive(Clone, Debug)]
pub struct Request {
    /// The key, whose region gets the request.
    pub key: Bytes,
    command: AnyCommand,
}

#[derive(Clone, Debug)]
enum AnyCommand {
    Prewrite(Box<Prewrite>),
    Commit(Commit),
    Rollback(Rollback),
    CheckStatus(CheckStatus),
    CheckSecondaries(CheckSecondaries),
    Resolve(ResolveLock),
    Heartbeat(Heartbeat),
    Acquire(AcquireLocks),
}

impl Hostile {
    /// Creates a client that writes `own_keys`, and also names `other_keys`.
    pub fn new(rng: Rng, own_keys: Vec<Bytes>, other_keys: &[Bytes]) -> Self {
        // Its own keys are the likelier choice.
        let all_keys = [&own_keys, &own_keys, &own_keys, other_keys].concat();
        Hostile { rng, own_keys, all_keys, starts: Vec::new(), used: Vec::new() }
    }

    /// Draws a request. `now` is a new timestamp, and `foreign_commit` the commit timestamp of another client.
    pub fn draw(&mut self, now: Timestamp, foreign_commit: Option<Timestamp>) -> Request {
        if self.starts.is_empty() || self.rng.chance(1, 8) {
            let foreign = foreign_commit.filter(|_| self.rng.chance(1, 3));
            let start_ts = foreign.unwrap_or_else(|| self.timestamp(now));
            self.starts.insert(0, start_ts);
            self.starts.truncate(TRANSACTIONS);
        }
        let start_ts = pick(&mut self.rng, &self.starts);
        let key = pick(&mut self.rng, &self.own_keys);
        let keys = vec![key.clone()];
        let ttl = pick(&mut self.rng, &[0, 20, 3000, u64::MAX]);
        let ts = self.timestamp(now);
        let command = match self.rng.below(12) {
            0..5 => AnyCommand::Prewrite(Box::new(self.prewrite(&key, start_ts, ttl, now))),
            5 | 6 => AnyCommand::Commit(Commit { keys, start_ts, commit_ts: ts }),
            7 if self.rng.chance(1, 2) => AnyCommand::Rollback(Rollback { keys, start_ts }),
            7 => AnyCommand::CheckSecondaries(CheckSecondaries { keys, start_ts }),
            8 => AnyCommand::CheckStatus(self.check_status(&key, start_ts, now)),
            9 => AnyCommand::Resolve(
                ResolveLock::new(start_ts, self.rng.chance(1, 2).then_some(ts)).of_keys(keys),
            ),
            10 => AnyCommand::Heartbeat(Heartbeat { primary: key.clone(), start_ts, ttl }),
            _ => {
                let primary = pick(&mut self.rng, &self.all_keys);
                let acquire = AcquireLocks {
                    keys,
                    primary,
                    start_ts,
                    for_update_ts: ts,
                    ttl,
                    force: true,
                    ..Default::default()
                };
                AnyCommand::Acquire(acquire)
            }
        };
        Request { key, command }
    }

    fn prewrite(&mut self, key: &Bytes, start_ts: Timestamp, ttl: u64, now: Timestamp) -> Prewrite {
        let mutation = match self.rng.below(6) {
            0 => Mutation::Delete(key.clone()),
            1 => Mutation::Lock(key.clone()),
            2 => Mutation::CheckNotExists(key.clone()),
            3 => Mutation::Put(key.clone(), vec![b'h'; 300].into()),
            _ => Mutation::Put(key.clone(), "h".into()),
        };
        let primary =
            if self.rng.chance(1, 3) { key.clone() } else { pick(&mut self.rng, &self.all_keys) };
        let secondaries =
            (0..self.rng.below(3)).map(|_| pick(&mut self.rng, &self.all_keys)).collect();
        let async_commit = AsyncCommit { secondaries };
        let mut options = PrewriteOptions {
            try_one_pc: self.rng.chance(1, 8),
            async_commit: self.rng.chance(1, 2).then_some(async_commit),
            min_commit_ts: if self.rng.chance(1, 2) {
                Timestamp::ZERO
            } else {
                self.timestamp(now)
            },
            max_commit_ts: pick(&mut self.rng, &[0, 1, u64::MAX, u64::MAX]).into(),
            locking: Locking::Optimistic,
            ..PrewriteOptions::default()
        };
        if self.rng.chance(1, 3) {
            options.for_update_ts = self.timestamp(now);
            options.locking = Locking::Pessimistic([].into());
            options.unchecked.insert(key.clone());
        }
        Prewrite { mutations: vec![mutation], primary, start_ts, ttl, options }
    }

    fn check_status(&mut self, key: &Bytes, lock_ts: Timestamp, now: Timestamp) -> CheckStatus {
        let options = StatusOptions {
            awaits_prewrite: self.rng.chance(1, 2),
            resolving_pessimistic_lock: self.rng.chance(1, 4),
            force_sync_commit: self.rng.chance(1, 4),
            is_committing: false,
            caller_start_ts: self.timestamp(now),
        };
        let current_ts = pick(&mut self.rng, &[Timestamp::ZERO, now, Timestamp::MAX]);
        CheckStatus { primary: key.clone(), lock_ts, current_ts, options }
    }

    /// Returns the current timestamp, one that the client has used before, or one in the near or far future.
    fn timestamp(&mut self, now: Timestamp) -> Timestamp {
        let ahead = |ms: u64| Timestamp::new(now.get() + INVENTED).plus_ms(ms);
        let ts = match self.rng.below(12) {
            0 => return ahead(YEAR_MS),
            1 => ahead(20),
            2..5 if !self.used.is_empty() => return pick(&mut self.rng, &self.used),
            _ => now,
        };
        self.used.insert(0, ts);
        self.used.truncate(4 * TRANSACTIONS);
        ts
    }
}

impl Request {
    /// Executes the request. Returns whether the store has accepted it; only a region or its disk makes it fail.
    pub async fn send(self, kv: &Kv, context: &Context) -> Result<bool> {
        let result = match self.command {
            AnyCommand::Prewrite(prewrite) => kv.run(context, *prewrite).await.map(drop),
            AnyCommand::Commit(commit) => kv.run(context, commit).await,
            AnyCommand::Rollback(rollback) => kv.rollback(context, rollback).await,
            AnyCommand::CheckStatus(check) => kv.check_status(context, check).await.map(drop),
            AnyCommand::CheckSecondaries(check) => kv.run(context, check).await.map(drop),
            AnyCommand::Resolve(resolve) => kv.resolve_lock(context, resolve).await,
            AnyCommand::Heartbeat(heartbeat) => kv.run(context, heartbeat).await.map(drop),
            AnyCommand::Acquire(acquire) => {
                kv.locker().lock(context, acquire, Duration::ZERO).await.map(drop)
            }
        };
        match result {
            Ok(()) => Ok(true),
            Err(Error::Key(_) | Error::Invalid(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

fn pick<T: Clone>(rng: &mut Rng, items: &[T]) -> T {
    rng.pick(items).expect("there is a choice").clone()
}
