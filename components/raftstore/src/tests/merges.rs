//! Merges, while stores are slow, cut off or down. The second region merges into the first one.

use proto::eraftpb::ConfChangeType::{AddNode, RemoveNode};
use proto::metapb::{Peer, Region};
use proto::{PeerId, RegionId};
use util::mark;
use util::units::Period;

use super::cluster::{Cluster, FIRST, peer, put, quiet, short_logs};
use super::net::{from_store, to_store};
use crate::apply::MERGING;
use crate::config::Config;
use crate::error::RegionError;
use crate::message::{Admin, Command};
use crate::router::LocalRead;

pub(super) const SECOND: RegionId = RegionId::new(2);

/// Returns two regions with the boundary "m". Store 1 leads the first one, and store 2 the second one.
pub(super) fn pair(config: Config) -> Cluster {
    let mut cluster = Cluster::new(3, &[1, 2, 3], config);
    cluster.lead(FIRST, 1);
    cluster.split(FIRST, "m", 2);
    cluster.lead(SECOND, 2);
    cluster.put("a", "a");
    cluster.put("x", "x");
    mark::reset();
    cluster
}

fn impatient() -> Config {
    Config { leader_missing_period: Period::secs(3), ..quiet() }
}

fn request(cluster: &Cluster) -> Admin {
    Admin::PrepareMerge { target: Box::new(cluster.region(1, FIRST)) }
}

fn prepare(cluster: &mut Cluster) {
    cluster.admin(2, SECOND, request(cluster)).unwrap().unwrap();
}

/// Retries the request until the regions are one.
pub(super) fn merge(cluster: &mut Cluster) {
    cluster.tick_until("the regions are merged", |cluster| {
        if let Some(leader) = cluster.leader(SECOND) {
            drop(cluster.admin(leader, SECOND, request(cluster)));
        }
        cluster.region(1, FIRST).end_key.is_empty()
    });
}

/// Begins a merge, and loses the reports that the stores are ready.
fn freeze(cluster: &mut Cluster) {
    cluster.net.lose(|message| message.is_ready_to_merge);
    prepare(cluster);
}

/// Merges the regions. Store 3 is ready, and receives nothing afterwards.
fn merge_without_store_3(cluster: &mut Cluster) {
    freeze(cluster);
    cluster.net.heal();
    cluster.net.lose(|message| to_store(message) == 3);
    cluster.tick(1);
    assert!(cluster.has_tombstone(1, SECOND) && cluster.region(3, SECOND).is_frozen());
}

/// Returns merged regions, of which store 3 can learn only by a snapshot.
pub(super) fn merged_while_store_3_was_down(split_key: Option<&str>) -> Cluster {
    let mut cluster = pair(short_logs());
    merge_without_store_3(&mut cluster);
    if let Some(key) = split_key {
        cluster.split(FIRST, key, 3);
    }
    for key in ["b", "c", "d", "e", "y"] {
        cluster.put(key, key);
    }
    cluster.tick(6);
    cluster
}

fn wait_for_rollback(cluster: &mut Cluster) {
    cluster.tick_until("the merge has ended", |cluster| {
        [FIRST, SECOND].iter().all(|id| cluster.region(1, *id).merge.is_none())
    });
    assert_eq!(cluster.region(1, SECOND).start_key, "m");
}

fn split_at(key: &'static str) -> Admin {
    Admin::Split {
        key: key.into(),
        new_region: RegionId::new(3),
        new_peers: vec![PeerId::new(31), PeerId::new(32), PeerId::new(33)],
    }
}

#[test]
fn two_regions_become_one_without_a_tick() {
    let mut cluster = pair(quiet());
    let old = cluster.header(2, SECOND);
    prepare(&mut cluster);
    assert_eq!(mark::hits("a merge is committed"), 3);
    let merged = cluster.scheduler.heartbeats().pop().unwrap().region;
    assert!(merged.start_key.is_empty() && merged.end_key.is_empty() && merged.merge.is_none());
    assert!(merged.epoch().version > old.epoch.version + 1);
    let rejected = cluster.ask(2, old, put("x", "late")).unwrap().unwrap_err();
    assert_eq!(rejected, RegionError::NotFound { region: RegionId::new(2) });
    for store in 1..=3 {
        cluster.restart(store, 0);
        assert_eq!(cluster.region(store, FIRST), merged);
        assert!(cluster.has_tombstone(store, SECOND));
        assert_eq!(cluster.data(store, &merged).len(), 2);
    }
}

#[test]
fn a_merge_that_cannot_succeed_freezes_nothing() {
    let mut cluster = pair(quiet());
    let rejection = |cluster: &mut Cluster, admin| {
        cluster.admin(2, SECOND, admin).unwrap().unwrap_err().to_string()
    };
    let stranger = Admin::PrepareMerge { target: Box::new(Region::new(FIRST, "", "c")) };
    assert!(rejection(&mut cluster, stranger).contains("left neighbour"));
    assert!(rejection(&mut cluster, Admin::ContinueMerge(Box::default())).contains("only stores"));
    let old = request(&cluster);
    cluster.isolate(3);
    cluster.put("y", "y");
    assert!(rejection(&mut cluster, old.clone()).contains("one is behind"));
    cluster.change(FIRST, RemoveNode, peer(3));
    assert!(rejection(&mut cluster, old).contains("is changing"));
    let new = request(&cluster);
    assert!(rejection(&mut cluster, new).contains("different stores"));
}

#[test]
fn a_frozen_region_serves_nothing() {
    let mut cluster = pair(quiet());
    cluster.net.lose(|message| message.is_ready_to_merge);
    let header = cluster.header(2, SECOND);
    drop(cluster.send(2, header, Command::Admin(request(&cluster))));
    let overtaken = cluster.ask(2, header, put("x", "late"));
    assert_eq!(overtaken.unwrap().unwrap_err(), MERGING);
    cluster.tick(5);
    let header = cluster.header(2, SECOND);
    assert!(matches!(cluster.process(2).unwrap().router.read(&header), LocalRead::Ask));
    for command in [Command::Read, put("x", "late")] {
        assert_eq!(cluster.ask(2, header, command).unwrap().unwrap_err(), MERGING);
    }
    let target = cluster.header(1, FIRST);
    assert!(cluster.ask(1, target, put("b", "b")).unwrap().is_ok(), "the target serves");
}

#[test]
fn merging_regions_reject_splits_and_membership_changes() {
    let mut cluster = pair(quiet());
    freeze(&mut cluster);
    for (store, region, key) in [(1, FIRST, "c"), (2, SECOND, "t")] {
        for admin in [split_at(key), Admin::ChangePeer { change: AddNode, peer: peer(4) }] {
            assert_eq!(cluster.admin(store, region, admin).unwrap().unwrap_err(), MERGING);
        }
    }
}

#[test]
fn a_target_that_changes_first_does_not_accept() {
    let mut cluster = pair(quiet());
    drop(cluster.send(1, cluster.header(1, FIRST), Command::Admin(split_at("c"))));
    prepare(&mut cluster);
    wait_for_rollback(&mut cluster);
    assert_eq!(cluster.get("x").as_deref(), Some("x"));
}

#[test]
fn a_merge_is_rolled_back_unless_every_store_is_ready() {
    for slow in [FIRST, SECOND] {
        let mut cluster = pair(quiet());
        cluster.net.lose(move |message| message.region_id == slow.get() && to_store(message) == 3);
        prepare(&mut cluster);
        wait_for_rollback(&mut cluster);
        assert!(mark::hits("a merge is rolled back") > 0);
        cluster.put("y", "y");
        cluster.net.heal();
        merge(&mut cluster);
        cluster.converge(FIRST);
    }
}

#[test]
fn a_report_about_an_earlier_attempt_does_not_count() {
    let mut cluster = pair(quiet());
    freeze(&mut cluster);
    let mut sent = cluster.net.sent().into_iter();
    let late = sent.find(|message| message.is_ready_to_merge && from_store(message) == 3).unwrap();
    wait_for_rollback(&mut cluster);
    cluster.net.heal();
    cluster.isolate(3);
    prepare(&mut cluster);
    cluster.deliver(late);
    wait_for_rollback(&mut cluster);
}

#[test]
fn a_sealed_merge_is_never_rolled_back() {
    let mut cluster = pair(quiet());
    freeze(&mut cluster);
    cluster.net.heal();
    cluster.net.lose(|message| message.region_id == FIRST.get());
    cluster.tick(50);
    assert!(cluster.region(2, SECOND).is_sealed());
    cluster.at(1).crash(0);
    cluster.restart(2, 0);
    cluster.net.heal();
    assert_eq!(cluster.get("x").as_deref(), Some("x"));
    assert!(cluster.has_tombstone(2, SECOND));
}

#[test]
fn source_keeps_data_until_target_applies_merge() {
    let mut cluster = pair(impatient());
    merge_without_store_3(&mut cluster);
    cluster.net.heal();
    cluster.net.lose(|message| message.region_id == FIRST.get() && to_store(message) == 3);
    cluster.scheduler.forget(SECOND);
    cluster.tick(40);
    assert!(mark::hits("the source of a merge waits for its target") > 0);
    assert!(!cluster.has_tombstone(3, SECOND));
    cluster.net.heal();
    cluster.converge(FIRST);
}

#[test]
fn store_that_missed_merge_and_split_catches_up() {
    for (key, is_replaced) in [("g", false), ("m", false), ("t", true)] {
        let mut cluster = merged_while_store_3_was_down(Some(key));
        cluster.net.heal();
        cluster.converge(FIRST);
        cluster.converge(RegionId::new(3));
        assert_eq!(mark::hits("a snapshot replaces the source of a merge") > 0, is_replaced);
        assert_eq!(mark::hits("a merge has left its source behind") > 0, !is_replaced);
        assert!(cluster.has_tombstone(3, SECOND));
        assert_eq!(cluster.get("x").as_deref(), Some("x"));
    }
}

#[test]
fn a_removed_peer_of_a_merged_region_asks_the_scheduler() {
    let mut cluster = pair(impatient());
    cluster.isolate(3);
    cluster.change(FIRST, RemoveNode, peer(3));
    cluster.change(SECOND, RemoveNode, Peer { id: 23, store_id: 3 });
    merge(&mut cluster);
    cluster.scheduler.forget(SECOND);
    cluster.tick_until("store 3 knows it", |cluster| cluster.has_tombstone(3, SECOND));
    assert!(mark::hits("the scheduler reports that a region was merged") > 0);
    assert!(cluster.data(3, &Region::new(SECOND, "m", "")).is_empty());
}
