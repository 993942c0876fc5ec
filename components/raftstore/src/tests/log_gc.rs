//! The time for which a leader keeps log entries, and the followers for which it keeps them.

use std::collections::BTreeSet;

use proto::RegionId;
use proto::eraftpb::ConfChangeType::AddNode;
use util::units::{ByteSize, Period};

use super::cluster::{Cluster, FIRST, peer, quiet, short_logs};
use super::net::to_store;
use crate::config::Config;
use crate::snapshot::SnapKey;

/// Returns the indexes of the snapshots that were sent to a store since the last call.
fn snapshots_to(cluster: &Cluster, store: u64) -> BTreeSet<u64> {
    let sent = cluster.net.sent().into_iter().filter(|message| to_store(message) == store);
    let carried = sent.filter_map(|message| {
        let snapshot = message.message.as_ref()?.snapshot.as_ref()?;
        Some(SnapKey::of(snapshot, message.region_id).index)
    });
    carried.collect()
}

fn write_for(cluster: &mut Cluster, ticks: u32) {
    for number in 0..ticks {
        cluster.put("k", &number.to_string());
        cluster.tick(1);
    }
}

fn log_length(cluster: &Cluster, store: u64) -> u64 {
    let status = cluster.status(store, FIRST).unwrap();
    status.last_index + 1 - status.first_index
}

#[test]
fn a_new_member_needs_one_snapshot_however_long_that_takes_under_writes() {
    // Either the install or the build of the snapshot is slow.
    for slow in [3, 1] {
        let mut cluster = Cluster::new(3, &[1, 2], short_logs());
        cluster.lead(FIRST, 1);
        write_for(&mut cluster, 10);
        cluster.at(slow).holds_region = true;
        cluster.change(FIRST, AddNode, peer(3));
        write_for(&mut cluster, 30);
        if slow == 1 {
            // The snapshot was built at once, and only its report is late.
            assert!(log_length(&cluster, 1) > 20, "{}", cluster.show());
        }
        cluster.at(slow).holds_region = false;
        cluster.converge(FIRST);
        let sent = snapshots_to(&cluster, 3);
        assert_eq!(sent.len(), 1, "store {slow} is slow: {sent:?}");
        write_for(&mut cluster, 20);
        assert!(log_length(&cluster, 1) < 20, "{}", cluster.show());
    }
}

#[test]
fn a_dead_follower_that_waited_for_a_snapshot_does_not_keep_the_log_for_ever() {
    let config = Config { snapshot_period_max: Period::secs(3), ..short_logs() };
    let mut cluster = Cluster::new(3, &[1, 2], config);
    cluster.lead(FIRST, 1);
    write_for(&mut cluster, 10);
    cluster.at(3).holds_region = true;
    cluster.change(FIRST, AddNode, peer(3));
    cluster.tick(4);
    assert_eq!(snapshots_to(&cluster, 3).len(), 1);
    cluster.isolate(3);
    write_for(&mut cluster, 20);
    assert!(log_length(&cluster, 1) > 15, "it may come back: {}", cluster.show());
    write_for(&mut cluster, 20);
    assert!(log_length(&cluster, 1) < 15, "it has had its time: {}", cluster.show());
}

#[test]
fn a_dead_store_costs_a_bounded_amount_of_memory_however_many_regions_miss_it() {
    let limit = ByteSize::kib(32);
    let config = Config { entry_cache_total: limit, in_flight_total: limit, ..quiet() };
    let mut cluster = Cluster::new(3, &[1, 2, 3], config);
    cluster.lead(FIRST, 1);
    let keys = ["a", "b", "c", "d", "e", "f"];
    for (number, key) in (2..).zip(&keys[1..]) {
        cluster.split(RegionId::new(number - 1), key, number);
        cluster.wait_for_leader(RegionId::new(number));
    }
    cluster.isolate(3);
    let value = "v".repeat(4000);
    for _ in 0..10 {
        for key in keys {
            cluster.put(key, &value);
        }
    }
    cluster.tick(1);
    for store in [1, 2] {
        let peers = cluster.process(store).unwrap().raft.peers.values();
        let cached: u64 = peers.map(|peer| peer.node.raft().log().memory_bytes()).sum();
        assert!(cached <= limit.get(), "store {store} caches {cached} bytes");
    }
    cluster.net.largest_burst();
    cluster.net.heal();
    (1..=6).for_each(|number| cluster.converge(RegionId::new(number)));
    let burst = cluster.net.largest_burst();
    // Each region may exceed its share by one entry.
    let most = (32 << 10) + keys.len() * 4096;
    assert!((4000..=most).contains(&burst), "{burst} bytes are sent at a time");
}
