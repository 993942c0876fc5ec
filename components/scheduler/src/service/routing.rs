//! Region lookups for TiKV's clients.
//!
//! After its start the scheduler knows no leaders, and after a split it may know only one part. TiKV's Rust and Python
//! clients *skip* the keys that they cannot route, whether they get an incomplete response or an error, and then report
//! success. So a lookup waits for the heartbeat that completes it, and then guesses. A store corrects a wrong guess.

use std::time::Duration;

use bytes::Bytes;
use proto::metapb::{Peer, Region};
use proto::schedulerpb::{GetRegionResponse, RequestHeader};

use super::Service;
use super::respond::RpcResult;
use crate::cluster::regions::Regions;
use crate::state::State;

/// How long a lookup waits for the leader of a known region. The Rust client gives up after two seconds.
const LEADER_WAIT: Duration = Duration::from_secs(1);

/// How long it waits if it cannot even guess, which may need several elections.
const REGION_WAIT: Duration = Duration::from_secs(10);

const POLL_PERIOD: Duration = Duration::from_millis(10);

/// What a client asks for.
pub(super) enum Lookup<'a> {
    At(&'a [u8]),
    Before(&'a [u8]),
    Id(proto::RegionId),
}

impl Lookup<'_> {
    /// Whether the region must exist, although the scheduler may not know it.
    fn must_exist(&self, regions: &Regions) -> bool {
        match self {
            Lookup::At(_) => true,
            Lookup::Before(key) => regions.at(key).is_none_or(|it| !it.meta.start_key.is_empty()),
            Lookup::Id(_) => false,
        }
    }
}

impl Service {
    /// Returns a region, and always a leader with it.
    pub(super) async fn route(
        &self,
        header: Option<&RequestHeader>,
        lookup: Lookup<'_>,
    ) -> RpcResult<GetRegionResponse> {
        self.check(header)?;
        // After a split or an election, the region's heartbeat is usually on its way. Waiting for it saves the client a failed attempt.
        let mut waited = Duration::ZERO;
        loop {
            let mut must_exist = false;
            let mut response = self.find_region(|regions| {
                must_exist = lookup.must_exist(regions);
                match lookup {
                    Lookup::At(key) => regions.at(key),
                    Lookup::Before(key) => regions.before(key),
                    Lookup::Id(id) => regions.get(id),
                }
            })?;
            let GetRegionResponse { region, leader, .. } = response.get_mut();
            if let (None, Lookup::At(key)) = (&region, &lookup)
                && waited >= LEADER_WAIT
            {
                *region = guess(&self.state.core().cluster.regions, key);
            }
            match region {
                Some(region) if leader.is_some() || waited >= LEADER_WAIT => {
                    *leader = leader.or_else(|| probable_leader(&self.state, region));
                    return Ok(response);
                }
                None if !must_exist || waited >= REGION_WAIT => return Ok(response),
                Some(_) | None => tokio::time::sleep(POLL_PERIOD).await,
            }
            waited += POLL_PERIOD;
        }
    }
}

/// Returns a route for a key in a gap: the neighbour as it may have been before its last split. Its epoch is stale, so
/// the store responds with the present regions.
fn guess(regions: &Regions, key: &[u8]) -> Option<Region> {
    let mut region = if let Some(right) = regions.scan(key, b"").next() {
        Region { start_key: Bytes::copy_from_slice(key), ..right.meta.clone() }
    } else {
        Region { end_key: Bytes::new(), ..regions.scan(b"", b"").last()?.meta.clone() }
    };
    let epoch = region.region_epoch.as_mut()?;
    epoch.version = epoch.version.saturating_sub(1);
    Some(region)
}

/// Returns the voter whose store has sent the last heartbeat. If it is a follower, it redirects the client.
pub(super) fn probable_leader(state: &State, region: &Region) -> Option<Peer> {
    let now = state.clock.now();
    let core = state.core();
    let down_time = |peer: &&Peer| {
        let store = core.cluster.stores.get(peer.on_store());
        store.map_or(Duration::MAX, |store| store.down_time(now))
    };
    region.voters().min_by_key(down_time).copied()
}
