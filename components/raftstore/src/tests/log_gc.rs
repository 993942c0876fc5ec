//! The time for which a leader keeps log entries, and the followers for which it keeps them.

use std::collections::BTreeSet;

use engine::Cf;
use proto::RegionId;
use proto::eraftpb::ConfChangeType::AddNode;
use util::units::{ByteSize, Period};

use super::cluster::{Cluster, FIRST, peer, quiet, short_logs};
use super::net::to_store;
use crate::config::Config;
use crate::keys;
use crate::snapshot::SnapKey;

/// Returns the indexes of the snapshots that were sent to a store since the last call.
fn snapshots_to(cluster: &Cluster, store: u64) -> BTreeSet<u64> {
    let sent = cluster.net.sent().into_iter().filter(|message| to_store(message) == store);
    let carried = sent.filter_map(|message| {
        let snapshot = message.message.as_ref()?.snapshot.as_ref()?;
        Some(SnapKey::of(snapshot, RegionId::new(message.region_id)).index)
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
fn slow_new_member_needs_only_one_snapshot() {
    // Either the install or the build of the snapshot is slow.
    for slow in [3, 1] {
        let mut cluster = Cluster::new(3, &[1, 2], short_logs());
        cluster.lead(FIRST, 1);
        write_for(&mut cluster, 10);
        cluster.at(slow).is_region_paused = true;
        cluster.change(FIRST, AddNode, peer(3));
        write_for(&mut cluster, 30);
        if slow == 1 {
            // The snapshot was built immediately, and only its report is late.
            assert!(log_length(&cluster, 1) > 20, "{}", cluster.show());
        }
        cluster.at(slow).is_region_paused = false;
        cluster.converge(FIRST);
        let sent = snapshots_to(&cluster, 3);
        assert_eq!(sent.len(), 1, "store {slow} is slow: {sent:?}");
        write_for(&mut cluster, 20);
        assert!(log_length(&cluster, 1) < 20, "{}", cluster.show());
    }
}

#[test]
fn dead_snapshot_receiver_does_not_block_log_gc() {
    let config = Config { snapshot_period_max: Period::secs(3), ..short_logs() };
    let mut cluster = Cluster::new(3, &[1, 2], config);
    cluster.lead(FIRST, 1);
    write_for(&mut cluster, 10);
    cluster.at(3).is_region_paused = true;
    cluster.change(FIRST, AddNode, peer(3));
    cluster.tick(4);
    assert_eq!(snapshots_to(&cluster, 3).len(), 1);
    cluster.isolate(3);
    write_for(&mut cluster, 20);
    assert!(
        log_length(&cluster, 1) > 15,
        "the log is kept for the follower at first: {}",
        cluster.show()
    );
    write_for(&mut cluster, 20);
    assert!(
        log_length(&cluster, 1) < 15,
        "the log is compacted after the timeout: {}",
        cluster.show()
    );
}

#[test]
fn dead_store_costs_bounded_memory_across_regions() {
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
        let peers = cluster.process(store).unwrap().raft.peers.iter();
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

fn with_default_limits() -> Config {
    Config { log_gc_period: Period::millis(500), ..quiet() }
}

fn entries_on_disk(cluster: &Cluster, store: u64) -> usize {
    let raft = cluster.machines[&store].engines().raft;
    (0..200).filter_map(|index| raft.get(Cf::Local, &keys::raft_log(FIRST, index)).unwrap()).count()
}

#[test]
fn idle_region_compacts_fully_replicated_log() {
    for (puts, bytes) in [(70, 1), (1, 70_000)] {
        let mut cluster = Cluster::new(3, &[1, 2, 3], with_default_limits());
        cluster.lead(FIRST, 1);
        cluster.isolate(3);
        (0..puts).for_each(|_| cluster.put("k", &"v".repeat(bytes)));
        cluster.tick(15);
        assert!(log_length(&cluster, 1) > puts, "store 3 needs the entries");
        cluster.net.heal();
        cluster.tick(15);
        assert!(snapshots_to(&cluster, 3).is_empty());
        assert_eq!([1, 2, 3].map(|store| entries_on_disk(&cluster, store)), [1; 3]);
        let applied = cluster.applied(1, FIRST);
        cluster.tick(15);
        assert_eq!(cluster.applied(1, FIRST), applied);
    }
}

#[test]
fn busy_store_compacts_before_the_period_ends() {
    for (log_gc_size, is_compacted) in [(ByteSize::mib(2), true), (ByteSize::mib(72), false)] {
        let config = Config { log_gc_period: Period::secs(3600), log_gc_size, ..quiet() };
        let mut cluster = Cluster::new(3, &[1, 2, 3], config);
        cluster.lead(FIRST, 1);
        (0..3).for_each(|_| cluster.put("k", &"v".repeat(70_000)));
        cluster.tick(5);
        let lengths = [1, 2, 3].map(|store| entries_on_disk(&cluster, store));
        assert_eq!(lengths.map(|length| length == 1), [is_compacted; 3], "{lengths:?}");
    }
}

#[test]
fn early_compaction_spares_a_lagging_follower() {
    let config =
        Config { log_gc_period: Period::secs(3600), log_gc_size: ByteSize::kib(100), ..quiet() };
    let mut cluster = Cluster::new(3, &[1, 2, 3], config);
    cluster.lead(FIRST, 1);
    cluster.isolate(3);
    (0..3).for_each(|_| cluster.put("k", &"v".repeat(70_000)));
    cluster.tick(3);
    assert!(log_length(&cluster, 1) >= 3, "store 3 needs the entries");
}

#[test]
fn log_gc_resumes_after_restart() {
    let mut cluster = Cluster::new(1, &[1], with_default_limits());
    cluster.put("k", &"v".repeat(70_000));
    cluster.restart(1, 0);
    cluster.at(1).is_region_paused = true;
    cluster.tick_until("a short log", |cluster| log_length(cluster, 1) == 1);
    assert!(entries_on_disk(&cluster, 1) > 2);
    cluster.at(1).engines().kv.sync().unwrap();
    cluster.restart(1, 0);
    cluster.at(1).is_region_paused = false;
    cluster.tick(1);
    assert_eq!(entries_on_disk(&cluster, 1) as u64, log_length(&cluster, 1));
}

#[test]
fn longest_log_is_compacted_first_at_total_limit() {
    let config = Config { log_gc_total: ByteSize::kib(400), ..with_default_limits() };
    let mut cluster = Cluster::new(3, &[1, 2, 3], config);
    let second = RegionId::new(2);
    cluster.lead(FIRST, 1);
    cluster.split(FIRST, "m", 2);
    cluster.lead(second, 2);
    cluster.isolate(3);
    let value = "v".repeat(70_000);
    (0..5).for_each(|_| cluster.put("a", &value));
    cluster.tick(15);
    assert!(log_length(&cluster, 1) > 5, "one region may use the whole limit");
    (0..2).for_each(|_| cluster.put("x", &value));
    cluster.tick(15);
    assert_eq!(log_length(&cluster, 1), 1);
    assert_eq!(cluster.status(2, second).unwrap().first_index, 6);
    cluster.net.heal();
    cluster.converge(FIRST);
    cluster.converge(second);
}
