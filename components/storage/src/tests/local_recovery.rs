//! The recovery of transactions for a storage in which one `Kv` has all keys.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::Context;

use crate::txn::{
    CheckSecondaries, CheckStatus, ResolveLock, SecondaryStatus, StatusOptions, TxnStatus,
};
use crate::{KeyError, Kv, Locked, Pending, Recovery, Result, Undecided};

/// Returns a `Kv` that recovers transactions by requests to itself.
pub(super) fn with_local_recovery(kv: Kv) -> Arc<Kv> {
    Arc::new_cyclic(|own| kv.with_recovery(Arc::new(Local(Weak::clone(own)))))
}

struct Local(Weak<Kv>);

impl Recovery for Local {
    fn recover(&self, lock: Undecided, current_ts: Timestamp) -> Pending<'_, ()> {
        let kv = self.0.upgrade().expect("its `Kv` calls the recovery");
        Box::pin(async move {
            match lock {
                Undecided::AsyncPrimary(locked, keys) => {
                    async_primary(&kv, locked, keys, current_ts).await
                }
                Undecided::NotPrimary(locked) => not_primary(&kv, locked, current_ts).await,
                Undecided::Aborted(locked) => follow(&kv, &locked, current_ts, true).await,
            }
        })
    }
}

async fn async_primary(
    kv: &Kv,
    primary: Locked,
    keys: Vec<Bytes>,
    current_ts: Timestamp,
) -> Result<()> {
    let start_ts = primary.lock.ts;
    let mut commit_ts = primary.lock.min_commit_ts;
    // One key at a time, so that other requests come in between.
    for key in keys {
        match kv.run(&Context::default(), CheckSecondaries { keys: vec![key], start_ts }).await? {
            SecondaryStatus::Locked(locks) if locks[0].lock.is_async => {
                commit_ts = commit_ts.max(locks[0].lock.min_commit_ts);
            }
            SecondaryStatus::Locked(_) => return follow(kv, &primary, current_ts, true).await,
            SecondaryStatus::Committed { commit_ts } => {
                return resolve(kv, &primary, Some(commit_ts.get())).await;
            }
            SecondaryStatus::RolledBack => return resolve(kv, &primary, None).await,
        }
    }
    util::mark!("a recovery commits a transaction");
    resolve(kv, &primary, Some(commit_ts.get())).await
}

async fn not_primary(kv: &Kv, locked: Locked, current_ts: Timestamp) -> Result<()> {
    let options = StatusOptions { resolving_pessimistic_lock: true, ..StatusOptions::default() };
    if let Err(error) = status(kv, &locked, current_ts, options).await
        && let Some(KeyError::PrimaryMismatch(other)) = error.as_key_error()
        && matches!(**other, KeyError::Locked(_))
    {
        return resolve(kv, &locked, None).await;
    }
    follow(kv, &locked, current_ts, false).await
}

async fn follow(
    kv: &Kv,
    locked: &Locked,
    current_ts: Timestamp,
    force_sync_commit: bool,
) -> Result<()> {
    let options = StatusOptions { force_sync_commit, ..StatusOptions::default() };
    let commit_ts = match status(kv, locked, current_ts, options).await? {
        TxnStatus::Alive(_) | TxnStatus::Abandoned { .. } => return Ok(()),
        TxnStatus::Committed { commit_ts } => Some(commit_ts),
        TxnStatus::RolledBack | TxnStatus::Expired | TxnStatus::NeverSeen => None,
    };
    kv.resolve_lock(&Context::default(), ResolveLock::new(locked.lock.ts, commit_ts)).await
}

async fn status(
    kv: &Kv,
    locked: &Locked,
    current_ts: Timestamp,
    options: StatusOptions,
) -> Result<TxnStatus> {
    let primary = locked.lock.primary.clone();
    let check = CheckStatus { primary, lock_ts: locked.lock.ts, current_ts, options };
    kv.check_status(&Context::default(), check).await
}

async fn resolve(kv: &Kv, locked: &Locked, commit_ts: Option<u64>) -> Result<()> {
    let resolve = ResolveLock::new(locked.lock.ts, commit_ts.map(Timestamp::new))
        .of_keys(vec![locked.key.clone()]);
    kv.resolve_lock(&Context::default(), resolve).await
}
