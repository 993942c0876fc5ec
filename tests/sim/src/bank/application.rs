//! An application that uses the client library. It runs transfers in all modes and audits, and records what it sees.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use storage::txn::Mutation;
use tinykv_client::KeyRange;
use tinykv_client::{Client, Error, Options, Result, Timestamp, Transaction};
use util::Rng;

use super::course::{CourseClient, STATUS};
use super::environment::Environment;
use super::garbage::RECEIPTS;
use super::history::{self, Outcome, Read};
use super::link::Link;
use super::transfer::{INITIAL, Transfer, balance};
use crate::store::Property;

pub(super) static SUM: Property = Property {
    name: "the sum of all accounts never changes",
    source: "snapshot isolation: a snapshot contains only whole transactions",
};

/// How a transaction reads an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Get,
    Scan,
    GetForUpdate,
    LockAndGet,
}

/// How an application runs a transfer.
#[derive(Clone, Copy)]
pub(super) struct Mode {
    pub(super) options: Options,
    /// The access to the first account, and to the others.
    pub(super) access: [Access; 2],
    /// Whether `transact` runs the transfer.
    pub(super) retries: bool,
}

impl Mode {
    fn draw(rng: &mut Rng) -> Self {
        use Access::{Get, GetForUpdate, LockAndGet, Scan};
        let all = [Get, Get, Scan, GetForUpdate, GetForUpdate, LockAndGet];
        let [first, other] = [(); 2].map(|()| *rng.pick(&all).expect("not empty"));
        Mode {
            options: Options { serializable: rng.chance(1, 3), two_phase: rng.chance(1, 6) },
            access: [first, if rng.chance(1, 3) { other } else { first }],
            retries: rng.chance(1, 2),
        }
    }
}

/// An application; see the [module](self).
pub(super) struct Application {
    pub(super) environment: Rc<Environment>,
    pub(super) client: Client<Link>,
    pub(super) accounts: Vec<Bytes>,
}

impl Application {
    /// Runs one transaction after the other, until all faults are repaired.
    pub(super) async fn run(self, mut rng: Rng) {
        let environment = &*self.environment;
        while !environment.is_healed.get() {
            let transfer = Transfer::draw(&mut rng, &self.accounts);
            let mode = Mode::draw(&mut rng);
            if rng.chance(1, 12) {
                self.audit(self.some_version(&mut rng)).await;
            } else if rng.chance(1, 11) {
                CourseClient::new(&self.environment).transfer(&transfer).await;
            } else if rng.chance(1, 6) {
                self.swap(transfer).await;
            } else if environment.fault(1, 10) {
                let limit = environment.delay() * 20;
                let ended = environment.time.within(limit, self.transfer(&transfer, mode)).await;
                environment.update_counts(|counts| counts.cancelled += u64::from(ended.is_none()));
            } else {
                self.transfer(&transfer, mode).await;
            }
            environment.think().await;
        }
    }

    /// Runs a transfer, and returns whether the client has reported a commit.
    pub(super) async fn transfer(&self, transfer: &Transfer, mode: Mode) -> bool {
        let environment = &*self.environment;
        let before = environment.last_ts();
        let start_ts = Cell::new(0);
        let work = async |txn: &mut Transaction<Link>| {
            // The client may run a function again only if the previous attempt is not committed.
            environment.report_rollback(start_ts.replace(txn.start().get()), transfer);
            self.work(txn, transfer, mode).await
        };
        let result: Result<Option<Timestamp>> = Box::pin(async {
            if mode.retries {
                return self.client.transact_with(mode.options, work).await.map(|()| None);
            }
            let mut txn = self.client.begin_with(mode.options).await?;
            work(&mut txn).await?;
            Ok(txn.commit().await?.at())
        })
        .await;
        let start_ts = start_ts.get();
        environment.record(start_ts, || format!("transaction {start_ts}: {result:?}"));
        match &result {
            Ok(at) => {
                let at = at.map_or(start_ts..=environment.last_ts(), |at| at.get()..=at.get());
                environment.history.borrow_mut().report(start_ts, Outcome::Committed(at));
            }
            Err(error) if error.is_undetermined() => {
                environment.update_counts(|counts| counts.unknown += 1);
            }
            Err(error) => {
                environment.report_rollback(start_ts, transfer);
                self.check_error(start_ts.max(before), error);
            }
        }
        result.is_ok()
    }

    async fn work(
        &self,
        txn: &mut Transaction<Link>,
        transfer: &Transfer,
        mode: Mode,
    ) -> Result<()> {
        let start_ts = txn.start().get();
        if mode.access[0] == Access::GetForUpdate {
            // The first locked key becomes the primary key.
            txn.lock_keys(transfer.receipt(start_ts)).await?;
        }
        let mut reads = Vec::new();
        let mut last_access = Access::Get;
        for (idx, key) in transfer.accounts.iter().enumerate() {
            let access = mode.access[idx.min(1)];
            let read = self.read(txn, key, access).await?;
            last_access = access;
            reads.push(read);
        }
        self.environment.think().await;
        let mut writes = transfer.writes(start_ts, &reads);
        let is_locked = matches!(last_access, Access::GetForUpdate | Access::LockAndGet);
        if mode.options.serializable && !is_locked {
            // The validation guards the last account.
            writes.retain(|write| !matches!(write, Mutation::Lock(_)));
        }
        for write in &writes {
            if let Mutation::Put(key, value) = write {
                txn.put(key, value)?;
            } else if let Mutation::Delete(key) = write {
                txn.delete(key)?;
            } else if !is_locked {
                txn.lock(write.key())?;
            }
        }
        let asked_at = self.environment.last_ts();
        let transaction = history::Transaction { asked_at, reads, writes, ..Default::default() };
        self.environment.history.borrow_mut().transactions.insert(start_ts, transaction);
        Ok(())
    }

    pub(super) async fn read(
        &self,
        txn: &mut Transaction<Link>,
        key: &Bytes,
        access: Access,
    ) -> Result<Read> {
        let value = match access {
            Access::Get => txn.get(key).await?,
            Access::Scan => {
                txn.scan(KeyRange::prefix(key)).limit(1).await?.pop().map(|(_, value)| value)
            }
            Access::GetForUpdate => txn.get_for_update(key).await?,
            Access::LockAndGet => {
                txn.lock_keys([key]).await?;
                txn.get(key).await?
            }
        };
        let at = if access == Access::GetForUpdate {
            txn.start().get()..=self.environment.last_ts()
        } else {
            txn.version().get()..=txn.version().get()
        };
        Ok(self.environment.history.borrow_mut().read(key, value, at))
    }

    /// Returns the current timestamp, sometimes protected by a service safe point, or a past one.
    fn some_version(&self, rng: &mut Rng) -> u64 {
        let now = self.environment.next_ts();
        let safe_point = self.environment.garbage.borrow().safe_point;
        match rng.below(16) {
            0 | 1 if safe_point > 0 => safe_point,
            2..7 if safe_point > 0 => rng.range(safe_point / 2..now),
            7 => {
                self.environment.add_service_safe_point(
                    "audit".to_owned(),
                    now,
                    Duration::from_secs(2),
                );
                now
            }
            _ => now,
        }
    }

    /// Reads all accounts in one snapshot, and checks their sum. Returns whether the read has succeeded.
    pub(super) async fn audit(&self, version: u64) -> bool {
        let snapshot = self.client.snapshot(Timestamp::new(version));
        let pairs = snapshot
            .scan(KeyRange::new(&self.accounts[0], RECEIPTS))
            .limit(self.accounts.len())
            .await;
        let Ok(pairs) = pairs.inspect_err(|error| self.check_error(version, error)) else {
            return false;
        };
        let mut history = self.environment.history.borrow_mut();
        let mut sum = 0;
        for account in &self.accounts {
            let value = pairs.iter().find(|(key, _)| key == account).map(|(_, value)| value);
            sum += balance(value);
            history.read(account, value.cloned(), version..=version);
        }
        history.counts.audits += 1;
        if sum != INITIAL * self.accounts.len() as u64 {
            history.report_violation(&SUM, format!("the sum at {version} is {sum}: {pairs:?}"));
        }
        true
    }

    /// Checks that only the safe point rejects a transaction permanently.
    pub(super) fn check_error(&self, start_ts: u64, error: &Error) {
        let mut history = self.environment.history.borrow_mut();
        let is_too_old = start_ts <= self.environment.garbage.borrow().safe_point;
        if is_too_old && error.to_string().contains("safe point") {
            history.counts.too_old += 1;
        } else if !error.is_retryable() {
            history.report_violation(&STATUS, format!("transaction {start_ts}: {error}"));
        }
    }
}
