//! The differences between client libraries. `docs/use/compatibility.md` records what each version sends.
//!
//! The service chooses the dialect once for each RPC or stream, by its `user-agent`. [`Dialect::Generic`] is safe for
//! every client, and the others only avoid aborts.

use proto::tikvpb::{PessimisticLockRequest, WakeUpMode};

/// How a client uses TiKV's protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// Nothing is known about the client.
    #[default]
    Generic,
    /// Our client, which names itself.
    Native,
    /// TiKV's Go client, or any client behind a proxy that is written in Go.
    Go,
}

impl Dialect {
    /// Returns the dialect for a `user-agent`.
    pub fn of(user_agent: &str) -> Self {
        let mut products = user_agent.split(' ').filter_map(|product| product.split('/').next());
        let known = products.find_map(|product| match product {
            rpc::dial::PRODUCT => Some(Dialect::Native),
            "grpc-go" => Some(Dialect::Go),
            _ => None,
        });
        known.unwrap_or_default()
    }

    /// Whether a status check may release a pessimistic lock, and leave the outcome of its transaction open. TiKV's Rust
    /// client would take that for a rollback.
    pub(super) fn accepts_undecided_status(self) -> bool {
        self == Dialect::Native
    }

    /// Whether this is a read of TiKV's Rust or Python client, which locks the key again at each read and each write.
    pub(super) fn locks_again_at_write(self, request: &PessimisticLockRequest) -> bool {
        self != Dialect::Native
            && request.return_values
            && request.min_commit_ts == 0
            && request.wake_up_mode() != WakeUpMode::ForceLock
    }

    /// Whether the client may have read the key under an earlier lock, and does not read it again. If that lock was
    /// lost, this one must not hide the commits since.
    pub(super) fn may_lock_again(self, request: &PessimisticLockRequest) -> bool {
        let learns_commits =
            request.return_values || request.wake_up_mode() == WakeUpMode::ForceLock;
        // The Go client always sets this field, so a request without it contradicts the dialect.
        let locks_once = self == Dialect::Go && request.min_commit_ts != 0;
        !learns_commits && !locks_once
    }
}
