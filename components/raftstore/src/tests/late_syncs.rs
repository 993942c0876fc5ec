//! Stores that continue while a write of their log is in progress, and stores that are behind.

use std::time::Duration;

use proto::RegionId;
use proto::eraftpb::ConfChangeType::{AddNode, RemoveNode};
use proto::eraftpb::{Message, MessageType};
use proto::metapb::{Peer, RegionEpoch};
use proto::raft_serverpb::{Fitness, RaftMessage};
use util::mark;
use util::metrics::Registry;
use util::reply::Reply;
use util::units::ByteSize;
use util::worker::Alarm;

use super::cluster::{Cluster, FIRST, Waiter, peer, put, quiet, short_logs};
use super::net::{kind, to_store};
use super::snapshots::{left_behind, stage_of};
use crate::{Admin, Config, Node, PeerStatusResult, RegionError};

fn led_by_first(config: Config) -> Cluster {
    let mut cluster = Cluster::new(3, &[1, 2, 3], config);
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster
}

fn begin_put(cluster: &mut Cluster, value: &str) -> Waiter {
    let waiter = cluster.send(1, cluster.header(1, FIRST), put("a", value));
    cluster.settle();
    waiter
}

#[test]
fn leader_with_stalled_disk_commits_then_rejects_then_transfers() {
    let mut cluster = led_by_first(quiet());
    cluster.at(1).is_log_stalled = true;
    let mut first = begin_put(&mut cluster, "2");
    let status = cluster.status(1, FIRST).unwrap();
    assert_eq!((status.committed, status.applied), (status.last_index, status.last_index - 1));
    cluster.tick(6);
    let rejected = begin_put(&mut cluster, "3").try_take().unwrap().0;
    assert!(matches!(rejected, Err(RegionError::Busy(_))), "{rejected:?}");
    cluster.process(1).unwrap().router.set_fitness(Fitness::Unfit);
    cluster.tick(2);
    assert_eq!(cluster.get("a").as_deref(), Some("2"));
    assert_ne!(cluster.leader(FIRST), Some(1));
    assert_eq!(mark::hits("a write is rejected because a disk stalls"), 1);
    assert_eq!(mark::hits("an unfit store gives a leader away"), 1);

    cluster.at(1).is_log_stalled = false;
    cluster.process(1).unwrap().router.set_fitness(Fitness::Fit);
    cluster.tick(5);
    assert!(first.try_take().unwrap().0.is_ok());
    cluster.lead(FIRST, 1);
    cluster.tick(30);
    assert_eq!(cluster.leader(FIRST), Some(1), "the store has recovered");
}

#[test]
fn a_leader_whose_log_hangs_gives_way_even_to_an_unfit_store() {
    let mut cluster = led_by_first(quiet());
    for store in [3, 2, 1] {
        cluster.process(store).unwrap().router.set_fitness(Fitness::Unfit);
        cluster.tick(4);
    }
    cluster.at(1).is_log_stalled = true;
    let _waiting = begin_put(&mut cluster, "2");
    cluster.tick(40);
    assert_eq!(cluster.leader(FIRST), Some(1));
    cluster.tick(20);
    assert!(matches!(cluster.leader(FIRST), Some(2 | 3)));
}

#[test]
fn a_drained_store_gives_its_leader_to_an_unfit_one_and_does_not_get_it_back() {
    let mut cluster = led_by_first(quiet());
    cluster.process(1).unwrap().router.set_drained(true);
    for store in [2, 3] {
        cluster.process(store).unwrap().router.set_fitness(Fitness::Unfit);
    }
    cluster.tick(5);
    cluster.lead(FIRST, 2);
    cluster.tick(30);
    assert_eq!(cluster.leader(FIRST), Some(2));
}

#[test]
fn an_unfit_leader_gives_way_only_to_a_store_whose_probes_pass() {
    use Fitness::{Fit, Recovering, Suspect, Unfit};
    for (stores, leader) in [
        ([Suspect, Fit, Fit], 1),
        ([Unfit, Suspect, Unfit], 1),
        ([Unfit, Fit, Recovering], 2),
        ([Unfit, Recovering, Fit], 3),
        ([Unfit, Recovering, Suspect], 2),
    ] {
        let mut cluster = led_by_first(quiet());
        for (store, fitness) in [1, 2, 3].into_iter().zip(stores).rev() {
            cluster.process(store).unwrap().router.set_fitness(fitness);
            cluster.tick(5);
        }
        assert_eq!(cluster.leader(FIRST), Some(leader), "{stores:?}");
    }
}

#[test]
fn a_fit_leader_rejects_a_transfer_to_an_unfit_store() {
    let mut cluster = led_by_first(quiet());
    cluster.process(2).unwrap().router.set_fitness(Fitness::Unfit);
    cluster.tick(5);
    let to = *cluster.region(1, FIRST).peer_on_store(2.into()).unwrap();
    let rejected = cluster.admin(1, FIRST, Admin::TransferLeader { to });
    assert!(matches!(rejected, Some(Err(RegionError::Busy(_)))), "{rejected:?}");
}

#[test]
fn a_repeated_append_is_not_acknowledged_before_the_sync() {
    let mut cluster = led_by_first(quiet());
    cluster.isolate(3);
    cluster.at(2).is_log_stalled = true;
    cluster.net.sent();
    let mut waiter = begin_put(&mut cluster, "2");
    let append = cluster.net.sent().into_iter().find(|message| to_store(message) == 2);
    cluster.deliver(append.unwrap());
    cluster.tick(3);
    assert!(waiter.try_take().is_none());
    cluster.at(2).is_log_stalled = false;
    cluster.settle();
    assert!(waiter.try_take().unwrap().0.is_ok());
}

#[test]
fn a_campaign_outlasts_a_slow_sync() {
    let mut cluster = Cluster::new(1, &[1], quiet());
    let term = cluster.status(1, FIRST).unwrap().term;
    cluster.at(1).is_log_stalled = true;
    cluster.tick(100);
    assert_eq!(cluster.leader(FIRST), None);
    cluster.at(1).is_log_stalled = false;
    cluster.put("a", "1");
    assert_eq!(cluster.status(1, FIRST).unwrap().term, term + 1);
}

#[test]
fn an_install_waits_until_the_log_is_replaced() {
    let mut cluster = left_behind(short_logs());
    cluster.at(3).is_log_stalled = true;
    cluster.net.heal();
    cluster.tick(8);
    assert_eq!(stage_of(&cluster, 3, FIRST), "installing");
    cluster.at(3).is_log_stalled = false;
    cluster.restart(3, 0);
    cluster.converge(FIRST);
}

#[test]
fn a_split_keeps_a_vote_that_is_not_on_disk_yet() {
    split_during_the_write_of_a_vote();
    assert_eq!(mark::hits("a split replaces a peer whose vote is not on disk"), 1);
}

pub(super) fn split_during_the_write_of_a_vote() {
    let mut cluster = led_by_first(quiet());
    let right = RegionId::new(2);
    let own = Peer { id: 23, store_id: 3 };
    cluster.at(3).is_apply_paused = true;
    cluster.split(FIRST, "m", 2);
    cluster.isolate(3);
    cluster.at(3).is_log_stalled = true;
    cluster.at(3).make_uninitialized(right, own);
    let msg_type = MessageType::MsgRequestVote.into();
    cluster.deliver(RaftMessage {
        region_id: 2,
        from_peer: Some(Peer { id: 22, store_id: 2 }),
        to_peer: Some(own),
        region_epoch: Some(RegionEpoch::FIRST),
        message: Some(Message { msg_type, from: 22, to: 23, term: 50, ..Message::default() }),
        ..RaftMessage::default()
    });
    cluster.settle();
    cluster.at(3).is_apply_paused = false;
    cluster.settle();
    cluster.at(3).is_log_stalled = false;
    cluster.settle();
    assert_eq!(stage_of(&cluster, 3, right), "active");
    let status = cluster.status(3, right).unwrap();
    assert_eq!((status.term, status.vote), (50, Some(22)));
}

#[test]
fn a_new_peer_does_not_find_the_log_of_a_removed_one() {
    add_during_the_deletion_of_a_log();
    assert!(mark::hits("a new peer waits until the log of the old one is deleted") > 0);
}

pub(super) fn add_during_the_deletion_of_a_log() {
    let mut cluster = led_by_first(quiet());
    cluster.at(3).is_apply_paused = true;
    cluster.change(FIRST, RemoveNode, peer(3));
    cluster.at(3).is_log_stalled = true;
    cluster.at(3).is_apply_paused = false;
    cluster.change(FIRST, AddNode, Peer { id: 33, store_id: 3 });
    cluster.tick(8);
    assert_eq!(stage_of(&cluster, 3, FIRST), "no peer");
    cluster.at(3).is_log_stalled = false;
    cluster.converge(FIRST);
}

#[test]
fn a_dead_store_does_not_narrow_the_windows_of_others() {
    let mut cluster = led_by_first(Config { in_flight_total: ByteSize::kib(16), ..quiet() });
    cluster.isolate(3);
    for (key, region) in ["z", "y", "x", "w", "v", "u", "t"].into_iter().zip(2..) {
        cluster.split(FIRST, key, region);
    }
    cluster.tick(1);
    cluster.at(2).is_log_stalled = true;
    cluster.net.sent();
    for _ in 0..8 {
        drop(begin_put(&mut cluster, &"v".repeat(1000)));
    }
    let mut sent = cluster.net.sent();
    sent.retain(|message| to_store(message) == 2 && kind(message) == Some(MessageType::MsgAppend));
    assert_eq!(sent.len(), 8);
}

#[test]
fn messages_dropped_by_full_inbox_are_counted() {
    let mut cluster = Cluster::new(1, &[1], Config { inbox_size: 16, ..quiet() });
    for _ in 0..20 {
        cluster.process(1).unwrap().router.raft_message(Box::default());
    }
    cluster.tick(1);
    assert_eq!(cluster.process(1).unwrap().raft.metrics.dropped.get(), 4);
}

#[test]
fn the_loop_continues_while_the_raft_thread_waits_for_the_disk() {
    let mut cluster = Cluster::new(1, &[1], quiet());
    cluster.at(1).process = None;
    let machine = &cluster.machines[&1];
    machine.raft_disk.faults.stall();
    let setup = machine.setup(&cluster.env).unwrap();
    let node = Node::start(setup, &Alarm::ignored(), &Registry::new("unread")).unwrap();
    // The vote is written after the first iteration, which cannot handle so many requests.
    let has_response = (0..2000).all(|_| {
        let (sender, response) = crossbeam_channel::bounded(1);
        let reply = Reply::from_fn(move |status: PeerStatusResult| drop(sender.send(status)));
        node.router().peer_status(FIRST, reply);
        response.recv_timeout(Duration::from_secs(30)).is_ok()
    });
    machine.raft_disk.faults.resume();
    node.stop().unwrap();
    assert!(has_response);
}
