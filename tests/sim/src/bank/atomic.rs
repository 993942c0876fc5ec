//! An application's gets of the newest value, and its atomic operations.
//!
//! Only the client knows the id of an operation. So each one puts a value with a unique *tag*, by which the
//! [archive](super::rules::Archive) finds its commits.

use bytes::Bytes;
use storage::txn::Mutation;
use tinykv_client::{Atomic, Entry, Executed, Timestamp};

use super::application::Application;
use super::history::{Observed, Outcome, Read, Transaction};
use super::transfer::{INITIAL, Transfer};

/// An atomic operation, as the history needs it.
pub(super) struct Plan {
    /// A new timestamp.
    pub(super) tag: u64,
    /// Earlier reads that must still hold, each with its version.
    pub(super) conditions: Vec<(Read, Timestamp)>,
    pub(super) reads: Vec<Bytes>,
    /// If there are any, one is a put with the tag.
    pub(super) writes: Vec<Mutation>,
}

impl Plan {
    fn atomic(&self) -> Atomic {
        let require =
            |atomic: Atomic, (read, version): &(Read, _)| atomic.if_version(&read.key, *version);
        let atomic = self.conditions.iter().fold(Atomic::new(), require);
        let atomic = self.reads.iter().fold(atomic, Atomic::get);
        self.writes.iter().fold(atomic, |atomic, write| {
            if let Mutation::Put(key, value) = write {
                return atomic.put(key, value);
            }
            atomic.delete(write.key())
        })
    }
}

/// Returns a put of the initial balance that names its writer.
pub(super) fn tagged_put(key: &Bytes, tag: u64) -> Mutation {
    Mutation::Put(key.clone(), format!("{INITIAL} by {tag}").into())
}

impl Application {
    /// Reads the newest value of an account. Returns `None` after an error.
    pub(super) async fn get(&self, key: &Bytes) -> Option<(Read, Timestamp)> {
        let began = self.environment.next_ts();
        let entry =
            self.client.get(key).await.inspect_err(|it| self.check_error(began, it)).ok()?;
        let read = self.record_read(key, entry.as_ref(), began);
        self.record_read_only(began, vec![read.clone()]);
        Some((read, entry.map_or_default(|entry| entry.version)))
    }

    /// Runs a transfer as an operation that requires the versions that it has read.
    pub(super) async fn swap(&self, transfer: Transfer) {
        let mut conditions = Vec::new();
        for key in &transfer.accounts {
            let Some(condition) = self.get(key).await else { return };
            conditions.push(condition);
        }
        let tag = self.environment.next_ts();
        let reads: Vec<Read> = conditions.iter().map(|(read, _)| read.clone()).collect();
        let mut writes = Transfer { has_receipt: false, ..transfer }.writes(tag, &reads);
        writes.retain(|write| !matches!(write, Mutation::Lock(_)));
        if let Mutation::Delete(key) = &writes[0] {
            writes[0] = tagged_put(key, tag);
        }
        self.execute(Plan { tag, conditions, reads: Vec::new(), writes }).await;
    }

    /// Executes an operation, and records what it has seen.
    pub(super) async fn execute(&self, plan: Plan) {
        let environment = &*self.environment;
        let tag = plan.tag;
        let at_commit = |read: &Read| Read { at: tag..=u64::MAX, ..read.clone() };
        let reads: Vec<Read> = plan.conditions.iter().map(|(read, _)| at_commit(read)).collect();
        let observed = Some(Observed { began: tag, ended: None, reads: reads.clone() });
        let writes = plan.writes.clone();
        let mut transaction =
            Transaction { asked_at: tag, reads, writes, reported: None, observed };
        environment.history.borrow_mut().atomics.insert(tag, transaction.clone());
        let result = Box::pin(self.client.atomic(plan.atomic())).await;
        environment.record(tag, || format!("operation {tag}: {result:?}"));
        transaction.reported = Some(Outcome::RolledBack { deleted: 0 });
        match result {
            Ok(executed) => {
                let found = self.record_results(&plan, &executed);
                let version = executed.version.get();
                if version == 0 {
                    self.record_read_only(tag, found);
                } else {
                    transaction.reported = Some(Outcome::Committed(version..=version));
                    transaction.reads.extend(found.iter().map(at_commit));
                    let ended = Some(environment.next_ts());
                    let reads = transaction.reads.clone();
                    transaction.observed = Some(Observed { began: tag, ended, reads });
                }
            }
            Err(error) if error.is_undetermined() => transaction.reported = None,
            Err(error) => self.check_error(tag, &error),
        }
        environment.history.borrow_mut().atomics.insert(tag, transaction);
    }

    fn record_results(&self, plan: &Plan, executed: &Executed) -> Vec<Read> {
        let reads = plan.reads.iter().map(|key| (key, executed.reads.get(key)));
        let failed = executed.failed.iter().map(|(key, entry)| (key, entry.as_ref()));
        reads.chain(failed).map(|(key, entry)| self.record_read(key, entry, plan.tag)).collect()
    }

    /// Records a read that has happened at some moment since `began`.
    fn record_read(&self, key: &Bytes, entry: Option<&Entry>, began: u64) -> Read {
        let at = began..=self.environment.last_ts();
        let mut history = self.environment.history.borrow_mut();
        if let Some(Entry { value, version, .. }) = entry {
            history.read(key, Some(value.clone()), version.get()..=version.get());
        }
        history.read(key, entry.map(|entry| entry.value.clone()), at)
    }

    pub(super) fn record_read_only(&self, began: u64, reads: Vec<Read>) {
        let ended = Some(self.environment.next_ts());
        self.environment.history.borrow_mut().read_only.push(Observed { began, ended, reads });
    }
}
