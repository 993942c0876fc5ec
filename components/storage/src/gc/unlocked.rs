//! Finds the replicas without locks, so that a GC round need not wake their hibernated regions.

use engine::{Cf, KeyRange};
use proto::RegionId;
use proto::tinykvext::{ListUnlockedResponse, UnlockedReplica};
use raftstore::{ReadDelegate, Router};

use crate::pipeline::Latches;

/// The number of regions that one call looks at.
const PAGE_REGIONS: usize = 1024;

/// Returns a page of them, from the region `start_id` on.
pub(crate) fn list(latches: &Latches, router: &Router, start_id: RegionId) -> ListUnlockedResponse {
    let delegates = router.delegates_from(start_id, PAGE_REGIONS + 1);
    // This comes before the reads. A prewrite that is no longer published has reached the log, or never will.
    let publishing = latches.publishing_regions();
    let page = delegates.iter().take(PAGE_REGIONS);
    let idle = page.filter(|delegate| !publishing.contains(&delegate.region.region_id()));
    let replicas = idle.filter_map(|delegate| unlocked(router, delegate)).collect();
    let next_id = delegates.get(PAGE_REGIONS).map_or(0, |delegate| delegate.region.id);
    ListUnlockedResponse { replicas, next_id }
}

fn unlocked(router: &Router, delegate: &ReadDelegate) -> Option<UnlockedReplica> {
    let data = router.read_settled(delegate)?;
    let region = &delegate.region;
    let range = KeyRange::new(&region.start_key, &region.end_key);
    let has_lock = data.snapshot.cursor(Cf::Lock, range).ok()?.seek_to_first().ok()?;
    let region_id = region.id;
    let peer_id = delegate.peer.id;
    let region_epoch = region.region_epoch;
    let term = delegate.term;
    let is_leader = delegate.leader == Some(delegate.peer);
    (!has_lock).then_some(UnlockedReplica { region_id, peer_id, region_epoch, term, is_leader })
}
