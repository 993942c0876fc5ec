//! Idle regions hibernate, and wake when they are needed.

use proto::RegionId;
use proto::eraftpb::{ConfChangeType, Message, MessageType};
use proto::raft_serverpb::{Fitness, RaftMessage};
use util::mark;
use util::units::Period;

use super::cluster::{Cluster, FIRST, peer, put, quiet};
use super::net::to_store;
use crate::worker::hibernate::WAKE_MAX;
use crate::{Admin, Command, Config, LocalRead};

pub(super) fn hibernating() -> Config {
    Config { hibernate_after: Period::millis(500), ..quiet() }
}

fn awake(cluster: &Cluster, store: u64) -> usize {
    let raft = &cluster.process(store).unwrap().raft;
    raft.peers() - raft.hibernated().len()
}

fn wait_for_hibernation(cluster: &mut Cluster, stores: &[u64]) {
    cluster.tick_until("hibernation", |cluster| {
        stores.iter().all(|store| awake(cluster, *store) == 0)
    });
}

/// Returns three stores with a region that has hibernated for a while. Store 1 leads it.
pub(super) fn hibernated(config: Config) -> Cluster {
    let mut cluster = Cluster::new(3, &[1, 2, 3], config);
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.tick(30);
    assert_eq!([1, 2, 3].map(|store| awake(&cluster, store)), [0; 3]);
    cluster
}

fn term(cluster: &Cluster, store: u64) -> u64 {
    cluster.status(store, FIRST).unwrap().term
}

#[test]
fn hibernated_region_sends_nothing_and_serves_without_a_tick() {
    let mut cluster = hibernated(hibernating());
    let before = term(&cluster, 1);
    let header = cluster.header(1, FIRST);
    mark::reset();
    for command in [put("a", "2"), Command::Read] {
        drop(cluster.net.sent());
        cluster.tick(50);
        assert!(cluster.net.sent().iter().all(|message| message.region_id == 0));
        cluster.ask(1, header, command).unwrap().unwrap();
        cluster.tick(20);
    }
    assert_eq!(term(&cluster, 1), before);
    assert_eq!(mark::hits("a peer hibernates"), 6, "three peers, twice");
}

#[test]
fn hibernated_leader_never_uses_its_old_lease() {
    let mut cluster = hibernated(hibernating());
    cluster.isolate(1);
    let header = cluster.header(1, FIRST);
    assert!(cluster.ask(1, header, Command::Read).is_none());
    assert!(matches!(cluster.process(1).unwrap().router.read(&header), LocalRead::Ask));
}

#[test]
fn reads_under_the_lease_keep_a_region_awake() {
    let mut cluster = hibernated(hibernating());
    let header = cluster.header(1, FIRST);
    cluster.ask(1, header, Command::Read).unwrap().unwrap();
    for _ in 0..50 {
        cluster.tick(1);
        let read = cluster.process(1).unwrap().router.read(&header);
        assert!(matches!(read, LocalRead::Served(Ok(_))));
    }
    wait_for_hibernation(&mut cluster, &[1, 2, 3]);
}

#[test]
fn woken_follower_respects_the_lease() {
    let mut cluster = hibernated(hibernating());
    let before = term(&cluster, 2);
    let request = Message {
        msg_type: MessageType::MsgRequestVote.into(),
        from: 3,
        to: 2,
        term: before + 1,
        log_term: before,
        index: 1000,
        ..Message::default()
    };
    cluster.deliver(RaftMessage {
        region_id: FIRST.get(),
        from_peer: Some(peer(3)),
        to_peer: Some(peer(2)),
        region_epoch: Some(cluster.header(2, FIRST).epoch),
        message: Some(request),
        ..RaftMessage::default()
    });
    cluster.settle();
    assert_eq!(term(&cluster, 2), before, "the store of the leader is live");
}

#[test]
fn hibernation_does_not_delay_an_election() {
    let mut cluster = hibernated(hibernating());
    let before = term(&cluster, 2);
    mark::reset();
    cluster.isolate(1);
    cluster.tick(2 * hibernating().election_ticks);
    assert!(term(&cluster, 2) > before);
    assert_eq!(mark::hits("a store becomes unresponsive"), 4, "both ends of two connections");
    assert!(mark::hits("a peer wakes without a request") > 0);
    assert!(mark::hits("a follower makes up a tick after its hibernation") > 0);
    wait_for_hibernation(&mut cluster, &[2, 3]);
}

#[test]
fn hibernated_leader_is_replaced_in_one_way_partition() {
    for cuts in [[(1, 2), (1, 3)], [(2, 1), (3, 1)]] {
        let mut cluster = hibernated(hibernating());
        for (from, to) in cuts {
            cluster.net.cut(from, to);
        }
        cluster.tick_until("another leader", |cluster| cluster.leader(FIRST) > Some(1));
    }
}

#[test]
fn a_restart_that_no_store_notices_wakes_the_region() {
    let mut cluster = hibernated(hibernating());
    let before = term(&cluster, 1);
    cluster.restart(2, 0);
    cluster.tick(hibernating().election_ticks - 1);
    assert_eq!(cluster.status(2, FIRST).unwrap().soft_state.leader, Some(1));
    wait_for_hibernation(&mut cluster, &[1, 2, 3]);
    assert_eq!(term(&cluster, 1), before, "a follower's restart costs no election");
    cluster.restart(1, 0);
    cluster.wait_for_leader(FIRST);
}

#[test]
fn region_hibernates_without_down_follower_and_wakes_on_return() {
    let mut cluster = hibernated(hibernating());
    // The follower still receives pings, so it hibernates through all of this.
    cluster.net.cut(3, 1);
    cluster.net.lose(|message| message.region_id != 0 && to_store(message) == 3);
    cluster.put("a", "2");
    cluster.tick(30);
    assert_eq!([1, 2, 3].map(|store| awake(&cluster, store)), [0; 3]);
    mark::reset();
    cluster.net.heal();
    cluster.converge(FIRST);
    assert_eq!(mark::hits("an unresponsive store returns"), 1);
}

#[test]
fn a_leader_stays_awake_for_a_follower_that_is_behind() {
    let mut cluster = hibernated(hibernating());
    cluster.net.lose(|message| message.region_id != 0 && to_store(message) == 3);
    cluster.put("a", "2");
    cluster.tick(30);
    cluster.net.heal();
    cluster.converge(FIRST);
}

#[test]
fn peer_removed_while_hibernated_is_destroyed() {
    let mut cluster =
        hibernated(Config { leader_missing_period: Period::secs(10), ..hibernating() });
    cluster.net.lose(|message| message.region_id != 0 && to_store(message) == 3);
    cluster.change(FIRST, ConfChangeType::RemoveNode, peer(3));
    cluster.net.heal();
    cluster.tick_until("a tombstone", |cluster| cluster.has_tombstone(3, FIRST));
    assert!(mark::hits("the patrol wakes a peer") > 0);
}

#[test]
fn wake_ups_are_rate_limited_and_requests_go_first() {
    let mut cluster = hibernated(hibernating());
    let last = WAKE_MAX as u64 + 10;
    for id in (2..=last).rev() {
        cluster.split(FIRST, &format!("k{id:03}"), id);
    }
    cluster.tick(30);
    cluster.restart(2, 1);
    let header = cluster.header(2, RegionId::new(last));
    assert!(awake(&cluster, 2) <= WAKE_MAX, "a store starts with hibernated peers");
    wait_for_hibernation(&mut cluster, &[1, 2, 3]);
    cluster.tick(20);
    assert!(cluster.process(2).unwrap().router.is_caught_up());

    cluster.isolate(1);
    cluster.ask(2, header, Command::Read).unwrap().unwrap_err();
    cluster.tick_until("an unresponsive store", |cluster| awake(cluster, 2) > 1);
    assert_eq!(awake(&cluster, 2), WAKE_MAX + 1);
    assert!(!cluster.process(2).unwrap().raft.hibernated().contains(&header.region));
    cluster.tick_until("new leaders", |cluster| {
        (1..=last).all(|id| cluster.leader(RegionId::new(id)) > Some(1))
    });
    wait_for_hibernation(&mut cluster, &[2, 3]);
}

#[test]
fn a_hash_does_not_keep_a_region_awake() {
    let mut cluster = hibernated(Config { hibernate_after: Period::secs(2), ..quiet() });
    cluster.admin(1, FIRST, Admin::ComputeHash).unwrap().unwrap();
    cluster.tick(8);
    assert_eq!([1, 2, 3].map(|store| awake(&cluster, store)), [0; 3]);
}

#[test]
fn an_unfit_store_transfers_a_hibernated_leader() {
    let mut cluster = hibernated(hibernating());
    cluster.process(1).unwrap().router.set_fitness(Fitness::Unfit);
    cluster.tick(3);
    assert!(matches!(cluster.leader(FIRST), Some(2 | 3)));
}
