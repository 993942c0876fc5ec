//! Compares puts into eight regions, whose leaders are on all stores, with puts into one region. The regions of a store
//! share its threads, its engines and their syncs.
//!
//! The trial moves the leaders as an administrator would. The scheduler moves leaders only if the stores' numbers of
//! leaders differ by at least ten.

use proto::metapb::Peer;

use super::contest::{contest, ratio, table};
use super::context::{Context, Result};
use super::report::{Report, Target};
use crate::cluster::{Cluster, REPORTS, Settings};
use crate::keys::key;
use crate::wait::INTERVAL;
use crate::workload::Workload;

const REGIONS: u64 = 8;

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let scheduler = &["schedule.merge-schedule-limit=0"];
    let settings = Settings { scheduler, stores: &REPORTS, ..Settings::default() };
    let one = context.start_cluster(settings).await?;
    let eight = context.start_cluster(settings).await?;
    split_keys(context, &eight).await?;
    let systems = [("one region", one.address.as_str()), ("eight regions", &eight.address)];
    let results = contest(context, &systems, Workload::Put, None).await?;
    let ratio = ratio(&results, "eight regions", "one region");
    let what = "puts/s into eight regions, divided by puts/s into one";
    Ok(Report::new(table(&results)).figure(what, ratio, Target::AtLeast(0.8)))
}

/// Splits the key space into regions of equal size, and distributes their leaders over the stores.
async fn split_keys(context: &Context<'_>, cluster: &Cluster<'_>) -> Result<()> {
    let keys = context.trials.keys;
    let admin = cluster.client.admin();
    for part in 1..REGIONS {
        let start = key(keys * part / REGIONS);
        admin.split(start.clone()).await?;
        // The scheduler provides ids for the next split only when it knows this region.
        let is_known = async || {
            let found = cluster.client.scheduler().region(&start).await.ok()??;
            (found.region.start_key == start).then_some(())
        };
        context.wait_for(INTERVAL, "the scheduler to know a new region", is_known).await?;
    }
    for part in 0..REGIONS {
        let (leader, region) = cluster.leader(&key(keys * part / REGIONS)).await?;
        let to = leader_of_part(region.peers.clone(), part);
        if to.store_id != leader {
            admin.transfer_leader(&region, to).await?;
        }
    }
    Ok(())
}

/// Returns the peer that should lead a part: the stores take turns, in the order of their ids.
fn leader_of_part(mut peers: Vec<Peer>, part: u64) -> Peer {
    peers.sort_unstable_by_key(|peer| peer.store_id);
    let index = part % peers.len() as u64;
    peers[usize::try_from(index).expect("a few peers")]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stores_take_turns_in_any_order_of_the_peers() {
        let peer = |store_id| Peer { id: 10 + store_id, store_id };
        let stores: Vec<u64> = (0..8)
            .map(|part| leader_of_part(vec![peer(5), peer(1), peer(4)], part).store_id)
            .collect();
        assert_eq!(stores, [1, 4, 5, 1, 4, 5, 1, 4]);
    }
}
