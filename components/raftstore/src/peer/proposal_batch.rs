//! Writes that share one log entry.
//!
//! One entry is encoded, logged, sent and decoded once, however many clients have written it. So a peer collects the
//! writes that it admits in one iteration. It proposes them at the end of the iteration, or earlier, before a command that
//! must not overtake them:
//!
//! ```text
//! put a   put b   split   put c        arrive in one iteration
//! └── entry 7 ──┘ entry 8 └ entry 9    what the log has
//! ```
//!
//! Invariants:
//!
//! - **One header:** all writes of a batch have the same header. An entry has one epoch, so all of its writes are applied, or
//!   none.
//! - **Reads are alone:** a read through the log has an entry of its own, because all clients of a batch get the same response.
//! - **One term:** a batch is not proposed if the term has changed since its writes passed their checks.
//! - **No overtaking:** a batch is proposed before any later entry or leader transfer.

use engine::WriteBatch;
use util::clock::Instant;
use util::reply::Reply;

use crate::apply::HEAD_BYTES_MAX;
use crate::message::{CommandResult, Header};

/// Maximum size of a batch in bytes. A single write may be larger.
const BYTES_MAX: usize = 256 << 10;

/// Writes that are admitted, but not proposed yet.
#[derive(Debug)]
pub(crate) struct ProposalBatch {
    /// The header of every write.
    pub(super) header: Header,
    /// The term in which the writes were admitted.
    pub(super) term: u64,
    /// The changes of all writes.
    pub(super) changes: WriteBatch,
    /// The time when the first write was admitted.
    pub(super) since: Option<Instant>,
    /// The replies to all clients, which get the same response.
    pub(super) replies: Vec<Reply<CommandResult>>,
}

impl ProposalBatch {
    /// Whether another write may join, so that the entry has at most `entry_bytes_max` bytes.
    pub(super) fn takes(
        &self,
        header: &Header,
        term: u64,
        changes: &WriteBatch,
        entry_bytes_max: u64,
    ) -> bool {
        if self.header != *header || self.term != term {
            // An entry is accepted or rejected as a whole, so all of its writes must have passed the same checks.
            return false;
        }
        let bytes = HEAD_BYTES_MAX + self.changes.size_bytes() + changes.size_bytes();
        // An entry above `entry_bytes_max` would be rejected, although each of its writes is small enough.
        bytes <= BYTES_MAX && bytes as u64 <= entry_bytes_max
    }

    /// Adds a write that [`takes`](Self::takes) has allowed.
    pub(super) fn push(&mut self, changes: WriteBatch, reply: Reply<CommandResult>) {
        self.changes.append(changes);
        self.replies.push(reply);
    }
}
