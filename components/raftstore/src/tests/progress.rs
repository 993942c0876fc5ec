//! The progress that a store exposes, and its behavior when it cannot keep up.

use std::sync::atomic::Ordering;

use proto::RegionId;
use proto::eraftpb::MessageType;
use proto::tinykvext::ReplicaProgress;
use util::reply::{Reply, ResponseFuture};
use util::units::Period;

use super::cluster::{Cluster, FIRST, quiet};
use super::machine::Machine;
use super::net::{kind, to_store};
use crate::{Admin, Config, Probed, RegionError};

/// Returns a cluster whose region is led by store 1, and hibernates.
fn hibernated() -> Cluster {
    let config = Config { hibernate_after: Period::secs(1), ..quiet() };
    let mut cluster = Cluster::new(3, &[1, 2, 3], config);
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    // Only the next tick records that the write has woken the peers.
    cluster.tick(1);
    cluster.tick_until("hibernation", is_hibernated);
    cluster
}

fn is_hibernated(cluster: &mut Cluster) -> bool {
    (1..=3).all(|store| cluster.process(store).unwrap().raft.hibernated() == [FIRST])
}

fn probe(cluster: &mut Cluster, store: u64) -> ResponseFuture<Probed> {
    let (reply, probed) = Reply::new();
    cluster.process(store).unwrap().router.probe(reply);
    cluster.tick(3);
    probed
}

fn progress(cluster: &mut Cluster, store: u64) -> ReplicaProgress {
    let (reply, mut page) = Reply::new();
    cluster.process(store).unwrap().router.list_replicas(RegionId::new(0), reply);
    cluster.settle();
    page.try_take().unwrap().0.unwrap().replicas.remove(0)
}

fn set_almost_full(cluster: &Cluster, store: u64, is_almost_full: bool) {
    cluster.process(store).unwrap().router.almost_full().store(is_almost_full, Ordering::Relaxed);
}

#[test]
fn probe_waits_for_both_disks_and_wakes_no_region() {
    let faults: [fn(&mut Machine, bool); 2] = [
        |machine, is_on| machine.is_log_stalled = is_on,
        |machine, is_on| machine.is_apply_paused = is_on,
    ];
    for fault in faults {
        for store in [1, 2] {
            let mut cluster = hibernated();
            assert_eq!(probe(&mut cluster, store).try_take(), Some(Probed(true)));
            progress(&mut cluster, store);
            assert!(is_hibernated(&mut cluster));
            fault(cluster.at(store), true);
            let mut probed = probe(&mut cluster, store);
            assert_eq!(probed.try_take(), None);
            fault(cluster.at(store), false);
            cluster.tick(1);
            assert_eq!(probed.try_take(), Some(Probed(true)));
        }
    }
}

#[test]
fn a_follower_that_responds_to_heartbeats_but_appends_nothing_lags() {
    let mut cluster = hibernated();
    cluster
        .net
        .lose(|message| to_store(message) == 3 && kind(message) == Some(MessageType::MsgAppend));
    cluster.put("a", "2");
    let lagging = |cluster: &mut Cluster| {
        let due_index = progress(cluster, 1).due_index;
        [1, 2, 3].map(|store| progress(cluster, store).applied_index < due_index)
    };
    assert_eq!(lagging(&mut cluster), [false; 3], "a new entry is not due");
    cluster.tick(21);
    assert_eq!(lagging(&mut cluster), [false, false, true]);
    assert!(progress(&mut cluster, 1).unreachable_stores.is_empty());
    cluster.net.heal();
    cluster.tick(5);
    assert_eq!(lagging(&mut cluster), [false; 3]);
}

#[test]
fn follower_reports_unreachable_follower() {
    let mut cluster = hibernated();
    cluster.net.cut(2, 3);
    cluster.tick(12);
    let unreachable = [1, 2, 3].map(|store| progress(&mut cluster, store).unreachable_stores);
    assert_eq!(unreachable, [vec![], vec![], vec![2]]);
}

#[test]
fn almost_full_store_transfers_hibernated_leader() {
    let mut cluster = hibernated();
    set_almost_full(&cluster, 2, true);
    cluster.tick(5);
    set_almost_full(&cluster, 1, true);
    cluster.tick(3);
    assert_eq!(cluster.leader(FIRST), Some(3));
    set_almost_full(&cluster, 3, true);
    cluster.tick(30);
    assert_eq!(cluster.leader(FIRST), Some(3), "no store has space");
}

#[test]
fn a_leader_freezes_no_region_while_a_store_of_the_merge_is_slow() {
    let mut cluster = Cluster::three();
    let source = RegionId::new(2);
    cluster.split(FIRST, "m", 2);
    cluster.lead(FIRST, 1);
    cluster.lead(source, 1);
    cluster.process(3).unwrap().router.set_fitness(proto::raft_serverpb::Fitness::Suspect);
    cluster.tick(15);
    let target = Box::new(cluster.region(1, FIRST));
    let rejected = cluster.admin(1, source, Admin::PrepareMerge { target });
    assert!(matches!(rejected, Some(Err(RegionError::Busy(_)))), "{rejected:?}");
}
