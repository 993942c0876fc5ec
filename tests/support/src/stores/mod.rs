//! What the simulation and the course's tests of clusters share. It needs no RocksDB.

pub mod scheduler;
pub mod trace;

use proto::raft_serverpb::RaftMessage;

/// Returns the stores of the sender and of the receiver of a message.
pub fn ends(message: &RaftMessage) -> (u64, u64) {
    (message.from_peer.unwrap_or_default().store_id, message.to_peer.unwrap_or_default().store_id)
}
