//! Splits, while messages create or remove the peer of the right part.

use proto::RegionId;
use proto::eraftpb::ConfChangeType::AddNode;
use proto::eraftpb::{Message, MessageType};
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::raft_serverpb::RaftMessage;
use util::mark;

use super::cluster::{Cluster, FIRST, peer, quiet};
use super::course_workers::Stepped;
use super::net::{from_store, kind};
use super::stale::message;
use crate::config::Config;
use crate::message::{Admin, Completion};
use crate::task::RegionTask;
use crate::worker::region::Readers;

#[test]
fn vote_requests_are_kept_until_split_is_applied() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.at(3).is_apply_paused = true;
    cluster.isolate(2);
    mark::reset();
    cluster.net.heal();
    // Store 2 is down, so the right part needs the vote of store 3, which has not applied the split yet.
    cluster.split(FIRST, "m", 2);
    cluster.at(2).crash(1);
    cluster.tick(30);
    assert!(mark::hits("a vote request for the right part of a pending split") > 0);
    assert!(
        cluster.status(3, RegionId::new(2)).is_none(),
        "no peer is created that overlaps the old region"
    );
    cluster.at(3).is_apply_paused = false;
    cluster.settle();
    let votes = cluster.net.sent();
    let is_response = |message: &&RaftMessage| {
        message.region_id == 2
            && from_store(message) == 3
            && matches!(
                kind(message),
                Some(MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse)
            )
    };
    assert!(
        votes.iter().find(is_response).is_some(),
        "the kept vote requests get responses immediately"
    );
    cluster.wait_for_leader(RegionId::new(2));
}

/// Returns a region on stores 1 to 3, and a vote request for the right part of a pending split. Store 3 got
/// the request while it had no regions yet, and has responded to it.
pub(crate) fn vote_request_before_split() -> (Cluster, RaftMessage) {
    let mut cluster = Cluster::new(3, &[1, 2], quiet());
    cluster.lead(FIRST, 1);
    let mut call = message(1, Peer { id: 23, store_id: 3 }, 1);
    call.region_id = 2;
    call.from_peer = Some(Peer { id: 21, store_id: 1 });
    call.message = Some(Message {
        msg_type: MessageType::MsgRequestVote.into(),
        from: 21,
        to: 23,
        term: 6,
        index: 5,
        log_term: 5,
        ..Message::default()
    });
    cluster.deliver(call.clone());
    cluster.settle();
    cluster.change(FIRST, AddNode, peer(3));
    cluster.converge(FIRST);
    (cluster, call)
}

pub(crate) fn keeps_vote_and_vote_guard(restarts: bool) {
    let (mut cluster, mut heartbeat) = vote_request_before_split();
    let second = RegionId::new(2);
    let inner = heartbeat.message.as_mut().unwrap();
    inner.msg_type = MessageType::MsgHeartbeat.into();
    inner.index = 0;
    inner.log_term = 0;
    cluster.deliver(heartbeat);
    cluster.settle();
    if restarts {
        cluster.restart(3, 0);
        cluster.settle();
    }
    cluster.at(3).is_apply_paused = true;
    cluster.split(FIRST, "m", 2);
    cluster.isolate(3);
    cluster.at(3).is_apply_paused = false;
    cluster.settle();
    let status = cluster.status(3, second).unwrap();
    assert_eq!((status.term, status.vote, status.last_index), (6, Some(21), 5));
    // Its last leader may have a lease, so it votes for no other peer for an election
    // timeout.
    let ask = |term| {
        let mut ask = message(2, Peer { id: 23, store_id: 3 }, 1);
        ask.region_id = 2;
        ask.from_peer = Some(Peer { id: 22, store_id: 2 });
        ask.message = Some(Message {
            msg_type: MessageType::MsgRequestVote.into(),
            from: 22,
            to: 23,
            term,
            index: 9,
            log_term: 7,
            ..Message::default()
        });
        ask
    };
    cluster.deliver(ask(8));
    cluster.settle();
    assert_eq!(cluster.status(3, second).unwrap().term, 6, "not yet");
    cluster.tick(10);
    cluster.deliver(ask(9));
    cluster.settle();
    assert_eq!(cluster.status(3, second).unwrap().vote, Some(22));
}

#[test]
fn split_races_with_removal_of_right_peer() {
    let (mut cluster, call) = vote_request_before_split();
    let second = RegionId::new(2);
    assert_eq!(cluster.status(3, second).unwrap().vote, Some(21));
    cluster.at(3).is_apply_paused = true;
    cluster.split(FIRST, "m", 2);
    let mut tombstone = call;
    tombstone.is_tombstone = true;
    tombstone.message = None;
    tombstone.region_epoch = Some(RegionEpoch { conf_ver: 5, version: 2 });
    cluster.deliver(tombstone);
    cluster.settle();
    mark::reset();
    cluster.at(3).is_apply_paused = false;
    cluster.settle();
    assert_eq!(mark::hits("the right part of a split is being removed already"), 1);
    assert!(cluster.has_tombstone(3, second) && cluster.status(3, second).is_none());
    let admin = Admin::CompactLog { index: 0, term: 0 };
    assert!(cluster.admin(1, FIRST, admin).unwrap().is_err(), "the store keeps running");
    cluster.converge(FIRST);
}

/// The right part inherits the count of written bytes, or it would look empty.
#[test]
fn right_part_inherits_written_bytes() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("x", &"1".repeat(1000));
    cluster.split(FIRST, "m", 2);
    let second = RegionId::new(2);
    cluster.wait_for_leader(second);
    let reports = cluster.scheduler.heartbeats();
    let first = reports.iter().find(|report| report.region.region_id() == second).unwrap();
    // The data is not in files yet, so only the counter of written bytes shows it.
    assert!(first.approximate_size >= 1000, "{first:?}");
}

#[test]
fn split_check_read_error_does_not_stop_the_store() {
    let mut stepped = Stepped::new(&Config::default());
    stepped.faults.set_reads_fail(true);
    stepped.run(RegionTask::CheckSize { region: Region::new(FIRST, "", ""), written: 1 << 30 });
    let report = stepped.completions.try_take();
    assert!(matches!(report, Some(Completion::SizeUnknown { region: FIRST })), "{report:?}");
}

#[test]
fn snapshot_does_not_wait_for_split_checks() {
    let (scans, waiting_scans) = util::worker::queue(1, true);
    let (builds, waiting_builds) = util::worker::queue(1, true);
    let readers = Readers { builds, scans };
    let mut stepped = Stepped::with(&Config::default(), |worker| worker.with_readers(readers));
    let check = || RegionTask::CheckSize { region: Region::new(FIRST, "", ""), written: 0 };
    stepped.run(check());
    stepped.run(RegionTask::BuildSnapshot(FIRST));
    assert!(matches!(waiting_builds.try_take(), Some(RegionTask::BuildSnapshot(FIRST))));
    assert_eq!(waiting_scans.len(), 1);
    stepped.run(check());
    assert!(matches!(stepped.completions.try_take(), Some(Completion::SizeUnknown { .. })));
}
