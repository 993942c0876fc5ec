//! A node that has missed the commit of a removal.
//!
//! A membership change takes effect when a node applies it, so the node must first learn that the
//! change is committed. Suppose that 1 leads the voters 1, 2, 3 and 4, and removes 4:
//!
//! ```text
//!   1 has failed     remove 4     has applied it
//!   2 and 3          remove 4     do not know that it is committed, and need three votes of four
//!   4                             has applied it, and no longer exists
//! ```
//!
//! Nodes 2 and 3 are a majority of the real voters. Within Raft, only a leader could tell them so, and
//! they cannot elect one. Their drivers have other sources, for example the machine on which 4 has run.
//! A driver that learns of the removal [reports](crate::RawNode::report_removal) it, and its node stops
//! counting 4 before it has applied the entry.
//!
//! The node does not advance its commit index. The removal in its log may be from an earlier leader,
//! and a later leader may have committed the same change at another index.
//!
//! # Why this is safe
//!
//! The node uses the voters that it would use if it had learned of the commit, and it uses them only
//! in campaigns that begin after the commit. By then a majority of the old voters has the removal, and
//! that majority overlaps each majority of the new voters. So the node wins only if its log has the
//! committed entry. It is then in the same position as a candidate that has applied the entry.
//!
//! Votes and acknowledgements from before the report must not be counted again with the smaller
//! quorum, because they may be older than the commit. Therefore a candidate starts over, and a leader
//! ignores the report. If that leader needs the removed voter, check-quorum makes it step down.
//!
//! Nothing is written to disk. A node that restarts is back at the old voters, like any node whose
//! commit index was not on disk, and needs the report again.

use prost::Message as _;
use proto::eraftpb::{ConfChange, ConfChangeType, Entry};

use crate::NodeId;
use crate::core::Core;
use crate::error::{Result, StorageError};
use crate::raft::{Raft, Role};
use crate::storage::Storage;

impl<S: Storage> Raft<S> {
    /// Stops counting the voter `removed`, whose removal is the next membership change, and is committed.
    /// Returns whether the voters have changed.
    pub(crate) fn report_removal(&mut self, removed: NodeId) -> Result<bool> {
        let is_other_voter = removed != self.core.id && self.core.voters.contains(&removed);
        if !is_other_voter || self.is_leader() {
            return Ok(false);
        }
        // A node without the entry could not win anyway, so it need not take the driver's word.
        if !self.core.has_unapplied_removal(removed)? {
            return Ok(false);
        }
        if let Role::Candidate(_) = self.role {
            self.become_follower(self.core.term, None);
        }
        // If a snapshot is being installed, its voters stay, because they are newer than the report.
        let members =
            self.apply_conf_change(&ConfChange::new(ConfChangeType::RemoveNode, removed))?;
        Ok(!members.nodes.contains(&removed))
    }
}

impl<S: Storage> Core<S> {
    /// Returns whether an entry that is not applied yet, committed or not, removes `id`.
    fn has_unapplied_removal(&self, id: NodeId) -> Result<bool, StorageError> {
        // Storage may have compacted entries that the driver has not reported as applied yet.
        let low = self.log.first_unapplied().max(self.log.first_index());
        let unapplied = low..self.log.last_index() + 1;
        self.log.has_entry(unapplied, self.config.message_bytes_max, |entry| removes(entry, id))
    }
}

fn removes(entry: &Entry, id: NodeId) -> bool {
    if !entry.is_conf_change() {
        return false;
    }
    let Ok(change) = ConfChange::decode(entry.data.clone()) else { return false };
    change.change_type() == ConfChangeType::RemoveNode && change.node_id == id
}
