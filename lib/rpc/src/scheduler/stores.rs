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
        let changed = self.call("change a store", |mut leader| async move {
            let header = leader.header;
            let change = change.into();
            let request = ChangeStoreRequest { header, store_id: id.get(), change };
            leader.extension.change_store(request).await
        });
        changed.await.map(drop)
    }

    /// Tells the scheduler why the store at an address cannot start.
    pub async fn report_failure(&self, address: &str, reason: &str) -> Result<()> {
        let reported = self.call("report a failure", |mut leader| async move {
            let request = ReportFailureRequest {
                header: leader.header,
                address: address.to_owned(),
                reason: reason.to_owned(),
            };
            leader.extension.report_failure(request).await
        });
        reported.await.map(drop)
    }

    /// Starts to move a peer of a region from one store to another. [`operator`](Self::operator) shows the progress.
    pub async fn move_peer(&self, region: RegionId, from: StoreId, to: StoreId) -> Result<()> {
        let moved = self.call("move a peer", |mut leader| async move {
            let header = leader.header;
            let request = MovePeerRequest {
                header,
                region_id: region.get(),
                from_store: from.get(),
                to_store: to.get(),
            };
            leader.extension.move_peer(request).await
        });
        moved.await.map(drop)
    }

    /// Starts to merge a region into its left neighbour. [`operator`](Self::operator) shows the progress.
    pub async fn merge_region(&self, region: RegionId) -> Result<()> {
        let started = self.call("merge a region", |mut leader| async move {
            let request = MergeRegionRequest { header: leader.header, region_id: region.get() };
            leader.extension.merge_region(request).await
        });
        started.await.map(drop)
    }

    /// Tells the scheduler whether the replicas of a range differ.
    pub async fn put_comparison(&self, comparison: &Comparison) -> Result<()> {
        let put = self.call("record a comparison", |mut leader| async move {
            let request = PutComparisonRequest {
                header: leader.header,
                comparison: Some(comparison.clone()),
            };
            leader.extension.put_comparison(request).await
        });
        put.await.map(drop)
    }

    /// Returns the ranges whose replicas are known to differ, on behalf of a store.
    pub async fn differences(&self, store: StoreId) -> Result<Vec<Comparison>> {
        Ok(self.list_stores(store).await?.differences)
    }

    async fn list_stores(&self, id: StoreId) -> Result<ListStoresResponse> {
        let asked = self.call("look up stores", |mut leader| async move {
            let request = ListStoresRequest { header: leader.header, store_id: id.get() };
            leader.extension.list_stores(request).await
        });
        asked.await
    }
}
