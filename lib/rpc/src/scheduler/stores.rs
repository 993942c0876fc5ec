//! The store lifecycle RPCs of the scheduler's extension service.

use proto::tinykvext::{
    ChangeStoreRequest, Comparison, ListStoresRequest, ListStoresResponse, MergeRegionRequest,
    MovePeerRequest, PutComparisonRequest, ReportFailureRequest, SchedulingStatus, StoreChange,
    StoreStatus,
};
use proto::{RegionId, StoreId};

use super::{SchedulerClient, optional};
use crate::error::Result;

impl SchedulerClient {
    /// Returns what the scheduler knows of all stores, including removed ones.
    pub async fn store_statuses(&self) -> Result<Vec<StoreStatus>> {
        Ok(self.list_stores(StoreId::INVALID).await?.stores)
    }

    /// Like [`store_statuses`](Self::store_statuses), and also returns what the scheduler is doing for the stores.
    pub async fn stores_and_scheduling(&self) -> Result<(Vec<StoreStatus>, SchedulingStatus)> {
        let listed = self.list_stores(StoreId::INVALID).await?;
        Ok((listed.stores, listed.scheduling.unwrap_or_default()))
    }

    /// Returns the status of a store, including what blocks removing or stopping it.
    pub async fn store_status(&self, id: StoreId) -> Result<Option<StoreStatus>> {
        // Zero stands for all stores.
        if id == StoreId::INVALID {
            return Ok(None);
        }
        let response = optional(self.list_stores(id).await)?;
        Ok(response.and_then(|response| response.stores.into_iter().next()))
    }

    /// Changes the state of a store. The scheduler rejects a change that could cost a region its quorum.
    pub async fn change_store(&self, id: StoreId, change: StoreChange) -> Result<()> {
        let change = change.into();
        let request = ChangeStoreRequest { header: None, store_id: id.get(), change };
        self.call("change a store").change_store(request).await.map(drop)
    }

    /// Tells the scheduler why the store at an address cannot start.
    pub async fn report_failure(&self, address: &str, reason: &str) -> Result<()> {
        let request = ReportFailureRequest {
            header: None,
            address: address.to_owned(),
            reason: reason.to_owned(),
        };
        self.call("report a failure").report_failure(request).await.map(drop)
    }

    /// Starts to move a peer of a region from one store to another. [`operator`](Self::operator) shows the progress.
    pub async fn move_peer(&self, region: RegionId, from: StoreId, to: StoreId) -> Result<()> {
        let request = MovePeerRequest {
            header: None,
            region_id: region.get(),
            from_store: from.get(),
            to_store: to.get(),
        };
        self.call("move a peer").move_peer(request).await.map(drop)
    }

    /// Starts to merge a region into its left neighbour. [`operator`](Self::operator) shows the progress.
    pub async fn merge_region(&self, region: RegionId) -> Result<()> {
        let request = MergeRegionRequest { header: None, region_id: region.get() };
        self.call("merge a region").merge_region(request).await.map(drop)
    }

    /// Tells the scheduler whether the replicas of a range differ.
    pub async fn put_comparison(&self, comparison: &Comparison) -> Result<()> {
        let request = PutComparisonRequest { header: None, comparison: Some(comparison.clone()) };
        self.call("record a comparison").put_comparison(request).await.map(drop)
    }

    /// Returns the ranges whose replicas are known to differ, on behalf of a store.
    pub async fn differences(&self, store: StoreId) -> Result<Vec<Comparison>> {
        Ok(self.list_stores(store).await?.differences)
    }

    async fn list_stores(&self, id: StoreId) -> Result<ListStoresResponse> {
        let request = ListStoresRequest { header: None, store_id: id.get() };
        self.call("look up stores").list_stores(request).await
    }
}
