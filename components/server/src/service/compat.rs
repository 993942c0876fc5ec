//! Workarounds for particular clients of TiKV.
//!
//! A request does not name its client library, so each function infers it from fields with another purpose. No other
//! module does that. `docs/transactions.md` has the counter-example for each case.

use proto::kvrpcpb::Context;
use proto::tikvpb::{CheckTxnStatusRequest, PessimisticLockRequest, PrewriteRequest, WakeUpMode};

/// The Go client and our own send a time limit, and the Rust client does not.
fn has_time_limit(context: &Context) -> bool {
    context.max_execution_duration_ms != 0
}

/// Only the Go client also sends the cluster id. Older versions do not, and are safely treated as any other client.
fn is_go_client(context: &Context) -> bool {
    has_time_limit(context) && context.cluster_id != 0
}

/// Returns whether a status check may leave the outcome of the transaction open.
///
/// The Rust client takes an open outcome for a rollback, and then removes all locks of the transaction. So it must get a
/// real rollback. Unlike our client, it names its own transaction when it resolves a pessimistic lock.
pub(super) fn accepts_undecided_status(request: &CheckTxnStatusRequest, context: &Context) -> bool {
    let is_rust_client = request.caller_start_ts != 0 && !has_time_limit(context);
    request.resolving_pessimistic_lock && !is_rust_client
}

/// Returns whether the client may have locked and read the key before.
///
/// The Rust client locks a key again when it writes the key, and sets none of these fields. If the first lock was lost,
/// the second one would hide a lost update.
pub(super) fn may_lock_again(request: &PessimisticLockRequest) -> bool {
    let is_forced = request.wake_up_mode() == WakeUpMode::ForceLock;
    !request.return_values && !is_forced && request.min_commit_ts == 0
}

/// Returns whether the secondary keys of an async commit include the keys that the transaction only checks.
///
/// The Rust client lists them, and sets no `max_commit_ts`. Without locks on them, recovery would roll back an
/// acknowledged transaction.
pub(super) fn lists_checked_keys(request: &PrewriteRequest) -> bool {
    request.max_commit_ts == 0
}

/// Returns whether the client recovers an async commit when it finds the primary lock expired.
///
/// The Go client does, and expects to see the lock. The Rust client would wait for ever in a read.
pub(super) fn recovers_async_commits(context: &Context) -> bool {
    is_go_client(context)
}

/// Returns whether a lock scan lists pessimistic locks.
///
/// The Go client expects them. The others would trust the primary key in such a lock, which may be outdated, and could
/// roll back a part of a committed transaction.
pub(super) fn resolves_scanned_pessimistic_locks(context: &Context) -> bool {
    is_go_client(context)
}
