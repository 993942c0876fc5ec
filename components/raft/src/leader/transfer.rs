//! Leader transfer: the leader waits until the transferee has the whole log, and then asks it to
//! campaign. The functions are methods of [`Leader`], so this file and `leader.rs` import each
//! other.

use util_core::mark;

use super::Leader;
use crate::NodeId;
use crate::core::Core;
use crate::message::Body;
use crate::progress::Progress;
use crate::storage::Storage;

/// A leader transfer in progress.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    pub(super) to: NodeId,
    pub(super) ticks: u32,
}

impl Leader {
    /// Starts a leader transfer to `transferee` (thesis, section 3.10). From now on the leader
    /// refuses proposals, so that the transferee can catch up. If the transferee does not become
    /// leader within an election timeout, the leader cancels the transfer.
    pub(super) fn transfer_to(&mut self, core: &mut Core<impl Storage>, transferee: NodeId) {
        if self.transfer.as_ref().is_some_and(|transfer| transfer.to == transferee) {
            mark!("repeated transfer to the same transferee");
            return;
        }
        if transferee == core.id {
            mark!("transfer to the leader itself");
            self.transfer = None;
            return;
        }
        let last_index = core.log.last_index();
        let Some(progress) = self.follower(core.id, transferee) else { return };
        if progress.is_installing {
            mark!("transfer to a node that installs a snapshot");
            return;
        }
        if progress.match_index < last_index {
            progress.require_append();
            self.is_dirty = true;
        }
        self.transfer = Some(Transfer { to: transferee, ticks: 0 });
        self.send_timeout_now(core);
    }

    /// Asks the transferee to campaign, if it has the whole log and its state machine installs no
    /// snapshot.
    pub(super) fn send_timeout_now(&mut self, core: &mut Core<impl Storage>) {
        let Some(Transfer { to, .. }) = self.transfer else { return };
        let last_index = core.log.last_index();
        let has_all = |progress: &Progress| {
            progress.id == to && progress.match_index == last_index && !progress.is_installing
        };
        if self.progress.iter().any(has_all) {
            self.has_given_up_lease = true;
            core.send(to, Body::TimeoutNow);
        }
    }
}
