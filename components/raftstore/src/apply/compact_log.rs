//! Raft log compaction.
//!
//! *Propose:* the leader, when its log is long. *Apply:* every replica writes the new start of the log.
//! *Afterwards:* Raft no longer uses the earlier entries. The store deletes them after the next sync of the kv
//! engine; before that sync, a crash may lose the data that the entries would restore.

use proto::raft_cmdpb::CompactLogRequest;
use proto::raft_serverpb::RaftTruncatedState;

use super::{Applier, Executed, malformed};
use crate::error::RegionError;
use crate::message::{AdminResponse, Effect};

impl Applier {
    /// Moves the start of the log past the entry in the request, if that entry is applied and not compacted yet,
    /// and reports that by an effect. The response is the same either way. A missing request is malformed.
    pub(super) fn compact_log(
        &mut self,
        request: Option<&CompactLogRequest>,
    ) -> Result<Executed, RegionError> {
        let request = request.ok_or_else(malformed)?;
        let index = request.compact_index;
        let term = request.compact_term;
        let truncated = self.state.truncated_state.unwrap_or_default();
        // A stale request, whose entries are already compacted, has no effect.
        if index > truncated.index && index <= self.state.applied_index {
            self.state.truncated_state = Some(RaftTruncatedState { index, term });
            self.effects.push(Effect::LogTruncated { index, term });
        }
        Ok(Executed::Admin(AdminResponse::CompactLog))
    }
}
