//! A new replica votes only when it has the data.

use std::time::Duration;

use proto::eraftpb::ConfChange;
use proto::eraftpb::ConfChangeType::{AddLearnerNode, RemoveNode};
use proto::metapb::RegionEpoch;
use proto::raft_cmdpb::MergeStep;
use proto::raft_serverpb::RaftMessage;
use proto::{RegionId, StoreId};

use super::cluster::{Cluster, FIRST, peer, quiet};
use super::missed_removal::with_vote_request;
use crate::error::RegionError;
use crate::message::Admin;
use crate::peer::missed_removal;
use crate::{apply, recover, state};

/// Store 1 leads. The learner on store 4 has accepted its snapshot and the log, and does not install the snapshot.
fn half_filled(voters: &[u64]) -> Cluster {
    let mut cluster = Cluster::new(4, voters, quiet());
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.at(4).is_apply_paused = true;
    cluster.change(FIRST, AddLearnerNode, peer(4));
    cluster.tick(6);
    cluster.at(4).is_region_paused = true;
    cluster.at(4).is_apply_paused = false;
    cluster.tick(30);
    let status = cluster.status(1, FIRST).unwrap();
    assert!(status.followers.iter().all(|it| it.match_index == status.last_index), "{status}");
    assert_eq!(cluster.region(1, FIRST).learners, [4]);
    cluster
}

fn fill(cluster: &mut Cluster, region: RegionId) {
    cluster.at(4).is_region_paused = false;
    cluster.tick_until("the promotion", |cluster| {
        cluster.leader(region).is_some_and(|at| cluster.region(at, region).learners.is_empty())
    });
    cluster.converge(region);
}

#[test]
fn region_survives_loss_of_leader_and_catching_up_learner() {
    let mut cluster = half_filled(&[1, 2, 3]);
    cluster.at(4).crash(0);
    cluster.at(1).crash(0);
    cluster.put("b", "2");
    cluster.start(1);
    cluster.start(4);
    fill(&mut cluster, FIRST);
    assert!(util::mark::hits("a learner has caught up") > 0);
    cluster.lead(FIRST, 4);
    assert_eq!(cluster.get("b").as_deref(), Some("2"));
}

#[test]
fn a_learner_without_data_soon_notices_its_removal() {
    let mut cluster = Cluster::new(4, &[1, 2, 3], quiet());
    cluster.lead(FIRST, 1);
    // The learner gets heartbeats, but never its snapshot.
    cluster.at(1).is_region_paused = true;
    cluster.change(FIRST, AddLearnerNode, peer(4));
    cluster.tick_until("the learner exists", |cluster| cluster.status(4, FIRST).is_some());
    cluster.change(FIRST, RemoveNode, peer(4));
    cluster.tick(6 * quiet().election_ticks);
    assert!(cluster.status(4, FIRST).is_none());
}

#[test]
fn the_only_voter_stays_and_needs_no_learner() {
    let mut cluster = half_filled(&[1]);
    let remove = Admin::ChangePeer { change: RemoveNode, peer: peer(1) };
    assert!(matches!(cluster.admin(1, FIRST, remove), Some(Err(RegionError::Rejected(_)))));
    cluster.at(4).crash(0);
    cluster.restart(1, 0);
    cluster.put("b", "2");
    cluster.change(FIRST, RemoveNode, peer(4));
    assert!(!cluster.region(1, FIRST).is_learner(4));
}

#[test]
fn split_inherits_learner_which_blocks_merge() {
    let mut cluster = half_filled(&[1, 2, 3]);
    cluster.split(FIRST, "m", 2);
    let regions = [FIRST, RegionId::new(2)];
    let [left, right] = regions.map(|id| cluster.region(1, id));
    assert_eq!(right.learners, [24]);
    assert!(apply::after_merge_step(&right, MergeStep::Prepare, &left).is_err());
    for region in regions {
        fill(&mut cluster, region);
    }
}

#[test]
fn removed_voter_responds_to_last_voter_despite_learner() {
    let before = half_filled(&[1, 2]).region(1, FIRST);
    let after = apply::changed(&before, &ConfChange::new(RemoveNode, 1), peer(1)).unwrap();
    let tombstone = state::tombstone_region(&after, peer(1), RegionEpoch::default());
    let message = RaftMessage {
        from_peer: Some(peer(2)),
        to_peer: Some(peer(1)),
        region_epoch: before.region_epoch,
        ..RaftMessage::default()
    };
    let sent = missed_removal::respond(&with_vote_request(message), &tombstone);
    assert!(sent.is_some());
}

#[test]
fn learner_is_not_in_quorum_but_is_recoverable() {
    let mut cluster = half_filled(&[1, 2]);
    cluster.isolate(4);
    cluster.at(4).is_region_paused = false;
    cluster.settle();
    for store in 1..=4 {
        cluster.at(store).crash(0);
    }
    for (left, writes) in [(vec![2, 4], false), (vec![4], true)] {
        let stores = left.iter().map(|id| (StoreId::new(*id), cluster.machines[id].engines()));
        let found = recover::recover(&stores.collect(), Duration::from_secs(77), writes).unwrap();
        assert_eq!(found.recovered.len(), 1);
    }
    cluster.start(4);
    assert_eq!(cluster.get("a").as_deref(), Some("1"));
}
