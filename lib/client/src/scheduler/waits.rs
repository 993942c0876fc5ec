//! The call with which stores find deadlocks.

use proto::schedulerpb::ResponseHeader;
use proto::tinykvext::{ExchangeWaitsRequest, ExchangeWaitsResponse, WaitFor};

use super::{HasHeader, SchedulerClient};
use crate::error::Result;

impl HasHeader for ExchangeWaitsResponse {
    fn header(&self) -> Option<&ResponseHeader> {
        self.header.as_ref()
    }
}

impl SchedulerClient {
    /// Reports which transactions wait for locks at a store, and returns the waits at the other stores.
    pub async fn exchange_waits(&self, store_id: u64, waits: &[WaitFor]) -> Result<Vec<WaitFor>> {
        let sent = self.call_leader("look for deadlocks", |mut leader| async move {
            let request =
                ExchangeWaitsRequest { header: leader.header, store_id, waits: waits.to_vec() };
            leader.extension.exchange_waits(request).await
        });
        Ok(sent.await?.waits)
    }
}
