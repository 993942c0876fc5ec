//! RPCs that check whether stores and replicas make progress. None is retried.

use proto::tinykvext::{ListReplicasRequest, ListReplicasResponse, ProbeRequest, ProbeResponse};
use proto::{RegionId, StoreId};

use super::{Admin, at, error};
use crate::error::Result;

impl Admin {
    /// Waits until a store has synced a write to its Raft log and another one to its data.
    pub async fn probe(&self, store: StoreId) -> Result<ProbeResponse> {
        let ask = self
            .network()
            .call_store(store, |mut stub| async move { stub.ext.probe(ProbeRequest {}).await });
        ask.await.map_err(|failure| error("probe the disks", at(store), &failure))
    }

    /// Returns a page of the replicas of a store, from the region `start_id` on.
    pub async fn list_replicas(
        &self,
        store: StoreId,
        start_id: RegionId,
    ) -> Result<ListReplicasResponse> {
        let ask = self.network().call_store(store, move |mut stub| async move {
            stub.ext.list_replicas(ListReplicasRequest { start_id: start_id.get() }).await
        });
        ask.await.map_err(|failure| error("list the replicas", at(store), &failure))
    }
}
