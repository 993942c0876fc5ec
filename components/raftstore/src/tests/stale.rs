//! Outdated messages, and peers that are added and removed.

use engine::Engine as _;
use proto::eraftpb::ConfChangeType::{AddNode, RemoveNode};
use proto::eraftpb::{Message, MessageType};
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::raft_serverpb::RaftMessage;
use util::clock::Clock as _;
use util::mark;

use super::cluster::{Cluster, FIRST, peer, quiet};
use super::net::{from_store, kind};
use crate::config::Config;
use crate::message::Admin;
use crate::{keys, state};

/// Returns a vote request, or another message, from a peer that knows the region at this epoch.
pub(crate) fn message(from: u64, to: Peer, conf_ver: u64) -> RaftMessage {
    RaftMessage {
        region_id: 1,
        from_peer: Some(peer(from)),
        to_peer: Some(to),
        region_epoch: Some(RegionEpoch { conf_ver, version: 1 }),
        ..RaftMessage::default()
    }
}

pub(crate) fn region(conf_ver: u64, peers: &[u64]) -> Region {
    let mut region = Region::new(FIRST, "", "").with_peers(peers.iter().map(|id| peer(*id)));
    region.region_epoch = Some(RegionEpoch { conf_ver, version: 1 });
    region
}

#[test]
fn a_peer_that_was_cut_off_learns_that_it_was_removed() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.isolate(3);
    cluster.change(FIRST, RemoveNode, peer(3));
    cluster.tick(20);
    cluster.net.heal();
    cluster.net.sent();
    cluster.tick_until("store 3 knows it", |cluster| cluster.has_tombstone(3, FIRST));
    let sent = cluster.net.sent();
    assert!(sent.iter().any(|message| message.is_tombstone && from_store(message) != 3));
    assert_eq!(cluster.process(3).unwrap().raft.peers(), 0);
    assert_eq!(cluster.data(3, &Region::new(FIRST, "", "")).len(), 0, "its data is gone");
    let (start, end) = keys::raft_range(FIRST);
    let snapshot = cluster.machines[&3].raft_disk.engine.snapshot().unwrap();
    let range = engine::KeyRange::new(&start, &end);
    assert!(
        !snapshot.cursor(engine::Cf::Local, range).unwrap().seek_to_first().unwrap(),
        "its log is deleted too"
    );
}

#[test]
fn peer_without_known_members_asks_the_scheduler() {
    let config = Config { leader_missing_period: util::units::Period::secs(5), ..quiet() };
    let mut cluster = Cluster::new(6, &[1, 2, 3], config);
    cluster.lead(FIRST, 1);
    cluster.isolate(2);
    for store in [4, 5, 6] {
        cluster.change(FIRST, AddNode, peer(store));
    }
    cluster.lead(FIRST, 4);
    for store in [1, 3, 2] {
        cluster.change(FIRST, RemoveNode, peer(store));
    }
    cluster.tick(10);
    // The stores that know the removal are down.
    for store in [1, 3] {
        cluster.at(store).crash(1);
    }
    cluster.net.heal();
    mark::reset();
    cluster.tick_until("store 2 knows it", |cluster| cluster.has_tombstone(2, FIRST));
    assert_eq!(mark::hits("the scheduler reports that a peer was removed"), 1);
}

#[test]
fn stale_scheduler_does_not_remove_new_peer() {
    let config = Config { leader_missing_period: util::units::Period::secs(1), ..quiet() };
    let mut cluster = Cluster::new(2, &[1], config);
    cluster.scheduler.know(&region(6, &[1, 5]));
    let mut call = message(1, peer(2), 7);
    call.message = Some(Message {
        msg_type: MessageType::MsgRequestVote.into(),
        from: 1,
        to: 2,
        term: 9,
        index: 9,
        log_term: 8,
        ..Message::default()
    });
    cluster.isolate(2);
    cluster.deliver(call);
    cluster.settle();
    assert_eq!(cluster.status(2, FIRST).unwrap().vote, Some(1));
    cluster.tick(30);
    assert_eq!(cluster.status(2, FIRST).unwrap().vote, Some(1), "the vote is kept");
    cluster.scheduler.know(&region(8, &[1, 5]));
    cluster.tick_until("the peer is destroyed", |cluster| cluster.has_tombstone(2, FIRST));
}

#[test]
fn message_for_newer_peer_destroys_the_old_one() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.isolate(3);
    cluster.change(FIRST, RemoveNode, peer(3));
    let next = Peer { id: 33, store_id: 3 };
    cluster.change(FIRST, AddNode, next);
    // It learns of both changes together, from peers that know only the newer peer.
    cluster.net.heal();
    cluster.converge(FIRST);
    assert_eq!(cluster.status(3, FIRST).unwrap().id, 33);
    assert_eq!(cluster.get("a").as_deref(), Some("1"));
}

#[test]
fn double_removal_does_not_destroy_newer_peer() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    // The removal is committed, but store 3 applies no entries for now.
    cluster.at(3).is_apply_paused = true;
    cluster.change(FIRST, RemoveNode, peer(3));
    cluster.tick(3);
    // Another store reports the removal as well, so the peer is removed twice.
    let mut tombstone = message(2, peer(3), 9);
    tombstone.is_tombstone = true;
    cluster.deliver(tombstone);
    cluster.settle();
    cluster.isolate(3);
    // One report arrives, then a message for the newer peer, then the other report.
    cluster.at(3).process.as_mut().unwrap().apply.step();
    let mut reports = 0;
    let clock = cluster.env.clock.clone();
    while reports < 50 && !cluster.has_tombstone(3, FIRST) {
        cluster.at(3).process.as_mut().unwrap().apply.step();
        reports += 1;
    }
    let machine = cluster.at(3);
    let process = machine.process.as_mut().unwrap();
    process.raft.run_once(clock.now()).unwrap();
    process.raft.write_log().unwrap();
    let mut call = message(1, Peer { id: 33, store_id: 3 }, 10);
    call.message = Some(Message {
        msg_type: MessageType::MsgRequestVote.into(),
        from: 1,
        to: 33,
        term: 50,
        index: 99,
        log_term: 49,
        ..Message::default()
    });
    process.router.raft_message(Box::new(call));
    process.raft.run_once(clock.now()).unwrap();
    process.raft.write_log().unwrap();
    process.apply.run_all();
    process.raft.run_once(clock.now()).unwrap();
    process.raft.write_log().unwrap();
    let status = cluster.status(3, FIRST).expect("the successor is there");
    assert_eq!((status.id, status.vote), (33, Some(1)));
    let saved = state::raft_state(&*cluster.machines[&3].raft_disk.engine, FIRST).unwrap();
    let saved = saved.and_then(|saved| saved.hard_state).expect("its vote is on disk");
    assert_eq!((saved.term, saved.vote), (50, 1));
    assert_eq!(mark::hits("a peer that was removed twice"), 1);
}

#[test]
fn removed_leader_of_two_announces_the_commit() {
    let mut cluster = Cluster::new(2, &[1, 2], quiet());
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    // Both logs contain the removal of 2, but 1 does not know that it is committed.
    cluster.net.lose(|message| kind(message) == Some(MessageType::MsgAppendResponse));
    let change = Admin::ChangePeer { change: RemoveNode, peer: peer(2) };
    assert!(cluster.admin(1, FIRST, change).is_none());
    cluster.net.heal();
    cluster.restart(1, 0);
    let clock = cluster.env.clock.clone();
    for store in [[1; 10], [2; 10], [2; 10], [2; 10]].concat() {
        clock.advance(super::machine::TICK);
        cluster.at(store).tick(&clock);
        cluster.settle();
    }
    // Peer 2 was leader, has committed its own removal with the help of 1, and no longer exists.
    assert!(cluster.has_tombstone(2, FIRST), "{}", cluster.show());
    assert_eq!(cluster.region(1, FIRST).peers, [peer(1)], "1 knows that it is alone");
    cluster.put("b", "1");
}

#[test]
fn malformed_messages_are_dropped() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.net.sent();
    let good = {
        let mut good = message(1, peer(2), 1);
        good.message = Some(Message {
            msg_type: MessageType::MsgHeartbeat.into(),
            from: 1,
            to: 2,
            term: cluster.status(1, FIRST).unwrap().term,
            ..Message::default()
        });
        good
    };
    mark::reset();
    let corruptions: [fn(&mut RaftMessage); 11] = [
        |envelope| envelope.region_id = 0,
        |envelope| envelope.from_peer = None,
        |envelope| envelope.to_peer = None,
        |envelope| envelope.region_epoch = None,
        |envelope| envelope.message = None,
        |envelope| envelope.from_peer.as_mut().unwrap().id = 0,
        |envelope| envelope.from_peer.as_mut().unwrap().store_id = 0,
        |envelope| envelope.to_peer.as_mut().unwrap().id = 0,
        |envelope| envelope.to_peer.as_mut().unwrap().store_id = 3,
        |envelope| envelope.message.as_mut().unwrap().from = 3,
        |envelope| envelope.message.as_mut().unwrap().to = 3,
    ];
    let count = corruptions.len() as u64;
    for corrupt in corruptions {
        let mut envelope = good.clone();
        corrupt(&mut envelope);
        // The message goes to the queue of store 2 twice: for the region, and for the store itself.
        cluster.process(2).unwrap().router.raft_message(Box::new(envelope.clone()));
        envelope.region_id = 77;
        cluster.process(2).unwrap().router.raft_message(Box::new(envelope));
        cluster.settle();
    }
    let dropped = mark::hits("a malformed message between stores");
    assert_eq!(
        dropped,
        2 * count - 1,
        "all are dropped, except the one that the id 77 makes valid"
    );
    let mut nonsense = good.clone();
    nonsense.message.as_mut().unwrap().msg_type = 99;
    cluster.deliver(nonsense);
    let mut local = good;
    local.message.as_mut().unwrap().msg_type = MessageType::MsgPropose.into();
    cluster.deliver(local);
    cluster.settle();
    assert_eq!(mark::hits("a malformed raft message"), 2);
    assert_eq!(cluster.process(2).unwrap().raft.peers(), 1, "no peer was created");
    assert!(cluster.machines[&2].stopped.is_none());
}
