//! A voter is destroyed before the others know that its removal is committed.

use proto::eraftpb::ConfChangeType::RemoveNode;
use proto::eraftpb::MessageType;
use proto::metapb::Peer;
use proto::raft_serverpb::{RaftMessage, Signal};
use util::mark;

use super::cluster::{Cluster, FIRST, peer, put, quiet};
use super::net::{from_store, kind, to_store};
use super::stale::{message, region};
use crate::config::Config;
use crate::message::Admin;
use crate::peer::missed_removal;

/// Returns how often a peer has learned of a removal without applying it.
fn reports() -> u64 {
    mark::hits("a peer stops counting a removed voter")
}

/// Who tells the removed peer of its removal.
#[derive(Clone, Copy, Debug)]
enum Source {
    OwnLog,
    Leader,
    Scheduler,
}

fn commit_index(message: &RaftMessage) -> u64 {
    message.message.as_ref().map_or(0, |inner| inner.commit)
}

fn has_entry(message: &RaftMessage, index: u64) -> bool {
    message.message.iter().flat_map(|inner| &inner.entries).any(|entry| entry.index == index)
}

/// Puts a pre-vote request into a message between two peers.
pub(crate) fn with_vote_request(envelope: RaftMessage) -> RaftMessage {
    let from = envelope.from_peer.unwrap().id;
    let to = envelope.to_peer.unwrap().id;
    let body = raft::Body::RequestPreVote { last: raft::Position::default() };
    RaftMessage { message: Some(raft::Message { from, to, term: 7, body }.into()), ..envelope }
}

/// A group of 1, 2, 3 and 4. Peer 1 has committed the removal of 4, and is cut off. Peer 4 no longer exists, and 2
/// and 3 do not know that.
fn two_of_four(source: Source) -> Cluster {
    let config = Config { leader_missing_period: util::units::Period::secs(5), ..quiet() };
    let mut cluster = Cluster::new(4, &[1, 2, 3, 4], config);
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    let removal = cluster.status(1, FIRST).unwrap().last_index + 1;
    cluster.net.lose(move |message| {
        let reaches_removed = match source {
            Source::OwnLog => true,
            Source::Leader => message.is_tombstone,
            Source::Scheduler => false,
        };
        if to_store(message) == 4 { !reaches_removed } else { commit_index(message) >= removal }
    });
    cluster.admin(1, FIRST, Admin::ChangePeer { change: RemoveNode, peer: peer(4) });
    if let Source::Scheduler = source {
        let current = cluster.region(1, FIRST);
        cluster.scheduler.know(&current);
    }
    // Otherwise they would elect a leader, with the vote of 1, while 4 waits for its news.
    for store in [2, 3] {
        cluster.at(store).crash(0);
    }
    cluster.tick_until("4 is gone", |cluster| cluster.has_tombstone(4, FIRST));
    cluster.net.heal();
    cluster.isolate(1);
    for store in [2, 3] {
        cluster.start(store);
        assert_eq!(cluster.region(store, FIRST).peers.len(), 4, "{source:?}");
    }
    mark::reset();
    cluster
}

fn expect_three_members(cluster: &mut Cluster) {
    cluster.tick_until("2 and 3 have applied the removal", |cluster| {
        [2, 3].into_iter().all(|store| cluster.region(store, FIRST).peers.len() == 3)
    });
    assert!(reports() > 0);
    assert_eq!(cluster.get("a").as_deref(), Some("1"));
    cluster.put("a", "2");
}

#[test]
fn two_of_three_remaining_voters_elect_a_leader() {
    for source in [Source::OwnLog, Source::Leader, Source::Scheduler] {
        expect_three_members(&mut two_of_four(source));
    }
}

/// For example, store 4 was being drained, and has left the cluster with its last peer.
#[test]
fn scheduler_tells_of_the_removal_if_the_tombstone_is_gone() {
    let mut cluster = two_of_four(Source::Scheduler);
    cluster.isolate(4);
    expect_three_members(&mut cluster);
}

#[test]
fn restarted_peers_ask_the_tombstone_again() {
    let mut cluster = two_of_four(Source::OwnLog);
    cluster.net.cut(2, 3);
    cluster.net.cut(3, 2);
    cluster.tick_until("2 and 3 know of the removal", |_| reports() == 2);
    for store in [2, 3, 4] {
        cluster.restart(store, 0);
    }
    cluster.net.heal();
    cluster.isolate(1);
    mark::reset();
    expect_three_members(&mut cluster);
}

/// Peer 2 has applied the removal, but peer 3 rejects its vote requests.
#[test]
fn peer_with_the_longest_log_is_elected_although_it_has_missed_the_commit() {
    let mut cluster = Cluster::new(4, &[1, 2, 3, 4], quiet());
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    let removal = cluster.status(1, FIRST).unwrap().last_index + 1;
    // Peer 2 gets only the removal, which two votes of four cannot commit.
    cluster.net.lose(move |message| to_store(message) >= 3 || has_entry(message, removal + 1));
    cluster.admin(1, FIRST, Admin::ChangePeer { change: RemoveNode, peer: peer(4) });
    let header = cluster.header(1, FIRST);
    let _put = cluster.send(1, header, put("b", "1"));
    cluster.settle();
    // Peer 3 gets the removal together with the put, and nothing afterwards.
    cluster.net.heal();
    cluster.net.lose(move |message| match to_store(message) {
        1 => from_store(message) == 3 && kind(message) == Some(MessageType::MsgRequestPreVote),
        2 => has_entry(message, removal + 1),
        3 => commit_index(message) >= removal || from_store(message) != 1,
        4 => !message.is_tombstone,
        other => unreachable!("there is no store {other}"),
    });
    cluster.tick_until("2 has applied the removal, and 4 is gone", |cluster| {
        cluster.region(2, FIRST).peers.len() == 3 && cluster.has_tombstone(4, FIRST)
    });
    cluster.net.heal();
    cluster.isolate(1);
    assert_eq!(cluster.region(3, FIRST).peers.len(), 4);
    assert!(
        cluster.status(3, FIRST).unwrap().last_index > cluster.status(2, FIRST).unwrap().last_index
    );

    mark::reset();
    expect_three_members(&mut cluster);
}

/// With an earlier epoch the peer knows more than the sender. With a later one, another change may have come first.
#[test]
fn signal_counts_only_for_the_next_change() {
    let mut cluster = two_of_four(Source::OwnLog);
    let known = cluster.region(2, FIRST).epoch().conf_ver;
    let other_peer = Peer { id: 22, store_id: 2 };
    let cases = [
        ("an old removal", message(4, peer(2), known), 0),
        ("the second change from now", message(4, peer(2), known + 2), 0),
        ("for another peer of the store", message(4, other_peer, known + 1), 0),
        ("a removal that is not in the log", message(3, peer(2), known + 1), 0),
        ("the next change", message(4, peer(2), known + 1), 1),
        ("a duplicate", message(4, peer(2), known + 1), 0),
    ];
    for (case, message, expected) in cases {
        mark::reset();
        cluster.deliver(RaftMessage { signal: Signal::Removed.into(), ..message });
        cluster.settle();
        assert_eq!(reports(), expected, "{case}");
    }
}

#[test]
fn tombstone_responds_only_to_peer_that_has_missed_one_change() {
    // The tombstones of peer 3: with two voters left, with one, and without the members.
    let [three, pair, alone] = [&[1, 2, 3][..], &[2, 3], &[3]].map(|peers| region(4, peers));
    let older_peer = Peer { id: 1, store_id: 3 };
    let cases = [
        ("2 has missed the removal", message(2, peer(3), 3), &three, true),
        ("the members are unknown", message(2, peer(3), 3), &alone, true),
        ("2 is the last voter", message(2, peer(3), 3), &pair, true),
        ("2 knows", message(2, peer(3), 4), &pair, false),
        ("2 has missed two changes", message(2, peer(3), 2), &pair, false),
        ("an older peer is asked", message(2, older_peer, 3), &pair, false),
    ];
    for (case, envelope, tombstone, responds) in cases {
        let sent = missed_removal::respond(&with_vote_request(envelope), tombstone);
        let signal = sent.map(|message| message.signal());
        assert_eq!(signal, responds.then_some(Signal::Removed), "{case}");
    }
}

/// An acknowledgement in the name of 4 could complete the quorum of a leader that was replaced long ago.
#[test]
fn tombstone_sends_no_raft_message() {
    let mut cluster = two_of_four(Source::OwnLog);
    cluster.net.sent();
    expect_three_members(&mut cluster);
    let mut sent = cluster.net.sent();
    sent.retain(|message| from_store(message) == 4 && message.region_id == FIRST.get());
    assert!(!sent.is_empty());
    assert!(sent.iter().all(|message| message.signal() == Signal::Removed), "{sent:?}");
}

/// A group of 1 and 2. Peer 1 was elected with its own removal in its log, has committed and applied it, and
/// no longer exists. Peer 2 does not know that.
fn last_of_two() -> Cluster {
    let mut cluster = Cluster::new(2, &[1, 2], quiet());
    cluster.lead(FIRST, 2);
    let is_append_response =
        |message: &RaftMessage| kind(message) == Some(MessageType::MsgAppendResponse);
    cluster.net.lose(is_append_response);
    let remove = Admin::ChangePeer { change: RemoveNode, peer: peer(1) };
    assert!(cluster.admin(2, FIRST, remove).is_none(), "2 does not know that 1 has it");
    let removal = cluster.status(1, FIRST).unwrap().last_index;
    cluster.isolate(1);
    cluster.tick_until("no leader", |cluster| cluster.leader(FIRST).is_none());
    cluster.net.heal();
    cluster.net.lose(move |message| {
        let commit = message.message.as_ref().map_or(0, |inner| inner.commit);
        let asks_first = kind(message) == Some(MessageType::MsgRequestPreVote);
        (from_store(message) == 2 && asks_first) || (from_store(message) == 1 && commit >= removal)
    });
    cluster.tick_until("1 is gone", |cluster| cluster.has_tombstone(1, FIRST));
    assert_eq!(cluster.region(2, FIRST).peers.len(), 2);
    cluster
}

fn expect_one_member(cluster: &mut Cluster) {
    cluster.tick_until("2 leads alone", |cluster| {
        cluster.leader(FIRST) == Some(2) && cluster.region(2, FIRST).peers == [peer(2)]
    });
    cluster.put("a", "1");
    assert!(cluster.has_tombstone(1, FIRST));
}

#[test]
fn last_of_two_peers_leads_alone() {
    for crashes in [false, true] {
        let mut cluster = last_of_two();
        cluster.net.heal();
        if crashes {
            cluster.restart(1, 0);
            cluster.restart(2, 0);
        }
        expect_one_member(&mut cluster);
    }
}
