//! Installing a snapshot. [`crate::storage`] describes the protocol.

use proto::ReplicaHash;
use proto::metapb::{Peer as PeerRecord, Region};
use raft::Storage as _;
use slog::{error, info};

use super::Peer;
use crate::context::{Context, Outgoing};
use crate::error::Result;
use crate::message::StateHash;
use crate::peer::stage::Stage;
use crate::state::ApplyingState;
use crate::storage::PeerStorage;
use crate::task::{ApplyTask, RegionTask};

impl Peer {
    /// Creates a peer that continues an install after a restart.
    pub(crate) fn resume_install(
        context: &Context,
        applying: ApplyingState,
        own: PeerRecord,
        out: &mut Outgoing,
    ) -> Result<Self> {
        let storage = PeerStorage::recover(context.engines.clone(), &applying)?;
        out.region.push(RegionTask::Install(Box::new(applying)));
        Peer::new(context, own, storage, Stage::Installing, true)
    }

    /// Replaces the log by the waiting snapshot (step 3), and requests the install of the data for the time when that
    /// write is on disk. The peer is then `Installing`. The apply worker has written the applying state, and applies no
    /// more entries of the region.
    ///
    /// The messages of the waiting Ready are handled like those of any other. Nothing else in it needs work.
    pub(crate) fn on_applier_stopped(
        &mut self,
        applying: Box<ApplyingState>,
        out: &mut Outgoing,
    ) -> Result<()> {
        let Stage::Stopping(ready) = &mut self.stage else { return Ok(()) };
        let mut ready = std::mem::take(&mut **ready);
        self.node.storage_mut().accept_snapshot(&ready, &applying, &mut out.batch);
        self.stage = Stage::Installing;
        out.unpersisted.add(self.region_id());
        // Install only after the new log state is persisted: the install deletes the applying state, which crash
        // recovery needs to redo the replacement of the log.
        out.unpersisted.next.tasks.push(RegionTask::Install(applying));
        let messages = std::mem::take(&mut ready.messages);
        self.send_all(messages, &mut out.messages);
        self.confirm_when_persisted(&mut ready, out)
    }

    /// Handles the end of an install. Returns the region if it is installed, and `None` if the files are corrupt.
    /// The peer is then active: Raft learns that the snapshot is applied, and the apply worker gets the peer again.
    pub(crate) fn on_installed(&mut self, installed: bool, out: &mut Outgoing) -> Option<Region> {
        if !matches!(self.stage, Stage::Installing) {
            return None;
        }
        if !installed {
            error!(
                self.log,
                "the snapshot became corrupt after it arrived; this replica must be replaced"
            );
            // The log is already replaced and the snapshot may be acknowledged, so the peer cannot return to its
            // old state.
            self.stage = Stage::Broken;
            // The scheduler moves a replica of a damaged store only when a comparison has shown what it is worth.
            self.hash = Some(StateHash { index: 0, hash: ReplicaHash::Corrupt });
            return None;
        }
        let index = self.storage().applied_index();
        info!(self.log, "snapshot installed"; "index" => index);
        self.periodic.on_snapshot_installed();
        self.log_gc.compacted(index);
        self.stage = Stage::Active;
        self.node.on_applied(index);
        out.apply.push(self.registration());
        Some(self.region().clone())
    }

    /// Returns the task that registers this peer at the apply worker.
    pub(crate) fn registration(&self) -> ApplyTask {
        assert!(self.stage.is_active(), "only an active peer applies entries");
        assert!(self.storage().is_initialized(), "an active peer has data");
        let storage = self.storage();
        let state = storage.apply_state();
        ApplyTask::Register {
            peer: self.own,
            region: self.region().clone(),
            state,
            term: storage.applied_term(),
        }
    }

    /// Whether the peer needs a snapshot with this index.
    pub(crate) fn could_use_snapshot(&self, index: u64) -> bool {
        let committed = self.node.raft().log().committed();
        index > committed || self.storage().last_index() == 0
    }
}
