//! The errors of regions and keys, as the protocol has them. The course's tests of the client include this file, because they
//! must build without RocksDB, which the rest of this crate needs.

use bytes::Bytes;
use proto::kvrpcpb::{
    AlreadyExist, AssertionFailed, CommitTsExpired, Deadlock, KeyError, LockInfo, LockType,
    PrimaryMismatch, TxnNotFound, WaitForEntry, WriteConflict,
};
use proto::{Timestamp, errorpb, tikvpb};
use storage::{Locked, PessimisticallyLocked, RegionError};

/// Returns the `errorpb` error for a region error.
pub fn region_error(error: &RegionError) -> errorpb::Error {
    let mut out = errorpb::Error { message: error.to_string(), ..errorpb::Error::default() };
    match error.clone() {
        RegionError::NotLeader { region, leader } => {
            out.not_leader = Some(errorpb::NotLeader { region_id: region.get(), leader });
        }
        RegionError::NotFound { region } => {
            out.region_not_found = Some(errorpb::RegionNotFound { region_id: region.get() });
        }
        RegionError::KeyNotInRegion { key, region, start, end } => {
            out.key_not_in_region = Some(errorpb::KeyNotInRegion {
                key,
                region_id: region.get(),
                start_key: start,
                end_key: end,
            });
        }
        RegionError::EpochNotMatch { mut regions } => {
            // TinySQL fails at a raw boundary in this list, even if its own keys are in another region. With an empty
            // list, every client asks the scheduler for the region that it needs.
            let is_raw = |key: &[u8]| !key.is_empty() && codec::boundary::user_key(key).is_none();
            if regions.iter().any(|it| is_raw(&it.start_key) || is_raw(&it.end_key)) {
                regions.clear();
            }
            out.epoch_not_match = Some(errorpb::EpochNotMatch { current_regions: regions });
        }
        RegionError::StaleCommand => out.stale_command = Some(errorpb::StaleCommand {}),
        RegionError::StoreNotMatch { asked, actual } => {
            out.store_not_match = Some(errorpb::StoreNotMatch {
                request_store_id: asked.get(),
                actual_store_id: actual.get(),
            });
        }
        // These have only a message. Clients wait a little, and try again.
        RegionError::Busy(_) | RegionError::Rejected(_) => {}
    }
    out
}

/// Returns the `kvrpcpb` error for the state of a key.
pub fn key_error(error: &storage::KeyError) -> KeyError {
    use storage::KeyError as Ours;
    let mut out = KeyError::default();
    match error {
        Ours::Locked(locked) => out.locked = Some(lock_info(locked)),
        Ours::Conflict(conflict) => {
            out.conflict = Some(WriteConflict {
                start_ts: conflict.start_ts.get(),
                conflict_ts: conflict.conflict_ts.get(),
                key: conflict.key.clone(),
                primary: conflict.primary.clone(),
                conflict_commit_ts: 0,
            });
        }
        Ours::Retryable(reason) => out.retryable = reason.to_string(),
        Ours::Abort(reason) => out.abort = reason.to_string(),
        // The commands of the course have none of the following errors.
        Ours::PessimisticallyLocked(locked) => out.locked = Some(pessimistic_lock_info(locked)),
        Ours::AlreadyExists { key } => out.already_exist = Some(AlreadyExist { key: key.clone() }),
        Ours::Deadlock { start_ts, holder_ts, key, cycle } => {
            let entry = |waiter: Timestamp, holder: Timestamp, key| WaitForEntry {
                txn: waiter.get(),
                wait_for_txn: holder.get(),
                key,
            };
            let others = cycle.windows(2).map(|pair| entry(pair[0], pair[1], Bytes::new()));
            out.deadlock = Some(Deadlock {
                lock_ts: holder_ts.get(),
                lock_key: key.clone(),
                deadlock_key_hash: 0,
                wait_chain: others.chain([entry(*start_ts, *holder_ts, key.clone())]).collect(),
            });
        }
        Ours::AssertionFailed(failed) => {
            let (existing_start_ts, existing_commit_ts) = failed.newest.unwrap_or_default();
            let asserted =
                if failed.exists { tikvpb::Assertion::NotExist } else { tikvpb::Assertion::Exist };
            out.assertion_failed = Some(AssertionFailed {
                start_ts: failed.start_ts.get(),
                key: failed.key.clone(),
                assertion: asserted.into(),
                existing_start_ts: existing_start_ts.get(),
                existing_commit_ts: existing_commit_ts.get(),
            });
        }
        Ours::CommitTsExpired { start_ts, commit_ts, min_commit_ts, key } => {
            out.commit_ts_expired = Some(CommitTsExpired {
                start_ts: start_ts.get(),
                attempted_commit_ts: commit_ts.get(),
                key: key.clone(),
                min_commit_ts: min_commit_ts.get(),
            });
        }
        Ours::TxnNotFound { start_ts, primary } => {
            out.txn_not_found =
                Some(TxnNotFound { start_ts: start_ts.get(), primary_key: primary.clone() });
        }
        Ours::PrimaryMismatch(lock) => {
            out.primary_mismatch = Some(PrimaryMismatch { lock_info: key_error(lock).locked });
        }
    }
    out
}

/// Returns the `LockInfo` with which a client resolves a lock.
pub fn lock_info(locked: &Locked) -> LockInfo {
    LockInfo {
        primary_lock: locked.lock.primary.clone(),
        lock_version: locked.lock.ts.get(),
        key: locked.key.clone(),
        lock_ttl: locked.lock.ttl,
        txn_size: locked.lock.txn_size,
        use_async_commit: locked.lock.is_async,
        min_commit_ts: locked.lock.min_commit_ts.get(),
        ..LockInfo::default()
    }
}

/// Returns the `LockInfo` of a pessimistic lock.
pub fn pessimistic_lock_info(locked: &PessimisticallyLocked) -> LockInfo {
    LockInfo {
        primary_lock: locked.lock.primary.clone(),
        lock_version: locked.lock.start_ts.get(),
        key: locked.key.clone(),
        lock_ttl: locked.lock.ttl,
        lock_type: LockType::Pessimistic.into(),
        lock_for_update_ts: locked.lock.for_update_ts.get(),
        ..LockInfo::default()
    }
}
