//! The single functions of lesson 2C. The clusters in `tests/course` do not reach all their cases.

use engine::{Durability, Engine as _, Engines, WriteBatch};
use prost::Message as _;
use proto::eraftpb::{EntryType, HardState, Snapshot, SnapshotMetadata};
use proto::metapb::Region;
use proto::raft_cmdpb::{AdminCmdType, AdminRequest, RaftCmdRequest};
use proto::raft_serverpb::{RaftLocalState, RaftSnapshotData};
use raft::{Body, Position, Ready, Storage as _, StorageError};

use super::apply::Fixture;
use super::cluster::{Cluster, FIRST, batch, peer, put, short_logs};
use super::course_storage::{entries, raft_keys, storage_with};
use super::machine::Machine;
use super::snapshots::left_behind;
use crate::context::Outgoing;
use crate::error::RegionError;
use crate::message::{Admin, AdminResponse, CommandResponse, Effect};
use crate::peer::stage::Stage;
use crate::snapshot::Offer;
use crate::storage::{PeerStorage, finish_install};
use crate::task::{ApplyTask, RegionTask};
use crate::{bootstrap, state};

/// The log before the snapshot.
const OLD_LOG: [(u64, u64); 3] = [(3, 3), (4, 4), (5, 5)];

fn snapshot_of(storage: &PeerStorage, index: u64) -> Snapshot {
    let region = storage.region().clone();
    let conf_state = Some(region.conf_state());
    let data = RaftSnapshotData { region: Some(region), ..RaftSnapshotData::default() };
    let metadata = Some(SnapshotMetadata { conf_state, index, term: 6 });
    Snapshot { data: data.encode_to_vec().into(), metadata }
}

/// Returns a Ready with a snapshot, and with a committed entry after it.
fn ready_with_snapshot(storage: &PeerStorage, index: u64) -> Ready {
    Ready {
        snapshot: Some(snapshot_of(storage, index)),
        entries: entries(&[(index + 1, 6)]),
        hard_state: Some(HardState { term: 6, vote: 0, commit: index + 1 }),
        must_sync: true,
        ..Ready::default()
    }
}

fn accept(storage: &mut PeerStorage, engines: &Engines, ready: &Ready) {
    let mut batch = WriteBatch::new();
    storage.accept_snapshot(ready, &storage.applying_state(ready), &mut batch);
    engines.raft.write(&batch, Durability::Synced).unwrap();
}

/// A built snapshot serves each follower for which it is new enough. Otherwise the store builds another one.
#[test]
fn a_snapshot_that_is_too_old_is_built_again() {
    let (mut storage, _) = storage_with(&OLD_LOG);
    assert!(matches!(storage.snapshot(4), Err(StorageError::SnapshotPending)));
    assert!(storage.take_snapshot_request(), "the first request begins a build");
    // Raft repeats its request while the build runs, which must not cause a second build.
    assert!(matches!(storage.snapshot(4), Err(StorageError::SnapshotPending)));
    storage.snapshot_built(Some((snapshot_of(&storage, 4), Offer::default())));
    for at_least in [4, 3, 4] {
        storage.tick_snapshot(false, 2);
        assert!(storage.has_snapshot(), "each request keeps the snapshot, and resets `idle_ticks`");
        assert_eq!(storage.snapshot(at_least).unwrap().index(), 4);
    }
    assert!(!storage.take_snapshot_request(), "the built snapshot is new enough");
    assert!(matches!(storage.snapshot(5), Err(StorageError::SnapshotPending)));
    assert!(storage.take_snapshot_request(), "the built snapshot is too old");
    assert!(!storage.has_snapshot(), "the old snapshot is dropped");
    assert!(matches!(storage.snapshot(5), Err(StorageError::SnapshotPending)));
    storage.snapshot_built(None);
    assert!(storage.take_snapshot_request(), "a request during a build counts too");
}

/// After a crash before step 3, the start replaces the log, which then ends with the snapshot and is committed up to it.
#[test]
fn a_start_replaces_the_log() {
    for has_earlier_snapshot in [false, true] {
        let (mut storage, engines) = storage_with(&OLD_LOG);
        if has_earlier_snapshot {
            let earlier = ready_with_snapshot(&storage, 10);
            accept(&mut storage, &engines, &earlier);
        }
        let applying = storage.applying_state(&ready_with_snapshot(&storage, 20));
        let storage = PeerStorage::recover(engines.clone(), &applying).unwrap();
        assert_eq!((storage.first_index(), storage.last_index()), (21, 20));
        assert_eq!(storage.hard_state(), HardState { term: 6, vote: 0, commit: 20 });
        assert_eq!(raft_keys(&*engines.raft), 2, "only the raft state and `raft_base` are left");
    }
}

/// After a crash after step 3, the start keeps the entries that follow the snapshot, because they may be acknowledged.
#[test]
fn a_start_does_not_replace_the_log_again() {
    let (mut storage, engines) = storage_with(&OLD_LOG);
    let ready = ready_with_snapshot(&storage, 20);
    let applying = storage.applying_state(&ready);
    accept(&mut storage, &engines, &ready);
    let storage = PeerStorage::recover(engines, &applying).unwrap();
    assert_eq!(storage.entries(21, 22, u64::MAX).unwrap(), ready.entries);
    assert_eq!(Some(storage.hard_state()), ready.hard_state);
    assert_eq!((storage.first_index(), storage.applied_index()), (21, 20));
}

/// The end of an install is synced before the files of the snapshot are deleted, because a start would need them again.
#[test]
fn a_finished_install_survives_a_power_failure() {
    let mut cluster = left_behind(short_logs());
    cluster.net.heal();
    cluster.converge(FIRST);
    cluster.at(3).crash(0);
    assert_eq!(state::applying_states(&*cluster.at(3).kv.engine).unwrap().len(), 0);
}

/// A compaction has an effect only if its entry is applied, and not compacted yet.
#[test]
fn compact_log_stays_between_truncated_and_applied() {
    let mut fixture = Fixture::new();
    let first = fixture.write(&[("a", "1")]);
    fixture.apply(vec![first]);
    for (index, effects) in [(4, 0), (5, 0), (9, 0), (99, 0), (6, 1), (6, 0), (12, 1)] {
        let entry = fixture.admin(&Admin::CompactLog { index, term: 6 });
        fixture.reports();
        assert!(matches!(
            fixture.apply_one(entry),
            Ok(CommandResponse::Admin(AdminResponse::CompactLog))
        ));
        let reported = fixture.reports().remove(0).effects;
        assert_eq!(reported.len(), effects, "to {index}: {reported:?}");
    }
}

/// A compaction saves and reports the index and the term in its request, and is rejected if it has no request.
#[test]
fn compact_log_follows_its_request() {
    let mut fixture = Fixture::new();
    let mut log = vec![fixture.write(&[("a", "1")]), fixture.write(&[("a", "2")])];
    log.push(fixture.admin(&Admin::CompactLog { index: 6, term: 7 }));
    for entry in &mut log {
        entry.term = entry.index + 1;
    }
    fixture.apply(log);
    let effects = fixture.reports().pop().unwrap().effects;
    assert!(matches!(effects[..], [Effect::LogTruncated { index: 6, term: 7 }]), "{effects:?}");
    let saved = state::apply_state(&*fixture.kv, FIRST).unwrap().unwrap();
    assert_eq!(saved.truncated_state.map(|it| (it.index, it.term)), Some((6, 7)));

    let mut fixture = Fixture::new();
    let empty = AdminRequest { cmd_type: AdminCmdType::CompactLog.into(), ..Default::default() };
    let command = RaftCmdRequest { admin_request: Some(empty), ..Default::default() };
    let data = [vec![0x02], command.encode_to_vec()].concat();
    let entry = fixture.entry(EntryType::EntryNormal, data);
    assert!(matches!(fixture.apply_one(entry), Err(RegionError::Rejected(_))));
}

/// A snapshot in a Ready without a hard state keeps the saved term and vote, or the peer could vote twice.
#[test]
fn a_snapshot_keeps_the_saved_vote() {
    let (mut storage, engines) = storage_with(&OLD_LOG);
    let voted = HardState { term: 8, vote: 2, commit: 5 };
    let vote = Ready { hard_state: Some(voted), must_sync: true, ..Ready::default() };
    storage.save_ready_state(&vote, &mut WriteBatch::new());
    let ready = Ready { snapshot: Some(snapshot_of(&storage, 20)), hard_state: None, ..vote };
    let hard_state = Some(HardState { commit: 20, ..voted });
    let expected = Some(RaftLocalState { hard_state, last_index: 20, last_term: 6 });
    assert_eq!(storage.applying_state(&ready).raft_state, expected, "the applying state");
    accept(&mut storage, &engines, &ready);
    assert_eq!(state::raft_state(&*engines.raft, FIRST).unwrap(), expected, "after step 3");
}

/// A start that replaces the log keeps a later vote, and syncs the new log before the install can end.
#[test]
fn a_start_keeps_a_later_vote_and_syncs() {
    let (storage, _) = storage_with(&OLD_LOG);
    let applying = storage.applying_state(&ready_with_snapshot(&storage, 20));
    let log_until = |commit| {
        let hard_state = Some(HardState { term: 8, vote: 2, commit });
        RaftLocalState { hard_state, last_index: commit, last_term: 6 }
    };
    let mut machine = Machine::new(1);
    let mut batch = WriteBatch::new();
    state::put_raft_state(&mut batch, FIRST, &log_until(5));
    machine.engines().raft.write(&batch, Durability::Synced).unwrap();
    let storage = PeerStorage::recover(machine.engines(), &applying).unwrap();
    assert_eq!(storage.raft_state(), log_until(20));
    machine.crash(0);
    let saved = state::raft_state(&*machine.engines().raft, FIRST).unwrap();
    assert_eq!(saved, Some(log_until(20)), "after a power failure");
}

/// A peer stops applying, replaces its log, and only after that write acknowledges and installs the snapshot.
#[test]
fn a_peer_takes_the_steps_of_an_install_in_order() {
    for store in [1, 3] {
        // Peer 1 is a leader with a waiting client, and peer 3 has no data.
        let mut cluster = Cluster::new(3, &[1, 2], short_logs());
        cluster.elect_first(1);
        cluster.isolate(1);
        drop(cluster.ask(1, cluster.header(1, FIRST), put("a", "1")));
        cluster.at(3).make_uninitialized(FIRST, peer(3));
        let region = Region::new(FIRST, "", "").with_peers([1, 2, 3].map(peer));
        let (mut sender, _) = storage_with(&OLD_LOG);
        sender.set_region(region.clone());
        let snapshot = Box::new(snapshot_of(&sender, 20));
        let base = Position { index: 20, term: 6 };
        let append = Body::Append { base, entries: entries(&[(21, 9)]), commit: 0 };
        let bodies = [append, Body::Snapshot { snapshot }];
        let mut out = Outgoing::default();
        let own = cluster.at(store).handle(bodies, &mut out);
        assert_eq!(own.waiting(), 0, "no client waits for an entry that the snapshot covers");
        let Some(ApplyTask::Stop { has_data, applying, .. }) = out.apply.pop() else {
            panic!("peer {store} does not stop the apply worker");
        };
        assert_eq!(has_data, store == 1, "whether peer {store} has data");
        assert!(out.batch.is_empty(), "the log stays until the applying state is written");

        own.on_applier_stopped(applying, &mut out).unwrap();
        assert!(matches!(own.stage, Stage::Installing), "{:?}", own.stage);
        let write = &out.unpersisted.next;
        assert!(matches!(write.tasks[..], [RegionTask::Install(_)]), "the install waits: {out:?}");
        assert_eq!(write.messages.len(), 1, "the acknowledgement waits for the write");
        assert_eq!(out.messages.len(), 1, "the rejection of the append does not wait");

        own.node.on_persisted(write.readies[&FIRST]).unwrap();
        assert_eq!(own.on_installed(true, &mut out), Some(region));
        assert_eq!(own.node.status().applied, 20, "Raft learns that the snapshot is applied");
        assert!(matches!(out.apply[..], [ApplyTask::Register { .. }]), "{:?}", out.apply);
    }
}

/// An install saves the region of the snapshot, and clears the old range of the region but no other keys.
#[test]
fn an_install_replaces_the_region_and_its_old_data() {
    let old = Region::new(FIRST, "", "t").with_peers([1, 2, 3].map(peer));
    let region_epoch = Some(old.epoch().after_split());
    let new = Region { end_key: "m".into(), region_epoch, ..old.clone() };
    let mut cluster = Cluster::new(3, &[], short_logs());
    for (store, region) in [(1, &new), (2, &new), (3, &old)] {
        bootstrap::write_initial_region(&cluster.at(store).engines(), region, false).unwrap();
        cluster.restart(store, 1);
    }
    cluster.isolate(3);
    for _ in 0..8 {
        cluster.put("a", "1");
    }
    cluster.tick(20);
    let stale = batch(&[("deleted", "1"), ("split off", "1"), ("unrelated", "1")]);
    cluster.at(3).kv.engine.write(&stale, Durability::Synced).unwrap();
    cluster.net.heal();
    cluster.tick(20);
    assert_eq!(state::live_regions(&*cluster.at(3).kv.engine).unwrap(), [new]);
    let data = cluster.data(3, &Region::new(FIRST, "", ""));
    assert_eq!(data.keys().map(|(_, key)| key).collect::<Vec<_>>(), ["a", "unrelated"]);
}

/// The end of an install saves the index of the snapshot as applied, even if no entry follows.
#[test]
fn a_finished_install_has_an_apply_state() {
    let (storage, engines) = storage_with(&OLD_LOG);
    let mut batch = WriteBatch::new();
    finish_install(&storage.applying_state(&ready_with_snapshot(&storage, 20)), &mut batch);
    engines.kv.write(&batch, Durability::Synced).unwrap();
    let saved = state::apply_state(&*engines.kv, FIRST).unwrap().unwrap();
    assert_eq!((saved.applied_index, saved.truncated_state.unwrap().index), (20, 20));
}
