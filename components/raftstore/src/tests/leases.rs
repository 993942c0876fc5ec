//! Reads without a log entry: when a lease begins, what ends it, and what a reader sees meanwhile.

use std::sync::Arc;

use proto::eraftpb::MessageType;
use proto::metapb::RegionEpoch;
use proto::{PeerId, RegionId};
use util::clock::Clock as _;
use util::mark;

use super::cluster::{Cluster, FIRST, get_from, peer, put, quiet};
use super::machine::TICK;
use super::net::{kind, to_store};
use crate::config::Config;
use crate::error::RegionError;
use crate::message::{Admin, Command, CommandResponse};
use crate::router::{LocalRead, ReadDelegate};

/// Whether a store can serve a read without its followers now.
fn has_lease(cluster: &Cluster, store: u64) -> bool {
    let header = cluster.header(store, FIRST);
    matches!(cluster.process(store).unwrap().router.read(&header), LocalRead::Served(Ok(_)))
}

fn lease(cluster: &Cluster, store: u64) -> Option<util::clock::Instant> {
    cluster.process(store).unwrap().router.delegate(FIRST)?.lease_until
}

#[test]
fn lease_serves_reads_and_expires() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.tick(2);
    let header = cluster.header(1, FIRST);
    let LocalRead::Served(Ok(snapshot)) = cluster.process(1).unwrap().router.read(&header) else {
        panic!("expected a local read under the lease")
    };
    assert_eq!(get_from(&snapshot, "a").as_deref(), Some("1"));
    assert_eq!(snapshot.term, cluster.status(1, FIRST).unwrap().term);
    assert!(!has_lease(&cluster, 2), "a follower has none");
    // The clock advances while the process is stopped, as when a machine is suspended.
    cluster.env.clock.advance_steady(cluster.env.config.lease());
    assert!(!has_lease(&cluster, 1));
    cluster.tick(3);
    assert!(has_lease(&cluster, 1));
}

#[test]
fn partitioned_leader_loses_lease_before_next_election() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.isolate(1);
    let mut leased = 0;
    for _ in 0..60 {
        cluster.tick(1);
        leased += u32::from(has_lease(&cluster, 1));
        let others = [2, 3].iter().filter(|store| {
            let status = cluster.status(**store, FIRST).unwrap();
            status.soft_state.role == raft::StateRole::Leader
        });
        assert!(
            others.count() == 0 || !has_lease(&cluster, 1),
            "two leaders must not both serve reads"
        );
    }
    assert!(leased > 2 && leased < 10, "a lease without renewal lasts {leased} ticks");
    assert!(cluster.leader(FIRST).is_some_and(|leader| leader != 1));
}

#[test]
fn lease_is_bounded_by_followers_lease_duration() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.env.config.election_ticks = 5;
    let short = cluster.env.config.lease();
    for store in [2, 3] {
        cluster.restart(store, 1);
        cluster.tick(20);
    }
    assert_eq!(cluster.leader(FIRST), Some(1));
    cluster.put("a", "2");
    cluster.tick(2);
    let until = lease(&cluster, 1).expect("the leader has a lease");
    assert!(until <= cluster.env.clock.now() + short, "others may be elected sooner");
}

#[test]
fn vote_guard_survives_a_config_change() {
    let mut cluster = Cluster::three();
    let waits = |cluster: &Cluster| cluster.process(2).unwrap().raft.context.restart_wait_ticks;
    let long = cluster.env.config.election_ticks;
    cluster.env.config.election_ticks = 5;
    for _ in 0..2 {
        cluster.restart(2, 0);
        cluster.tick(1);
        assert_eq!(waits(&cluster), long, "a leader may still rely on the vote guard");
    }
    cluster.tick(long);
    cluster.put("a", "1");
    cluster.restart(2, 1);
    assert_eq!(waits(&cluster), 5);
    assert_eq!(mark::hits("the vote guard of earlier settings is kept after a restart"), 2);
}

#[test]
fn no_lease_before_applying_own_term() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.at(2).is_apply_paused = true;
    drop(cluster.admin(1, FIRST, Admin::TransferLeader { to: peer(2) }));
    cluster.tick(5);
    let status = cluster.status(2, FIRST).unwrap();
    assert_eq!(status.soft_state.role, raft::StateRole::Leader);
    assert!(status.committed > status.applied && lease(&cluster, 2).is_none());
    // A confirmed read does not return an old state either.
    let header = cluster.header(2, FIRST);
    let mut read = cluster.send(2, header, Command::Read);
    cluster.tick(3);
    assert!(read.try_take().is_none(), "the read must wait");
    cluster.at(2).is_apply_paused = false;
    cluster.tick(3);
    let snapshot = read.try_take().unwrap().0.unwrap().into_snapshot().unwrap();
    assert_eq!(get_from(&snapshot, "a").as_deref(), Some("1"));
    assert!(lease(&cluster, 2).is_some());
}

#[test]
fn lease_ends_before_leader_transfer() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.tick(2);
    assert!(has_lease(&cluster, 1));
    // The transferee has the complete log, so the leader sends timeout-now immediately. This message is late.
    cluster.net.lose(|message| kind(message) == Some(MessageType::MsgTimeoutNow));
    cluster.net.sent();
    assert!(cluster.admin(1, FIRST, Admin::TransferLeader { to: peer(2) }).unwrap().is_ok());
    let left = cluster.net.sent();
    assert!(left.iter().any(|message| kind(message) == Some(MessageType::MsgTimeoutNow)));
    assert!(!has_lease(&cluster, 1) && lease(&cluster, 1).is_none());
    for _ in 0..30 {
        cluster.tick(1);
        assert!(!has_lease(&cluster, 1), "the message may arrive at any time");
    }
    let term = cluster.status(1, FIRST).unwrap().term;
    assert_eq!(cluster.leader(FIRST), Some(1), "the transfer was given up, in term {term}");
    let header = cluster.header(1, FIRST);
    assert!(
        cluster.ask(1, header, Command::Read).unwrap().is_ok(),
        "reads by read index still work"
    );
}

#[test]
fn a_leader_has_no_lease_while_a_split_is_pending() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.tick(2);
    cluster.at(1).is_apply_paused = true;
    let new_region = RegionId::new(2);
    let new_peers = [21, 22, 23].map(PeerId::new).to_vec();
    let header = cluster.header(1, FIRST);
    let split = Admin::Split { key: "m".into(), new_region, new_peers };
    let mut waiter = cluster.send(1, header, Command::Admin(split));
    cluster.settle();
    for _ in 0..30 {
        assert_eq!(lease(&cluster, 1), None, "the right part may have another leader");
        cluster.tick(1);
    }
    cluster.at(1).is_apply_paused = false;
    cluster.tick(5);
    assert!(waiter.try_take().unwrap().0.is_ok());
    assert!(has_lease(&cluster, 1), "the left part has a lease again");
    assert_eq!(&cluster.region(1, FIRST).end_key[..], b"m");
}

#[test]
fn late_heartbeat_responses_give_no_lease() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.tick(4);
    // From now on, the responses to heartbeats are late, and then all arrive together.
    cluster.net.sent();
    let late = |message: &proto::raft_serverpb::RaftMessage| {
        kind(message) == Some(MessageType::MsgHeartbeatResponse)
    };
    cluster.net.lose(late);
    cluster.tick(2);
    let kept: Vec<_> = cluster.net.sent().into_iter().filter(late).collect();
    assert!(!kept.is_empty());
    let until = lease(&cluster, 1).unwrap();
    cluster.env.clock.advance_steady(TICK * 9);
    cluster.net.heal();
    assert!(!has_lease(&cluster, 1));
    for response in kept {
        assert_eq!(to_store(&response), 1);
        cluster.deliver(response);
    }
    cluster.settle();
    assert!(lease(&cluster, 1) > Some(until), "the late responses confirm the round");
    assert!(!has_lease(&cluster, 1), "a lease counts from the sending of its round");
}

#[test]
fn local_read_rechecks_after_taking_snapshot() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.tick(2);
    let router = cluster.process(1).unwrap().router.clone();
    let header = cluster.header(1, FIRST);
    let old = router.delegate(FIRST).unwrap();
    // The read delegate changes between the two checks, while the engine takes its snapshot.
    let with_epoch = |delegate: &mut ReadDelegate, change: fn(&mut RegionEpoch)| {
        change(Arc::make_mut(&mut delegate.region).region_epoch.as_mut().unwrap());
    };
    let changes: [&dyn Fn(&mut ReadDelegate); 4] = [
        &|delegate| delegate.term += 1,
        &|delegate| delegate.lease_until = None,
        &|delegate| with_epoch(delegate, |epoch| epoch.version = 9),
        &|delegate| with_epoch(delegate, |epoch| epoch.conf_ver = 9),
    ];
    for change in changes {
        mark::reset();
        let mut new = old.clone();
        change(&mut new);
        let read = router.read_between(&header, || router.publish(FIRST, new));
        assert!(matches!(read, LocalRead::Ask), "{read:?}");
        assert_eq!(mark::hits("lease ended during a read"), 1);
        router.publish(FIRST, old.clone());
    }
    let clock = cluster.env.clock.clone();
    let read = router.read_between(&header, || clock.advance_steady(TICK * 20));
    assert!(matches!(read, LocalRead::Ask), "time passed: {read:?}");
}

#[test]
fn local_read_with_stale_header_is_forwarded() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    let old = cluster.header(1, FIRST);
    cluster.split(FIRST, "m", 2);
    cluster.tick(3);
    assert!(has_lease(&cluster, 1));
    let read = cluster.process(1).unwrap().router.read(&old);
    assert!(matches!(read, LocalRead::Ask), "the read must be forwarded to the peer: {read:?}");
    let error = cluster.ask(1, old, Command::Read).unwrap().unwrap_err();
    assert!(matches!(error, crate::RegionError::EpochNotMatch { .. }), "{error}");
    let other = crate::message::Header { peer: Some(peer(2)), ..cluster.header(1, FIRST) };
    let read = cluster.process(1).unwrap().router.read(&other);
    assert!(matches!(read, LocalRead::Served(Err(crate::RegionError::StoreNotMatch { .. }))));
    let nowhere = crate::message::Header { region: RegionId::new(9), ..cluster.header(1, FIRST) };
    let read = cluster.process(1).unwrap().router.read(&nowhere);
    assert!(
        matches!(read, LocalRead::Served(Err(crate::RegionError::NotFound { region })) if region.get() == 9)
    );
}

#[test]
fn without_leases_every_read_uses_read_index() {
    let mut cluster = Cluster::new(3, &[1, 2, 3], Config { lease_reads: false, ..quiet() });
    cluster.tick_until("a leader", |cluster| cluster.leader(FIRST).is_some());
    let leader = cluster.leader(FIRST).unwrap();
    cluster.tick(10);
    assert!(!has_lease(&cluster, leader));
    cluster.put("a", "1");
    assert_eq!(cluster.get("a").as_deref(), Some("1"));
}

#[test]
fn removed_peer_has_no_lease_in_cached_delegate() {
    let mut cluster = Cluster::new(1, &[1], quiet());
    cluster.lead(FIRST, 1);
    let router = cluster.process(1).unwrap().router.clone();
    let header = cluster.header(1, FIRST);
    assert!(matches!(router.read(&header), LocalRead::Served(Ok(_))));
    cluster.at(1).process = None;
    assert!(!matches!(router.read(&header), LocalRead::Served(Ok(_))), "the store has stopped");
}

#[test]
fn no_transfer_to_unresponsive_peer() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.isolate(3);
    cluster.tick(8);
    mark::reset();
    let rejected = cluster.admin(1, FIRST, Admin::TransferLeader { to: peer(3) });
    assert!(matches!(rejected, Some(Err(RegionError::Busy(_)))), "{rejected:?}");
    assert_eq!(mark::hits("a transferee that does not respond"), 1);
    // The leader continues to accept writes.
    let header = cluster.header(1, FIRST);
    let written = cluster.ask(1, header, put("a", "1"));
    assert!(matches!(written, Some(Ok(CommandResponse::Written))), "{written:?}");
    let taken = cluster.admin(1, FIRST, Admin::TransferLeader { to: peer(2) });
    assert!(matches!(taken, Some(Ok(_))), "{taken:?}");
}
