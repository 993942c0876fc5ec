//! The limits on what a node keeps in memory, hands out and reads.

use std::cell::Cell;

use super::*;
use crate::progress::ProgressState;
use crate::unstable::ENTRY_OVERHEAD;
use crate::{RawNode, Ready, StorageError};

/// Two nodes of a group of three. The third one is dead.
struct Pair {
    nodes: [RawNode<MemoryStorage>; 2],
}

impl Pair {
    fn new(config: &Config) -> Self {
        let node = |id| {
            let config = Config { id, peers: vec![1, 2, 3], ..config.clone() };
            RawNode::new(config, MemoryStorage::new(), quiet()).unwrap()
        };
        let mut pair = Pair { nodes: [node(1), node(2)] };
        pair.nodes[0].campaign().unwrap();
        pair.run();
        assert!(pair.nodes[0].raft().is_leader());
        pair
    }

    fn run(&mut self) {
        loop {
            let mut messages = Vec::new();
            for node in &mut self.nodes {
                if node.has_ready() {
                    let mut ready = node.ready().unwrap();
                    messages.append(&mut ready.messages);
                    write(node, &ready);
                    messages.append(&mut ready.messages_after_persist);
                    node.advance(&ready).unwrap();
                }
            }
            if messages.is_empty() && !self.nodes.iter().any(RawNode::has_ready) {
                return;
            }
            for message in messages {
                match message.to {
                    1 => self.nodes[0].step(message).unwrap(),
                    2 => self.nodes[1].step(message).unwrap(),
                    _ => {} // the dead one
                }
            }
        }
    }
}

fn write(node: &mut RawNode<MemoryStorage>, ready: &Ready) {
    node.storage_mut().append(&ready.entries);
    if let Some(hard_state) = ready.hard_state {
        node.storage_mut().set_hard_state(hard_state);
    }
}

/// The proposals have 320 MB in total. The leader keeps its cache and the proposals of one `Ready`,
/// however long the follower has been dead.
#[test]
fn dead_follower_costs_bounded_memory() {
    let config = Config { cache_bytes_max: 1 << 20, ..Config::default() };
    let mut pair = Pair::new(&config);
    let command = Bytes::from(vec![7; 256]);
    let batch_size = 64;
    let batch_bytes = batch_size * (256 + ENTRY_OVERHEAD);
    let mut highest = 0;
    for n in 0..1_000_000 / batch_size {
        for _ in 0..batch_size {
            pair.nodes[0].propose(command.clone()).unwrap();
        }
        pair.run();
        highest = highest.max(pair.nodes[0].raft().log().memory_bytes());
        if n % 64 == 0 {
            // The driver must compact the log past the dead follower.
            for node in &mut pair.nodes {
                let applied = node.raft().log().applied();
                node.storage_mut().create_snapshot(applied, &[1, 2, 3], "").unwrap();
                node.storage_mut().compact(applied).unwrap();
            }
        }
    }
    assert!(pair.nodes[0].raft().log().committed() > 999_000);
    assert!(highest <= config.cache_bytes_max + batch_bytes, "memory peaked at {highest} bytes");
    let status = pair.nodes[0].status();
    let dead = &status.followers[1];
    assert_eq!((dead.id, dead.match_index), (3, 0));
    let is_waiting = match &dead.state {
        ProgressState::Probe { is_waiting } => *is_waiting,
        ProgressState::Replicate { .. } => false,
        ProgressState::Snapshot { .. } => true,
    };
    assert!(is_waiting, "{dead:?}");
    // The leader still sends heartbeats, but no messages accumulate.
    assert_eq!(pair.nodes[0].raft().core.outbox.len(), 0);
}

#[test]
fn unresponsive_follower_gets_limited_appends() {
    let config = Config { inflight_messages_max: 4, ..Config::default() };
    let mut raft =
        Raft::new(Config { id: 1, peers: vec![1, 2], ..config }, MemoryStorage::new(), quiet())
            .unwrap();
    raft.lead();
    raft.commit_noop_entry();
    let mut sent = 0;
    for _ in 0..100 {
        raft.step(propose(1, "a")).unwrap();
        sent += raft.take_messages().len();
    }
    assert_eq!(sent, 4);
}

#[test]
fn the_size_of_entries_that_are_being_applied_is_limited() {
    // This is the size of the term's empty entry and two proposals.
    let applying_bytes_max = ENTRY_OVERHEAD + 2 * (1 + ENTRY_OVERHEAD);
    let config = Config { id: 1, peers: vec![1], applying_bytes_max, ..Config::default() };
    let mut node = RawNode::new(config, MemoryStorage::new(), quiet()).unwrap();
    node.campaign().unwrap();
    for _ in 0..6 {
        node.propose("a").unwrap();
    }
    let mut batches = Vec::new();
    for _ in 0..3 {
        let ready = node.ready().unwrap();
        write(&mut node, &ready);
        node.on_persisted(ready.number).unwrap();
        batches.push(ready.committed_entries.iter().map(|entry| entry.index).collect::<Vec<_>>());
    }
    assert_eq!(batches, [vec![1, 2, 3], vec![], vec![]], "nothing was applied");
    assert!(!node.has_ready());
    node.on_applied(3);
    assert_eq!(node.ready().unwrap().committed_entries.len(), 2);
    node.on_applied(5);
    let rest = node.ready().unwrap().committed_entries;
    assert_eq!(rest.iter().map(|entry| entry.index).collect::<Vec<_>>(), [6, 7]);
}

#[test]
fn entries_that_are_not_in_memory_are_read_from_the_storage() {
    let config = Config { cache_bytes_max: 0, ..Config::default() };
    let mut pair = Pair::new(&config);
    for _ in 0..10 {
        pair.nodes[0].propose("a").unwrap();
        pair.run();
    }
    assert_eq!(pair.nodes[0].raft().log().memory_bytes(), 0);
    // The dead follower returns, and receives all entries.
    pair.nodes[0].propose("b").unwrap();
    let term = pair.nodes[0].raft().term();
    pair.nodes[0]
        .step(message(
            3,
            1,
            term,
            Body::HeartbeatResponse { round: 0, is_installing: false, lease_duration: 0 },
        ))
        .unwrap();
    let mut third = raft(3, &[1, 2, 3], 10, 1);
    for _ in 0..10 {
        let ready = pair.nodes[0].ready().unwrap();
        write(&mut pair.nodes[0], &ready);
        pair.nodes[0].advance(&ready).unwrap();
        for sent in ready.messages.into_iter().filter(|sent| sent.to == 3) {
            third.step(sent).unwrap();
        }
        for response in third.take_messages() {
            pair.nodes[0].step(response).unwrap();
        }
    }
    assert_eq!(third.last_index(), 12);
}

/// A storage whose snapshots are never ready, or whose disk fails. It counts the reads of terms.
struct FaultyStorage {
    inner: MemoryStorage,
    fails: bool,
    terms_asked: Cell<u32>,
}

impl FaultyStorage {
    fn new(inner: MemoryStorage, fails: bool) -> Self {
        FaultyStorage { inner, fails, terms_asked: Cell::new(0) }
    }
}

impl Storage for FaultyStorage {
    fn initial_state(&self) -> Result<(HardState, ConfState), StorageError> {
        self.inner.initial_state()
    }

    fn first_index(&self) -> Index {
        self.inner.first_index()
    }

    fn last_index(&self) -> Index {
        self.inner.last_index()
    }

    fn term(&self, index: Index) -> Result<Term, StorageError> {
        self.terms_asked.update(|asked| asked + 1);
        if self.fails {
            Err(StorageError::Failed("disk on fire".into()))
        } else {
            self.inner.term(index)
        }
    }

    fn entries(&self, low: Index, high: Index, max: u64) -> Result<Vec<Entry>, StorageError> {
        self.inner.entries(low, high, max)
    }

    fn snapshot(&mut self, _at_least: Index) -> Result<Snapshot, StorageError> {
        Err(StorageError::SnapshotPending)
    }
}

/// This is a test of its own, because a lesson runs the next one, and the code of a student has no marks.
#[test]
fn each_retry_of_a_pending_snapshot_is_marked() {
    pending_snapshot_is_retried_at_each_heartbeat_response();
    assert_eq!(util_core::mark::hits("snapshot not ready"), 3);
}

/// A snapshot that is still being built is no error: the follower waits until its next heartbeat response.
#[test]
fn pending_snapshot_is_retried_at_each_heartbeat_response() {
    let mut inner = storage_with(&[1, 1, 1]);
    inner.compact(3).unwrap();
    let config = test_config(1, &[1, 2], 10, 1);
    let mut raft = Raft::new(config, FaultyStorage::new(inner, false), quiet()).unwrap();
    raft.become_candidate();
    raft.become_leader();
    raft.take_messages();
    for _ in 0..3 {
        let rejection = Body::AppendReject { base_index: 3, hint: Position::default() };
        raft.step(message(2, 1, 1, rejection)).unwrap();
        raft.step(message(
            2,
            1,
            1,
            Body::HeartbeatResponse { round: 0, is_installing: false, lease_duration: 0 },
        ))
        .unwrap();
        assert!(raft.take_messages().is_empty());
        let Role::Leader(leader) = &raft.role else { unreachable!() };
        assert_eq!(leader.progress[1].state, ProgressState::Probe { is_waiting: true });
    }
}

/// A failure of the storage is passed on, because it does not show that the logs differ.
#[test]
fn a_failed_disk_is_reported_to_the_driver() {
    let inner = storage_with(&[1, 1, 1]);
    let config = test_config(1, &[1, 2], 10, 1);
    let mut raft = Raft::new(config, FaultyStorage::new(inner, true), quiet()).unwrap();
    let rejected = raft.step(message(2, 1, 2, append(3, 1, &[], 0)));
    assert!(matches!(rejected, Err(crate::Error::Storage(StorageError::Failed(_)))));
}

#[test]
fn the_last_common_position_is_found_in_a_few_reads() {
    let terms: Vec<Term> = (0..100_000).map(|n| if n < 10 { 1 } else { 5 }).collect();
    let config = test_config(1, &[1, 2], 10, 1);
    let storage = FaultyStorage::new(storage_with(&terms), false);
    let raft = Raft::new(config, storage, quiet()).unwrap();
    let found = raft.log().find_conflict_by_term(100_000, 4).unwrap();
    assert_eq!(found, Position { term: 1, index: 10 });
    let asked = raft.log().storage.terms_asked.get();
    assert!(asked < 30, "{asked} reads");
}

#[test]
fn entries_of_earlier_leaders_do_not_reduce_the_pending_bytes() {
    let config = Config { pending_bytes_max: 100, ..test_config(1, &[1, 2, 3], 10, 1) };
    let mut raft = Raft::new(config, storage_with(&[1, 1]), quiet()).unwrap();
    raft.core.enter_term(1);
    raft.lead();
    raft.propose(EntryType::EntryNormal, "a".into()).unwrap();
    raft.step(message(2, 1, 2, Body::AppendAccept { match_index: 3 })).unwrap();
    // The first call returns the entries on disk, the second one those in memory.
    let sizes = [(); 3].map(|()| raft.take_next_entries().unwrap().len());
    assert_eq!(sizes, [2, 1, 0], "only the proposal must be uncommitted");
    let rejected = raft.propose(EntryType::EntryNormal, "b".into());
    assert!(matches!(rejected, Err(crate::Error::Busy { .. })), "{rejected:?}");
    raft.step(message(2, 1, 2, Body::AppendAccept { match_index: 4 })).unwrap();
    assert_eq!(raft.take_next_entries().unwrap().len(), 1);
    raft.propose(EntryType::EntryNormal, "b".into()).unwrap();
}
