//! Lets the layer repair its leases after a `tinykv-ctl recover`, which gives regions a new generation.

use std::convert::Infallible;
use std::time::Duration;

use etcd_layer::{Layer, Result};
use rpc::Cluster as _;
use rpc::keys::encode;
use slog::{Logger, warn};
use tinykv_client::{Client, KeyRange, RESERVED_PREFIX};

/// The pause between two checks. A gateway may outlive a recovery.
const INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn repair(layer: &Layer, client: &Client, logger: &Logger) -> Infallible {
    let mut repaired = 0;
    loop {
        // Requests of clients report a scheduler that does not respond.
        if let Ok(generation) = generation(client).await
            && generation > repaired
        {
            match layer.repair(generation).await {
                Ok(()) => repaired = generation,
                Err(error) => {
                    warn!(logger, "the leases are not repaired yet after a recovery"; "error" => %error);
                }
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns the highest generation among the regions of the layer.
async fn generation(client: &Client) -> Result<u64> {
    let range = KeyRange::prefix(RESERVED_PREFIX);
    let mut start = encode(&range.start);
    let end = encode(&range.end);
    let mut highest = 0;
    loop {
        let page = client.scheduler().scan_regions(&start, &end, 0).await?;
        for found in &page {
            highest = highest.max(found.region.epoch().generation());
        }
        match page.last().map(|last| &last.region) {
            Some(last) if !proto::region::ends_within(&end, &last.end_key) => {
                start = last.end_key.clone();
            }
            Some(_) | None => return Ok(highest),
        }
    }
}
