//! Clients that move money between accounts with Percolator's protocol. Some of them die in the middle of it.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use storage::mvcc::{Row, encode_user_key};
use storage::txn::{CheckStatus, Commit, Get, Mutation, Prewrite, ResolveLock, Scan, TxnStatus};
use storage::{KeyError, Kv, Locked};

use super::KEYS;
use super::history::{Balance, Transaction};
use super::service::Service;
use crate::cluster::millis;

/// Short, so that other clients also roll back transactions whose clients are only slow.
const LOCK_TTL_MS: u64 = 100;

/// How many locks a read resolves before it gives up.
const LOCKS_MAX: usize = 20;

/// The timestamps and the history of all clients.
#[derive(Default)]
pub(super) struct Bank {
    last_ts: Cell<u64>,
    pub(super) history: RefCell<Vec<Transaction>>,
    /// The transactions whose commit had no response, each with its primary key.
    pub(super) undetermined: RefCell<Vec<(Transaction, Bytes)>>,
}

pub(super) fn key(account: usize) -> Bytes {
    Bytes::from(KEYS[account])
}

impl Bank {
    pub(super) fn next_ts(&self, service: &Service) -> u64 {
        let now_ms = u64::try_from(service.cluster.now().as_millis()).expect("a test is short");
        self.last_ts.update(|last| (last + 1).max(now_ms * proto::Timestamp::PER_MS));
        self.last_ts.get()
    }

    /// Runs a transfer, or an audit.
    pub(super) async fn run_any(&self, service: &Service) {
        let [from, to] = [service.pick_key(), service.pick_key()];
        if from == to {
            let audit = self.audit(service).await;
            self.history.borrow_mut().extend(audit);
        } else if let Some(mut transfer) = self.read(service, [from, to]).await {
            transfer.move_money();
            self.commit(service, transfer).await;
        }
    }

    /// Begins a transaction, and reads all accounts in it by scans.
    async fn audit(&self, service: &Service) -> Option<Transaction> {
        let start_ts = self.next_ts(service);
        let mut reads = Vec::new();
        while reads.len() < KEYS.len() {
            let start = key(reads.len());
            let scan = Scan {
                start: start.clone(),
                limit: u32::MAX,
                version: start_ts.into(),
                ..Scan::default()
            };
            // A scan ends with the region that its request names.
            let scan = async |kv: &Kv, context: &Context| {
                let region = service.cluster.scheduler().region_by_key(&encode_user_key(&start));
                let region = region.filter(|it| {
                    it.id == context.region_id && it.region_epoch == context.region_epoch
                });
                Ok((kv.read(context, scan.clone()).await?, region))
            };
            let (rows, region) = service.request(&encode_user_key(&start), scan).await?.ok()?;
            let end = region?.end_key;
            let is_inside = |key: &Bytes| end.is_empty() || encode_user_key(key) < end;
            for account in (reads.len()..KEYS.len()).take_while(|it| is_inside(&key(*it))) {
                let balance = match rows.iter().find(|row| *row.key() == key(account)) {
                    Some(Row::Value { value, .. }) => Balance::decode(value),
                    Some(Row::Locked(_)) => self.get(service, key(account), start_ts).await?,
                    None => Balance::default(),
                };
                reads.push((account, balance));
            }
        }
        Some(Transaction { start_ts, reads, ..Transaction::default() })
    }

    /// Begins a transaction, and reads accounts in it.
    async fn read(
        &self,
        service: &Service,
        accounts: impl IntoIterator<Item = usize>,
    ) -> Option<Transaction> {
        let start_ts = self.next_ts(service);
        let mut transaction = Transaction { start_ts, ..Transaction::default() };
        for account in accounts {
            transaction.reads.push((account, self.get(service, key(account), start_ts).await?));
        }
        Some(transaction)
    }

    async fn get(&self, service: &Service, key: Bytes, version: u64) -> Option<Balance> {
        let get = async |kv: &Kv, context: &_| {
            kv.read(context, Get::new(key.clone(), version.into())).await
        };
        for _ in 0..LOCKS_MAX {
            match service.request(&encode_user_key(&key), get).await? {
                Ok(value) => return Some(value.map_or_default(|it| Balance::decode(&it))),
                Err(KeyError::Locked(locked)) => self.resolve(service, &locked).await?,
                Err(error) => panic!("Only a lock stops a read, but it fails with: {error}"),
            }
        }
        None
    }

    /// Runs both phases, as far as the client gets.
    async fn commit(&self, service: &Service, mut transfer: Transaction) {
        let dies = || service.cluster.chance(|rng| rng.chance(1, 12));
        let start_ts = transfer.start_ts;
        let primary = key(transfer.writes[0].0);
        // The secondary key comes first, so that a reader may find it before the primary is locked.
        for &(account, balance) in transfer.writes.iter().rev() {
            let mutations = vec![if balance == Balance::default() {
                Mutation::Delete(key(account))
            } else {
                Mutation::Put(key(account), balance.encode())
            }];
            let primary = primary.clone();
            let prewrite = Prewrite {
                mutations,
                primary,
                start_ts: start_ts.into(),
                ttl: LOCK_TTL_MS,
                ..Default::default()
            };
            let prewrite = async |kv: &Kv, context: &_| kv.run(context, prewrite.clone()).await;
            let result = service.request(&encode_user_key(&key(account)), prewrite).await;
            let conflicts = match result {
                Some(Ok(response)) => Some(response.into_errors()),
                Some(Err(_)) | None => None,
            };
            if let Some([KeyError::Locked(locked)]) = conflicts.as_deref() {
                self.resolve(service, locked).await;
            }
            let is_locked = conflicts.is_some_and(|it| it.is_empty());
            if !is_locked || dies() {
                return self.history.borrow_mut().push(transfer);
            }
        }
        let commit_ts = self.next_ts(service);
        let commit = async |key: Bytes| {
            let commit = Commit {
                keys: vec![key.clone()],
                start_ts: start_ts.into(),
                commit_ts: commit_ts.into(),
            };
            let commit = async |kv: &Kv, context: &_| kv.run(context, commit.clone()).await;
            service.request(&encode_user_key(&key), commit).await
        };
        let Some(result) = commit(primary.clone()).await else {
            return self.undetermined.borrow_mut().push((transfer, primary));
        };
        service
            .cluster
            .note(|| format!("the commit of transaction {start_ts} at {commit_ts}: {result:?}"));
        transfer.commit_ts = result.ok().map(|()| commit_ts);
        if transfer.commit_ts.is_some() && !dies() {
            commit(key(transfer.writes[1].0)).await;
        }
        self.history.borrow_mut().push(transfer);
    }

    /// Asks the primary key for the outcome of a transaction. The inner `None` is a rollback.
    async fn outcome(
        &self,
        service: &Service,
        lock_ts: u64,
        primary: &Bytes,
    ) -> Option<Option<u64>> {
        let current_ts = self.next_ts(service);
        let check = CheckStatus {
            primary: primary.clone(),
            lock_ts: lock_ts.into(),
            current_ts: current_ts.into(),
            ..Default::default()
        };
        let check = async |kv: &Kv, context: &_| kv.check_status(context, check.clone()).await;
        match service.request(&encode_user_key(primary), check).await? {
            Ok(TxnStatus::Committed { commit_ts }) => Some(Some(commit_ts.get())),
            Ok(TxnStatus::RolledBack | TxnStatus::Expired | TxnStatus::NeverSeen) => Some(None),
            Ok(TxnStatus::Alive(_) | TxnStatus::Abandoned { .. }) => None,
            Err(error) => {
                panic!("Every transaction has a status, but the check fails with: {error}")
            }
        }
    }

    /// Finishes another client's transaction on one key, or waits a little for it.
    async fn resolve(&self, service: &Service, locked: &Locked) -> Option<()> {
        let lock_ts = locked.lock.ts;
        let Some(commit_ts) = self.outcome(service, lock_ts.get(), &locked.lock.primary).await
        else {
            service.cluster.sleep(millis(10)).await;
            return Some(());
        };
        let resolve = async |kv: &Kv, context: &_| {
            kv.resolve_lock(context, ResolveLock::new(lock_ts, commit_ts.map(Timestamp::new))).await
        };
        service.request(&encode_user_key(&locked.key), resolve).await?.ok()
    }

    /// Determines all outcomes on the repaired cluster, and adds a last audit. Returns the history.
    pub(super) async fn close(&self, service: &Service) -> Vec<Transaction> {
        let mut history = self.history.take();
        for (transfer, primary) in self.undetermined.take() {
            let commit_ts = loop {
                if let Some(outcome) = self.outcome(service, transfer.start_ts, &primary).await {
                    break outcome;
                }
            };
            history.push(Transaction { commit_ts, ..transfer });
        }
        loop {
            if let Some(audit) = self.audit(service).await {
                history.push(audit);
                return history;
            }
        }
    }
}
