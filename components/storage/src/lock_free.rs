//! Finds the replicas without locks, so that a GC round need not wake their hibernated regions.

use engine::{Cf, KeyRange};
use proto::RegionId;
use proto::tinykvext::{ListLockFreeResponse, LockFreeReplica};
use raftstore::{ReadDelegate, Router};

/// The number of regions that one call looks at.
const PAGE_REGIONS: usize = 1024;

/// Returns a page of the replicas that have applied their whole log, and have no lock. A replica that cannot be read is
/// left out; the round then asks its leader.
pub fn list_lock_free(router: &Router, start_id: RegionId) -> ListLockFreeResponse {
    let delegates = router.delegates_from(start_id, PAGE_REGIONS + 1);
    let replicas =
        delegates.iter().take(PAGE_REGIONS).filter_map(|delegate| lock_free(router, delegate));
    let next_id = delegates.get(PAGE_REGIONS).map_or(0, |delegate| delegate.region.id);
    ListLockFreeResponse { replicas: replicas.collect(), next_id }
}

fn lock_free(router: &Router, delegate: &ReadDelegate) -> Option<LockFreeReplica> {
    let data = router.read_settled(delegate)?;
    let region = &delegate.region;
    let range = KeyRange::new(&region.start_key, &region.end_key);
    let has_lock = data.snapshot.cursor(Cf::Lock, range).ok()?.seek_to_first().ok()?;
    let region_id = region.id;
    let peer_id = delegate.peer.id;
    let region_epoch = region.region_epoch;
    (!has_lock).then_some(LockFreeReplica { region_id, peer_id, region_epoch })
}
