//! A region, as described by the last heartbeat of its leader.

use std::time::Duration;

use bytes::Bytes;
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::schedulerpb::{PeerStats, RegionHeartbeatRequest, RegionRates};
use proto::{PeerId, RegionId, StoreId};
use util::clock::Instant;

/// One mebibyte, the unit of region sizes.
const MIB: u64 = 1 << 20;

/// Higher rates count as this, so that no sum overflows.
const RATE_MAX: u32 = 1 << 22;

/// A store reports the load of its last whole period, which lasts up to ten seconds. So it knows the load of a region after it
/// has led the region for twice as long.
const MEASURING_TIME: Duration = Duration::from_secs(20);

/// A store samples only some of its operations, so it can miss a region with a light load for minutes.
pub(crate) const IDLE_AFTER: Duration = Duration::from_mins(5);

/// A region, its leader and the state of its peers. It is never changed, only replaced.
#[derive(Clone, Debug, PartialEq)]
pub struct RegionInfo {
    /// The range, the epoch and the peers.
    pub meta: Region,
    /// The leader. `None` until the first heartbeat after a start of the scheduler.
    pub leader: Option<Peer>,
    /// Peers that lag by more than an election timeout, or need a snapshot.
    pub pending: Vec<Peer>,
    /// Peers that do not respond to the leader, although their stores may send heartbeats.
    pub down: Vec<PeerStats>,
    /// The approximate size in mebibytes, at least 1.
    pub size_mib: u64,
    /// The approximate size in bytes.
    pub size: u64,
    /// The size of the left part of a split, in bytes. Zero until the leader has measured the region.
    pub split_size: u64,
    /// The region is hibernated, so its next heartbeat may take minutes.
    pub is_hibernated: bool,
    /// The load. `None` if it is unknown.
    pub rates: Option<RegionRates>,
    /// When a heartbeat has last shown any load.
    pub last_used: Option<Instant>,
    /// When the region was last hot, or the region of which it was a part.
    pub last_hot: Option<Instant>,
    /// When the leadership has last moved to another store.
    pub leader_moved: Option<Instant>,
    /// The time of the first heartbeat, of the last split, or of the last attempt to merge the region into another.
    pub stable_since: Option<Instant>,
    /// The number of merges that the region has rolled back since its range last changed.
    pub failed_merges: u32,
    /// The time of the heartbeat. `None` until the first heartbeat after a start of the scheduler.
    pub reported: Option<Instant>,
}

impl RegionInfo {
    /// Creates a region without information about its peers.
    pub fn new(meta: Region, leader: Option<Peer>) -> Self {
        Self::from_heartbeat(RegionHeartbeatRequest {
            region: Some(meta),
            leader,
            ..RegionHeartbeatRequest::default()
        })
    }

    /// Creates the region that a heartbeat describes.
    pub fn from_heartbeat(heartbeat: RegionHeartbeatRequest) -> Self {
        RegionInfo {
            meta: copy_keys(heartbeat.region.unwrap_or_default()),
            leader: heartbeat.leader,
            pending: heartbeat.pending_peers,
            down: heartbeat.down_peers,
            size_mib: (heartbeat.approximate_size / MIB).max(1),
            size: heartbeat.approximate_size,
            split_size: heartbeat.split_size,
            is_hibernated: heartbeat.is_asleep,
            // Any request would wake the region, and the rates from before it fell asleep would stay for minutes.
            rates: if heartbeat.is_asleep { Some(RegionRates::default()) } else { heartbeat.rates },
            last_used: None,
            last_hot: None,
            leader_moved: None,
            stable_since: None,
            failed_merges: 0,
            reported: None,
        }
    }

    /// Combines the reported load with the load that is `known` from the previous heartbeats.
    pub fn smooth_rates(&mut self, known: &RegionInfo, now: Instant) {
        let has_moved = known.leader_store().is_some_and(|it| Some(it) != self.leader_store());
        self.leader_moved = if has_moved { Some(now) } else { known.leader_moved };
        self.last_used = if self.leader_work() > 0 { Some(now) } else { known.last_used };
        if self.is_hibernated || !self.epoch().is_same_range_as(&known.epoch()) {
            return;
        }
        if self.has_new_leader(now) {
            // Its store has seen only a part of the load.
            self.rates = known.rates;
        } else if let (Some(rates), Some(earlier)) = (&mut self.rates, known.rates) {
            // A short burst should not move anything.
            rates.reads = earlier.reads.midpoint(rates.reads);
            rates.writes = earlier.writes.midpoint(rates.writes);
        }
    }

    /// Returns whether the region has had no load for minutes.
    pub fn is_idle(&self, now: Instant) -> bool {
        self.leader_work() == 0 && self.last_used.is_none_or(|used| now.since(used) >= IDLE_AFTER)
    }

    /// Returns whether the region was hot at some time in this period before now.
    pub fn was_hot_within(&self, period: Duration, now: Instant) -> bool {
        self.last_hot.is_some_and(|hot| now.since(hot) < period)
    }

    /// Returns whether the leader's store has not measured the region's load yet.
    pub fn has_new_leader(&self, now: Instant) -> bool {
        self.leader_moved.is_some_and(|moved| now.since(moved) < MEASURING_TIME)
    }

    /// Returns the work of each follower. Its unit is the CPU time that a follower needs for one write per second.
    pub fn follower_work(&self) -> u64 {
        self.rates.map_or(0, |rates| rates.writes.min(RATE_MAX).into())
    }

    /// Returns the work of the leader. A read costs it about as much as a write, which is twice as much as a follower pays.
    pub fn leader_work(&self) -> u64 {
        let reads = self.rates.map_or(0, |rates| rates.reads.min(RATE_MAX).into());
        2 * (reads + self.follower_work())
    }

    /// Returns the work of the peer on a store, if the leader is on `leader`.
    pub fn work_on(&self, store: StoreId, leader: Option<StoreId>) -> u64 {
        if Some(store) == leader { self.leader_work() } else { self.follower_work() }
    }

    /// Returns the id of the region.
    pub fn id(&self) -> RegionId {
        RegionId::new(self.meta.id)
    }

    /// Returns the epoch, or a zero epoch if there is none.
    pub fn epoch(&self) -> RegionEpoch {
        self.meta.region_epoch.unwrap_or_default()
    }

    /// Returns the store of the leader.
    pub fn leader_store(&self) -> Option<StoreId> {
        self.leader.as_ref().map(Peer::on_store)
    }

    /// Returns the peer on a store.
    pub fn peer_on(&self, store: StoreId) -> Option<&Peer> {
        self.meta.peer_on_store(store)
    }

    /// Returns the stores of all peers.
    pub fn stores(&self) -> impl Iterator<Item = StoreId> {
        self.meta.peers.iter().map(Peer::on_store)
    }

    /// Returns the stores of the followers that vote, in ascending order.
    pub fn follower_stores(&self) -> Vec<StoreId> {
        let leader = self.leader.as_ref().map(|leader| leader.id);
        let followers = self.meta.voters().filter(|peer| Some(peer.id) != leader);
        let mut stores: Vec<StoreId> = followers.map(Peer::on_store).collect();
        stores.sort_unstable();
        stores
    }

    /// Returns whether a peer is a learner, or lags.
    pub fn is_pending(&self, peer: PeerId) -> bool {
        self.meta.is_learner(peer.get())
            || self.pending.iter().any(|pending| pending.peer_id() == peer)
    }

    /// Returns how long a peer has not responded to the leader. `None` if it responds.
    pub fn peer_down_time(&self, peer: PeerId) -> Option<Duration> {
        let of = |stats: &&PeerStats| stats.peer.is_some_and(|down| down.peer_id() == peer);
        self.down.iter().find(of).map(|stats| Duration::from_secs(stats.down_seconds))
    }

    /// Returns whether a peer responds to the leader and does not lag.
    pub fn is_peer_healthy(&self, peer: PeerId) -> bool {
        !self.is_pending(peer) && self.peer_down_time(peer).is_none()
    }

    /// Returns whether all peers are healthy.
    pub fn is_healthy(&self) -> bool {
        self.pending.is_empty() && self.down.is_empty() && !self.meta.is_changing_peers()
    }
}

/// Copies the boundary keys of a region. They are slices of a larger network buffer, and the copies do not keep that
/// buffer in memory.
fn copy_keys(mut meta: Region) -> Region {
    meta.start_key = Bytes::copy_from_slice(&meta.start_key);
    meta.end_key = Bytes::copy_from_slice(&meta.end_key);
    meta
}
