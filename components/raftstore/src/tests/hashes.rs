//! Comparing replicas: each peer computes a hash of its data at the same entry.

use engine::{Cf, Durability, Engine as _, WriteBatch};
use proto::ReplicaHash;
use util::mark;

use super::cluster::{Cluster, FIRST, quiet};
use crate::message::{Admin, AdminResponse, CommandResponse, StateHash};

/// Requests hashes of the region. Returns the index of the entry, and the hashes of the stores.
fn hashes(cluster: &mut Cluster) -> (u64, Vec<Option<StateHash>>) {
    let leader = cluster.wait_for_leader(FIRST);
    let response = cluster.admin(leader, FIRST, Admin::ComputeHash).expect("a response");
    let Ok(CommandResponse::Admin(AdminResponse::ComputeHash { index })) = response else {
        panic!("{response:?}")
    };
    cluster.tick(3);
    let hash = |store: &u64| cluster.process(*store).unwrap().raft.peers[FIRST].hash;
    (index, cluster.machines.keys().map(hash).collect())
}

#[test]
fn hashes_match_despite_concurrent_writes() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    let (first, before) = hashes(&mut cluster);
    assert!(before.iter().all(|hash| hash.is_some_and(|hash| hash.index == first)), "{before:?}");
    assert!(before.windows(2).all(|pair| pair[0] == pair[1]), "{before:?}");

    // Store 3 applies many entries in one batch, and continues after the entry with the request.
    cluster.at(3).is_apply_paused = true;
    cluster.put("a", "2");
    let (second, _) = hashes(&mut cluster);
    cluster.put("a", "3");
    cluster.at(3).is_apply_paused = false;
    cluster.tick(3);
    let hash = |store| cluster.process(store).unwrap().raft.peers[FIRST].hash;
    assert_eq!(hash(3), hash(1), "the hash must reflect the data at that entry");
    assert!(second > first && hash(1) != before[0]);
}

#[test]
fn hash_detects_a_diverged_replica() {
    let mut cluster = Cluster::new(3, &[1, 2, 3], quiet());
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.converge(FIRST);
    let mut batch = WriteBatch::new();
    batch.delete(Cf::Default, "a");
    cluster.at(2).kv.engine.write(&batch, Durability::Unsynced).unwrap();
    let (_, found) = hashes(&mut cluster);
    assert!(found[0] == found[2] && found[0] != found[1], "{found:?}");
}

#[test]
fn a_store_skips_a_hash_if_eight_are_waiting() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.at(2).is_region_paused = true;
    let [.., eighth, ninth] = [(); 9].map(|()| hashes(&mut cluster).0);
    cluster.at(2).is_region_paused = false;
    cluster.settle();
    let at = |store| cluster.process(store).unwrap().raft.peers[FIRST].hash.unwrap().index;
    assert_eq!((at(1), at(2)), (ninth, eighth));
    assert_eq!(mark::hits("too many hashes are requested"), 1);
}

#[test]
fn corruption_is_reported_without_stopping_the_store() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.converge(FIRST);
    cluster.at(2).is_region_paused = true;
    hashes(&mut cluster);
    cluster.at(2).kv.faults.set_reads_fail(true);
    cluster.at(2).is_region_paused = false;
    cluster.settle();
    cluster.at(2).kv.faults.set_reads_fail(false);
    let hash = cluster.process(2).unwrap().raft.peers[FIRST].hash;
    assert!(hash.is_some_and(|found| found.hash == ReplicaHash::Corrupt), "{hash:?}");
    assert!(cluster.machines[&2].stopped.is_none());
    cluster.put("a", "2");
}
