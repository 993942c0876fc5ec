//! Pessimistic locks: a transaction locks a key before it computes the new value, and waits at the store.
//!
//! ```text
//!   start 10     lock k ──► waits behind another transaction, which commits k at 14
//!                       ◄── the lock, the value, "committed at 14"
//!   snapshot 14  nothing was read at 10, so the snapshot moves; this needs no request to the scheduler
//!   prewrite k   for_update_ts = 14
//! ```
//!
//! A store may lose a lock, and a delayed request may then take it again after another commit. So the prewrite
//! carries each key's `for_update_ts`, and any later commit is a conflict.
//!
//! If a request for a lock fails, or its caller stops waiting, the transaction cannot commit any more. So the
//! primary key, which is the first locked key, never changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::tikvpb::{Mutation, Op, PessimisticLockRequest, WakeUpMode};
use rpc::keys::{check_key, encode};

use super::buffer::Write;
use super::heartbeat::{Heartbeat, Start};
use super::phase::{self, Release};
use super::{Transaction, timestamp_after};
use crate::into_bytes::IntoBytes;
use proto::Timestamp;
use rpc::Environment;
use rpc::error::{Cause, Conflict, Error, Result};
use rpc::failure::locks_of;
use rpc::request::{Operation, Requests};

/// How long a request waits at the store before the client checks that the holder of the lock is alive.
const WAIT: Duration = Duration::from_secs(1);

/// The name of the operation in errors.
const NAME: &str = "lock a key";

/// The value of a locked key at a timestamp. No commit follows this timestamp while the lock exists.
pub(super) struct LockedValue {
    pub(super) at: Timestamp,
    pub(super) value: Option<Bytes>,
}

/// The pessimistic locks of a transaction. Dropping them releases them.
pub(super) struct Locks<E: Environment> {
    requests: Arc<Requests<E>>,
    pub(super) start: Start,
    /// The keys that may be locked, the primary key first.
    pub(super) requested: Vec<Bytes>,
    pub(super) held: BTreeMap<Bytes, LockedValue>,
    /// A request for a lock has not succeeded.
    is_incomplete: bool,
    heartbeat: Option<Heartbeat>,
}

impl<E: Environment> Transaction<E> {
    /// Locks a key as [`lock_keys`](Self::lock_keys) does, and returns its *newest* value, even if the snapshot has an
    /// older one. Later gets of the key return this value as well; scans continue to read the snapshot.
    ///
    /// A newer value is a conflict, as for `lock_keys`, only if the transaction is serializable or has written the key.
    ///
    /// ```
    /// # example_cluster::run(async |client| {
    /// let mut txn = client.begin().await?;
    /// client.put("seat/12", "Ada").await?;
    /// assert_eq!(txn.get_for_update("seat/12").await?, Some("Ada".into()));
    /// txn.put("seat/12", "Grace")?;
    /// txn.commit().await?;
    /// # Ok(())
    /// # });
    /// ```
    ///
    /// # Errors
    ///
    /// The same as for [`lock_keys`](Self::lock_keys).
    pub async fn get_for_update(&mut self, key: impl IntoBytes) -> Result<Option<Bytes>> {
        let key = key.into_bytes();
        let may_be_newer = !self.options.serializable && self.buffer.get(&key).is_none();
        self.acquire(&key, may_be_newer).await?;
        self.buffer.write(key.clone(), Write::Lock);
        Ok(match self.buffer.get(&key) {
            Some(Write::Put(value)) => Some(value.clone()),
            Some(Write::Delete) => None,
            Some(Write::Lock) | None => self.locks.held[&key].value.clone(),
        })
    }

    /// Locks keys against other writers until the transaction ends, one by one in their order. The call waits for
    /// other transactions that hold them. After an error, the transaction has no locks, and cannot commit.
    ///
    /// Lock before you read: the snapshot then moves forward to the newest values of the keys. After a get or a scan,
    /// a key that has changed since the snapshot is a conflict.
    ///
    /// # Errors
    ///
    /// Besides the [general causes](crate#errors), it fails with [`Cause::Deadlock`] if transactions wait for each
    /// other, and with [`Cause::Conflict`] as described above. Run the transaction again in both cases.
    pub async fn lock_keys(&mut self, keys: impl IntoIterator<Item: IntoBytes>) -> Result<()> {
        let keys: BTreeSet<Bytes> = keys.into_iter().map(IntoBytes::into_bytes).collect();
        for key in keys {
            self.acquire(&key, false).await?;
            self.buffer.write(key, Write::Lock);
        }
        Ok(())
    }

    /// Locks a key. `may_be_newer` allows a value that is newer than the snapshot.
    pub(super) async fn acquire(&mut self, key: &Bytes, may_be_newer: bool) -> Result<()> {
        self.locks.check(NAME)?;
        if self.locks.held.contains_key(key) {
            return Ok(());
        }
        // This stays set if the request fails, or if the caller drops this future.
        self.locks.is_incomplete = true;
        let version = self.version();
        let has_read = *self.has_read.get_mut();
        let needs_issued = self.options.serializable && !has_read;
        let held = match Box::pin(self.locks.request(key, version, needs_issued)).await {
            // The key has changed since the snapshot, which cannot move because the transaction has read from it.
            Ok(held) if held.at > version && has_read && !may_be_newer => {
                let conflict =
                    Conflict { started_at: version, committed_at: held.at, key: key.clone() };
                Err(Error::without_attempts(NAME, Cause::Conflict(Box::new(conflict))))
            }
            result => result,
        };
        // A deadlock ends only when its victim releases its locks.
        let held = self.noting_failure(held).inspect_err(|_| self.locks.release())?;
        if !has_read {
            // Nothing depends on the old snapshot yet, so it moves forward to include the newest value of the key.
            self.snapshot.version = held.at;
        }
        self.locks.keep_alive(key);
        self.locks.held.insert(key.clone(), held);
        self.locks.is_incomplete = false;
        Ok(())
    }
}

impl<E: Environment> Locks<E> {
    pub(super) fn new(requests: Arc<Requests<E>>, start: Timestamp) -> Self {
        Locks {
            start: Start::new(start, Arc::clone(&requests.clock)),
            requests,
            requested: Vec::new(),
            held: BTreeMap::new(),
            is_incomplete: false,
            heartbeat: None,
        }
    }

    /// Fails if the transaction has not received a lock that it has asked for.
    pub(super) fn check(&self, operation: &'static str) -> Result<()> {
        if self.is_incomplete {
            let why = "a lock request failed; begin a new transaction".to_owned();
            return Err(Error::without_attempts(operation, Cause::RolledBack(why)));
        }
        Ok(())
    }

    /// Starts the heartbeats for this primary key, unless the transaction has heartbeats already.
    pub(super) fn keep_alive(&mut self, primary: &Bytes) {
        self.heartbeat.get_or_insert_with(|| Heartbeat::new(&self.requests, &self.start, primary));
    }

    /// Locks a key. With `needs_issued`, it returns only when the scheduler has passed the version of the key: the snapshot
    /// moves there, and a validation would miss a later commit below it.
    async fn request(
        &mut self,
        key: &Bytes,
        version: Timestamp,
        needs_issued: bool,
    ) -> Result<LockedValue> {
        check_key(key).map_err(|cause| Error::without_attempts(NAME, cause))?;
        // The key is recorded first, because the store may grant the lock even if the response is lost.
        self.requested.push(key.clone());
        let wait = async |operation: &mut Operation| {
            let held = self.wait(operation, key, version).await?;
            if needs_issued && held.at > version {
                timestamp_after(&self.requests, operation, held.at).await?;
            }
            Ok(held)
        };
        self.requests.run(NAME, wait).await
    }

    async fn wait(
        &self,
        operation: &mut Operation,
        key: &Bytes,
        version: Timestamp,
    ) -> Result<LockedValue, Cause> {
        // The store must respond well before the client would take it for unresponsive.
        let wait = WAIT.min(self.requests.config.store_timeout / 2);
        let op = Op::PessimisticLock.into();
        let mut request = PessimisticLockRequest {
            mutations: vec![Mutation { op, key: key.clone(), ..Mutation::default() }],
            primary_lock: self.requested[0].clone(),
            start_version: self.start.ts.get(),
            for_update_ts: version.get(),
            wait_timeout: i64::try_from(wait.as_millis()).expect("it is at most a second"),
            return_values: true,
            wake_up_mode: WakeUpMode::ForceLock.into(),
            ..PessimisticLockRequest::default()
        };
        loop {
            let route = self.requests.locate(operation, &encode(key)).await?;
            // The TTL counts from the start of the transaction, so it has to grow with each attempt.
            request.lock_ttl = self.start.ttl_ms();
            let Some(mut response) = self.requests.try_send(operation, &route, &request).await?
            else {
                continue;
            };
            if response.errors.is_empty() {
                let missing = || Cause::Malformed("a lock without a result".to_owned());
                let result = response.results.pop().ok_or_else(missing)?;
                let at = version.max(Timestamp::new(result.locked_with_conflict_ts));
                return Ok(LockedValue { at, value: result.existence.then_some(result.value) });
            }
            let mut locks = locks_of(response.errors);
            // The response does not name the victim, which is always the sender of the request.
            if let Err(Cause::Deadlock { victim, .. }) = &mut locks {
                *victim = self.start.ts;
            }
            // The store has waited, so the client needs no backoff.
            self.requests.resolve_ended(operation, locks?).await?;
        }
    }

    fn release(&mut self) {
        self.heartbeat = None;
        let mut keys = std::mem::take(&mut self.requested);
        keys.sort();
        phase::spawn(&self.requests, Release { start_ts: self.start.ts }, keys);
    }
}

impl<E: Environment> Drop for Locks<E> {
    fn drop(&mut self) {
        self.release();
    }
}
