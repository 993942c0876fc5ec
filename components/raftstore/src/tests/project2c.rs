//! The single functions of lesson 2C. The clusters in `tests/course` do not reach all their cases.

use engine::{Durability, Engines, WriteBatch};
use prost::Message as _;
use proto::eraftpb::{HardState, Snapshot, SnapshotMetadata};
use proto::raft_serverpb::RaftSnapshotData;
use raft::{Ready, Storage as _, StorageError};

use super::apply::Fixture;
use super::cluster::{FIRST, short_logs};
use super::course_storage::{entries, raft_keys, storage_with};
use super::snapshots::left_behind;
use crate::message::{Admin, AdminResponse, CommandResponse};
use crate::snapshot::Offer;
use crate::state;
use crate::storage::PeerStorage;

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
    storage.snapshot_built(Some((snapshot_of(&storage, 4), Offer::default())));
    assert_eq!(storage.snapshot(4).unwrap().index(), 4);
    assert!(!storage.take_snapshot_request(), "the built snapshot is new enough");
    assert!(matches!(storage.snapshot(5), Err(StorageError::SnapshotPending)));
    assert!(storage.take_snapshot_request(), "the built snapshot is too old");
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
    for (index, effects) in [(4, 0), (5, 0), (99, 0), (6, 1), (6, 0)] {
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
