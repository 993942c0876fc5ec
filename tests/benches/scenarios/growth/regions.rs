//! Makes many regions quickly, and places their leaders.

use std::collections::VecDeque;
use std::time::Duration;

use bench::keys::key;
use bench::wait::INTERVAL;
use bytes::Bytes;
use rpc::Cluster as _;
use tinykv_client::Client;
use tokio::task::JoinSet;

use super::super::cluster::Cluster;
use super::super::context::{Context, Result};

/// The number of concurrent splits. Splits of different regions share their syncs.
const CONCURRENT_SPLITS: usize = 96;

/// The scheduler gives ids for a split only when it knows the region, so a split may need several tries.
const TRIES: u32 = 30;

/// The pause after a failed split grows by this time.
const PAUSE: Duration = Duration::from_millis(20);

/// Returns the first keys of equal parts of the load's keys.
pub(super) fn starts(keys: u64, parts: u64) -> Vec<Bytes> {
    let parts = parts.min(keys);
    (0..parts).map(|part| key(keys * part / parts)).collect()
}

/// Returns an encoded key of seven bytes, which is less than all keys of the load.
pub(super) fn idle_start(number: u64) -> Bytes {
    [format!("i{number:06}").as_bytes(), b"\0\xfe".as_slice()].concat().into()
}

/// Splits regions at each of these sorted keys. A new region has its leader on the store of its parent's leader, so
/// each store first gets the leader of one part.
pub(crate) async fn divide(
    context: &Context<'_>,
    cluster: &Cluster<'_>,
    starts: &[Bytes],
) -> Result<()> {
    let mut ranges = VecDeque::new();
    let mut firsts = Vec::new();
    for share in starts.chunks(starts.len().div_ceil(cluster.stores.len())) {
        split(&cluster.client, &share[0]).await?;
        firsts.push(share[0].clone());
        ranges.push_back(share[1..].to_vec());
    }
    place_leaders(context, cluster, &firsts).await?;
    let mut splits = JoinSet::new();
    loop {
        while splits.len() < CONCURRENT_SPLITS {
            let Some(mut left) = ranges.pop_front() else { break };
            let right = left.split_off(left.len().div_ceil(2));
            let Some(middle) = left.pop() else { continue };
            let client = cluster.client.clone();
            splits.spawn(async move { split(&client, &middle).await.map(|()| [left, right]) });
        }
        let Some(halves) = splits.join_next().await else { return Ok(()) };
        ranges.extend(halves.expect("a split does not panic")?);
    }
}

/// Splits at a key, unless a region already starts there.
pub(super) async fn split(client: &Client, start: &Bytes) -> tinykv_client::Result<()> {
    let mut tries = 0;
    while let Err(error) = client.admin().split(start.clone()).await {
        let found = client.scheduler().region(start).await?;
        if found.is_some_and(|found| found.region.start_key == *start) {
            break;
        }
        tries += 1;
        if tries == TRIES {
            return Err(error);
        }
        tokio::time::sleep(PAUSE * tries).await;
    }
    Ok(())
}

/// Distributes the leaders of the regions that start at these keys over the stores, round-robin.
pub(super) async fn place_leaders(
    context: &Context<'_>,
    cluster: &Cluster<'_>,
    starts: &[Bytes],
) -> Result<()> {
    for (start, store) in starts.iter().zip(cluster.stores.iter().cycle()) {
        let place = async || {
            let (leader, region) = cluster.leader(start).await.ok()?;
            let to = region.peers.iter().find(|peer| peer.store_id == store.id);
            if let Some(to) = to.filter(|to| to.store_id != leader) {
                cluster.client.admin().transfer_leader(&region, *to).await.ok()?;
            }
            (region.start_key == *start).then_some(())
        };
        context.wait_for(INTERVAL, "a leader to move", place).await?;
    }
    Ok(())
}
