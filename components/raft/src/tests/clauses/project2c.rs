//! Which snapshots a leader sends, and which a follower takes.

use super::*;
use crate::progress::ProgressState;

/// A snapshot replaces the log only if the node needs it and is listed in it, and only committed entries are accepted.
#[test]
fn which_snapshots_are_restored() {
    // The snapshot's position, voters and learners; then the commit index, and whether it is restored.
    for (end, nodes, learners, committed, restores) in [
        (at(1, 1), [1, 2], vec![], 2, false),
        (at(2, 1), [1, 2], vec![], 2, false),
        (at(3, 1), [1, 2], vec![], 3, false),
        (at(3, 2), [1, 2], vec![], 3, true),
        (at(9, 2), [2, 3], vec![], 2, false),
        (at(9, 2), [2, 3], vec![1], 9, true),
    ] {
        let mut storage = storage_with(&[1; 4]);
        storage.compact(2).unwrap();
        let mut raft = raft_over(storage, 1, &[1, 2, 3], 10, 1);
        raft.core.term = 5;
        let members = ConfState { learners, ..ConfState::new(nodes) };
        let case = format!("the log [3@1, 4@1] gets a snapshot up to {end} with {members:?}");
        let mut snapshot = Box::new(snapshot(end.index, end.term, &[]));
        snapshot.metadata.as_mut().unwrap().conf_state = Some(members.clone());
        let want = if restores { (end, members) } else { (at(4, 1), raft.core.conf_state()) };
        assert_eq!(raft.hear(2, Body::Snapshot { snapshot }), [accepted(committed)], "{case}");
        assert_eq!((raft.log().last().unwrap(), raft.core.conf_state()), want, "{case}");
        assert_eq!((raft.committed(), raft.leader()), (committed, Some(2)), "{case}");
        raft.persist();
        assert_eq!(raft.log().is_installing_snapshot(), restores, "nothing is applied yet; {case}");
    }
}

/// A snapshot is sent only if it is not empty and reaches the log, and the progress records it, or else waits.
#[test]
fn which_snapshots_are_sent() {
    for (compacted, index, is_sent) in
        [(0, 0, false), (0, 1, true), (2, 1, false), (2, 2, true), (2, 3, true)]
    {
        let mut raft = leader(config(), &[1; 3]);
        // Both calls fail without an effect at the index zero.
        let _ = raft.storage().create_snapshot(index, &[1, 2, 3], "");
        let _ = raft.storage().compact(compacted);
        *raft.progress(2) = Progress::new(2, 1);
        let sent = raft.hear(2, rejected(0, at(0, 0)));
        let case = format!("the snapshot ends at {index}, and the log begins after {compacted}");
        assert_eq!(matches!(sent[..], [Body::Snapshot { .. }]), is_sent, "{case}");
        let waiting = ProgressState::Probe { is_waiting: true };
        let want = if is_sent { ProgressState::Snapshot { index, ticks: 0 } } else { waiting };
        assert_eq!(raft.progress(2).state, want, "{case}");
        assert_eq!(raft.progress(2).match_index, 0, "the snapshot may still be lost");
    }
}
