//! The unary RPCs of the scheduler.

use bytes::Bytes;
use proto::metapb::{self, Region, Store};
use proto::schedulerpb::{
    AllocIdRequest, AskSplitRequest, BootstrapRequest, GetAllStoresRequest,
    GetClusterConfigRequest, GetGcSafePointRequest, GetMembersRequest, GetOperatorRequest,
    GetOperatorResponse, GetRegionByIdRequest, GetRegionRequest, GetRegionResponse,
    GetStoreRequest, IsBootstrappedRequest, Member, PutClusterConfigRequest, PutStoreRequest,
    ScanRegionsRequest, ScatterRegionRequest, StoreHeartbeatRequest, StoreStats,
    UpdateGcSafePointRequest,
};
use proto::tinykvext::{PutSettingRequest, ResolveTimeRequest};
use proto::{PeerId, RegionId, StoreId};

use super::{RegionAndLeader, SchedulerClient, optional};
use crate::error::{Cause, Error, Result};
use proto::Timestamp;

/// Schedulers, ids, and the cluster.
impl SchedulerClient {
    /// Returns the schedulers and their leader.
    pub async fn members(&self) -> Result<(Vec<Member>, Option<Member>)> {
        let request = GetMembersRequest { header: None };
        let response = self.call("list the schedulers").get_members(request).await?;
        Ok((response.members, response.leader))
    }

    /// Returns a new id, which is unique in the cluster.
    pub async fn alloc_id(&self) -> Result<u64> {
        const NAME: &str = "allocate an id";
        let request = AllocIdRequest { header: None };
        let response = self.call(NAME).alloc_id(request).await?;
        if response.id == 0 {
            return Err(malformed(NAME, "the id is zero"));
        }
        Ok(response.id)
    }

    /// Returns whether the cluster is bootstrapped.
    pub async fn is_bootstrapped(&self) -> Result<bool> {
        let request = IsBootstrappedRequest { header: None };
        let asked = self.call("check whether the cluster is bootstrapped").is_bootstrapped(request);
        Ok(asked.await?.bootstrapped)
    }

    /// Bootstraps the cluster with this store. Returns whether this store has bootstrapped it, now or
    /// earlier.
    ///
    /// A store calls this before [`put_store`](Self::put_store). So if the cluster is already bootstrapped
    /// and contains the store, an earlier request of the store has succeeded, and its response was lost.
    pub async fn bootstrap(&self, store: &Store) -> Result<bool> {
        let request = BootstrapRequest { header: None, store: Some(store.clone()) };
        let asked = self.call("bootstrap the cluster").bootstrap(request);
        match asked.await {
            Ok(_) => Ok(true),
            Err(error) if *error.cause() == Cause::AlreadyBootstrapped => {
                Ok(self.store(StoreId::new(store.id)).await?.is_some())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the settings of the cluster.
    pub async fn cluster_config(&self) -> Result<metapb::Cluster> {
        const NAME: &str = "read the cluster's settings";
        let request = GetClusterConfigRequest { header: None };
        let asked = self.call(NAME).get_cluster_config(request);
        asked.await?.cluster.ok_or_else(|| malformed(NAME, "the settings are missing"))
    }

    /// Changes the settings of the cluster.
    pub async fn put_cluster_config(&self, cluster: &metapb::Cluster) -> Result<()> {
        let request = PutClusterConfigRequest { header: None, cluster: Some(*cluster) };
        self.call("change the cluster's settings").put_cluster_config(request).await.map(drop)
    }

    /// Changes a setting of all schedulers permanently. An empty value removes the stored one.
    pub async fn put_setting(&self, name: &str, value: &str) -> Result<()> {
        let request =
            PutSettingRequest { header: None, name: name.to_owned(), value: value.to_owned() };
        self.call("change the setting").put_setting(request).await.map(drop)
    }

    /// Returns the timestamp that was issued at a time of day, in milliseconds since 1970. Timestamps run ahead of the
    /// clock after elections and recoveries, so only the scheduler knows it.
    pub async fn timestamp_at(&self, wall_ms: u64) -> Result<Timestamp> {
        let request = ResolveTimeRequest { header: None, wall_ms };
        let asked = self.call("find the timestamp of that time").resolve_time(request);
        Ok(Timestamp::new(asked.await?.timestamp))
    }

    /// Returns the target GC safe point, which may be ahead of the one in effect. [`gc_status`](Self::gc_status) has
    /// the latter.
    pub async fn gc_safe_point(&self) -> Result<Timestamp> {
        let request = GetGcSafePointRequest { header: None };
        let asked = self.call("read the safe point").get_gc_safe_point(request);
        Ok(Timestamp::new(asked.await?.safe_point))
    }

    /// Requests a GC round up to this safe point. Returns the highest requested value that service safe points allowed.
    pub async fn update_gc_safe_point(&self, safe_point: Timestamp) -> Result<Timestamp> {
        let request = UpdateGcSafePointRequest { header: None, safe_point: safe_point.get() };
        let asked = self.call("raise the safe point").update_gc_safe_point(request);
        Ok(Timestamp::new(asked.await?.new_safe_point))
    }
}

/// Stores.
impl SchedulerClient {
    /// Registers a store. A store calls this at each start.
    pub async fn put_store(&self, store: &Store) -> Result<()> {
        let request = PutStoreRequest { header: None, store: Some(store.clone()) };
        self.call("register the store").put_store(request).await.map(drop)
    }

    /// Returns a store by its id.
    pub async fn store(&self, id: StoreId) -> Result<Option<Store>> {
        let request = GetStoreRequest { header: None, store_id: id.get() };
        let asked = self.call("look up a store").get_store(request);
        Ok(optional(asked.await)?.and_then(|response| response.store))
    }

    /// Returns all stores. `with_tombstones` includes removed ones.
    pub async fn stores(&self, with_tombstones: bool) -> Result<Vec<Store>> {
        let request =
            GetAllStoresRequest { header: None, exclude_tombstone_stores: !with_tombstones };
        let asked = self.call("list the stores").get_all_stores(request);
        Ok(asked.await?.stores)
    }

    /// Sends the heartbeat of a store.
    pub async fn store_heartbeat(&self, stats: &StoreStats) -> Result<()> {
        let request = StoreHeartbeatRequest { header: None, stats: Some(stats.clone()) };
        self.call("send the store heartbeat").store_heartbeat(request).await.map(drop)
    }
}

/// Regions. Keys are encoded like region boundaries.
impl SchedulerClient {
    /// Returns the region that contains a key.
    pub async fn region(&self, key: &[u8]) -> Result<Option<RegionAndLeader>> {
        let request = GetRegionRequest { header: None, region_key: Bytes::copy_from_slice(key) };
        let asked = self.call("find a region").get_region(request);
        found(asked.await)
    }

    /// Returns a region by its id.
    pub async fn region_by_id(&self, id: RegionId) -> Result<Option<RegionAndLeader>> {
        let request = GetRegionByIdRequest { header: None, region_id: id.get() };
        let asked = self.call("find a region").get_region_by_id(request);
        found(asked.await)
    }

    /// Returns consecutive regions, from the one that contains `start` to `end`, exclusive. An empty `end`
    /// stands for the end of the key space. Returns at most `limit` regions; zero means the limit of the
    /// scheduler.
    pub async fn scan_regions(
        &self,
        start: &[u8],
        end: &[u8],
        limit: u32,
    ) -> Result<Vec<RegionAndLeader>> {
        let limit = i32::try_from(limit).unwrap_or(i32::MAX);
        let request = ScanRegionsRequest {
            header: None,
            start_key: Bytes::copy_from_slice(start),
            end_key: Bytes::copy_from_slice(end),
            limit,
        };
        let response = self.call("list regions").scan_regions(request).await?;
        if response.regions.len() != response.leaders.len() {
            return Err(malformed("list regions", "the numbers of leaders and regions differ"));
        }
        let pairs = response.regions.into_iter().zip(response.leaders);
        let pair = |(region, leader): (Region, metapb::Peer)| RegionAndLeader {
            region,
            leader: Some(leader).filter(|leader| leader.id != 0),
        };
        Ok(pairs.map(pair).collect())
    }

    /// Returns the ids for the right half of a split: one for the region, and one for each peer.
    pub async fn ask_split(&self, region: &Region) -> Result<(RegionId, Vec<PeerId>)> {
        const NAME: &str = "allocate ids for a split";
        let request = AskSplitRequest { header: None, region: Some(region.clone()) };
        let response = self.call(NAME).ask_split(request).await?;
        if response.new_region_id == 0 || response.new_peer_ids.len() != region.peers.len() {
            return Err(malformed(NAME, "the number of ids is wrong"));
        }
        Ok((
            RegionId::new(response.new_region_id),
            response.new_peer_ids.into_iter().map(PeerId::new).collect(),
        ))
    }

    /// Moves the peers of a region to other stores.
    pub async fn scatter_region(&self, id: RegionId) -> Result<()> {
        let request = ScatterRegionRequest {
            header: None,
            region_id: id.get(),
            ..ScatterRegionRequest::default()
        };
        self.call("scatter a region").scatter_region(request).await.map(drop)
    }

    /// Returns the current or the last operator of a region.
    pub async fn operator(&self, region: RegionId) -> Result<Option<GetOperatorResponse>> {
        let request = GetOperatorRequest { header: None, region_id: region.get() };
        let asked = self.call("look up an operator").get_operator(request);
        optional(asked.await)
    }
}

fn found(response: Result<GetRegionResponse>) -> Result<Option<RegionAndLeader>> {
    let GetRegionResponse { region, leader, .. } = response?;
    let leader = leader.filter(|leader| leader.id != 0);
    Ok(region.map(|region| RegionAndLeader { region, leader }))
}

fn malformed(operation: &'static str, reason: &str) -> Error {
    Error::without_attempts(operation, Cause::Malformed(reason.to_owned()))
}
