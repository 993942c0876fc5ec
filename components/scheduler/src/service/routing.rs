//! Region lookups for TiKV's clients.
//!
//! After its start the scheduler knows no leaders, and after a split it may know only one part. TiKV's Rust and Python
//! clients *skip* the keys that they cannot route, whether they get an incomplete response or an error, and then report
//! success. So a lookup waits for the heartbeat that completes it.

use std::time::Duration;

use proto::metapb::{Peer, Region};
use proto::schedulerpb::{GetRegionResponse, RequestHeader};

use super::Service;
use super::respond::RpcResult;
use crate::cluster::regions::Regions;
use crate::state::State;

/// How long a lookup waits for the leader of a known region. The Rust client gives up after two seconds.
const LEADER_WAIT: Duration = Duration::from_secs(1);

/// How long it waits for the region of a key, which may need several elections.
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
