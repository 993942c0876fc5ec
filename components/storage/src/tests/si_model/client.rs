//! A client with one transaction.

use std::rc::Rc;

use bytes::Bytes;
use proto::kvrpcpb::Context;
use util::Rng;

use super::simulation::{Outcome, Simulation};
use super::{ATTEMPTS_MAX, KEYS};
use crate::mvcc::{Direction, Row};
use crate::txn::{Commit, Get, Locking, Mutation, Prewrite, PrewriteOptions, Rollback, Scan};
use crate::{KeyError, Locked};

/// A client with one transaction.
pub(super) struct Client {
    pub(super) simulation: Rc<Simulation>,
    pub(super) rng: Rng,
    pub(super) id: usize,
    pub(super) start_ts: u64,
}

impl Client {
    pub(super) async fn run(mut self, is_course: bool) {
        for _ in 0..self.rng.below(3) {
            if !self.read().await {
                return;
            }
        }
        let mutations = self.choose_writes();
        self.simulation.with(self.id, |transaction| transaction.writes.clone_from(&mutations));
        let Some(primary) = mutations.first().map(|first| first.key().clone()) else { return };
        if !is_course {
            return self.write_in_any_mode(&mutations).await;
        }
        for request in self.divide(&mutations) {
            if !self.prewrite(request, &primary).await {
                return self.roll_back(&mutations).await;
            }
        }
        self.second_phase(&mutations).await;
    }

    /// Divides the mutations into one or two prewrites, in any order.
    pub(super) fn divide(&mut self, mutations: &[Mutation]) -> Vec<Vec<Mutation>> {
        let (primaries, secondaries) = mutations.split_at(1);
        let mut requests = if self.rng.chance(1, 2) {
            vec![mutations.to_vec()]
        } else {
            vec![primaries.to_vec(), secondaries.to_vec()]
        };
        self.rng.shuffle(&mut requests);
        requests
    }

    pub(super) async fn second_phase(&mut self, mutations: &[Mutation]) {
        let (primaries, secondaries) = mutations.split_at(1);
        let commit_ts = self.simulation.next_ts();
        if !self.commit(primaries, commit_ts).await {
            return;
        }
        self.simulation.with(self.id, |transaction| {
            assert!(transaction.outcome.is_none());
            transaction.outcome = Some(Outcome::CommittedAt(commit_ts));
        });
        if self.rng.chance(3, 4) {
            self.commit(secondaries, commit_ts).await;
        }
    }

    /// Reads one key or several. Returns whether there was a response.
    pub(super) async fn read(&mut self) -> bool {
        let version = self.start_ts;
        let simulation = Rc::clone(&self.simulation);
        let key = Bytes::from_static(self.rng.pick(&KEYS).unwrap());
        let is_scan = self.rng.chance(1, 3);
        let limit = u32::try_from(self.rng.range(1..6)).unwrap();
        let direction = *self.rng.pick(&[Direction::Forward, Direction::Reverse]).unwrap();
        // The scan ends before the keys of the hostile client.
        let end = if direction == Direction::Forward { "x".into() } else { Bytes::new() };
        let mut scan = Scan {
            end,
            start: key.clone(),
            limit,
            version: version.into(),
            direction,
            ..Default::default()
        };
        for _ in 0..ATTEMPTS_MAX {
            let get =
                Get { key: key.clone(), version: version.into(), options: scan.options.clone() };
            let locked = if is_scan {
                let rows =
                    simulation.ask(async |kv| kv.read(&Context::default(), scan.clone()).await);
                let Some(Ok(rows)) = rows.await else { return false };
                match self.note_scan(&scan, &rows) {
                    None => return true,
                    Some(locked) => locked,
                }
            } else {
                match simulation
                    .ask(async |kv| kv.read(&Context::default(), get.clone()).await)
                    .await
                {
                    Some(Ok(value)) => {
                        simulation
                            .with(self.id, |transaction| transaction.note(&key, value.as_ref()));
                        return true;
                    }
                    Some(Err(KeyError::Locked(locked))) => locked,
                    Some(Err(error)) => panic!("a read is never rejected for {error}"),
                    None => return false,
                }
            };
            if self.rng.chance(1, 2) && simulation.push(&locked, version).await {
                scan.options.resolved.push(locked.lock.ts);
            } else {
                simulation.settle(&locked, simulation.next_ts()).await;
            }
        }
        false
    }

    /// Records which keys a scan has found and which not, up to the first lock.
    pub(super) fn note_scan(&self, scan: &Scan, rows: &[Row]) -> Option<Locked> {
        let is_full = rows.len() as u64 == u64::from(scan.limit);
        let last = rows.last().filter(|_| is_full).map(Row::key);
        for row in rows {
            if let Row::Locked(locked) = row {
                return Some(locked.clone());
            }
        }
        for key in KEYS.into_iter().map(Bytes::from_static) {
            let is_outside = match scan.direction {
                Direction::Forward => key < scan.start || last.is_some_and(|last| key > *last),
                Direction::Reverse => key >= scan.start || last.is_some_and(|last| key < *last),
            };
            if is_outside {
                continue;
            }
            let value = rows.iter().find_map(|row| match row {
                Row::Value { key: found, value } if *found == key => Some(value),
                Row::Value { .. } | Row::Locked(_) => None,
            });
            self.simulation.with(self.id, |transaction| transaction.note(&key, value));
        }
        None
    }

    pub(super) fn choose_writes(&mut self) -> Vec<Mutation> {
        let mut keys = KEYS;
        self.rng.shuffle(&mut keys);
        let count = usize::try_from(self.rng.below(4)).unwrap();
        let keys = keys.into_iter().take(count).map(Bytes::from_static);
        keys.map(|key| match self.rng.below(6) {
            0 => Mutation::Delete(key),
            1 => Mutation::Lock(key),
            // Too long for the commit record.
            2 => Mutation::Put(key, format!("{:300}", self.start_ts).into()),
            _ => Mutation::Put(key, self.start_ts.to_string().into()),
        })
        .collect()
    }

    pub(super) async fn prewrite(&mut self, mutations: Vec<Mutation>, primary: &Bytes) -> bool {
        let start_ts = self.start_ts;
        let ttl = self.rng.range(1..40);
        let simulation = Rc::clone(&self.simulation);
        let prewrite = Prewrite {
            mutations,
            primary: primary.clone(),
            start_ts: start_ts.into(),
            ttl,
            options: PrewriteOptions { locking: Locking::Unaware, ..PrewriteOptions::default() },
        };
        for _ in 0..ATTEMPTS_MAX {
            let response =
                simulation.ask(async |kv| kv.run(&Context::default(), prewrite.clone()).await);
            let Some(Ok(response)) = response.await else { return false };
            let rejected = response.into_errors();
            if rejected.is_empty() {
                if self.rng.chance(1, 6) {
                    continue; // as if the response were lost
                }
                return true;
            }
            for error in rejected {
                match error {
                    KeyError::Locked(locked) => {
                        simulation.settle(&locked, simulation.next_ts()).await;
                    }
                    KeyError::Conflict(_) | KeyError::Retryable(_) | KeyError::Abort(_) => {
                        simulation.seen.borrow_mut().rejected += 1;
                        return false;
                    }
                    KeyError::PessimisticallyLocked(_)
                    | KeyError::Deadlock { .. }
                    | KeyError::AlreadyExists { .. }
                    | KeyError::CommitTsExpired { .. }
                    | KeyError::AssertionFailed(_)
                    | KeyError::TxnNotFound { .. }
                    | KeyError::PrimaryMismatch(_) => {
                        panic!("TinySQL does not understand {error:?}")
                    }
                }
            }
        }
        false
    }

    pub(super) async fn commit(&self, mutations: &[Mutation], commit_ts: u64) -> bool {
        let keys = mutations.iter().map(|mutation| mutation.key().clone()).collect();
        let commit = Commit { keys, start_ts: self.start_ts.into(), commit_ts: commit_ts.into() };
        let simulation = &self.simulation;
        match simulation.ask(async |kv| kv.run(&Context::default(), commit.clone()).await).await {
            Some(Ok(())) => true,
            // The client gives up, and others resolve the transaction.
            Some(Err(KeyError::CommitTsExpired { .. })) | None => false,
            Some(Err(_)) => {
                simulation.with(self.id, |transaction| {
                    assert_eq!(transaction.outcome, None, "a committed transaction is rejected");
                    transaction.outcome = Some(Outcome::RolledBack);
                });
                false
            }
        }
    }

    pub(super) async fn roll_back(&self, mutations: &[Mutation]) {
        let keys = mutations.iter().map(|mutation| mutation.key().clone()).collect();
        let rollback = Rollback { keys, start_ts: self.start_ts.into() };
        let simulation = &self.simulation;
        let response = simulation
            .ask(async |kv| kv.rollback(&Context::default(), rollback.clone()).await)
            .await;
        match response {
            Some(Ok(())) => {
                simulation
                    .with(self.id, |transaction| transaction.outcome = Some(Outcome::RolledBack));
            }
            // Only this client can commit the transaction, and it has not done so.
            Some(Err(error)) => panic!("a rollback was rejected: {error}"),
            None => {}
        }
    }
}
