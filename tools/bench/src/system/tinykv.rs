//! A client of a TinyKV cluster, with raw keys or with transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use security::Security;
use tinykv_client::KeyRange;
use tinykv_client::{Client, Config, Transaction};
use util::Rng;

use super::outcome::{ConnectError, Done, Failure, check, check_scan};
use crate::keys::{Values, key};
use crate::workload::Operation;

/// The initial balance of each account.
pub const INITIAL_MONEY: u64 = 1000;

/// The number of keys that one transaction writes to fill the cluster.
const FILL: usize = 100;

/// A client of the cluster; clones share its connections.
#[derive(Clone)]
pub struct TinyKv {
    client: Client,
    values: Arc<Values>,
    transactions: bool,
}

impl From<tinykv_client::Error> for Failure {
    fn from(error: tinykv_client::Error) -> Self {
        let text = error.to_string();
        if error.is_undetermined() { Failure::Unknown(text) } else { Failure::Rejected(text) }
    }
}

/// Returns the key of an account of the bank.
pub fn account(number: u64) -> Bytes {
    format!("acct{number:012}").into()
}

/// Decodes a balance. A missing account has zero.
pub fn amount(found: Option<&Bytes>) -> u64 {
    let digits = found.and_then(|value| value.first_chunk::<8>());
    digits.map_or(0, |digits| u64::from_be_bytes(*digits))
}

/// Encodes a balance.
pub fn money(amount: u64) -> Bytes {
    Bytes::copy_from_slice(&amount.to_be_bytes())
}

impl TinyKv {
    pub async fn connect(
        scheduler: &str,
        security: &Security,
        values: &Arc<Values>,
        transactions: bool,
        batched: bool,
    ) -> Result<Self, ConnectError> {
        let config = Config { batched, security: security.clone(), ..Config::default() };
        let client = Client::connect_with(scheduler, config).await;
        let client = client.map_err(|error| ConnectError(format!("{scheduler}: {error}")))?;
        Ok(TinyKv { client, values: Arc::clone(values), transactions })
    }

    /// Runs an operation.
    pub async fn perform(&self, operation: Operation, rng: &mut Rng) -> Result<Done, Failure> {
        match operation {
            Operation::Get { key, filled } => self.get(key, filled).await,
            Operation::Put { key } => self.put(key, self.values.of(key, rng)).await,
            Operation::Scan { key, rows } => self.scan(key, rows).await,
            Operation::ReadModifyWrite { key } => self.modify(key, rng).await,
            Operation::Pair { keys } => {
                let pairs = keys.map(|number| (key(number), self.values.of(number, rng)));
                self.write(&pairs).await
            }
            Operation::Transfer { from, to, amount } => {
                self.transfer(account(from), account(to), amount).await
            }
            Operation::Timestamp => {
                self.client.timestamp().await?;
                Ok(Done::rows(0))
            }
        }
    }

    async fn get(&self, number: u64, filled: u64) -> Result<Done, Failure> {
        let found = if self.transactions {
            self.client.get(key(number)).await?.map(|entry| entry.value)
        } else {
            self.client.raw().get(key(number)).await?
        };
        check(&self.values, number, filled, found.as_deref())
    }

    async fn put(&self, number: u64, value: Bytes) -> Result<Done, Failure> {
        if self.transactions {
            self.client.put(key(number), value).await?;
        } else {
            self.client.raw().put(key(number), value).await?;
        }
        Ok(Done::rows(0))
    }

    async fn scan(&self, first: u64, rows: usize) -> Result<Done, Failure> {
        let found = if self.transactions {
            self.client.begin().await?.scan(key(first)..).limit(rows).await?
        } else {
            self.client.raw().scan(key(first)..).limit(rows).await?
        };
        check_scan(&self.values, found.iter().map(|(key, value)| (key, value)))
    }

    async fn modify(&self, number: u64, rng: &mut Rng) -> Result<Done, Failure> {
        let value = self.values.of(number, rng);
        if !self.transactions {
            let read = self.get(number, 0).await?;
            self.put(number, value).await?;
            return Ok(read);
        }
        self.transact(async move |txn| {
            txn.get(key(number)).await?;
            txn.put(key(number), value)
        })
        .await
    }

    /// Writes pairs in one transaction.
    pub async fn write(&self, pairs: &[(Bytes, Bytes)]) -> Result<Done, Failure> {
        self.transact(async |txn| {
            pairs.iter().try_for_each(|(key, value)| txn.put(key.clone(), value.clone()))
        })
        .await
    }

    /// Transfers an amount, or less if the account has less.
    async fn transfer(&self, from: Bytes, to: Bytes, wanted: u64) -> Result<Done, Failure> {
        self.transact(async move |txn| {
            let has = amount(txn.get(from.clone()).await?.as_ref());
            let gets = amount(txn.get(to.clone()).await?.as_ref());
            let sum = wanted.min(has);
            txn.put(from, money(has - sum))?;
            txn.put(to, money(gets + sum))
        })
        .await
    }

    /// Runs a transaction, and retries it after conflicts.
    async fn transact(
        &self,
        body: impl AsyncFnOnce(&mut Transaction) -> tinykv_client::Result<()> + Clone,
    ) -> Result<Done, Failure> {
        let runs = AtomicU64::new(0);
        let transacted = self.client.transact(async |txn| {
            runs.fetch_add(1, Ordering::Relaxed);
            body(txn).await
        });
        transacted.await?;
        Ok(Done { rows: 0, retries: runs.into_inner() - 1 })
    }

    /// Gives each account its initial money.
    pub async fn create_bank(&self, accounts: u64) -> Result<(), Failure> {
        for first in (0..accounts).step_by(FILL) {
            let next = (first + FILL as u64).min(accounts);
            let pairs: Vec<_> = (first..next).map(|n| (account(n), money(INITIAL_MONEY))).collect();
            self.write(&pairs).await?;
        }
        Ok(())
    }

    /// Checks that the total balance has not changed.
    pub async fn check_bank(&self, accounts: u64) -> Result<(), Failure> {
        let txn = self.client.begin().await?;
        let enough = usize::try_from(accounts).unwrap_or(usize::MAX);
        let found = txn.scan(KeyRange::new(account(0), Bytes::from("accu"))).limit(enough).await?;
        let total: u64 = found.iter().map(|(_, value)| amount(Some(value))).sum();
        if total == accounts * INITIAL_MONEY {
            return Ok(());
        }
        Err(Failure::Wrong(format!("the bank has {total} instead of {}", accounts * INITIAL_MONEY)))
    }
}
