//! Finds the replicas without locks, so that a round of the garbage collection need not wake their regions.

use engine::{Cf, KeyRange};
use proto::RegionId;
use proto::tinykvext::{ListLockFreeResponse, LockFreeReplica};
use raftstore::{ReadDelegate, Router};

/// The number of regions that one call looks at.
const PAGE_REGIONS: usize = 1024;

/// Returns a page of the replicas that have applied their whole log, and have no lock. A replica that cannot be read is
/// left out; the round then asks its leader.
pub fn list_lock_free(router: &Router, start_id: u64) -> ListLockFreeResponse {
    let views = router.delegates_from(RegionId::new(start_id), PAGE_REGIONS + 1);
    let replicas = views.iter().take(PAGE_REGIONS).filter_map(|view| lock_free(router, view));
    let next_id = views.get(PAGE_REGIONS).map_or(0, |view| view.region.id);
    ListLockFreeResponse { replicas: replicas.collect(), next_id }
}

fn lock_free(router: &Router, view: &ReadDelegate) -> Option<LockFreeReplica> {
    let data = router.read_settled(view)?;
    let region = &view.region;
    let range = KeyRange::new(&region.start_key, &region.end_key);
    let has_lock = data.snapshot.cursor(Cf::Lock, range).ok()?.seek_to_first().ok()?;
    let region_id = region.id;
    let peer_id = view.peer.id;
    let region_epoch = region.region_epoch;
    (!has_lock).then_some(LockFreeReplica { region_id, peer_id, region_epoch })
}
