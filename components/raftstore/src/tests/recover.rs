//! Recovering regions after the loss of their majority.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::Engines;
use proto::eraftpb::ConfChangeType::{AddNode, RemoveNode};
use proto::metapb::{Peer, Region};
use proto::{PeerId, RegionId, StoreId};

use super::cluster::{Cluster, FIRST, peer, quiet, short_logs};
use super::machine::LOSSES;
use super::snapshots::{broken_at_rest, left_behind};
use crate::error::{Error, Result};
use crate::message::{Admin, Command};
use crate::recover::{Gap, Recovery};

const SECOND: RegionId = RegionId::new(2);

/// The keys before the split, and after it. The region is split at `m`.
const KEYS: [&str; 4] = ["a", "x", "b", "y"];

fn engines(cluster: &Cluster, stores: &[u64]) -> BTreeMap<StoreId, Engines> {
    stores.iter().map(|id| (StoreId::new(*id), cluster.machines[id].engines())).collect()
}

fn recover(stores: &BTreeMap<StoreId, Engines>, writes: bool) -> Result<Recovery> {
    crate::recover::recover(stores, Duration::from_secs(77), writes)
}

fn check(cluster: &mut Cluster, keys: &[&str]) {
    for key in keys {
        assert_eq!(cluster.get(key).as_deref(), Some(*key), "an acknowledged write");
    }
}

/// Adds a peer on each of these stores to both regions.
fn replicate(cluster: &mut Cluster, stores: &[u64]) {
    for region in [FIRST, SECOND] {
        for &store in stores {
            let id = PeerId::new(region.get() * 1000 + store);
            cluster.change(region, AddNode, Peer::new(id, StoreId::new(store)));
        }
        cluster.converge(region);
    }
}

#[test]
fn sole_survivor_applies_its_whole_log() {
    let mut cluster = Cluster::new(5, &[1, 2, 3], quiet());
    cluster.lead(FIRST, 1);
    cluster.at(3).is_apply_paused = true;
    cluster.put("a", "a");
    cluster.put("x", "x");
    // The log ends with a new member and a split, which store 3 has not applied.
    cluster.change(FIRST, AddNode, peer(4));
    cluster.split(FIRST, "m", SECOND.get());
    for store in 1..=4 {
        cluster.at(store).crash(1);
    }
    let left = engines(&cluster, &[3]);
    let planned = recover(&left, false).unwrap();
    assert_eq!(planned, recover(&left, false).unwrap(), "nothing has changed");
    assert_eq!(planned, recover(&left, true).unwrap());
    let found = &planned.recovered;
    assert_eq!(found.iter().map(|found| found.region.id).collect::<Vec<_>>(), [1, 2]);
    let lost = [1, 2, 4].map(StoreId::new);
    assert!(found.iter().all(|found| found.missing == lost && found.region.peers.len() == 1));
    assert_eq!((&found[0].region.end_key, &found[1].region.start_key), (&"m".into(), &"m".into()));
    assert_eq!(recover(&left, true).unwrap(), Recovery { regions: 2, ..Recovery::default() });

    cluster.at(3).is_apply_paused = false;
    cluster.start(3);
    replicate(&mut cluster, &[5]);
    check(&mut cluster, &["a", "x"]);
}

/// Returns five stores that have lost three. Store 4 has not applied the split yet.
fn two_of_five() -> Cluster {
    let mut cluster = Cluster::new(6, &[1, 2, 3, 4, 5], quiet());
    cluster.lead(FIRST, 1);
    for key in &KEYS[..2] {
        cluster.put(key, key);
    }
    cluster.at(4).is_apply_paused = true;
    cluster.split(FIRST, "m", SECOND.get());
    for key in &KEYS[2..] {
        cluster.put(key, key);
    }
    cluster.settle();
    for store in 1..=5 {
        cluster.at(store).crash(1);
    }
    cluster.at(4).is_apply_paused = false;
    cluster
}

#[test]
fn a_recovery_is_complete_after_a_crash_at_every_point() {
    let mut crashes = 0;
    for store in [4, 5] {
        for disk in ["kv", "raft"] {
            for after in 0.. {
                let mut failures = 0;
                for loss in 0..LOSSES {
                    let mut cluster = two_of_five();
                    let machine = cluster.at(store);
                    let failing = if disk == "kv" { &machine.kv } else { &machine.raft_disk };
                    failing.faults.fail_write_after(after);
                    if recover(&engines(&cluster, &[4, 5]), true).is_ok() {
                        continue;
                    }
                    failures += 1;
                    cluster.at(store).crash(loss);
                    recover(&engines(&cluster, &[4, 5]), true).unwrap();
                    let done = recover(&engines(&cluster, &[4, 5]), true).unwrap();
                    assert_eq!(done, Recovery { regions: 2, ..Recovery::default() });
                    cluster.start(4);
                    cluster.start(5);
                    replicate(&mut cluster, &[6]);
                    check(&mut cluster, &KEYS);
                }
                if failures == 0 {
                    break;
                }
                crashes += failures;
            }
        }
    }
    assert!(crashes > 20, "only {crashes} crashes");
}

/// The administrator has not made the scheduler forget the lost stores, and they come back.
#[test]
fn lost_stores_that_come_back_learn_that_they_were_removed() {
    let mut cluster = two_of_five();
    recover(&engines(&cluster, &[4, 5]), true).unwrap();
    cluster.start(4);
    cluster.start(5);
    replicate(&mut cluster, &[6]);
    cluster.put("a", "new");
    for lost in 1..=3 {
        cluster.start(lost);
    }
    cluster.tick_until("the old members are gone", |cluster| {
        (1..=3)
            .all(|lost| [FIRST, SECOND].iter().all(|region| cluster.has_tombstone(lost, *region)))
    });
    assert_eq!(cluster.get("a").as_deref(), Some("new"));
    check(&mut cluster, &["x", "b", "y"]);
    replicate(&mut cluster, &[1]);
}

/// Store 3 was cut off before the region was split. The right part has moved to the stores 4 and 5.
#[test]
fn an_outdated_region_ends_where_a_newer_one_begins() {
    let mut cluster = Cluster::new(5, &[1, 2, 3], quiet());
    cluster.lead(FIRST, 1);
    cluster.put("a", "a");
    cluster.put("x", "old");
    cluster.isolate(3);
    cluster.split(FIRST, "m", SECOND.get());
    for store in [4, 5] {
        cluster.change(SECOND, AddNode, Peer::new(PeerId::new(20 + store), StoreId::new(store)));
    }
    cluster.put("x", "x");
    cluster.tick_until("the new members have everything", |cluster| {
        let applied = [1, 4, 5].map(|store| cluster.applied(store, SECOND));
        applied[0].is_some() && applied[0] == applied[1] && applied[0] == applied[2]
    });
    for store in 1..=5 {
        cluster.at(store).crash(1);
    }
    let left = engines(&cluster, &[2, 3, 4, 5]);
    let found = recover(&left, false).unwrap();
    assert_eq!(found, Recovery { regions: 2, ..Recovery::default() }, "both have a majority");
    let found = recover(&engines(&cluster, &[3, 4, 5]), true).unwrap();
    let ranges = found.recovered.iter().map(|found| {
        let Region { id, start_key, end_key, .. } = &found.region;
        (*id, &start_key[..], &end_key[..], found.kept.get())
    });
    assert_eq!(ranges.collect::<Vec<_>>(), [(1, &b""[..], &b"m"[..], 3)]);
    assert!(found.gaps.is_empty());
    for store in 3..=5 {
        cluster.start(store);
    }
    cluster.net.heal();
    check(&mut cluster, &["a", "x"]);
}

/// The regions begin at "", "g", "m" and "t". The first and the third one are only on lost stores.
#[test]
fn neighbours_take_over_ranges_of_lost_regions() {
    let mut cluster = Cluster::new(4, &[1, 2, 3], quiet());
    cluster.lead(FIRST, 1);
    for (region, key) in [(1, "g"), (2, "m"), (3, "t")] {
        cluster.split(RegionId::new(region), key, region + 1);
    }
    for key in ["a", "h", "n", "u"] {
        cluster.put(key, key);
    }
    for region in [1, 3] {
        let region = RegionId::new(region);
        let leader = cluster.wait_for_leader(region);
        let gone = cluster.region(leader, region).peer_on_store(StoreId::new(3)).copied().unwrap();
        cluster.change(region, RemoveNode, gone);
        cluster.tick_until("the peer is destroyed", |cluster| cluster.has_tombstone(3, region));
    }
    for store in 1..=3 {
        cluster.at(store).crash(1);
    }
    // The command is interrupted before it fills the first gap.
    cluster.at(3).kv.faults.fail_write_after(0);
    recover(&engines(&cluster, &[3]), true).unwrap_err();
    cluster.at(3).crash(0);
    let found = recover(&engines(&cluster, &[3]), true).unwrap();
    let gap = |start: &'static str, end: &'static str| Gap {
        start: start.into(),
        end: end.into(),
        taken_by: RegionId::new(2),
    };
    assert_eq!(found.gaps, [gap("", "g"), gap("m", "t")]);
    let is_later = found.recovered.iter().all(|it| it.region.epoch().generation() == 77);
    assert!(is_later, "the lost regions may have been recovered before");
    let found_later = recover(&engines(&cluster, &[2, 3]), true);
    assert!(matches!(found_later, Err(Error::Overlap { .. })), "{found_later:?}");
    cluster.start(3);
    check(&mut cluster, &["h", "u"]);
    for key in ["a", "n"] {
        assert_eq!(cluster.get(key), None, "only a backup has it");
        cluster.put(key, key);
    }
    check(&mut cluster, &["a", "h", "n", "u"]);
}

/// Store 3 has missed the splits at `m` and `p`, and the new values. Store 4 has a replica of one of the three regions.
fn outdated_and_one_part(region: RegionId) -> Cluster {
    let mut cluster = Cluster::new(4, &[1, 2, 3], quiet());
    cluster.lead(FIRST, 1);
    for key in ["a", "n", "x"] {
        cluster.put(key, "old");
    }
    cluster.isolate(3);
    cluster.split(FIRST, "m", SECOND.get());
    cluster.split(SECOND, "p", 3);
    for key in ["a", "n", "x"] {
        cluster.put(key, "new");
    }
    cluster.change(region, AddNode, Peer::new(PeerId::new(9004), StoreId::new(4)));
    cluster.tick_until("store 4 has the data", |cluster| cluster.applied(4, region).is_some());
    for store in 1..=4 {
        cluster.at(store).crash(1);
    }
    cluster.net.heal();
    cluster
}

#[test]
fn newest_replica_wins_even_after_interruption() {
    for (region, newer) in [(1, "a"), (2, "n"), (3, "x")] {
        for failure in [None, Some((3, 0)), Some((3, 1)), Some((4, 0))] {
            let mut cluster = outdated_and_one_part(RegionId::new(region));
            if let Some((store, after)) = failure {
                cluster.at(store).kv.faults.fail_write_after(after);
                recover(&engines(&cluster, &[3, 4]), true).unwrap_err();
                cluster.at(store).crash(0);
            }
            assert_eq!(recover(&engines(&cluster, &[3, 4]), true).unwrap().gaps, []);
            assert_eq!(recover(&engines(&cluster, &[3, 4]), true).unwrap().recovered, []);
            cluster.start(3);
            cluster.start(4);
            for key in ["a", "n", "x"] {
                let expected = if key == newer { "new" } else { "old" };
                assert_eq!(
                    cluster.get(key).as_deref(),
                    Some(expected),
                    "{key} {region} {failure:?}"
                );
            }
        }
    }
}

#[test]
fn corrupt_snapshot_does_not_block_recovery() {
    let mut cluster = broken_at_rest(false);
    for store in 1..=3 {
        cluster.at(store).crash(1);
    }
    let found = recover(&engines(&cluster, &[2, 3]), true).unwrap();
    assert_eq!((found.installing.len(), found.recovered.len()), (0, 1));
    cluster.start(2);
    cluster.start(3);
    assert_eq!(cluster.get("h").as_deref(), Some("1"));
}

#[test]
fn a_recovery_waits_for_a_snapshot_that_may_be_intact() {
    let mut cluster = left_behind(short_logs());
    cluster.net.heal();
    cluster.at(3).kv.faults.fail_write_after(1);
    cluster.tick(6);
    cluster.at(3).crash(1);
    let found = recover(&engines(&cluster, &[3]), true).unwrap();
    assert_eq!(
        found,
        Recovery { installing: vec![(FIRST, StoreId::new(3))], ..Recovery::default() }
    );
}

/// Returns two regions with the keys `a` and `x`.
fn neighbours() -> Cluster {
    let mut cluster = Cluster::new(3, &[1, 2, 3], quiet());
    cluster.lead(FIRST, 1);
    cluster.split(FIRST, "m", SECOND.get());
    cluster.lead(SECOND, 1);
    cluster.put("a", "a");
    cluster.put("x", "x");
    cluster.tick(3);
    cluster
}

fn begin_merge(cluster: &mut Cluster) {
    let target = cluster.region(1, FIRST);
    let header = cluster.header(1, SECOND);
    drop(cluster.send(1, header, Command::Admin(Admin::PrepareMerge { target: Box::new(target) })));
}

/// Recovers with these stores, after an attempt in which a write of store 3 fails. Checks that all keys can be used.
fn survive(mut cluster: Cluster, stores: &[u64], failure: u64, keys: &[&str]) {
    for store in 1..=3 {
        cluster.at(store).crash(1);
        cluster.at(store).is_apply_paused = false;
    }
    cluster.net.heal();
    cluster.at(3).kv.faults.fail_write_after(failure);
    drop(recover(&engines(&cluster, stores), true));
    cluster.at(3).kv.faults.fail_write_after(u64::MAX);
    cluster.at(3).crash(0);
    assert_eq!(recover(&engines(&cluster, stores), true).unwrap().gaps, []);
    assert_eq!(recover(&engines(&cluster, stores), true).unwrap().recovered, []);
    for &store in stores {
        cluster.start(store);
    }
    cluster.tick(30);
    cluster.put("c", "c");
    cluster.put("z", "z");
    check(&mut cluster, keys);
}

/// Runs a merge in which store 3 stops applying entries once it has accepted the source.
fn merge_without_applying(cluster: &mut Cluster) {
    begin_merge(cluster);
    let clock = cluster.env.clock.clone();
    for _ in 0..1000 {
        if cluster.region(3, FIRST).merge.is_some() && cluster.region(3, SECOND).is_frozen() {
            cluster.at(3).is_apply_paused = true;
            return cluster.tick_until("the merge", |it| it.region(1, FIRST).end_key.is_empty());
        }
        for store in 1..=3 {
            cluster.at(store).step(&clock);
        }
        while let Some(message) = cluster.net.take() {
            cluster.deliver(message);
        }
    }
    panic!("store 3 never accepts the source");
}

#[test]
fn a_merge_in_the_log_is_completed_with_the_writes_after_it() {
    for stores in [&[3][..], &[2, 3]] {
        for (failure, splits) in [(0, false), (1, false), (0, true), (1, true)] {
            let mut cluster = neighbours();
            merge_without_applying(&mut cluster);
            cluster.put("b", "b");
            cluster.put("y", "y");
            if splits {
                cluster.split(FIRST, "p", 3);
            }
            assert_eq!(cluster.region(3, FIRST).end_key, "m");
            survive(cluster, stores, failure, &KEYS);
        }
    }
}

#[test]
fn uncommitted_merge_is_aborted() {
    for stores in [&[3][..], &[2, 3], &[1, 2, 3]] {
        for failure in 0..2 {
            let mut cluster = neighbours();
            cluster.at(2).is_apply_paused = true;
            begin_merge(&mut cluster);
            cluster.tick_until("the target accepts", |it| it.region(3, FIRST).merge.is_some());
            survive(cluster, stores, failure, &["a", "x"]);
        }
    }
}

#[test]
fn replica_that_missed_removal_and_merge_is_no_overlap() {
    for failure in 0..2 {
        let mut cluster = neighbours();
        cluster.isolate(3);
        for region in [FIRST, SECOND] {
            let gone = cluster.region(1, region).peers[2];
            cluster.change(region, RemoveNode, gone);
        }
        begin_merge(&mut cluster);
        cluster.tick_until("the merge", |it| it.region(2, FIRST).end_key.is_empty());
        cluster.put("b", "b");
        cluster.put("y", "y");
        survive(cluster, &[2, 3], failure, &KEYS);
    }
}
