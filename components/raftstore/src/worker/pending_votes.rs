//! Vote requests for peers that a pending split will create.
//!
//! Candidates of the right part on faster stores request votes before this store has applied the split. If this
//! store dropped the requests, the right part would wait for another election timeout. The store keeps them, and
//! responds to them after it has applied the split.

use std::collections::BTreeMap;

use proto::RegionId;
use proto::raft_serverpb::RaftMessage;

/// The kept vote requests, by region.
#[derive(Debug, Default)]
pub(super) struct PendingVotes(BTreeMap<RegionId, Vec<RaftMessage>>);

/// Regions whose requests are kept. The requests for another region replace those of the oldest one, whose
/// candidates will repeat them.
const REGIONS_MAX: usize = 256;

/// Requests that are kept for one region. Each candidate sends one or two.
const REQUESTS_MAX: usize = 8;

impl PendingVotes {
    pub(super) fn keep(&mut self, region: RegionId, request: RaftMessage) {
        if self.0.len() >= REGIONS_MAX && !self.0.contains_key(&region) {
            // Ids grow, so this split has been pending for longest, and may never be applied.
            self.0.pop_first();
        }
        let requests = self.0.entry(region).or_default();
        if requests.len() >= REQUESTS_MAX {
            requests.remove(0);
        }
        requests.push(request);
    }

    pub(super) fn take(&mut self, region: RegionId) -> Vec<RaftMessage> {
        self.0.remove(&region).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use proto::metapb::RegionEpoch;

    use super::*;

    #[test]
    fn old_requests_make_room_for_newer_ones() {
        let mut pending_votes = PendingVotes::default();
        let regions = REGIONS_MAX as u64 + 1;
        for region in 1..=regions {
            for round in 0..=REQUESTS_MAX as u64 {
                let request = RaftMessage {
                    region_id: region,
                    region_epoch: Some(RegionEpoch { conf_ver: round, version: 1 }),
                    ..RaftMessage::default()
                };
                pending_votes.keep(RegionId::new(region), request);
            }
        }
        assert_eq!(pending_votes.0.len(), REGIONS_MAX);
        assert_eq!(pending_votes.take(RegionId::new(1)), [], "the oldest region");
        let kept = pending_votes.take(RegionId::new(regions));
        assert_eq!(kept.len(), REQUESTS_MAX);
        assert_eq!(kept[0].region_epoch.unwrap_or_default().conf_ver, 1, "the oldest request");
        assert_eq!(pending_votes.take(RegionId::new(regions)), [], "each is taken once");
    }
}
