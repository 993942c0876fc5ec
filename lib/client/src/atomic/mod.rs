//! Operations on transactional keys without a transaction. `docs/internals/atomic.md` explains why they are correct.
//!
//! ```text
//!   get       one request; at a lock, an ordinary read
//!   atomic -> request    one request, if all keys are in one region
//!          -> fallback   otherwise a serializable transaction
//! ```

mod fallback;
mod ids;
mod request;

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::GetRequest;
use proto::tinykvext::atomic_write::Change;
use proto::tinykvext::condition::Expected;
use proto::tinykvext::{AtomicOperation, AtomicResult, AtomicWrite, Condition, ValuePart};
use rpc::Environment;
use rpc::error::{Cause, Error, Result};
use rpc::failure::KeyFailure;
use rpc::keys::{check_key, check_value};
use rpc::request::Operation;

pub(crate) use self::ids::Ids;
use crate::entry::Versions;
use crate::reserved::Access;
use crate::txn::{get_entry, timestamp_after};
use crate::{Client, Entry, IntoBytes};

/// The name of the operation in errors.
const NAME: &str = "execute an atomic operation";

/// Conditions, reads and writes for [`Client::atomic`]. Conditions and reads see the state before the writes.
///
/// ```
/// # example_cluster::run(async |client| {
/// use tinykv_client::Atomic;
///
/// let sign_up = Atomic::new().if_missing("user/ada").put("user/ada", "Ada").add("users", 1);
/// let executed = client.atomic(sign_up.clone()).await?;
/// assert_eq!(executed.sums, [1]);
///
/// // Now the condition fails, so nothing is written.
/// assert!(client.atomic(sign_up).await?.failed.is_some());
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use = "it does nothing until a client executes it"]
pub struct Atomic(AtomicOperation);

impl Atomic {
    /// Returns an operation that does nothing.
    pub fn new() -> Self {
        Atomic::default()
    }

    /// Requires that a key has a value.
    pub fn if_exists(self, key: impl IntoBytes) -> Self {
        self.require(key, Expected::Exists(true))
    }

    /// Requires that a key has no value.
    pub fn if_missing(self, key: impl IntoBytes) -> Self {
        self.require(key, Expected::Exists(false))
    }

    /// Requires that a key has this value.
    pub fn if_value(self, key: impl IntoBytes, value: impl IntoBytes) -> Self {
        self.require(key, Expected::Value(value.into_bytes()))
    }

    /// Requires that a key has this [version](Entry::version). Zero requires that it has no value.
    pub fn if_version(self, key: impl IntoBytes, version: Timestamp) -> Self {
        self.require(key, Expected::Version(version.get()))
    }

    /// Requires that a key has no value, or one with these bytes at an offset.
    pub fn if_missing_or_part(
        self,
        key: impl IntoBytes,
        offset: u32,
        bytes: impl IntoBytes,
    ) -> Self {
        self.require(key, Expected::Part(ValuePart { offset, bytes: bytes.into_bytes() }))
    }

    /// Reads a key, whether or not the conditions hold.
    pub fn get(mut self, key: impl IntoBytes) -> Self {
        self.0.reads.push(key.into_bytes());
        self
    }

    /// Writes a key.
    pub fn put(self, key: impl IntoBytes, value: impl IntoBytes) -> Self {
        self.write(key, Change::Put(value.into_bytes()))
    }

    /// Writes a key whose value records its history. The first 16 bytes of `value` are replaced by two big-endian numbers: the
    /// version at which the key was created, or zero if this write creates it, and the number of its writes, with this one.
    pub fn put_counted(self, key: impl IntoBytes, value: impl IntoBytes) -> Self {
        self.write(key, Change::CountedPut(value.into_bytes()))
    }

    /// Deletes a key.
    pub fn delete(self, key: impl IntoBytes) -> Self {
        self.write(key, Change::Delete(true))
    }

    /// Adds to the decimal number in a key. A key without a value counts as zero.
    pub fn add(self, key: impl IntoBytes, delta: i64) -> Self {
        self.write(key, Change::Add(delta))
    }

    fn require(mut self, key: impl IntoBytes, expected: Expected) -> Self {
        self.0.conditions.push(Condition { key: key.into_bytes(), expected: Some(expected) });
        self
    }

    fn write(mut self, key: impl IntoBytes, change: Change) -> Self {
        self.0.writes.push(AtomicWrite { key: key.into_bytes(), change: Some(change) });
        self
    }

    fn check(&self, access: Access) -> Result<(), Cause> {
        self.0.written_keys().try_for_each(|key| access.check(key))?;
        self.0.check().map_err(Cause::Invalid)?;
        self.0.keys().try_for_each(|key| check_key(key))?;
        self.0.values().try_for_each(|value| check_value(value))
    }
}

/// The result of an atomic operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Executed {
    /// The key of the first condition that does not hold, with its entry if it has a value. Then nothing is written.
    pub failed: Option<(Bytes, Option<Entry>)>,
    /// The commit timestamp, which is the new version of the written keys. Zero if nothing is written.
    pub version: Timestamp,
    /// Those of the reads that have a value.
    pub reads: BTreeMap<Bytes, Entry>,
    /// The new value of each add, in their order.
    pub sums: Vec<i64>,
}

impl From<AtomicResult> for Executed {
    fn from(result: AtomicResult) -> Self {
        let failed = result.failed.map(Entry::from);
        Executed {
            failed: failed.map(|it| (it.key.clone(), (!it.version.is_zero()).then_some(it))),
            version: result.version.into(),
            reads: result.reads.into_iter().map(|it| (it.key.clone(), it.into())).collect(),
            sums: result.sums,
        }
    }
}

impl<E: Environment> Client<E> {
    /// Returns the newest value of a transactional key. This is linearizable, and usually takes one round trip.
    ///
    /// # Errors
    ///
    /// Fails only for the [general causes](crate#errors).
    pub async fn get(&self, key: impl IntoBytes) -> Result<Option<Entry>> {
        let request = GetRequest {
            context: None,
            key: key.into_bytes(),
            version: Timestamp::MAX.get(),
            need_commit_ts: true,
        };
        let get =
            async |operation: &mut Operation| match get_entry(&self.requests, operation, &request)
                .await?
            {
                Ok(entry) => Ok(entry),
                Err(KeyFailure::Locked(lock)) => Box::pin(self.get_now(operation, lock.key)).await,
                Err(KeyFailure::Final(cause)) => Err(cause),
            };
        self.requests.run("get", get).await
    }

    async fn get_now(&self, operation: &mut Operation, key: Bytes) -> Result<Option<Entry>, Cause> {
        let now = timestamp_after(&self.requests, operation, Timestamp::ZERO).await?;
        self.snapshot(now).try_get(operation, key, Versions::With).await
    }

    /// Writes a transactional key, and returns its new version.
    ///
    /// # Errors
    ///
    /// Besides the [general causes](crate#errors), [`Cause::Undetermined`] means that the write may or may not take
    /// effect.
    pub async fn put(&self, key: impl IntoBytes, value: impl IntoBytes) -> Result<Timestamp> {
        Ok(self.execute("put", Atomic::new().put(key, value)).await?.version)
    }

    /// Deletes a transactional key, which need not exist. Returns the commit timestamp.
    ///
    /// # Errors
    ///
    /// Besides the [general causes](crate#errors), [`Cause::Undetermined`] means that the write may or may not take
    /// effect.
    pub async fn delete(&self, key: impl IntoBytes) -> Result<Timestamp> {
        Ok(self.execute("delete", Atomic::new().delete(key)).await?.version)
    }

    /// Adds to the decimal number in a transactional key, and returns the sum. A key without a value counts as zero.
    ///
    /// # Errors
    ///
    /// The same as for [`put`](Self::put). It also fails with [`Cause::Rejected`] if the value is not a number or the
    /// sum overflows.
    pub async fn add(&self, key: impl IntoBytes, delta: i64) -> Result<i64> {
        let sum = self.execute("add", Atomic::new().add(key, delta)).await?.sums.pop();
        sum.ok_or_else(|| Error::without_attempts("add", Cause::Undetermined))
    }

    /// Checks the conditions of an operation, reads its keys, and writes if all conditions hold, all at one moment.
    ///
    /// It has no write conflicts, and is applied at most once. If its keys are in one region, it takes one request.
    ///
    /// # Errors
    ///
    /// The same as for [`add`](Self::add). A condition that does not hold is not an error, and is reported in
    /// [`Executed::failed`].
    pub async fn atomic(&self, atomic: Atomic) -> Result<Executed> {
        self.execute(NAME, atomic).await
    }

    async fn execute(&self, name: &'static str, atomic: Atomic) -> Result<Executed> {
        atomic.check(self.access).map_err(|cause| Error::without_attempts(name, cause))?;
        let _memory = self.budget().charge(atomic.0.size())?;
        let deadline = self.now() + self.requests.config.operation_total;
        let result = match self.execute_in_store(name, &atomic.0, deadline).await? {
            Some(result) => result,
            None => Box::pin(self.execute_as_transaction(atomic.0, deadline)).await?,
        };
        Ok(result.into())
    }
}
