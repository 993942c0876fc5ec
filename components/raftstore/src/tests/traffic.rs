//! The counters of the requests of each region.

use proto::RegionId;

use super::cluster::{Cluster, FIRST, put};
use crate::message::Command;
use crate::router::LocalRead;

/// Returns the id, the snapshots, the computed writes and the blind writes of the hottest regions of a store, and the
/// number of the others.
fn hottest(cluster: &Cluster, store: u64, max: usize) -> (Vec<[u64; 4]>, usize) {
    let (regions, left_out) = cluster.process(store).unwrap().router.hottest(max);
    let numbers = regions
        .iter()
        .map(|found| [found.region.id, found.snapshots, found.computed_writes, found.blind_writes]);
    (numbers.collect(), left_out)
}

#[test]
fn each_request_counts_once_for_its_region() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.tick(2);
    let (before, _) = hottest(&cluster, 1, 9);
    let [_, snapshots, computed, blind] = before[0];
    let header = cluster.header(1, FIRST);
    let router = cluster.process(1).unwrap().router.clone();
    assert!(matches!(router.read(&header), LocalRead::Served(Ok(_))));
    drop(cluster.ask(1, header, Command::Read));
    drop(cluster.ask(1, header, put("a", "2")));
    let term = cluster.status(1, FIRST).unwrap().term;
    drop(cluster.ask(1, crate::Header { term, ..header }, put("a", "3")));
    let after = [FIRST.get(), snapshots + 2, computed + 1, blind + 1];
    assert_eq!(hottest(&cluster, 1, 9), (vec![after], 0));
    assert_eq!(hottest(&cluster, 2, 9), (vec![], 0), "clients do not call the followers");
}

#[test]
fn split_starts_at_zero_and_hottest_region_is_first() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    for _ in 0..9 {
        cluster.put("x", "1");
    }
    cluster.split(FIRST, "m", 2);
    let right = RegionId::new(2);
    cluster.lead(right, 1);
    let (regions, _) = hottest(&cluster, 1, 9);
    assert_eq!(regions.len(), 1, "the right part has had no calls: {regions:?}");
    cluster.put("x", "2");
    let (regions, left_out) = hottest(&cluster, 1, 1);
    assert_eq!((regions, left_out), (vec![[2, 0, 0, 1]], 1), "only new calls make a region hot");
}
