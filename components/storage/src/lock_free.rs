//! Finds the replicas without locks, so that a GC round need not wake their hibernated regions.

use engine::{Cf, KeyRange};
use proto::RegionId;
use proto::tinykvext::{ListLockFreeResponse, LockFreeReplica};
use raftstore::{ReadDelegate, Router};

use crate::kv::Kv;

/// The number of regions that one call looks at.
const PAGE_REGIONS: usize = 1024;

impl Kv {
    /// Returns a page of the replicas that have applied their whole log, have no lock, and are not about to write one
    /// for an async commit. A replica that cannot be read is left out; the round then asks its leader.
    pub fn list_lock_free(&self, router: &Router, start_id: RegionId) -> ListLockFreeResponse {
        let delegates = router.delegates_from(start_id, PAGE_REGIONS + 1);
        // This comes before the reads. A prewrite that is no longer published has reached the log, or never will.
        let publishing = self.latches.publishing_regions();
        let page = delegates.iter().take(PAGE_REGIONS);
        let idle = page.filter(|delegate| !publishing.contains(&delegate.region.region_id()));
        let replicas = idle.filter_map(|delegate| lock_free(router, delegate)).collect();
        let next_id = delegates.get(PAGE_REGIONS).map_or(0, |delegate| delegate.region.id);
        ListLockFreeResponse { replicas, next_id }
    }
}

fn lock_free(router: &Router, delegate: &ReadDelegate) -> Option<LockFreeReplica> {
    let data = router.read_settled(delegate)?;
    let region = &delegate.region;
    let range = KeyRange::new(&region.start_key, &region.end_key);
    let has_lock = data.snapshot.cursor(Cf::Lock, range).ok()?.seek_to_first().ok()?;
    let region_id = region.id;
    let peer_id = delegate.peer.id;
    let region_epoch = region.region_epoch;
    let term = delegate.term;
    let is_leader = delegate.leader == Some(delegate.peer);
    (!has_lock).then_some(LockFreeReplica { region_id, peer_id, region_epoch, term, is_leader })
}
