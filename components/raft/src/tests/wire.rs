//! The conversion of messages for the network: valid messages survive it, and malformed ones are
//! rejected.

use prost::Message as _;
use proto::eraftpb::{self, MessageType};
use test_support::fuzz::{cases, corrupt};
use util_core::Rng;

use super::*;
use crate::Error;

/// Returns a message of each type, with a value in every field.
fn one_of_each() -> Vec<Message> {
    let last = Position { term: 2, index: 7 };
    let snapshot = Box::new(snapshot(7, 2, &[1, 2]));
    let entries = [entry_with(8, 2, "a"), conf_change_entry(&add_node(4))];
    let entries: Vec<_> =
        (8..).zip(entries).map(|(index, e)| Entry { index, term: 3, ..e }).collect();
    let bodies = [
        Body::RequestPreVote { last },
        Body::PreVoteResponse { granted: true },
        Body::PreVoteResponse { granted: false },
        Body::RequestVote { last, force: false },
        Body::RequestVote { last, force: true },
        Body::VoteResponse { granted: true },
        Body::VoteResponse { granted: false },
        Body::Append { base: last, entries, commit: 6 },
        Body::AppendAccept { match_index: 9 },
        Body::AppendReject { base_index: 9, hint: last },
        Body::Snapshot { snapshot },
        Body::Heartbeat { commit: 6, round: 0 },
        Body::Heartbeat { commit: 6, round: 5 },
        Body::HeartbeatResponse { round: 5, is_installing: false, lease_duration: 640 },
        Body::HeartbeatResponse { round: 0, is_installing: true, lease_duration: 0 },
        Body::TimeoutNow,
        Body::Commit { position: Position { term: 1, index: 4 } },
        Body::ReadIndexResponse { index: 6, context: "r".into() },
    ];
    let mut messages: Vec<_> = bodies.into_iter().map(|body| message(1, 2, 3, body)).collect();
    messages.push(message(1, 2, 0, Body::TransferLeader));
    messages.push(message(1, 2, 0, Body::ReadIndex { context: "r".into() }));
    messages
}

#[test]
fn every_type_of_message_survives_encoding_and_decoding() {
    for message in one_of_each() {
        let wire = eraftpb::Message::from(message.clone());
        assert_eq!(Message::try_from(wire).unwrap(), message);
    }
}

/// Without optional features, a node sends only fields that a node of the Go course understands.
/// The only exception is the hint in a rejection, which that node ignores.
#[test]
fn messages_without_options_have_only_the_fields_of_the_course() {
    let plain = [
        Body::RequestVote { last: Position::default(), force: false },
        Body::VoteResponse { granted: true },
        append(7, 2, &[entry(8, 3)], 6),
        Body::AppendAccept { match_index: 9 },
        Body::Heartbeat { commit: 6, round: 0 },
        Body::HeartbeatResponse { round: 0, is_installing: false, lease_duration: 0 },
        Body::TimeoutNow,
    ];
    for body in plain {
        let wire = eraftpb::Message::from(message(1, 2, 3, body));
        assert!(wire.msg_type < 100 && wire.context.is_empty() && !wire.force, "{wire:?}");
        assert_eq!(wire.reject_hint, 0, "{wire:?}");
    }
}

type Corruption = fn(&mut eraftpb::Message);
type SetNumber = fn(&mut eraftpb::Message, u64);

#[test]
fn malformed_messages_are_rejected() {
    let append = Body::Append {
        base: Position { term: 2, index: 7 },
        entries: vec![entry(8, 2), entry(9, 3)],
        commit: 6,
    };
    let append = eraftpb::Message::from(message(1, 2, 3, append));
    let heartbeat =
        eraftpb::Message::from(message(1, 2, 3, Body::Heartbeat { commit: 1, round: 1 }));
    let taken = Box::new(snapshot(7, 2, &[1, 2]));
    let taken = eraftpb::Message::from(message(1, 2, 3, Body::Snapshot { snapshot: taken }));
    let read = Body::ReadIndex { context: vec![7; 64].into() };
    let read = eraftpb::Message::from(message(1, 2, 0, read));
    let huge = u64::MAX / 2;
    let table: [(&eraftpb::Message, Corruption, &str); 20] = [
        (&read, |m| m.context = vec![7; 65].into(), "the context is too long"),
        (&append, |m| m.from = 0, "no sender"),
        (&append, |m| m.to = 0, "no receiver"),
        (&append, |m| m.to = 1, "a message to oneself"),
        (&append, |m| m.term = 0, "the log term exceeds the message's term"),
        (
            &heartbeat,
            |m| m.term = 0,
            "the term must be 0 for TransferLeader and ReadIndex, and only for them",
        ),
        (&append, |m| m.msg_type = 10, "unknown type of message"),
        (
            &append,
            |m| m.set_msg_type(MessageType::MsgHup),
            "a local message came from another node",
        ),
        (
            &append,
            |m| m.set_msg_type(MessageType::MsgBeat),
            "a local message came from another node",
        ),
        (
            &append,
            |m| m.set_msg_type(MessageType::MsgPropose),
            "a local message came from another node",
        ),
        (&append, |m| m.log_term = 0, "a base that has only an index or only a term"),
        (&append, |m| m.entries[1].index = 10, "entries with a gap"),
        (&append, |m| m.entries[1].term = 1, "entries with impossible terms"),
        (&append, |m| m.entries[1].term = 4, "entries with impossible terms"),
        (&append, |m| m.entries[1].entry_type = 7, "unknown type of entry"),
        (&heartbeat, |m| m.context = "short".into(), "a round number that is not eight bytes long"),
        (&taken, |m| m.snapshot = None, "a snapshot message without a snapshot"),
        (&taken, |m| m.snapshot = Some(Snapshot::default()), "an empty snapshot"),
        (&taken, |m| m.term = 1, "a snapshot from a later term"),
        (&taken, |m| m.snapshot = Some(snapshot(7, 2, &[1, 0])), "a voter with id zero"),
    ];
    for (good, corrupt, want) in table {
        let mut wire = good.clone();
        assert!(Message::try_from(wire.clone()).is_ok());
        corrupt(&mut wire);
        match Message::try_from(wire) {
            Err(Error::Malformed(why)) => assert_eq!(why, want),
            other => panic!("{want}: {other:?}"),
        }
    }
    let setters: [SetNumber; 3] = [|m, n| m.term = n, |m, n| m.commit = n, |m, n| m.index = n];
    for corrupt in setters {
        let mut wire = heartbeat.clone();
        corrupt(&mut wire, huge);
        assert!(matches!(
            Message::try_from(wire),
            Err(Error::Malformed("a number is out of range"))
        ));
    }
}

#[test]
fn arbitrary_protobuf_messages_never_cause_a_panic() {
    let mut rng = util_core::Rng::new(11);
    let mut nodes = [1, 2, 3].map(|id| raft(id, &[1, 2, 3], 10, 1));
    nodes[0].lead();
    let mut accepted = 0;
    for _ in 0..100_000 {
        let mut small = || rng.below(6);
        let entries: Vec<_> = (0..small() % 3).map(|_| entry(small(), small())).collect();
        let mut wire = eraftpb::Message {
            msg_type: i32::try_from(small() + small()).unwrap(),
            to: small(),
            from: small(),
            term: small(),
            log_term: small(),
            index: small(),
            entries,
            commit: small(),
            snapshot: Some(snapshot(small(), small(), &[small(), small()])),
            reject: small() > 2,
            force: small() > 2,
            reject_hint: small(),
            ..eraftpb::Message::default()
        };
        if rng.chance(1, 4) {
            wire.msg_type += 95;
        }
        let Ok(message) = Message::try_from(wire) else { continue };
        accepted += 1;
        // A node may reject arbitrary messages, but its invariants must hold. Messages that
        // contradict each other can violate the properties *between* nodes, so each node receives
        // only one message.
        for raft in &mut nodes {
            let mut node = raft_over(raft.storage().clone(), raft.id(), &[1, 2, 3], 10, 1);
            if raft.is_leader() {
                node.lead();
            }
            let _ = node.step(message.clone());
            node.check_invariants();
        }
    }
    assert!(accepted > 5_000, "only {accepted} messages were accepted");
}

/// The number of corrupt messages, unless the environment sets another one.
const CASES: u64 = 20_000;

#[test]
fn fuzzed_messages_are_rejected_or_round_trip() {
    let cases = cases(CASES);
    let seeds: Vec<_> = one_of_each()
        .into_iter()
        .map(|message| eraftpb::Message::from(message).encode_to_vec())
        .collect();
    let mut rng = Rng::new(3);
    let mut read = 0;
    let mut rejected = 0;
    for _ in 0..cases {
        let mut bytes = rng.pick(&seeds).unwrap().clone();
        corrupt(&mut bytes, &mut rng);
        let Ok(wire) = eraftpb::Message::decode(&bytes[..]) else { continue };
        match Message::try_from(wire) {
            Ok(message) => {
                let again = eraftpb::Message::from(message.clone());
                assert_eq!(Message::try_from(again).unwrap(), message);
                read += 1;
            }
            Err(Error::Malformed(_)) => rejected += 1,
            Err(other) => panic!("{other}"),
        }
    }
    assert!(read > cases / 20 && rejected > cases / 20, "{read} read, {rejected} rejected");
}
