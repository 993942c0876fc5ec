//! An application whose operations read and write arbitrary accounts, for the search for [cycles](super::cycles).
//!
//! All values have the initial balance, so the audits and the watchers of the bank still apply.

use std::cell::RefCell;

use bytes::Bytes;
use storage::txn::Mutation;
use tinykv_client::{Direction, Options, Result, Transaction};
use util::Rng;

use super::application::{Access, Application};
use super::atomic::{Plan, tagged_put};
use super::history::{self, Observed, Outcome, Read};
use super::link::Link;
use super::rules::SEEN;

/// A read of a transaction.
#[derive(Clone, Copy)]
enum Step {
    Key(usize, Access),
    /// The first and the last account of a scan, its direction and its limit.
    Range(usize, usize, Direction, usize),
}

impl Application {
    /// Runs one operation after the other, until all faults are repaired.
    pub(super) async fn run_dependencies(self, serializable: bool, mut rng: Rng) {
        while !self.environment.is_healed.get() {
            match rng.below(8) {
                0 => drop(self.get(&self.accounts[self.draw_account(&mut rng)]).await),
                1 => self.run_atomic(&mut rng).await,
                _ => self.run_transaction(serializable, &mut rng).await,
            }
            self.environment.think().await;
        }
    }

    fn draw_account(&self, rng: &mut Rng) -> usize {
        usize::try_from(rng.below(self.accounts.len() as u64)).expect("few accounts")
    }

    /// Draws the keys to write: one or two, and rarely none.
    fn draw_written(&self, rng: &mut Rng) -> Vec<Bytes> {
        let mut keys = self.accounts.clone();
        rng.shuffle(&mut keys);
        keys.truncate(*rng.pick(&[0, 1, 1, 1, 1, 1, 1, 2, 2]).expect("not empty"));
        keys
    }

    fn draw_step(&self, rng: &mut Rng) -> Step {
        let first = self.draw_account(rng);
        if rng.chance(1, 2) {
            let access = if rng.chance(1, 8) { Access::LockAndGet } else { Access::Get };
            return Step::Key(first, access);
        }
        let last =
            (first + *rng.pick(&[0, 1, 2, 4]).expect("not empty")).min(self.accounts.len() - 1);
        let direction = if rng.chance(1, 3) { Direction::Reverse } else { Direction::Forward };
        Step::Range(first, last, direction, *rng.pick(&[1, 2, 99]).expect("not empty"))
    }

    async fn run_atomic(&self, rng: &mut Rng) {
        let mut conditions = Vec::new();
        if rng.chance(1, 2) {
            conditions.extend(self.get(&self.accounts[self.draw_account(rng)]).await);
        }
        let tag = self.environment.next_ts();
        let reads = (0..rng.below(2)).map(|_| self.accounts[self.draw_account(rng)].clone());
        let reads = reads.collect();
        let writes = writes(&self.draw_written(rng), tag, false);
        self.execute(Plan { tag, conditions, reads, writes }).await;
    }

    async fn run_transaction(&self, serializable: bool, rng: &mut Rng) {
        let environment = &*self.environment;
        let steps: Vec<Step> = (0..rng.range(1..3)).map(|_| self.draw_step(rng)).collect();
        let written = self.draw_written(rng);
        let deletes_first = rng.chance(1, 3);
        let began = environment.next_ts();
        // The start timestamp and the reads of the last run.
        let last = RefCell::new((0, Vec::new()));
        let roll_back = |start_ts| {
            environment.history.borrow_mut().report(start_ts, Outcome::RolledBack { deleted: 0 });
        };
        let work = async |txn: &mut Transaction<Link>| -> Result<()> {
            let start_ts = txn.start().get();
            roll_back(last.replace((start_ts, Vec::new())).0);
            let mut reads = Vec::new();
            for step in &steps {
                reads.extend(self.read_step(txn, *step).await?);
            }
            let writes = writes(&written, start_ts, deletes_first);
            for write in &writes {
                if let Mutation::Put(key, value) = write {
                    txn.put(key, value)?;
                } else {
                    txn.delete(write.key())?;
                }
            }
            last.replace((start_ts, reads.clone()));
            let observed = Some(Observed { began, ended: None, reads });
            let asked_at = environment.last_ts();
            let transaction =
                history::Transaction { asked_at, writes, observed, ..Default::default() };
            environment.history.borrow_mut().transactions.insert(start_ts, transaction);
            Ok(())
        };
        let options = Options { serializable, two_phase: false };
        let result = Box::pin(self.client.transact_committed(options, work)).await;
        let (start_ts, reads) = last.take();
        environment.record(start_ts, || format!("transaction {start_ts}: {result:?}"));
        match result.map(|((), committed)| committed.at()) {
            Ok(None) => self.record_read_only(began, reads),
            Ok(Some(at)) => {
                let ended = Some(environment.next_ts());
                let mut history = environment.history.borrow_mut();
                history.report(start_ts, Outcome::Committed(at.get()..=at.get()));
                let transaction = history.transactions.get_mut(&start_ts).expect("it has run");
                transaction.observed = Some(Observed { began, ended, reads });
                history.counts.serializable += u64::from(serializable);
            }
            Err(error) if error.is_undetermined() => {}
            Err(error) => {
                roll_back(start_ts);
                self.check_error(start_ts.max(began), &error);
            }
        }
    }

    async fn read_step(&self, txn: &mut Transaction<Link>, step: Step) -> Result<Vec<Read>> {
        let (first, last, direction, limit) = match step {
            Step::Key(index, access) => {
                return Ok(vec![self.read(txn, &self.accounts[index], access).await?]);
            }
            Step::Range(first, last, direction, limit) => (first, last, direction, limit),
        };
        let range = &self.accounts[first]..=&self.accounts[last];
        let pairs = txn.scan(range.clone()).direction(direction).limit(limit).await?;
        let mut covered = self.accounts[first..=last].to_vec();
        if direction == Direction::Reverse {
            covered.reverse();
        }
        if pairs.len() == limit {
            let end = covered.iter().position(|key| *key == pairs[limit - 1].0);
            covered.truncate(end.expect("the range has only accounts") + 1);
        } else if self.environment.chance(1, 8) && txn.count(range).await? != pairs.len() as u64 {
            let detail = format!("a count differs from the scan {pairs:?}");
            self.environment.history.borrow_mut().report_violation(&SEEN, detail);
        }
        let at = txn.version().get();
        let mut history = self.environment.history.borrow_mut();
        let value =
            |key: &Bytes| pairs.iter().find(|pair| pair.0 == key).map(|pair| pair.1.clone());
        Ok(covered.iter().map(|key| history.read(key, value(key), at..=at)).collect())
    }
}

/// Returns a put and a delete, or the other way round, as far as there are keys.
fn writes(keys: &[Bytes], tag: u64, deletes_first: bool) -> Vec<Mutation> {
    let write = |(key, is_delete): (&Bytes, bool)| {
        if is_delete { Mutation::Delete(key.clone()) } else { tagged_put(key, tag) }
    };
    keys.iter().zip([deletes_first, !deletes_first]).map(write).collect()
}
