//! The single functions of lesson 2B. The clusters in `tests/course` do not reach all their cases.

use engine::{Cf, Durability, Engine as _, MAX_KEY_BYTES, WriteBatch};
use prost::Message as _;
use proto::eraftpb::{Entry, EntryType, HardState};
use proto::metapb::Peer;
use raft::{Body, Position, Ready, Storage as _, StorageError};
use test_support::steps::check;
use util::Rng;
use util::reply::Reply;

use super::apply::{Fixture, REGION, write_of};
use super::checks::rejected;
use super::cluster::{Cluster, FIRST, peer, put, quiet};
use super::course_storage::{appended, entries, raft_keys, storage_with};
use crate::apply::encode_read;
use crate::context::Outgoing;
use crate::error::RegionError;
use crate::message::{Header, Proposal};
use crate::peer::proposals::Proposals;
use crate::state;
use crate::storage::PeerStorage;

/// The index and the term of the last compacted entry.
const COMPACTED: (u64, u64) = (3, 1);

/// An append of `count` entries that replaces the last `overlap` ones, which may include compacted entries.
#[derive(Clone, Debug)]
struct Append {
    overlap: u64,
    count: u64,
}

fn append_all(appends: &[Append]) {
    let (mut storage, engines) = storage_with(&[COMPACTED, (4, 1)]);
    let mut log = entries(&[(4, 1)]);
    for (term, append) in (2..).zip(appends) {
        let next = COMPACTED.0 + 1 + log.len() as u64;
        let first = next.saturating_sub(append.overlap).max(1);
        let positions: Vec<_> = (first..first + append.count).map(|index| (index, term)).collect();
        storage = appended(&storage, &engines, &positions);
        let mut new = entries(&positions);
        new.retain(|entry| entry.index > COMPACTED.0);
        if let Some(first) = new.first() {
            log.retain(|entry| entry.index < first.index);
        }
        log.extend(new);
        assert_eq!(storage.last_index(), COMPACTED.0 + log.len() as u64, "the last index");
        assert_eq!(raft_keys(&*engines.raft), 1 + log.len(), "the raft state, and each entry");
        check_terms(&storage, &log);
        check_entries(&storage, &log);
    }
}

fn check_terms(storage: &PeerStorage, log: &[Entry]) {
    let (index, term) = COMPACTED;
    assert!(matches!(storage.term(index - 1), Err(StorageError::Compacted)));
    assert_eq!(storage.term(index).unwrap(), term, "the term of the last compacted entry");
    for entry in log {
        assert_eq!(storage.term(entry.index).unwrap(), entry.term, "entry {}", entry.index);
    }
    assert!(matches!(storage.term(storage.last_index() + 1), Err(StorageError::Unavailable)));
}

fn check_entries(storage: &PeerStorage, log: &[Entry]) {
    let first = COMPACTED.0 + 1;
    let end = storage.last_index() + 1;
    assert!(matches!(storage.entries(first - 1, end, u64::MAX), Err(StorageError::Compacted)));
    assert!(matches!(storage.entries(first, end + 1, u64::MAX), Err(StorageError::Unavailable)));
    for count in 1..=log.len() {
        let wanted = &log[..count];
        let high = first + count as u64;
        assert_eq!(storage.entries(first, high, u64::MAX).unwrap(), wanted, "up to {high}");
        let bytes: u64 = wanted.iter().map(|entry| entry.encoded_len() as u64).sum();
        assert_eq!(storage.entries(first, end, bytes).unwrap(), wanted, "{bytes} bytes");
        let fewer = &log[..(count - 1).max(1)];
        assert_eq!(storage.entries(first, end, bytes - 1).unwrap(), fewer, "{bytes} bytes - 1");
    }
}

/// An append replaces the log from its first entry on, also on disk. `term` and `entries` return what was appended.
#[test]
fn random_appends() {
    let append = |rng: &mut Rng| Append { overlap: rng.below(5), count: rng.below(5) };
    check(20, 8, append, append_all);
}

/// Returns the indexes of the proposals that committed entries complete, and the number of those that still wait.
fn complete(proposed: &[(u64, u64)], committed: &[(u64, u64)]) -> (Vec<u64>, usize) {
    let mut proposals = Proposals::default();
    for &(index, term) in proposed {
        let (reply, _) = Reply::new();
        proposals.push(Proposal { index, term, replies: vec![reply] }, None);
    }
    let taken = proposals.take_through(&entries(committed));
    (taken.iter().map(|proposal| proposal.index).collect(), proposals.len())
}

/// A proposal belongs to the entry with its index and its term. Later proposals of the same term keep waiting.
#[test]
fn a_proposal_gets_only_its_own_entry() {
    let proposed = [(7, 2), (9, 2), (10, 2)];
    assert_eq!(complete(&proposed, &[]), (vec![], 3));
    assert_eq!(complete(&proposed, &[(6, 2), (7, 2), (8, 2), (9, 2)]), (vec![7, 9], 1));
    assert_eq!(complete(&proposed, &[(7, 2), (8, 2), (9, 3), (10, 3)]), (vec![7], 0));
    assert_eq!(complete(&[(7, 2), (8, 3)], &[(7, 3), (8, 3)]), (vec![8], 0));
}

/// Once an entry of a later term is committed, no proposal of an earlier term waits, whatever its index.
#[test]
fn a_later_term_ends_all_earlier_proposals() {
    assert_eq!(complete(&[(7, 2), (8, 2), (9, 4)], &[(6, 3)]), (vec![], 1));
    assert_eq!(complete(&[(7, 2), (9, 2)], &[(7, 2), (8, 3)]), (vec![7], 0));
}

/// Only the leader admits a command, and only if the header names its peer and its term, or zero for either.
#[test]
fn the_header_must_match_the_leader() {
    let mut cluster = Cluster::new(2, &[1, 2], quiet());
    let leader = cluster.wait_for_leader(FIRST);
    let follower = 3 - leader;
    let term = cluster.status(leader, FIRST).unwrap().term;
    let good = cluster.header(leader, FIRST);
    let with_id = |id| Header { peer: Some(Peer { id, store_id: leader }), ..good };
    let to_follower = cluster.header(follower, FIRST);
    let mut ask = |store, header| cluster.ask(store, header, put("a", "1"));
    for header in [good, with_id(0), Header { peer: None, ..good }, Header { term, ..good }] {
        assert!(ask(leader, header).unwrap().is_ok(), "{header:?} is rejected");
    }
    let error = rejected(ask(leader, with_id(9)));
    assert!(matches!(error, RegionError::NotFound { .. }), "for another peer: {error}");
    for term in [term - 1, term + 1] {
        let error = rejected(ask(leader, Header { term, ..good }));
        assert!(matches!(error, RegionError::Busy(_)), "for another term: {error}");
    }
    let stranger = Some(Peer { id: 9, store_id: follower });
    let error = rejected(ask(follower, Header { peer: stranger, ..good }));
    assert!(matches!(error, RegionError::NotFound { .. }), "the peer is checked first: {error}");
    let error = rejected(ask(follower, Header { term: term - 1, ..to_follower }));
    let named = if let RegionError::NotLeader { leader, .. } = &error { *leader } else { None };
    assert_eq!(named, Some(peer(leader)), "a follower names its leader: {error}");
}

/// After a crash, the data has exactly the entries up to the applied index.
#[test]
fn data_and_applied_index_are_written_atomically() {
    for keep in 0..=6 {
        let mut fixture = Fixture::new();
        for key in ["a", "b", "c"] {
            let entry = fixture.write(&[(key, "1")]);
            assert!(fixture.apply_one(entry).is_ok());
        }
        let kv = fixture.kv.crash(keep);
        let state = state::apply_state(&kv, REGION).unwrap();
        let applied = state.map_or(5, |state| state.applied_index);
        for (index, key) in (6..).zip(["a", "b", "c"]) {
            let is_there = kv.get(Cf::Default, key.as_bytes()).unwrap().is_some();
            assert_eq!(is_there, index <= applied, "{key} after a crash that keeps {keep}");
        }
    }
}

/// A write is rejected as a whole if any of its keys is outside the region.
#[test]
fn every_key_of_a_write_is_in_the_region() {
    let mut fixture = Fixture::new();
    fixture.region.end_key = "m".into();
    fixture.register();
    let entry = fixture.write(&[("a", "1"), ("x", "1"), ("b", "1")]);
    assert!(matches!(fixture.apply_one(entry), Err(RegionError::KeyNotInRegion { .. })));
    assert_eq!(fixture.kv.get(Cf::Default, b"a").unwrap(), None);
}

/// An entry that does not parse is rejected, and none of its changes is written.
#[test]
fn malformed_requests_are_rejected() {
    let mut fixture = Fixture::new();
    let without_changes = fixture.write(&[]);
    assert!(fixture.apply_one(without_changes).is_ok());
    let whole = write_of(0x00, b"k", Some(b"v"));
    let entry = fixture.entry(EntryType::EntryNormal, whole.clone());
    assert!(fixture.apply_one(entry).is_ok());
    let mut cases = vec![
        ("an unknown command", vec![0x09]),
        ("the store's own records", write_of(0x04, b"k", Some(b"v"))),
        ("neither put nor delete", write_of(0x30, b"k", Some(b"v"))),
        ("a range without an end", write_of(0x20, b"k", None)),
        ("a value after a delete", write_of(0x10, b"k", Some(b"value"))),
        ("a good change, and half of one", [whole.clone(), whole[2..4].to_vec()].concat()),
        ("an administration command without content", vec![0x02]),
        ("a read of half a key", vec![0x03, 1, 6, b'k']),
        ("a read without a version", vec![0x03]),
        ("a version without an end", vec![0x01, 0xff]),
    ];
    cases.extend((1..whole.len()).filter(|end| *end != 2).map(|end| ("cut", whole[..end].into())));
    for (what, data) in cases {
        let entry = fixture.entry(EntryType::EntryNormal, data);
        let response = fixture.apply_one(entry);
        assert!(matches!(response, Err(RegionError::Rejected(_))), "{what}: {response:?}");
    }
    assert_eq!(fixture.get("k"), Some("v".into()), "nothing has changed");
}

/// Every key of a read or a delete is checked like that of a put.
#[test]
fn reads_and_deletes_check_their_keys() {
    let mut fixture = Fixture::new();
    fixture.region.end_key = "m".into();
    fixture.register();
    let long = "k".repeat(MAX_KEY_BYTES + 1);
    for (key, is_valid) in [("c", true), ("m", false), (&long, false)] {
        let read = encode_read(1, &["a".into(), key.to_owned().into(), "b".into()]);
        let delete = write_of(0x10, key.as_bytes(), None).into();
        for (what, data) in [("read", read), ("delete", delete)] {
            let entry = fixture.entry(EntryType::EntryNormal, data);
            assert_eq!(fixture.apply_one(entry).is_ok(), is_valid, "a {what} of {key:.9}");
        }
    }
}

/// The index and the term of a rejected entry count as applied, so that the entry is not executed again.
#[test]
fn a_rejected_entry_is_applied() {
    let mut fixture = Fixture::new();
    let entry = fixture.entry(EntryType::EntryNormal, vec![0x09]);
    fixture.apply_one(Entry { term: 8, ..entry }).unwrap_err();
    let report = fixture.reports().remove(0);
    assert_eq!((report.index, report.term), (6, 8));
}

/// A vote is saved with or without entries, in memory and on disk, but a new commit index alone is not.
#[test]
fn a_ready_is_saved_if_it_must_be_synced() {
    let hard_state = Some(HardState { term: 7, vote: 2, commit: 4 });
    for (log, last) in [(&[][..], (4, 1)), (&[(5, 6), (6, 7)], (6, 7))] {
        let (mut storage, engines) = storage_with(&[COMPACTED, (4, 1)]);
        let mut batch = WriteBatch::new();
        let ready = Ready { hard_state, ..Ready::default() };
        assert!(!storage.save_ready_state(&ready, &mut batch) && batch.is_empty());
        let ready = Ready { entries: entries(log), must_sync: true, ..ready };
        assert!(storage.save_ready_state(&ready, &mut batch));
        engines.raft.write(&batch, Durability::Synced).unwrap();
        let saved = state::raft_state(&*engines.raft, REGION).unwrap().unwrap();
        assert_eq!((saved.hard_state, (saved.last_index, saved.last_term)), (hard_state, last));
        assert_eq!(storage.raft_state(), saved, "the state in memory");
    }
}

/// An entry is neither acknowledged nor applied before it is on disk, even if a repeated append writes nothing.
#[test]
fn a_ready_waits_for_the_last_write_of_its_region() {
    let mut cluster = Cluster::three();
    let mut append = |out: &mut Outgoing| {
        let base = Position { index: 5, term: 5 };
        let body = Body::Append { base, entries: entries(&[(6, 9)]), commit: 6 };
        cluster.at(1).handle([body], out);
    };
    let mut out = Outgoing::default();
    append(&mut out);
    let write = std::mem::take(&mut out.unpersisted.next);
    assert_eq!(write.messages.len(), 1, "the acknowledgement waits for the next write");
    let first = write.readies[&FIRST];
    out.unpersisted.running = Some(write);
    append(&mut out);
    let write = out.unpersisted.running.take().unwrap();
    assert_eq!(write.messages.len(), 2, "the second one waits for the write in progress");
    assert!(write.readies[&FIRST] > first, "the write has the number of the last Ready");
    assert!(out.messages.is_empty() && out.apply.is_empty(), "too early: {out:?}");
    out.unpersisted.add(2.into());
    append(&mut out);
    assert_eq!(out.messages.len(), 1, "nothing waits for the write of another region");
    assert_eq!(out.apply.len(), 1, "Raft learns that the entry is on disk");
}

/// A leader sends an entry while it is still writing it, so that the disks work in parallel.
#[test]
fn a_leader_sends_before_its_own_sync() {
    let mut cluster = Cluster::three();
    cluster.elect_first(1);
    let last = cluster.status(1, FIRST).unwrap().last_index;
    cluster.at(1).is_log_stalled = true;
    assert!(cluster.ask(1, cluster.header(1, FIRST), put("a", "1")).is_none());
    assert_eq!(cluster.status(2, FIRST).unwrap().last_index, last + 1);
}
