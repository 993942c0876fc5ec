//! Checking a command before it is proposed.
//!
//! The leader checks everything that it can before a command gets a log entry, so most rejections are definite and
//! cheap. Epoch and keys are checked again when the entry is applied, because a split or a membership change may be
//! earlier in the log.

use engine::{Cf, Op, WriteBatch};
use proto::RegionId;
use proto::eraftpb::{ConfChange, ConfChangeType};
use proto::metapb::{Peer as PeerRecord, Region, RegionEpoch};
use raft::Storage as _;

use super::Peer;
use crate::apply;
use crate::error::RegionError;
use crate::message::{Admin, Command, Header};
use crate::safe_point;

impl Peer {
    /// Returns an error if the command must be rejected.
    pub(crate) fn admit(&self, header: &Header, command: &Command) -> Result<(), RegionError> {
        self.admit_leader(header)?;
        self.admit_epoch(header.epoch, command)?;
        let is_transfer = matches!(command, Command::Admin(Admin::TransferLeader { .. }));
        if self.region().is_frozen() && !is_transfer {
            return Err(apply::MERGING);
        }
        match command {
            Command::Write(batch) => check_batch(self.region(), batch),
            #[cfg(any(test, feature = "testing"))]
            Command::LogRead { keys } => {
                keys.iter().try_for_each(|key| apply::check_key(self.region(), key))
            }
            Command::Read => Ok(()),
            Command::Admin(admin) => self.admit_admin(admin),
        }
    }

    /// Rejects a command for another peer (`NotFound`), or if this peer does not lead (`NotLeader`), or if the
    /// command was computed in another term (`Busy`), in this order. A missing peer, a peer id of zero and a term of
    /// zero match any.
    fn admit_leader(&self, header: &Header) -> Result<(), RegionError> {
        let region = self.region().id;
        if header.peer.is_some_and(|peer| peer.id != 0 && peer.id != self.own.id) {
            return Err(RegionError::NotFound { region: RegionId::new(region) });
        }
        if !self.is_leader() {
            return Err(RegionError::NotLeader {
                region: RegionId::new(region),
                leader: self.leader(),
            });
        }
        if header.term != 0 && header.term != self.term() {
            util::mark!("a write that was computed in another term");
            return Err(RegionError::Busy("leadership has changed since the command was computed"));
        }
        Ok(())
    }

    /// Rejects a command whose sender has an outdated view of the region, and tells it the region. A read or write
    /// depends only on the range. A compaction depends on nothing, and every other command on the whole epoch.
    fn admit_epoch(&self, asked: RegionEpoch, command: &Command) -> Result<(), RegionError> {
        let current = self.region().epoch();
        let matches = match command {
            Command::Write(_) | Command::Read => asked.is_same_range_as(&current),
            #[cfg(any(test, feature = "testing"))]
            Command::LogRead { .. } => asked.is_same_range_as(&current),
            Command::Admin(Admin::CompactLog { .. }) => true,
            Command::Admin(
                Admin::ChangePeer { .. }
                | Admin::ReplacePeer { .. }
                | Admin::Split { .. }
                | Admin::PrepareMerge { .. }
                | Admin::ContinueMerge(_)
                | Admin::ComputeHash
                | Admin::TransferLeader { .. },
            ) => asked == current,
        };
        if matches {
            return Ok(());
        }
        Err(RegionError::EpochNotMatch { regions: vec![self.region().clone()] })
    }

    fn admit_change(
        &self,
        kind: ConfChangeType,
        peer: PeerRecord,
        replaces: u64,
    ) -> Result<(), RegionError> {
        let change = ConfChange { replaces, ..ConfChange::new(kind, peer.id) };
        apply::changed(self.region(), &change, peer).map(drop)
    }

    fn admit_admin(&self, admin: &Admin) -> Result<(), RegionError> {
        match admin {
            Admin::ChangePeer { change, peer } => {
                let replaces = self.voter_replaced_by(*change, *peer);
                self.admit_change(*change, *peer, replaces)
            }
            Admin::ReplacePeer { old, new } if self.region().peers.contains(old) => {
                self.admit_change(ConfChangeType::AddLearnerNode, *new, old.id)
            }
            Admin::ReplacePeer { .. } => Err(RegionError::Rejected("the region has no such peer")),
            Admin::Split { key, .. } => {
                if !self.region().contains_inside(key) {
                    return Err(RegionError::key_not_in_region(key, self.region()));
                }
                Ok(())
            }
            Admin::ComputeHash | Admin::PrepareMerge { .. } => Ok(()),
            Admin::ContinueMerge(_) => Err(RegionError::Rejected("only stores continue a merge")),
            Admin::TransferLeader { to } => {
                if self.region().peers.contains(to) {
                    Ok(())
                } else {
                    Err(RegionError::Rejected("the region has no such peer"))
                }
            }
            Admin::CompactLog { index, term } => {
                // Every replica will use this entry as the start of its log.
                let is_known = self.storage().term(*index).is_ok_and(|known| known == *term);
                let is_applied = *index <= self.storage().applied_index();
                if is_known && is_applied {
                    Ok(())
                } else {
                    Err(RegionError::Rejected("the log has no such applied entry"))
                }
            }
        }
    }
}

/// Rejects a batch that an entry cannot contain, and keys outside the region.
fn check_batch(region: &Region, batch: &WriteBatch) -> Result<(), RegionError> {
    if batch.is_empty() {
        return Err(RegionError::Rejected("a write without changes"));
    }
    batch.ops().iter().try_for_each(|op| match op {
        // `Cf::Local` holds the store's own records, which a client must not change. These two puts are allowed
        // because they are not applied as they are: each replica decodes them and updates its records itself.
        Op::Put { cf: Cf::Local, key, value } if safe_point::parse(key, value).is_some() => Ok(()),
        Op::Put { cf: Cf::Local, key, value }
            if crate::range_deletes::parse(key, value).is_some() =>
        {
            Ok(())
        }
        Op::Put { cf: Cf::Local, .. }
        | Op::Delete { cf: Cf::Local, .. }
        | Op::DeleteRange { cf: Cf::Local, .. } => {
            Err(RegionError::Rejected("a write into the store's own records"))
        }
        // Only the start of a range is checked, because its end is clipped to the region when the entry is
        // applied.
        Op::Put { key, .. } | Op::Delete { key, .. } | Op::DeleteRange { start: key, .. } => {
            apply::check_key(region, key)
        }
    })
}
