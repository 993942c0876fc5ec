//! Snapshots between stores: accepted ones, rejected ones, and crashes during an install.

use bytes::Bytes;
use engine::{Cf, Durability, Engine as _, WriteBatch};
use prost::Message as _;
use proto::eraftpb::ConfChangeType::{AddNode, RemoveNode};
use proto::eraftpb::{Message, MessageType};
use proto::metapb::{Peer, Region};
use proto::raft_serverpb::{RaftMessage, RaftSnapshotData};
use proto::{PeerId, RegionId, StoreId};
use raft::Storage as _;
use util::mark;
use util::units::Period;

use super::apply::Fixture;
use super::cluster::{Cluster, FIRST, corrupt, peer, put, quiet, short_logs};
use super::course_workers::Stepped;
use super::net::{kind, to_store};
use crate::config::Config;
use crate::error::RegionError;
use crate::message::{Admin, Completion};
use crate::peer::stage::Stage;
use crate::snapshot::{Side, SnapKey, Stage as FileStage};
use crate::state::ApplyingState;
use crate::task::{ApplyTask, RegionTask};
use crate::{bootstrap, keys, state};

/// Store 3 is cut off, and the entries that it needs are compacted everywhere.
pub(super) fn left_behind(config: Config) -> Cluster {
    let mut cluster = Cluster::new(3, &[1, 2, 3], config);
    cluster.elect_first(1);
    cluster.put("a", "1");
    cluster.isolate(3);
    for key in ["b", "c", "d", "e", "f", "g", "h"] {
        cluster.put(key, "1");
    }
    cluster.tick(20);
    assert!(cluster.status(1, FIRST).unwrap().first_index > 8, "{}", cluster.show());
    cluster
}

fn is_snapshot(message: &RaftMessage) -> bool {
    kind(message) == Some(MessageType::MsgSnapshot)
}

/// Returns the first snapshot that is sent to a store.
pub(super) fn catch_snapshot(cluster: &mut Cluster, to: u64) -> RaftMessage {
    cluster.net.sent();
    cluster.tick(4);
    let sent = cluster.net.sent();
    let found = sent.into_iter().find(|message| is_snapshot(message) && to_store(message) == to);
    found.expect("a snapshot is sent")
}

pub(super) fn stage_of(cluster: &Cluster, store: u64, region: RegionId) -> String {
    let process = cluster.process(store).unwrap();
    let peer = process.raft.peers.get(region);
    match peer.map(|peer| &peer.stage) {
        None => "no peer",
        Some(Stage::Uninitialized) => "uninitialized",
        Some(Stage::Active) => "active",
        Some(Stage::Stopping(_)) => "stopping",
        Some(Stage::Installing) => "installing",
        Some(Stage::Broken) => "broken",
        Some(Stage::Destroying) => "destroying",
    }
    .to_owned()
}

#[test]
fn applying_state_is_written_unless_peer_was_removed() {
    for removes in [false, true] {
        let mut fixture = Fixture::new();
        if removes {
            let entry = fixture.change(RemoveNode, peer(1));
            fixture.apply_one(entry).unwrap();
        }
        let region = Region::new(FIRST, "b", "").with_peers([peer(1)]);
        let applying = Box::new(ApplyingState { region: Some(region), ..ApplyingState::default() });
        fixture.give(vec![ApplyTask::Stop { region: FIRST, has_data: true, applying }]);
        fixture.worker.run_all();
        let found = state::applying_state(&*fixture.kv, FIRST).unwrap();
        let cleared = found.map(|applying| (applying.clear_start, applying.clear_end));
        assert_eq!(
            cleared,
            (!removes).then(Default::default),
            "the install must clear the old range, too"
        );
        assert_eq!(fixture.kv.pending_batches(), 0, "the log may go now");
        let hits = mark::hits("a snapshot for a peer that has just been removed");
        assert_eq!(hits, u64::from(removes));
    }
}

#[test]
fn lagging_follower_catches_up_by_snapshot() {
    let mut cluster = left_behind(short_logs());
    cluster.net.heal();
    cluster.converge(FIRST);
    assert!(cluster.status(3, FIRST).unwrap().first_index > 8);
    cluster.put("i", "2");
    cluster.converge(FIRST);
    let kv = &*cluster.machines[&3].kv.engine;
    assert_eq!(state::applying_states(kv).unwrap().len(), 0);
    let left: Vec<_> = cluster.process(3).unwrap().snapshots.list();
    assert_eq!(left, [], "the snapshot files must be deleted");
}

#[test]
fn snapshot_corrupted_in_transit_is_resent() {
    let mut cluster = left_behind(short_logs());
    let before = cluster.status(3, FIRST).unwrap().last_index;
    cluster.corrupts_snapshots = true;
    cluster.net.heal();
    cluster.tick(6);
    assert_eq!(stage_of(&cluster, 3, FIRST), "active", "the snapshot never reached Raft");
    assert!(cluster.logs.count("received snapshot discarded") > 0);
    assert_eq!(cluster.status(3, FIRST).unwrap().last_index, before);
    cluster.corrupts_snapshots = false;
    cluster.converge(FIRST);
}

#[test]
fn snapshot_dropped_by_full_queue_is_verified_on_resend() {
    let mut cluster =
        left_behind(Config { snapshot_gc_period: Period::millis(100), ..short_logs() });
    cluster.env.region_queue = 1;
    cluster.restart(3, 0);
    cluster.at(3).is_region_paused = true;
    cluster.tick(1);
    cluster.net.heal();
    cluster.net.sent();
    cluster.tick(20);
    assert!(cluster.net.sent().iter().any(is_snapshot));
    assert!(
        !cluster.process(3).unwrap().raft.snapshots.has_files(FIRST),
        "the reservation must be released"
    );
    assert_eq!(stage_of(&cluster, 3, FIRST), "active");
    cluster.at(3).is_region_paused = false;
    cluster.converge(FIRST);
}

/// A snapshot is corrupt after the store has accepted it and before its install, optionally with a restart in
/// between.
pub(super) fn broken_at_rest(restarts: bool) -> Cluster {
    let mut cluster =
        left_behind(Config { leader_missing_period: Period::secs(2), ..short_logs() });
    cluster.net.heal();
    // The applying state is the first write of the kv engine. The write after it fails.
    cluster.at(3).kv.faults.fail_write_after(1);
    cluster.tick(6);
    assert!(cluster.machines[&3].stopped.is_some(), "{}", cluster.show());
    let dir = cluster.process(3).unwrap().snapshots.dir().to_owned();
    corrupt(&dir);
    cluster.restart(3, 1);
    cluster.settle();
    assert_eq!(stage_of(&cluster, 3, FIRST), "broken");
    if restarts {
        cluster.restart(3, 0);
        cluster.settle();
        assert_eq!(stage_of(&cluster, 3, FIRST), "broken", "the store must not crash in a loop");
    }
    cluster
}

#[test]
fn snapshot_corrupted_at_rest_disables_only_its_peer() {
    for restarts in [false, true] {
        let mut cluster = broken_at_rest(restarts);
        assert!(cluster.machines[&3].stopped.is_none());
        let reported = cluster.process(3).unwrap().raft.peers[FIRST].hash.map(|it| it.hash);
        assert_eq!(reported, Some(proto::ReplicaHash::Corrupt));
        cluster.net.sent();
        cluster.put("z", "1");
        cluster.tick(3);
        let speaks = |message: &RaftMessage| message.from_peer == Some(peer(3));
        assert!(!cluster.net.sent().iter().any(speaks), "a peer without data must send nothing");
        cluster.tick(30);
        let reports = cluster.scheduler.heartbeats();
        let down = &reports.last().expect("one heartbeat per second").down_peers;
        let is_long = |seconds| (2..10).contains(&seconds);
        assert!(
            matches!(down[..], [stats] if stats.peer == Some(peer(3)) && is_long(stats.down_seconds)),
            "the store is up, so the leader must report the peer as down: {down:?}"
        );
    }
}

#[test]
fn peer_with_corrupt_snapshot_is_replaced() {
    let mut cluster = broken_at_rest(true);
    cluster.change(FIRST, RemoveNode, peer(3));
    // No other peer contacts it any more, so it must ask the scheduler.
    cluster.tick_until("the peer is destroyed", |cluster| cluster.has_tombstone(3, FIRST));
    cluster.restart(3, 0);
    cluster.tick(2);
    assert_eq!(stage_of(&cluster, 3, FIRST), "no peer", "not even after a restart");
    assert_eq!(state::applying_states(&*cluster.machines[&3].kv.engine).unwrap().len(), 0);
    cluster.change(FIRST, AddNode, Peer { id: 33, store_id: 3 });
    cluster.converge(FIRST);
    assert_eq!(stage_of(&cluster, 3, FIRST), "active");
}

#[test]
fn entries_after_snapshot_wait_for_install_after_restart() {
    let mut cluster = left_behind(short_logs());
    cluster.net.heal();
    cluster.at(3).kv.faults.fail_write_after(1);
    cluster.tick(6);
    assert!(cluster.machines[&3].stopped.is_some());
    cluster.at(3).is_region_paused = true;
    cluster.restart(3, 1);
    assert_eq!(stage_of(&cluster, 3, FIRST), "installing");
    // The peer works normally meanwhile. Without store 2, nothing is committed without it.
    cluster.isolate(2);
    let leader = cluster.wait_for_leader(FIRST);
    assert_eq!(leader, 1);
    cluster.put("i", "2");
    cluster.tick(3);
    assert_eq!(stage_of(&cluster, 3, FIRST), "installing");
    assert_eq!(cluster.applied(3, FIRST), None, "the entry waits for the snapshot");
    cluster.at(3).is_region_paused = false;
    cluster.settle();
    assert_eq!(stage_of(&cluster, 3, FIRST), "active");
    cluster.put("j", "2");
    cluster.net.heal();
    cluster.converge(FIRST);
    assert_eq!(cluster.get("i").as_deref(), Some("2"));
}

#[test]
fn installing_peer_neither_accepts_transfer_nor_campaigns() {
    let mut cluster = left_behind(short_logs());
    cluster.net.heal();
    cluster.at(3).kv.faults.fail_write_after(1);
    cluster.tick(6);
    cluster.at(3).is_region_paused = true;
    cluster.restart(3, 1);
    cluster.tick(3);
    assert_eq!(stage_of(&cluster, 3, FIRST), "installing");
    let rejected = cluster.admin(1, FIRST, Admin::TransferLeader { to: peer(3) });
    assert!(matches!(rejected, Some(Err(RegionError::Busy(_)))), "{rejected:?}");
    assert_eq!(mark::hits("a transferee that installs a snapshot"), 1);
    cluster.isolate(1);
    cluster.tick(100);
    assert_eq!(cluster.leader(FIRST), Some(2), "{}", cluster.show());
    assert_eq!(stage_of(&cluster, 3, FIRST), "installing");
}

#[test]
fn a_second_snapshot_waits_until_the_first_is_installed() {
    // The leader does not keep the log for long after the first snapshot.
    let mut cluster =
        left_behind(Config { snapshot_period_max: Period::millis(500), ..short_logs() });
    cluster.net.heal();
    cluster.at(3).is_apply_paused = true;
    cluster.tick(4);
    assert_eq!(stage_of(&cluster, 3, FIRST), "stopping");
    cluster.at(3).is_region_paused = true;
    cluster.at(3).is_apply_paused = false;
    cluster.settle();
    assert_eq!(stage_of(&cluster, 3, FIRST), "installing");
    let installing = cluster.status(3, FIRST).unwrap().first_index;
    // Store 3 is cut off again until it needs compacted entries, so it gets the next snapshot.
    cluster.isolate(3);
    for key in ["k", "l", "m", "n", "o", "p"] {
        cluster.put(key, "3");
    }
    cluster.tick(15);
    assert!(cluster.status(1, FIRST).unwrap().first_index > installing + 4);
    cluster.net.heal();
    cluster.net.sent();
    cluster.tick(15);
    assert!(cluster.net.sent().iter().any(is_snapshot), "another one comes");
    assert_eq!(stage_of(&cluster, 3, FIRST), "installing");
    assert_eq!(
        cluster.status(3, FIRST).unwrap().first_index,
        installing,
        "the second snapshot must be rejected"
    );
    cluster.at(3).is_region_paused = false;
    cluster.converge(FIRST);
    assert_eq!(cluster.get("p").as_deref(), Some("3"));
}

#[test]
fn a_snapshot_that_overlaps_another_region_waits_for_its_range() {
    let mut cluster = Cluster::new(3, &[1, 2, 3], short_logs());
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.put("x", "1");
    cluster.isolate(3);
    cluster.split(FIRST, "m", 2);
    let second = RegionId::new(2);
    cluster.wait_for_leader(second);
    cluster.lead(second, 1);
    let keys = ["n", "o", "p", "q", "r", "s", "t"];
    for key in keys {
        cluster.put(key, "1");
    }
    cluster.tick(20);
    assert!(cluster.status(1, second).unwrap().first_index > 8, "{}", cluster.show());
    // Store 3 still has the whole range as region 1. It learns of region 2 only by a snapshot.
    cluster.net.heal();
    cluster.net.lose(|message| message.region_id == 1 && to_store(message) == 3);
    mark::reset();
    let known = cluster.region(1, second);
    let made = snapshot_of(&mut cluster, 1, second);
    let mut envelope = RaftMessage {
        region_id: 2,
        from_peer: Some(Peer { id: 21, store_id: 1 }),
        to_peer: Some(Peer { id: 23, store_id: 3 }),
        region_epoch: known.region_epoch,
        ..RaftMessage::default()
    };
    envelope.message = Some(Message {
        msg_type: MessageType::MsgSnapshot.into(),
        from: 21,
        to: 23,
        term: cluster.status(1, second).unwrap().term,
        snapshot: Some(made),
        ..Message::default()
    });
    // A peer of region 2 without data, as an earlier message would have created it.
    cluster.at(3).make_uninitialized(second, Peer { id: 23, store_id: 3 });
    cluster.deliver(envelope);
    cluster.settle();
    assert_eq!(mark::hits("a snapshot that overlaps another region"), 1);
    assert_eq!(stage_of(&cluster, 3, second), "uninitialized");
    assert_eq!(cluster.region(3, FIRST).end_key, Bytes::new());
    cluster.net.heal();
    cluster.converge(FIRST);
    cluster.converge(second);
    for key in keys {
        assert_eq!(cluster.get(key).as_deref(), Some("1"));
    }
}

/// The snapshot shows the whole range, but its receiver already has the right part as another region.
#[test]
fn snapshot_built_before_split_is_not_sent() {
    let mut cluster = Cluster::new(3, &[1, 2], quiet());
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.put("x", "1");
    cluster.net.lose(|message| message.region_id == 1 && to_store(message) == 3);
    cluster.change(FIRST, AddNode, peer(3));
    let whole = snapshot_of(&mut cluster, 1, FIRST);
    cluster.split(FIRST, "m", 2);
    let second = RegionId::new(2);
    cluster
        .tick_until("the right part is there", |cluster| stage_of(cluster, 3, second) == "active");
    mark::reset();
    let process = cluster.at(1).process.as_mut().unwrap();
    let leader = process.raft.peers.get_mut(FIRST).unwrap();
    let offer = process.snapshots.offer(SnapKey::of(&whole, RegionId::new(1))).unwrap();
    leader.node.storage_mut().snapshot_built(Some((whole, offer)));
    assert_eq!(mark::hits("a snapshot of an earlier epoch"), 1);
    cluster.net.heal();
    cluster.converge(FIRST);
    cluster.converge(second);
    assert_eq!(cluster.region(3, FIRST).end_key, cluster.region(3, second).start_key);
}

/// Returns a snapshot as a store builds it now.
fn snapshot_of(cluster: &mut Cluster, store: u64, region: RegionId) -> proto::eraftpb::Snapshot {
    let process = cluster.at(store).process.as_mut().unwrap();
    let peer = process.raft.peers.get_mut(region).unwrap();
    let storage = peer.node.storage_mut();
    drop(storage.snapshot(1));
    cluster.tick(3);
    let process = cluster.at(store).process.as_mut().unwrap();
    let peer = process.raft.peers.get_mut(region).unwrap();
    peer.node.storage_mut().snapshot(1).expect("the snapshot is built")
}

#[test]
fn mismatched_snapshot_never_reaches_raft() {
    let mut cluster = left_behind(short_logs());
    cluster.at(3).is_region_paused = true;
    cluster.net.heal();
    let good = catch_snapshot(&mut cluster, 3);
    cluster.restart(3, 1);
    cluster.isolate(3);
    let corruptions: [fn(&mut RaftSnapshotData); 4] = [
        |data| data.region = None,
        |data| data.region.as_mut().unwrap().id = 7,
        |data| data.region.as_mut().unwrap().peers.retain(|peer| peer.id != 3),
        |data| {
            let region = data.region.as_mut().unwrap();
            region.start_key = "m".into();
            region.end_key = "c".into();
        },
    ];
    for corrupt in corruptions {
        let mut envelope = good.clone();
        let carried = envelope.message.as_mut().unwrap().snapshot.as_mut().unwrap();
        let mut data = RaftSnapshotData::decode(carried.data.clone()).unwrap();
        corrupt(&mut data);
        carried.data = data.encode_to_vec().into();
        cluster.process(3).unwrap().router.raft_message(Box::new(envelope));
        cluster.settle();
        assert!(!cluster.process(3).unwrap().raft.snapshots.has_files(FIRST), "{data:?}");
    }
    let mut garbage = good.clone();
    garbage.message.as_mut().unwrap().snapshot.as_mut().unwrap().data = "garbage".into();
    cluster.process(3).unwrap().router.raft_message(Box::new(garbage));
    cluster.settle();
    assert!(!cluster.process(3).unwrap().raft.snapshots.has_files(FIRST));
    cluster.process(3).unwrap().router.raft_message(Box::new(good));
    cluster.settle();
    assert!(
        cluster.process(3).unwrap().raft.snapshots.has_files(FIRST),
        "a valid snapshot is verified"
    );
    cluster.at(3).is_region_paused = false;
    cluster.net.heal();
    cluster.converge(FIRST);
}

#[test]
fn a_snapshot_whose_files_do_not_arrive_is_sent_again() {
    let mut cluster = left_behind(short_logs());
    let before = cluster.status(3, FIRST).unwrap().last_index;
    cluster.net.heal();
    cluster.net.lose(is_snapshot);
    cluster.tick(10);
    assert_eq!(cluster.status(3, FIRST).unwrap().last_index, before);
    let key = cluster.process(1).unwrap().snapshots.list()[0].0.key;
    cluster.process(1).unwrap().router.snapshot_sent(FIRST, PeerId::new(3), key, false);
    cluster.net.heal();
    cluster.converge(FIRST);
    assert_eq!(cluster.logs.count("a snapshot did not arrive"), 1);
}

#[test]
fn pending_applies_finish_before_snapshot_install() {
    let mut cluster = left_behind(short_logs());
    cluster.at(3).is_apply_paused = true;
    cluster.net.heal();
    cluster.tick(5);
    assert_eq!(stage_of(&cluster, 3, FIRST), "stopping");
    let applying_states = state::applying_states(&*cluster.machines[&3].kv.engine).unwrap();
    assert_eq!(applying_states.len(), 0, "nothing is decided yet");
    cluster.at(3).is_apply_paused = false;
    cluster.converge(FIRST);
    assert_eq!(stage_of(&cluster, 3, FIRST), "active");
}

#[test]
fn gc_keeps_files_of_accepted_snapshot() {
    let config = Config {
        snapshot_gc_period: Period::millis(100),
        snapshot_age_max: Period::secs(1),
        ..short_logs()
    };
    let mut cluster = left_behind(config);
    cluster.net.heal();
    cluster.at(3).is_apply_paused = true;
    cluster.tick(4);
    assert_eq!(stage_of(&cluster, 3, FIRST), "stopping");
    cluster.tick(50);
    let list = cluster.process(3).unwrap().snapshots.list();
    assert!(
        list.iter().any(|(id, stage)| id.side == Side::Received && *stage == FileStage::Installing),
        "{list:?}"
    );
    cluster.at(3).is_apply_paused = false;
    cluster.converge(FIRST);
}

#[test]
fn log_is_deleted_only_after_kv_sync() {
    let mut cluster = Cluster::new(1, &[1], short_logs());
    cluster.lead(FIRST, 1);
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for key in keys {
        cluster.put(key, "1");
    }
    cluster.tick(20);
    let log = keys::raft_log(FIRST, 6);
    assert_eq!(cluster.machines[&1].raft_disk.engine.get(Cf::Local, &log).unwrap(), None);
    // The kv engine loses all unsynced writes, and the raft engine none.
    let machine = cluster.at(1);
    machine.process = None;
    let raft = machine.raft_disk.engine.pending_batches();
    machine.kv.engine = std::sync::Arc::new(machine.kv.engine.crash(0));
    machine.raft_disk.engine = std::sync::Arc::new(machine.raft_disk.engine.crash(raft));
    cluster.start(1);
    cluster.wait_for_leader(FIRST);
    for key in keys {
        assert_eq!(cluster.get(key).as_deref(), Some("1"), "{key}");
    }
}

#[test]
fn transport_failure_reports_snapshot_as_lost() {
    let mut cluster = left_behind(short_logs());
    cluster.net.set_down(true);
    cluster.tick(3);
    cluster.net.set_down(false);
    cluster.net.heal();
    let header = cluster.header(1, FIRST);
    drop(cluster.send(1, header, put("q", "1")));
    cluster.converge(FIRST);
    let region = cluster.region(3, FIRST);
    assert_eq!(region.peer_on_store(StoreId::new(3)), Some(&peer(3)));
    assert_eq!(cluster.data(3, &Region::new(FIRST, "q", "r")).len(), 1);
}

/// The builder runs beside the worker that installs, so a build that a former leader has requested may come that late.
#[test]
fn no_snapshot_is_built_of_a_region_whose_data_is_being_replaced() {
    let mut stepped = Stepped::new(&Config::default());
    let engines = stepped.engines.clone();
    bootstrap::prepare_bootstrap(&engines, StoreId::new(1), FIRST, PeerId::new(1)).unwrap();
    let mut is_built = || {
        stepped.run(RegionTask::BuildSnapshot(FIRST));
        let completion = stepped.completions.try_take();
        matches!(completion, Some(Completion::SnapshotBuilt { snapshot: Some(_), .. }))
    };
    assert!(is_built());

    let mut batch = WriteBatch::new();
    batch.put(Cf::Local, keys::applying_state(FIRST), ApplyingState::default().encode_to_vec());
    engines.kv.write(&batch, Durability::Synced).unwrap();
    assert!(!is_built());
}
