//! Runs an atomic operation as a serializable transaction.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use proto::atomic::{Evaluation, State};
use proto::tinykvext::{AtomicOperation, AtomicResult};
use rpc::Environment;
use rpc::error::{Cause, Error, Result};
use util_core::clock::Instant;

use super::NAME;
use crate::entry::Versions;
use crate::{Client, Entry, Options, Transaction};

/// The number of keys in one read. Each may have a value of the maximum size.
const KEYS_STEP: usize = 16;

/// Maximum size of the values that an operation reads, as in a store.
const STATE_BYTES_MAX: usize = 64 << 20;

impl<E: Environment> Client<E> {
    pub(super) async fn execute_as_transaction(
        &self,
        atomic: AtomicOperation,
        deadline: Instant,
    ) -> Result<AtomicResult> {
        let atomic = Arc::new(atomic);
        let options = Options { serializable: true, ..Options::default() };
        let work = async move |txn: &mut Transaction<E>| evaluate(txn, &atomic).await;
        let (mut result, committed) = self.transact_until(options, work, Some(deadline)).await?;
        result.version = committed.at().unwrap_or_default().get();
        Ok(result)
    }
}

async fn evaluate<E: Environment>(
    txn: &mut Transaction<E>,
    atomic: &AtomicOperation,
) -> Result<AtomicResult> {
    let state = read_state(atomic, |keys, versions| txn.entries(keys, versions)).await?;
    let Evaluation { mut result, changes } = atomic.evaluate(&state).map_err(rejected)?;
    if let Some(failed) = &mut result.failed
        && failed.version != 0
        && !atomic.keys_whose_values_matter().any(|key| *key == failed.key)
    {
        // The caller gets the value of this key, although its condition has needed only the version.
        failed.value = txn.get(failed.key.clone()).await?.unwrap_or_default();
    }
    for (key, value) in changes {
        match value {
            Some(value) => txn.put(key, value)?,
            None => txn.delete(key)?,
        }
    }
    Ok(result)
}

/// Reads the keys on which an operation depends. A key has its value only if the operation needs that.
pub(super) async fn read_state<F: Future<Output = Result<Vec<Entry>>>>(
    atomic: &AtomicOperation,
    batch_get: impl Fn(Vec<Bytes>, Versions) -> F,
) -> Result<State> {
    let with_values: BTreeSet<Bytes> = atomic.keys_whose_values_matter().cloned().collect();
    let others = atomic.read_keys().filter(|key| !with_values.contains(*key)).cloned().collect();
    let mut state = State::new();
    for entry in batch_get(others, Versions::Only).await? {
        state.insert(entry.key.clone(), entry.into());
    }
    let mut bytes = 0;
    for step in Vec::from_iter(with_values).chunks(KEYS_STEP) {
        for entry in batch_get(step.to_vec(), Versions::With).await? {
            bytes += entry.value.len();
            state.insert(entry.key.clone(), entry.into());
        }
        if bytes > STATE_BYTES_MAX {
            let why =
                format!("its values exceed {STATE_BYTES_MAX} bytes; read fewer keys at a time");
            return Err(rejected(why));
        }
    }
    Ok(state)
}

fn rejected(why: String) -> Error {
    Error::without_attempts(NAME, Cause::Rejected(why))
}
