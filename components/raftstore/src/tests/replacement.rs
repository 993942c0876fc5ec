//! Peer 4 replaces a voter, and the leaders do so without a scheduler.

use proto::eraftpb::ConfChangeType::{AddLearnerNode, RemoveNode};
use proto::eraftpb::MessageType;
use proto::raft_cmdpb::MergeStep;
use proto::replacement::Stage;
use proto::{PeerId, RegionId};

use super::cluster::{Cluster, FIRST, peer, put, quiet};
use super::net::{kind, to_store};
use crate::apply;
use crate::error::RegionError;
use crate::message::Admin;

/// Store 1 leads, and the replacement of the peer `old` has just reached this stage.
fn replacing(voters: &[u64], old: u64, stage: Stage) -> Cluster {
    let mut cluster = Cluster::new(4, voters, quiet());
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    let replace = Admin::ReplacePeer { old: peer(old), new: peer(4) };
    cluster.admin(1, FIRST, replace).unwrap().unwrap();
    cluster.tick_until("the stage", |it| it.region(1, FIRST).replacement_stage() == Some(stage));
    cluster
}

/// Waits until the replacement has ended, and returns the stores of the region.
fn finish(cluster: &mut Cluster, region: RegionId) -> Vec<u64> {
    cluster.tick_until("the end of the replacement", |cluster| {
        cluster.leader(region).is_some_and(|at| !cluster.region(at, region).is_changing_peers())
    });
    let leader = cluster.wait_for_leader(region);
    cluster.region(leader, region).peers.iter().map(|peer| peer.store_id).collect()
}

#[test]
fn joint_region_survives_the_loss_of_the_old_and_the_new_peer() {
    let mut cluster = replacing(&[1, 2, 3], 3, Stage::Joint);
    cluster.at(3).crash(0);
    cluster.at(4).crash(0);
    cluster.put("b", "2");
    assert_eq!(finish(&mut cluster, FIRST), [1, 2, 4]);
}

#[test]
fn replacement_ends_after_any_crash_in_any_stage() {
    for stage in [Stage::Filling, Stage::Joint, Stage::Demoted] {
        for lost in 1..=3 {
            let mut cluster = replacing(&[1, 2, 3], 3, stage);
            cluster.at(lost).crash(0);
            for store in (1..=4).filter(|store| *store != lost) {
                cluster.restart(store, 0);
            }
            assert_eq!(finish(&mut cluster, FIRST), [1, 2, 4], "{stage:?} without {lost}");
            assert_eq!(cluster.get("a").as_deref(), Some("1"));
        }
    }
}

#[test]
fn leader_is_replaced_after_a_transfer() {
    for (voters, after) in [(vec![1], vec![4]), (vec![1, 2, 3], vec![2, 3, 4])] {
        let mut cluster = replacing(&voters, 1, Stage::Filling);
        assert_eq!(finish(&mut cluster, FIRST), after);
        cluster.tick_until("the removal", |cluster| cluster.has_tombstone(1, FIRST));
        assert_eq!(cluster.get("a").as_deref(), Some("1"));
    }
}

#[test]
fn leader_is_replaced_although_every_transfer_fails() {
    let mut cluster = replacing(&[1, 2, 3], 1, Stage::Filling);
    cluster.net.lose(|it| kind(it) == Some(MessageType::MsgTimeoutNow));
    assert_eq!(finish(&mut cluster, FIRST), [2, 3, 4]);
}

#[test]
fn old_peer_stays_until_the_learner_has_the_data() {
    let mut cluster = replacing(&[1, 2, 3], 3, Stage::Filling);
    cluster.at(4).crash(0);
    cluster.tick(50);
    assert_eq!(cluster.region(1, FIRST).replacement_stage(), Some(Stage::Filling));
    cluster.change(FIRST, RemoveNode, peer(4));
    assert_eq!(finish(&mut cluster, FIRST), [1, 2, 3]);
}

#[test]
fn joint_region_splits_but_accepts_no_merge_and_no_other_change() {
    let mut cluster = replacing(&[1, 2, 3], 3, Stage::Joint);
    for (change, id) in [(RemoveNode, 2), (RemoveNode, 3), (AddLearnerNode, 2)] {
        let response = cluster.admin(1, FIRST, Admin::ChangePeer { change, peer: peer(id) });
        assert!(matches!(response, Some(Err(RegionError::Busy(_)))), "{response:?}");
    }
    let right = RegionId::new(2);
    let split = Admin::Split {
        key: "m".into(),
        new_region: right,
        new_peers: vec![PeerId::new(21), PeerId::new(22), PeerId::new(23), PeerId::new(24)],
    };
    cluster.admin(1, FIRST, split).unwrap().unwrap();
    let parts = [FIRST, right].map(|id| cluster.region(1, id));
    assert!(parts.iter().all(|part| part.joint().is_some()));
    assert!(apply::after_merge_step(&parts[1], MergeStep::Prepare, &parts[0]).is_err());
    for region in [FIRST, right] {
        assert_eq!(finish(&mut cluster, region), [1, 2, 4]);
    }
}

#[test]
fn transfer_to_a_lagging_follower_is_rejected_and_blocks_no_write() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.net.lose(|it| to_store(it) == 3 && kind(it) == Some(MessageType::MsgAppend));
    cluster.put("a", "1");
    cluster.tick(6);
    let response = cluster.admin(1, FIRST, Admin::TransferLeader { to: peer(3) });
    assert!(matches!(response, Some(Err(RegionError::Busy(_)))), "{response:?}");
    assert_eq!(util::mark::hits("a transferee that lags"), 1);
    let header = cluster.header(1, FIRST);
    assert!(matches!(cluster.ask(1, header, put("b", "2")), Some(Ok(_))));
    cluster.net.heal();
    cluster.lead(FIRST, 3);
}
