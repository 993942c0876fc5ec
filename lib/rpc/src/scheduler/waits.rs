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
        let request =
            ExchangeWaitsRequest { header: None, store_id: store_id.get(), waits: waits.to_vec() };
        let sent = self.call("look for deadlocks").exchange_waits(request);
        Ok(sent.await?.waits)
    }
}
