//! The unary RPCs of the scheduler.

use proto::metapb::{self, Region, Store};
use proto::schedulerpb::{
    AllocIdRequest, AllocIdResponse, AskSplitRequest, AskSplitResponse, BootstrapRequest,
    BootstrapResponse, GetAllStoresRequest, GetAllStoresResponse, GetClusterConfigRequest,
    GetClusterConfigResponse, GetGcSafePointRequest, GetGcSafePointResponse, GetMembersRequest,
    GetMembersResponse, GetOperatorRequest, GetOperatorResponse, GetRegionByIdRequest,
    GetRegionRequest, GetRegionResponse, GetStoreRequest, GetStoreResponse, IsBootstrappedRequest,
    IsBootstrappedResponse, Member, PutClusterConfigRequest, PutClusterConfigResponse,
    PutStoreRequest, PutStoreResponse, ResponseHeader, ScanRegionsRequest, ScanRegionsResponse,
    ScatterRegionRequest, ScatterRegionResponse, StoreHeartbeatRequest, StoreHeartbeatResponse,
    StoreStats, UpdateGcSafePointRequest, UpdateGcSafePointResponse,
};
use proto::{PeerId, RegionId, StoreId};

use super::{HasHeader, RegionAndLeader, SchedulerClient};
use crate::error::{Cause, Error, Result};
use crate::timestamp::Timestamp;

macro_rules! responses {
    ($($response:ty),+ $(,)?) => {
        $(impl HasHeader for $response {
            fn header(&self) -> Option<&ResponseHeader> {
                self.header.as_ref()
            }
        })+
    };
}

responses! {
    AllocIdResponse, AskSplitResponse, BootstrapResponse, GetAllStoresResponse,
    GetClusterConfigResponse, GetGcSafePointResponse, GetMembersResponse, GetOperatorResponse,
    GetRegionResponse, GetStoreResponse, IsBootstrappedResponse, PutClusterConfigResponse,
    PutStoreResponse, ScanRegionsResponse, ScatterRegionResponse, StoreHeartbeatResponse,
    UpdateGcSafePointResponse,
}

/// Sends an RPC. The arguments are its name in error messages, the stub method, and the request without its header.
macro_rules! call {
    ($client:expr, $name:expr, $stub:ident, $request:ident { $($field:ident : $value:expr),* }) => {
        $client.call($name, |mut stub, header| {
            let request = $request { header, $($field: $value),* };
            async move { stub.$stub(request).await }
        })
    };
}

/// Schedulers, ids, and the cluster.
impl SchedulerClient {
    /// Returns the schedulers and their leader.
    pub async fn members(&self) -> Result<(Vec<Member>, Option<Member>)> {
        let response =
            call!(self, "list the schedulers", get_members, GetMembersRequest {}).await?;
        Ok((response.members, response.leader))
    }

    /// Returns a new id, which is unique in the cluster.
    pub async fn alloc_id(&self) -> Result<u64> {
        const NAME: &str = "allocate an id";
        let response = call!(self, NAME, alloc_id, AllocIdRequest {}).await?;
        if response.id == 0 {
            return Err(malformed(NAME, "the id is zero"));
        }
        Ok(response.id)
    }

    /// Returns whether the cluster is bootstrapped.
    pub async fn is_bootstrapped(&self) -> Result<bool> {
        let asked = call!(
            self,
            "check whether the cluster is bootstrapped",
            is_bootstrapped,
            IsBootstrappedRequest {}
        );
        Ok(asked.await?.bootstrapped)
    }

    /// Bootstraps the cluster with this store. Returns whether this store has bootstrapped it, now or
    /// earlier.
    ///
    /// A store calls this before [`put_store`](Self::put_store). So if the cluster is already bootstrapped
    /// and contains the store, an earlier request of the store has succeeded, and its response was lost.
    pub async fn bootstrap(&self, store: &Store) -> Result<bool> {
        let asked = call!(
            self,
            "bootstrap the cluster",
            bootstrap,
            BootstrapRequest { store: Some(store.clone()) }
        );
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
        let asked = call!(self, NAME, get_cluster_config, GetClusterConfigRequest {});
        asked.await?.cluster.ok_or_else(|| malformed(NAME, "the settings are missing"))
    }

    /// Changes the settings of the cluster.
    pub async fn put_cluster_config(&self, cluster: &metapb::Cluster) -> Result<()> {
        let asked = call!(
            self,
            "change the cluster's settings",
            put_cluster_config,
            PutClusterConfigRequest { cluster: Some(*cluster) }
        );
        asked.await.map(drop)
    }

    /// Returns the target GC safe point, which may be ahead of the one in effect. [`gc_status`](Self::gc_status) has
    /// the latter.
    pub async fn gc_safe_point(&self) -> Result<Timestamp> {
        let asked = call!(self, "read the safe point", get_gc_safe_point, GetGcSafePointRequest {});
        Ok(Timestamp::new(asked.await?.safe_point))
    }

    /// Requests a GC round up to this safe point. Returns the highest requested value that service safe points allowed.
    pub async fn update_gc_safe_point(&self, safe_point: Timestamp) -> Result<Timestamp> {
        let asked = call!(
            self,
            "raise the safe point",
            update_gc_safe_point,
            UpdateGcSafePointRequest { safe_point: safe_point.get() }
        );
        Ok(Timestamp::new(asked.await?.new_safe_point))
    }
}

/// Stores.
impl SchedulerClient {
    /// Registers a store. A store calls this at each start.
    pub async fn put_store(&self, store: &Store) -> Result<()> {
        let asked = call!(
            self,
            "register the store",
            put_store,
            PutStoreRequest { store: Some(store.clone()) }
        );
        asked.await.map(drop)
    }

    /// Returns a store by its id.
    pub async fn store(&self, id: StoreId) -> Result<Option<Store>> {
        let asked =
            call!(self, "look up a store", get_store, GetStoreRequest { store_id: id.get() });
        match asked.await {
            Ok(response) => Ok(response.store),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns all stores. `with_tombstones` includes removed ones.
    pub async fn stores(&self, with_tombstones: bool) -> Result<Vec<Store>> {
        let asked = call!(
            self,
            "list the stores",
            get_all_stores,
            GetAllStoresRequest { exclude_tombstone_stores: !with_tombstones }
        );
        Ok(asked.await?.stores)
    }

    /// Sends the heartbeat of a store.
    pub async fn store_heartbeat(&self, stats: &StoreStats) -> Result<()> {
        let asked = call!(
            self,
            "send the store heartbeat",
            store_heartbeat,
            StoreHeartbeatRequest { stats: Some(stats.clone()) }
        );
        asked.await.map(drop)
    }
}

/// Regions. Keys are encoded like region boundaries.
impl SchedulerClient {
    /// Returns the region that contains a key.
    pub async fn region(&self, key: &[u8]) -> Result<Option<RegionAndLeader>> {
        let key = bytes::Bytes::copy_from_slice(key);
        let asked =
            call!(self, "find a region", get_region, GetRegionRequest { region_key: key.clone() });
        found(asked.await)
    }

    /// Returns the region before the one that contains a key.
    pub async fn prev_region(&self, key: &[u8]) -> Result<Option<RegionAndLeader>> {
        let key = bytes::Bytes::copy_from_slice(key);
        let asked = call!(
            self,
            "find a region",
            get_prev_region,
            GetRegionRequest { region_key: key.clone() }
        );
        found(asked.await)
    }

    /// Returns a region by its id.
    pub async fn region_by_id(&self, id: RegionId) -> Result<Option<RegionAndLeader>> {
        let request = call!(
            self,
            "find a region",
            get_region_by_id,
            GetRegionByIdRequest { region_id: id.get() }
        );
        found(request.await)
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
        let start = bytes::Bytes::copy_from_slice(start);
        let end = bytes::Bytes::copy_from_slice(end);
        let asked = call!(
            self,
            "list regions",
            scan_regions,
            ScanRegionsRequest { start_key: start.clone(), end_key: end.clone(), limit: limit }
        );
        let response = asked.await?;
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
        let asked = call!(self, NAME, ask_split, AskSplitRequest { region: Some(region.clone()) });
        let response = asked.await?;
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
        let asked = self.call("scatter a region", |mut stub, header| {
            let request = ScatterRegionRequest {
                header,
                region_id: id.get(),
                ..ScatterRegionRequest::default()
            };
            async move { stub.scatter_region(request).await }
        });
        asked.await.map(drop)
    }

    /// Returns the current or the last operator of a region.
    pub async fn operator(&self, region: RegionId) -> Result<Option<GetOperatorResponse>> {
        let asked = call!(
            self,
            "look up an operator",
            get_operator,
            GetOperatorRequest { region_id: region.get() }
        );
        match asked.await {
            Ok(response) => Ok(Some(response)),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn found(response: Result<GetRegionResponse>) -> Result<Option<RegionAndLeader>> {
    let GetRegionResponse { region, leader, .. } = response?;
    let leader = leader.filter(|leader| leader.id != 0);
    Ok(region.map(|region| RegionAndLeader { region, leader }))
}

fn is_not_found(error: &Error) -> bool {
    matches!(error.cause(), Cause::NotFound(_))
}

fn malformed(operation: &'static str, reason: &str) -> Error {
    Error::without_attempts(operation, Cause::Malformed(reason.to_owned()))
}
