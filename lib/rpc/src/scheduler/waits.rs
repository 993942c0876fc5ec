//! The RPC that stores use for distributed deadlock detection.

use proto::StoreId;
use proto::tinykvext::{ExchangeWaitsRequest, WaitFor};

use super::SchedulerClient;
use crate::error::Result;

impl SchedulerClient {
    /// Reports the wait-for edges of a store, and returns those of the other stores.
    pub async fn exchange_waits(
        &self,
        store_id: StoreId,
        waits: &[WaitFor],
    ) -> Result<Vec<WaitFor>> {
        let sent = self.call("look for deadlocks", |mut leader| async move {
            let request = ExchangeWaitsRequest {
                header: leader.header,
                store_id: store_id.get(),
                waits: waits.to_vec(),
            };
            leader.extension.exchange_waits(request).await
        });
        Ok(sent.await?.waits)
    }
}
