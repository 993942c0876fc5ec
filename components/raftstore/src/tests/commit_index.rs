//! A known commit index survives a crash, also when later entries are written. A peer with a membership
//! change in its log relies on it: the earlier change is committed, so its members count.

use engine::{Cf, Engine as _};
use prost::Message as _;
use proto::eraftpb::ConfChangeType::{AddNode, RemoveNode};
use proto::eraftpb::{Entry, Message, MessageType};

use super::cluster::{Cluster, CrashPlan, FIRST, peer, quiet, short_logs};
use super::snapshots::{catch_snapshot, left_behind};
use crate::{keys, state};

/// Returns the commit index that a store would have after a crash.
fn saved_commit(cluster: &Cluster, store: u64) -> u64 {
    let saved = state::raft_state(&*cluster.machines[&store].raft_disk.engine, FIRST).unwrap();
    saved.and_then(|saved| saved.hard_state).expect("it has a log").commit
}

/// Whether a store is leader, as far as it knows.
fn leads(cluster: &Cluster, store: u64) -> bool {
    cluster.process(store).unwrap().raft.peers[FIRST].is_leader()
}

#[test]
fn restart_with_two_unapplied_conf_changes_keeps_one_quorum() {
    let mut cluster = Cluster::new(4, &[1, 2, 3], quiet());
    cluster.lead(FIRST, 3);
    cluster.converge(FIRST);
    cluster.at(2).is_apply_paused = true;
    cluster.change(FIRST, AddNode, peer(4));
    cluster.tick_until("the new one has the data", |cluster| {
        cluster.applied(4, FIRST) == cluster.applied(3, FIRST)
    });
    // By now, store 2 knows that the first change is committed, but has got no further entry.
    cluster.isolate(1);
    cluster.change(FIRST, RemoveNode, peer(1));
    cluster.restart(2, 0);
    cluster.net.heal();
    for (here, there) in [(1, 3), (1, 4), (2, 3), (2, 4)] {
        cluster.net.cut(here, there);
        cluster.net.cut(there, here);
    }
    cluster.tick(100);
    assert!(!leads(&cluster, 1) && !leads(&cluster, 2), "{}", cluster.show());
    assert_eq!(
        cluster.region(2, FIRST).peers,
        [peer(1), peer(2), peer(3)],
        "store 2 has applied neither change"
    );
    cluster.put("a", "1");
    assert!(leads(&cluster, 3) || leads(&cluster, 4), "the other two are the majority");
}

/// Store 3 gets a snapshot, and in the same iteration the entries after it. Returns their commit index.
fn snapshot_with_entries(cluster: &mut Cluster) -> u64 {
    cluster.at(3).is_region_paused = true;
    cluster.net.heal();
    let snapshot = catch_snapshot(cluster, 3);
    let covered = snapshot.message.as_ref().unwrap().snapshot.as_ref().unwrap();
    let term = covered.term();
    let covered = covered.index();
    cluster.put("i", "2");
    cluster.put("j", "2");
    let status = cluster.status(1, FIRST).unwrap();
    assert!(status.committed > covered);
    let raft = &*cluster.machines[&1].raft_disk.engine;
    let entries = (covered + 1..=status.last_index).map(|index| {
        let bytes = raft.get(Cf::Local, &keys::raft_log(FIRST, index)).unwrap().unwrap();
        Entry::decode(bytes).unwrap()
    });
    let mut append = snapshot;
    append.message = Some(Message {
        msg_type: MessageType::MsgAppend.into(),
        from: 1,
        to: 3,
        term: status.term,
        index: covered,
        log_term: term,
        entries: entries.collect(),
        commit: status.committed,
        ..Message::default()
    });
    cluster.process(3).unwrap().router.raft_message(Box::new(append));
    cluster.at(3).is_region_paused = false;
    status.committed
}

#[test]
fn entries_after_snapshot_are_persisted_with_commit_index() {
    let mut cluster = left_behind(short_logs());
    let committed = snapshot_with_entries(&mut cluster);
    cluster.settle();
    assert_eq!(saved_commit(&cluster, 3), committed);
    cluster.converge(FIRST);
}

#[test]
fn entries_after_snapshot_survive_a_crash() {
    let mut cluster = left_behind(short_logs());
    snapshot_with_entries(&mut cluster);
    cluster.crash_plan = Some(CrashPlan { store: 3, loss: 1, happened: 0 });
    // The applying state is on disk. This write would replace the log, and add the entries.
    cluster.at(3).raft_disk.faults.fail_write_after(0);
    cluster.settle();
    assert_eq!(cluster.crash_plan.unwrap().happened, 1, "the store crashed and restarted");
    cluster.converge(FIRST);
    assert_eq!(cluster.get("j").as_deref(), Some("2"));
}
