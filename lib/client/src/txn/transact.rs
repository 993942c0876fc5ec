//! Runs a transaction again after a conflict.
//!
//! If two transactions write the same key, the second one has computed its writes from outdated reads. Only
//! the application can recompute them. So the application passes a function, and the client runs it again with
//! new reads until the commit succeeds. The next run first [locks](super::pessimistic) the key of the
//! conflict, so it queues for the lock at the store, and does not conflict on that key again.
//!
//! The function is an `AsyncFnOnce` with `Clone` instead of an `AsyncFn`: the compiler cannot prove that the
//! future of an `AsyncFn` with borrowed data is `Send`.

use std::collections::BTreeSet;
use std::pin::pin;

use bytes::Bytes;

use super::{Committed, Options, Transaction};
use crate::Client;
use rpc::Environment;
use rpc::backoff::{Backoff, Reason};
use rpc::error::{Cause, Error, Result};
use rpc::request::Shared;
use util_core::clock::Instant;

/// Maximum number of keys that a run locks in advance.
const KEYS_MAX: usize = 16;

/// Why a run has failed.
struct FailedRun<A> {
    /// What the application gets.
    error: A,
    /// The error of the client behind it, if there is one.
    cause: Option<Error>,
}

impl<A: From<Error>> From<Error> for FailedRun<A> {
    fn from(error: Error) -> Self {
        FailedRun { cause: Some(error.clone()), error: error.into() }
    }
}

impl<E: Environment> Client<E> {
    /// Runs `work` as a transaction, and returns its result.
    ///
    /// ```
    /// type AppError = Box<dyn std::error::Error + Send + Sync>;
    ///
    /// # example_cluster::run(async |client| {
    /// let visits = client
    ///     .transact(async |txn| -> Result<u64, AppError> {
    ///         let visits: u64 = match txn.get("visits").await? {
    ///             Some(number) => std::str::from_utf8(&number)?.parse()?,
    ///             None => 0,
    ///         };
    ///         txn.put("visits", (visits + 1).to_string())?;
    ///         Ok(visits + 1)
    ///     })
    ///     .await?;
    /// assert_eq!(visits, 1);
    /// # Ok(())
    /// # });
    /// ```
    ///
    /// The client may run `work` several times, and commits only the writes of the last run. So `work` should
    /// have no effects outside the transaction. If it returns an error, the transaction writes nothing.
    /// The error may have any type into which an [`Error`] converts.
    ///
    /// # Errors
    ///
    /// Returns the error of `work` or of the commit, if the client cannot retry it or has run out of time.
    ///
    /// | result | what was written |
    /// |---|---|
    /// | `Ok` | all writes |
    /// | an error with [`is_undetermined`](crate::Error::is_undetermined) | all writes or none: read *and write* one of its keys to find out |
    /// | another error | nothing |
    pub async fn transact<T, A: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&mut Transaction<E>) -> Result<T, A> + Clone,
    ) -> Result<T, A> {
        self.transact_with(Options::default(), work).await
    }

    /// Like [`transact`](Self::transact), with custom options.
    ///
    /// # Errors
    ///
    /// The same as for [`transact`](Self::transact).
    pub async fn transact_with<T, A: From<Error>>(
        &self,
        options: Options,
        work: impl AsyncFnOnce(&mut Transaction<E>) -> Result<T, A> + Clone,
    ) -> Result<T, A> {
        Ok(self.transact_committed(options, work).await?.0)
    }

    /// Like [`transact_with`](Self::transact_with), and also returns the commit with its timestamp.
    ///
    /// # Errors
    ///
    /// The same as for [`transact`](Self::transact).
    pub async fn transact_committed<T, A: From<Error>>(
        &self,
        options: Options,
        work: impl AsyncFnOnce(&mut Transaction<E>) -> Result<T, A> + Clone,
    ) -> Result<(T, Committed), A> {
        self.transact_until(options, work, None).await
    }

    /// A `deadline` also ends the run that is in progress, unlike `transact_total`.
    pub(crate) async fn transact_until<T, A: From<Error>>(
        &self,
        options: Options,
        work: impl AsyncFnOnce(&mut Transaction<E>) -> Result<T, A> + Clone,
        deadline: Option<Instant>,
    ) -> Result<(T, Committed), A> {
        let Shared { environment, clock, config, .. } = &**self.requests;
        let end = deadline.unwrap_or(clock.now() + config.transact_total);
        let mut backoff = Backoff::new(self.requests.new_rng());
        let mut contested = BTreeSet::new();
        loop {
            let FailedRun { error, cause } =
                match self.run_once(options, work.clone(), &contested, deadline).await {
                    Ok(value) => return Ok(value),
                    Err(failed) => failed,
                };
            let is_late = clock.now() >= end;
            // Without a cause, the error is the application's own, and another run would not help.
            let Some(cause) = cause else { return Err(error) };
            if !is_worth_a_retry(&cause) || is_late {
                return Err(error);
            }
            // The next run locks the key of the conflict first, and so waits for its turn at the store.
            let has_new_key = match contested_key(&cause) {
                Some(key) if contested.len() < KEYS_MAX => contested.insert(key),
                Some(_) | None => false,
            };
            if !has_new_key {
                // There is no new key to lock in advance, so back off.
                environment.sleep(backoff.pause(Reason::Conflict)).await;
            }
        }
    }

    async fn run_once<T, A: From<Error>>(
        &self,
        options: Options,
        work: impl AsyncFnOnce(&mut Transaction<E>) -> Result<T, A>,
        contested: &BTreeSet<Bytes>,
        deadline: Option<Instant>,
    ) -> Result<(T, Committed), FailedRun<A>> {
        let run = pin!(async {
            let mut txn = self.begin_with(options).await?;
            // All callers lock in the order of the keys, so these locks alone cause no deadlock.
            for key in contested {
                txn.acquire(key, false).await?;
            }
            let result = work(&mut txn).await;
            // The client cannot look into the application's error type, so the transaction remembers its own last
            // error.
            let cause = txn.last_failure.get_mut().take();
            let value = result.map_err(|error| FailedRun { error, cause })?;
            Ok::<_, FailedRun<A>>((value, txn))
        });
        // The commit is not part of `run`, because it must report an unknown outcome itself if the deadline passes.
        let finished = match deadline {
            Some(deadline) => self.requests.until(deadline, run).await,
            None => Some(run.await),
        };
        let timed_out = || Error::without_attempts("read and lock the keys", Cause::Exhausted);
        let (value, txn) = finished.ok_or_else(timed_out)??;
        Ok((value, txn.commit_until(deadline).await?))
    }
}

fn is_worth_a_retry(error: &Error) -> bool {
    // With these two causes, the caller wants to hear of the failure at once.
    error.is_retryable() && !matches!(error.cause(), Cause::Unavailable(_) | Cause::Busy)
}

/// Returns the key on which a transaction conflicted.
fn contested_key(error: &Error) -> Option<Bytes> {
    if let Cause::Locked { key, .. } | Cause::Deadlock { key, .. } = error.cause() {
        return Some(key.clone());
    }
    if let Cause::Conflict(conflict) = error.cause() { Some(conflict.key.clone()) } else { None }
}
