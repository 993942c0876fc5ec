//! A crash between any two writes of every operation that has several writes.
//!
//! Each scenario runs many times: first with a store whose first write to one of its disks fails, then its
//! second write, and so on, until a run has no failure. A failed write stops the store like a power failure
//! right before the write. A part of the unsynced writes is lost, in several ways. Then the store restarts,
//! and the scenario continues. At its end, all acknowledged writes must exist, all members must have the same
//! data, and no peer may be stuck.

use super::cluster::{Cluster, CrashPlan, FIRST, peer, quiet, short_logs};
use super::machine::LOSSES;
use super::merges::{self, SECOND};
use proto::RegionId;
use proto::eraftpb::ConfChangeType::{AddNode, RemoveNode};

/// The disk that fails.
#[derive(Clone, Copy, Debug)]
enum Fault {
    KvWrite,
    KvSync,
    RaftWrite,
    RaftSync,
}

const FAULTS: [Fault; 4] = [Fault::KvWrite, Fault::KvSync, Fault::RaftWrite, Fault::RaftSync];

fn arm(cluster: &mut Cluster, store: u64, fault: Fault, after: u64) {
    let machine = cluster.at(store);
    match fault {
        Fault::KvWrite => machine.kv.faults.fail_write_after(after),
        Fault::KvSync => machine.kv.faults.fail_sync_after(after),
        Fault::RaftWrite => machine.raft_disk.faults.fail_write_after(after),
        Fault::RaftSync => machine.raft_disk.faults.fail_sync_after(after),
    }
}

/// Runs a scenario with a crash at each of its points. Returns the number of crashes.
fn crash_everywhere(
    store: u64,
    begin: impl Fn() -> Cluster,
    goes_on: impl Fn(&mut Cluster),
) -> u32 {
    let mut crashes = 0;
    for fault in FAULTS {
        for after in 0.. {
            let mut happened = 0;
            for loss in 0..LOSSES {
                test_support::watchdog::feed();
                let mut cluster = begin();
                cluster.crash_plan = Some(CrashPlan { store, loss, happened: 0 });
                arm(&mut cluster, store, fault, after);
                let label = format!("store {store}, {fault:?} {after}, loss {loss}");
                let run = std::panic::AssertUnwindSafe(|| {
                    goes_on(&mut cluster);
                    cluster.crash_plan.unwrap_or_default().happened
                });
                match std::panic::catch_unwind(run) {
                    Ok(count) => happened += count,
                    Err(payload) => {
                        let text = payload.downcast_ref::<String>().cloned();
                        panic!("{label}: {}", text.unwrap_or_default());
                    }
                }
            }
            crashes += happened;
            if happened == 0 {
                break;
            }
        }
    }
    crashes
}

/// Checks that all acknowledged keys exist.
fn check_all(cluster: &mut Cluster, keys: &[&str]) {
    for key in keys {
        assert_eq!(cluster.get(key).as_deref(), Some(*key), "an acknowledged write");
    }
}

#[test]
fn appending_and_applying_survive_a_crash_at_every_point() {
    for store in [1, 2] {
        let begin = || {
            let mut cluster = Cluster::new(3, &[1, 2, 3], short_logs());
            cluster.elect_first(1);
            cluster
        };
        let crashes = crash_everywhere(store, begin, |cluster| {
            let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
            for key in keys {
                cluster.put(key, key);
                cluster.tick(1);
            }
            cluster.converge(FIRST);
            check_all(cluster, &keys);
        });
        assert!(crashes > 40, "only {crashes} crashes");
    }
}

#[test]
fn a_split_survives_a_crash_at_every_point() {
    for store in [1, 2] {
        let begin = || {
            let mut cluster = Cluster::new(3, &[1, 2, 3], quiet());
            cluster.lead(FIRST, 1);
            cluster.put("a", "a");
            cluster.put("x", "x");
            cluster
        };
        let crashes = crash_everywhere(store, begin, |cluster| {
            cluster.split(FIRST, "m", 2);
            cluster.put("b", "b");
            cluster.put("y", "y");
            cluster.converge(FIRST);
            cluster.converge(RegionId::new(2));
            check_all(cluster, &["a", "b", "x", "y"]);
        });
        assert!(crashes > 20, "only {crashes} crashes");
    }
}

#[test]
fn a_merge_survives_a_crash_at_every_point() {
    // The leader of the target, and the leader of the source. Each is a follower of the other region.
    for store in [1, 2] {
        let begin = || merges::pair(quiet());
        let crashes = crash_everywhere(store, begin, |cluster| {
            merges::merge(cluster);
            cluster.converge(FIRST);
            assert!(cluster.has_tombstone(store, SECOND));
            check_all(cluster, &["a", "x"]);
        });
        assert!(crashes > 40, "only {crashes} crashes");
    }
}

#[test]
fn a_snapshot_of_merged_regions_survives_a_crash_at_every_point() {
    let begin = || merges::merged_while_store_3_was_down(None);
    let crashes = crash_everywhere(3, begin, |cluster| {
        cluster.net.heal();
        cluster.converge(FIRST);
        assert!(cluster.has_tombstone(3, SECOND));
        check_all(cluster, &["a", "x", "y"]);
    });
    assert!(crashes > 20, "only {crashes} crashes");
}

#[test]
fn installing_a_snapshot_survives_a_crash_at_every_point() {
    let begin = || {
        let mut cluster = Cluster::new(3, &[1, 2, 3], short_logs());
        cluster.elect_first(1);
        cluster.put("a", "a");
        cluster.isolate(3);
        for key in ["b", "c", "d", "e", "f", "g", "h"] {
            cluster.put(key, key);
        }
        cluster.tick(20);
        assert!(cluster.status(1, FIRST).unwrap().first_index > 8, "{}", cluster.show());
        cluster
    };
    let crashes = crash_everywhere(3, begin, |cluster| {
        cluster.net.heal();
        cluster.tick(1);
        cluster.put("i", "i");
        cluster.put("j", "j");
        cluster.converge(FIRST);
        check_all(cluster, &["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"]);
        assert!(
            cluster.status(3, FIRST).unwrap().first_index > 8,
            "the data must come from a snapshot"
        );
    });
    assert!(crashes > 20, "only {crashes} crashes");
}

#[test]
fn remove_and_re_add_survive_a_crash_at_every_point() {
    let begin = || {
        let mut cluster = Cluster::new(3, &[1, 2, 3], quiet());
        cluster.lead(FIRST, 1);
        cluster.put("a", "a");
        cluster
    };
    let crashes = crash_everywhere(3, begin, |cluster| {
        cluster.change(FIRST, RemoveNode, peer(3));
        cluster.put("b", "b");
        let again = proto::metapb::Peer { id: 33, store_id: 3 };
        cluster.change(FIRST, AddNode, again);
        cluster.put("c", "c");
        cluster.converge(FIRST);
        assert_eq!(cluster.status(3, FIRST).unwrap().id, 33, "the new one");
        check_all(cluster, &["a", "b", "c"]);
    });
    assert!(crashes > 20, "only {crashes} crashes");
}

#[test]
fn stale_peer_removal_survives_a_crash_at_every_point() {
    let begin = || {
        let mut cluster = Cluster::new(3, &[1, 2, 3], quiet());
        cluster.lead(FIRST, 1);
        cluster.put("a", "a");
        cluster.isolate(3);
        cluster.change(FIRST, RemoveNode, peer(3));
        cluster
    };
    let crashes = crash_everywhere(3, begin, |cluster| {
        cluster.net.heal();
        // The peer is removed because it requests votes, or because a message for the newer peer arrives
        // first.
        cluster.tick(15);
        let again = proto::metapb::Peer { id: 33, store_id: 3 };
        cluster.change(FIRST, AddNode, again);
        cluster.put("b", "b");
        cluster.converge(FIRST);
        assert_eq!(cluster.status(3, FIRST).unwrap().id, 33, "the new one");
        check_all(cluster, &["a", "b"]);
    });
    assert!(crashes > 20, "only {crashes} crashes");
}

#[test]
fn split_with_uninitialized_peer_survives_a_crash_at_every_point() {
    let begin = || {
        let (mut cluster, _) = super::splits::vote_request_before_split();
        cluster.put("a", "a");
        cluster.put("x", "x");
        cluster
    };
    let crashes = crash_everywhere(3, begin, |cluster| {
        cluster.split(FIRST, "m", 2);
        cluster.put("y", "y");
        cluster.converge(FIRST);
        cluster.converge(RegionId::new(2));
        check_all(cluster, &["a", "x", "y"]);
    });
    assert!(crashes > 10, "only {crashes} crashes");
}
