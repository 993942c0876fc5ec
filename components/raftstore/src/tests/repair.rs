//! Adding many replicas to a new store. However long they wait for space, all of them get there.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use proto::eraftpb::ConfChangeType::{AddNode, RemoveNode};
use proto::metapb::{Peer, Region};
use proto::raft_serverpb::{RaftSnapshotData, SnapshotMeta};
use proto::{PeerId, RegionId, StoreId};
use util::units::ByteSize;

use super::cluster::{Cluster, FIRST, peer, short_logs};
use super::net::to_store;
use crate::config::Config;
use crate::message::Admin;
use crate::peer::stage::Stage;
use crate::snapshot::{Incoming, SnapKey};

/// The approximate size of a region's data in these tests.
const REGION_BYTES: usize = 4000;

/// Settings with space for this number of snapshots. They are deleted only if space is needed.
fn with_room_for(snapshots: u64) -> Config {
    let bytes = (REGION_BYTES as u64 + 1000) * snapshots;
    Config { snapshot_space_max: ByteSize::new(bytes), ..short_logs() }
}

/// Returns the snapshots that were sent to a store since the last call, including repetitions.
fn sent_to(cluster: &Cluster, store: u64) -> Vec<SnapKey> {
    let sent = cluster.net.sent().into_iter().filter(|message| to_store(message) == store);
    let carried = sent.filter_map(|message| {
        let snapshot = message.message.as_ref()?.snapshot.as_ref()?;
        Some(SnapKey::of(snapshot, RegionId::new(message.region_id)))
    });
    carried.collect()
}

#[test]
fn store_gets_all_regions_with_little_snapshot_space() {
    let mut cluster = Cluster::new(3, &[1, 2], with_room_for(4));
    cluster.lead(FIRST, 1);
    let value = "v".repeat(REGION_BYTES);
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let mut regions = vec![FIRST];
    for (key, number) in keys.iter().zip(1..) {
        if number > 1 {
            cluster.split(*regions.last().unwrap(), key, number);
            regions.push(RegionId::new(number));
        }
        cluster.put(key, &value);
    }
    for region in &regions {
        let leader = cluster.wait_for_leader(*region);
        let to = Peer::new(PeerId::new(region.get() * 100 + 3), StoreId::new(3));
        drop(cluster.admin(leader, *region, Admin::ChangePeer { change: AddNode, peer: to }));
    }
    for region in regions {
        cluster.converge(region);
        let known = cluster.region(3, region);
        assert_eq!(cluster.data(3, &known).len(), 1, "{region}");
    }
}

#[test]
fn a_region_can_move_any_number_of_times() {
    let mut cluster = Cluster::new(3, &[1, 2], with_room_for(4));
    cluster.lead(FIRST, 1);
    for number in 3..15 {
        cluster.put("a", &number.to_string().repeat(REGION_BYTES / 2));
        let newcomer = Peer::new(PeerId::new(number), StoreId::new(3));
        cluster.change(FIRST, AddNode, newcomer);
        cluster.converge(FIRST);
        cluster.change(FIRST, RemoveNode, newcomer);
        cluster.tick_until("the peer is destroyed", |cluster| cluster.has_tombstone(3, FIRST));
    }
}

#[test]
fn snapshot_rejected_for_space_is_resent_without_rebuild() {
    let mut cluster = Cluster::new(3, &[1, 2], Config { snapshot_concurrency: 1, ..short_logs() });
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    // Another snapshot is arriving slowly at this store.
    let other = SnapKey { region: RegionId::new(99), term: 6, index: 6 };
    let data = RaftSnapshotData {
        region: Some(Region { id: other.region.get(), ..Region::default() }),
        meta: Some(SnapshotMeta::default()),
        ..RaftSnapshotData::default()
    };
    let arriving = Incoming::open(&cluster.process(3).unwrap().snapshots, other, &data).unwrap();
    cluster.change(FIRST, AddNode, peer(3));
    for number in 0..20 {
        cluster.put("k", &number.to_string());
        cluster.tick(1);
    }
    drop(arriving);
    cluster.converge(FIRST);
    let sent = sent_to(&cluster, 3);
    assert!(sent.len() > 2, "the send must be retried: {sent:?}");
    let distinct: BTreeSet<_> = sent.into_iter().collect();
    assert_eq!(distinct.len(), 1, "the snapshot must not be rebuilt: {distinct:?}");
}

#[test]
fn a_snapshot_is_not_sent_again_while_its_receiver_reads_the_files() {
    let mut cluster = Cluster::new(3, &[1, 2], short_logs());
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.at(3).is_region_paused = true;
    cluster.change(FIRST, AddNode, peer(3));
    cluster.tick(30);
    assert_eq!(sent_to(&cluster, 3).len(), 1);
    cluster.at(3).is_region_paused = false;
    cluster.converge(FIRST);
    assert_eq!(sent_to(&cluster, 3).len(), 0);
}

/// A store accepts a snapshot, and its files become unreadable before the install. The replica has no other data, and the
/// fault may pass, so the snapshot must stay.
#[test]
fn an_accepted_snapshot_is_installed_when_it_can_be_read_again() {
    let mut cluster = Cluster::new(3, &[1, 2], short_logs());
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.at(3).is_apply_paused = true;
    cluster.change(FIRST, AddNode, peer(3));
    cluster.tick(3);
    cluster.at(3).is_region_paused = true;
    cluster.at(3).is_apply_paused = false;
    cluster.settle();
    assert!(matches!(stage_of_first(&cluster), Stage::Installing));
    let files = make_unreadable(cluster.process(3).unwrap().snapshots.dir());
    cluster.at(3).is_region_paused = false;
    cluster.settle();
    let reason = cluster.machines[&3].stopped.clone().unwrap();
    assert!(reason.contains("cannot read the snapshot file"), "{reason}");

    for (path, content) in files {
        std::fs::remove_file(&path).unwrap();
        std::fs::write(path, content).unwrap();
    }
    cluster.restart(3, 1);
    cluster.converge(FIRST);
    assert!(stage_of_first(&cluster).is_active());
}

fn stage_of_first(cluster: &Cluster) -> &Stage {
    &cluster.process(3).unwrap().raft.peers[FIRST].stage
}

/// Replaces the SST files by ones that can be opened, but whose first page cannot be read, as on a bad sector. Returns
/// their contents.
fn make_unreadable(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|ending| ending == "sst") {
            files.push((path.clone(), std::fs::read(&path).unwrap()));
            std::fs::remove_file(&path).unwrap();
            std::os::unix::fs::symlink("/proc/self/mem", &path).unwrap();
        }
    }
    files
}
