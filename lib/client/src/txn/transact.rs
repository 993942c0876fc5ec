//! Runs a transaction again after a conflict.
//!
//! If two transactions write the same key, the second one has computed its writes from outdated reads. Only
//! the program can compute them again. So the program passes a function, and the client runs it again with
//! new reads until the commit succeeds. After a conflict, the transaction first waits in the
//! [queue](super::key_queues) of the key, so that it does not lose every time. If there is only one such key, it
//! [shares](super::shared) its next transaction with all others that wait for this key.
//!
//! The function is an `AsyncFnOnce` with `Clone` instead of an `AsyncFn`: the compiler cannot prove that the
//! future of an `AsyncFn` with borrowed data is `Send`.

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::time::sleep;

use super::key_queues::QUEUE_TIMEOUT;
use super::{Transaction, shared};
use crate::Client;
use crate::backoff::{Backoff, Reason};
use crate::error::{Cause, Error, Result};
use crate::request::Requests;

/// Maximum number of keys whose queues a transaction waits in.
const KEYS_MAX: usize = 16;

impl Client {
    /// Runs `work` as a transaction, and returns its result.
    ///
    /// ```no_run
    /// # async fn example(client: tinykv_client::Client) -> tinykv_client::Result<()> {
    /// use tinykv_client::Error;
    ///
    /// let visits = client
    ///     .transact(async |txn| {
    ///         let visits: u64 = match txn.get("visits").await? {
    ///             Some(number) => String::from_utf8_lossy(&number).parse().map_err(Error::abort)?,
    ///             None => 0,
    ///         };
    ///         txn.put("visits", (visits + 1).to_string())?;
    ///         Ok(visits + 1)
    ///     })
    ///     .await?;
    /// println!("visitor number {visits}");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The client may run `work` several times, and only the writes of the last run count. So `work` should
    /// have no effects outside the transaction. If it returns an error, the transaction writes nothing. Several
    /// callers that change the same key may share a transaction with one start timestamp; each sees the writes of
    /// those before it, and all are committed together.
    /// [`Error::abort`](crate::Error::abort) creates an error from any reason.
    ///
    /// | result | what was written |
    /// |---|---|
    /// | `Ok` | all writes |
    /// | an error with [`is_undetermined`](crate::Error::is_undetermined) | all writes or none: read a key to find out |
    /// | another error | nothing |
    pub async fn transact<T>(
        &self,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T> + Clone,
    ) -> Result<T> {
        let Requests { clock, config, key_queues, .. } = &*self.requests;
        let start = clock.now();
        let mut backoff = Backoff::new(self.requests.new_rng());
        let (mut contested, mut tickets) = (BTreeSet::new(), Vec::new());
        let mut may_share = true;
        loop {
            let shared = contested.first().filter(|_| may_share && contested.len() == 1);
            let run = if let Some(key) = shared {
                self.run_with_others(work.clone(), key).await
            } else {
                if tickets.len() < contested.len() {
                    tickets.clear();
                    tickets = key_queues.wait(&contested, QUEUE_TIMEOUT).await;
                }
                self.run_once(work.clone(), &contested).await
            };
            let keys = match run {
                Ok(value) => return Ok(value),
                Err(RunError::Contended(keys)) => keys,
                Err(RunError::LeftOut) => {
                    may_share = false;
                    continue;
                }
                Err(RunError::Failed(error)) => {
                    let is_late = clock.now().since(start) >= config.transact_total;
                    if is_late || !error.is_retryable() {
                        return Err(error);
                    }
                    conflicting_key(&error).into_iter().collect()
                }
            };
            let known = contested.len();
            contested.extend(keys.into_iter().take(KEYS_MAX.saturating_sub(known)));
            if contested.len() == known {
                // This transaction was the first in the queues, so the conflict came from another process.
                sleep(backoff.pause(Reason::Conflict)).await;
            }
        }
    }

    async fn run_once<T>(
        &self,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T>,
        contested: &BTreeSet<Bytes>,
    ) -> Result<T, RunError> {
        let mut txn = self.begin().await?;
        let value = work(&mut txn).await?;
        if contested.len() < KEYS_MAX {
            self.check_queues(txn.buffer.keys().filter(|key| !contested.contains(*key)))?;
        }
        txn.commit().await?;
        Ok(value)
    }

    /// Runs `work` in a transaction that it [shares](super::shared) with others that change `key`.
    async fn run_with_others<T>(
        &self,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T>,
        key: &Bytes,
    ) -> Result<T, RunError> {
        let mut turn = shared::join(&self.requests, key).await.ok_or(RunError::LeftOut)?;
        let (result, written) = turn.run(work).await.ok_or(RunError::LeftOut)?;
        self.check_queues(written.iter().filter(|written| *written != key))?;
        let Err(error) = turn.commit().await.ok_or(RunError::LeftOut)? else {
            return result.map_err(RunError::Failed);
        };
        let is_about_key = conflicting_key(&error).is_some_and(|other| other == *key);
        if is_about_key || error.is_undetermined() && !written.is_empty() {
            return Err(RunError::Failed(error));
        }
        // The reason may be what another caller has written.
        Err(RunError::LeftOut)
    }

    /// Fails if other transactions wait in the queues of these keys. The first of them has changed a key that this
    /// transaction read, or would get a conflict from its commit.
    fn check_queues<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Result<(), RunError> {
        let keys = self.requests.key_queues.contested(keys);
        if keys.is_empty() { Ok(()) } else { Err(RunError::Contended(keys)) }
    }
}

/// Why a run did not commit.
enum RunError {
    /// Other transactions wait in the queues of these keys.
    Contended(Vec<Bytes>),
    /// The run could not join a shared transaction, or other callers made it fail. Nothing of this run is written.
    LeftOut,
    Failed(Error),
}

impl From<Error> for RunError {
    fn from(error: Error) -> Self {
        RunError::Failed(error)
    }
}

/// Returns the key of a conflict.
fn conflicting_key(error: &Error) -> Option<Bytes> {
    if let Cause::Conflict(conflict) = error.cause() { Some(conflict.key.clone()) } else { None }
}
