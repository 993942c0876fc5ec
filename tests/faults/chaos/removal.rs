//! The leader dies when only it and the removed voter know that the removal is committed.
//!
//! Random faults hardly ever hit this moment, so these tests arrange it in clusters of their own. The remaining voters
//! learn of the removal from the tombstone, or from the scheduler if the tombstone's store has left the cluster.

use launcher::FAST_HEARTBEATS;
use proto::metapb::{Peer, Region};
use proto::raft_serverpb::PeerState;
use proto::tinykvext::{RaftStateResponse, StoreChange};
use rpc::Cluster as _;
use test_support::cluster::{Cluster, Settings, binary, last_release};
use test_support::wait::{eventually, until};
use tinykv_client::Client;

/// The leader must stay, and no comparison of replicas may add an entry to the log.
const SCHEDULER: [&str; 3] =
    ["replication.max-replicas=4", "schedule.leader-schedule-limit=0", "check-period=0s"];

/// The leader must not step down in the moment in which it has only one follower, and must not compact its log.
/// A tombstone logs its responses only at the level `debug`.
const STORE: [&str; 3] =
    ["raftstore.election-ticks=40", "raftstore.log-gc-period=1h", "log.level=debug"];

/// A voter, and the index of its store in the cluster.
#[derive(Clone, Copy)]
struct Voter {
    peer: Peer,
    index: usize,
}

/// Waits until the only region has four voters with data. Returns it with its voters, of which the leader is the first.
async fn four_voters(cluster: &Cluster, client: &Client) -> (Region, [Voter; 4]) {
    let (region, leader) = eventually("four voters", async || {
        let found = client.scheduler().region(b"").await.ok()??;
        let leader = found.leader?;
        (found.region.voters().count() == 4).then_some((found.region, leader))
    })
    .await;
    let stores = client.scheduler().stores(false).await.unwrap();
    let mut voters = Vec::new();
    for peer in &region.peers {
        let store = stores.iter().find(|store| store.id == peer.store_id).unwrap();
        voters.push(Voter { peer: *peer, index: cluster.index_of(&store.address) });
    }
    voters.sort_by_key(|voter| voter.peer != leader);
    (region, *voters.first_chunk().unwrap())
}

async fn raft_state(client: &Client, region: &Region, voter: Voter) -> Option<RaftStateResponse> {
    client.admin().raft_state(voter.peer.on_store(), region.region_id()).await.ok()
}

/// Waits until the leader knows that the follower has its log up to `index`.
async fn wait_for_match(
    client: &Client,
    region: &Region,
    [leader, follower]: [Voter; 2],
    index: u64,
) {
    until("an acknowledgement", async || {
        let Some(state) = raft_state(client, region, leader).await else { return false };
        state.progress.iter().any(|it| it.peer_id == follower.peer.id && it.match_index >= index)
    })
    .await;
}

/// Removes a voter, and kills the leader and the other two followers before those learn that the removal is committed.
///
/// Returns the follower that has the removal in its log, the follower that lacks it, and the removed voter, whose store
/// still runs.
async fn miss_removal(cluster: &mut Cluster, client: &Client) -> [Voter; 3] {
    let (region, [leader, longest, behind, removed]) = four_voters(cluster, client).await;
    client.raw().put("before", "1").await.unwrap();
    let last_index = raft_state(client, &region, leader).await.unwrap().last_index;
    for follower in [longest, behind, removed] {
        wait_for_match(client, &region, [leader, follower], last_index).await;
    }

    // One follower acknowledges the removal, and dies. Only then does the removed voter complete the quorum.
    cluster.kill_store(behind.index);
    cluster.store(removed.index).pause();
    let complete_quorum = async {
        wait_for_match(client, &region, [leader, longest], last_index + 1).await;
        cluster.kill_store(longest.index);
        cluster.store(removed.index).resume();
    };
    let admin = client.admin();
    let (removal, ()) = tokio::join!(admin.remove_peer(&region, removed.peer), complete_quorum);
    removal.unwrap();
    until("the tombstone", async || {
        let state = client.admin().region_state(removed.peer.on_store(), region.region_id()).await;
        state.is_ok_and(|state| state.peer_state() == PeerState::Tombstone)
    })
    .await;
    until("the leader's report", async || {
        let Ok(Some(found)) = client.scheduler().region(b"").await else { return false };
        !found.region.peers.contains(&removed.peer)
    })
    .await;
    cluster.kill_store(leader.index);
    [longest, behind, removed]
}

/// Checks that the region serves again, and that it does so because `longest` has learned of the removal.
async fn expect_recovery(cluster: &mut Cluster, client: &Client, longest: Voter) {
    until("a write", async || client.raw().put("after", "2").await.is_ok()).await;
    assert_eq!(client.raw().get("before").await.unwrap().unwrap(), "1");
    let log = cluster.store(longest.index).log();
    assert!(log.contains("no longer counting a removed voter"), "the case was not reached: {log}");
}

/// With `make test SUITE=upgrade`, the cluster begins in the last release, and one voter stays in it.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn remaining_voters_elect_a_leader_without_the_removed_one() {
    let own = binary("tinykv-server").parent().unwrap().to_owned();
    let release = last_release().unwrap_or(own.clone());
    let settings = Settings {
        scheduler: SCHEDULER.to_vec(),
        store: [&FAST_HEARTBEATS[..], &STORE[..]].concat(),
        binaries: Some(release.clone()),
        ..Settings::default()
    };
    let mut cluster = Cluster::start(4, &settings);
    let client = Client::connect(cluster.address()).await.unwrap();
    let [longest, behind, removed] = miss_removal(&mut cluster, &client).await;

    cluster.use_binaries_in(own.clone());
    cluster.kill_store(removed.index);
    cluster.start_store(removed.index);
    // This voter campaigns first, so that the last release gets the tombstone's signal from this version.
    cluster.use_binaries_in(release);
    cluster.start_store(behind.index);
    until("the signal", async || {
        let log = cluster.store(removed.index).log();
        log.contains("responding to a peer that has missed a removal")
    })
    .await;
    cluster.use_binaries_in(own);
    cluster.start_store(longest.index);

    expect_recovery(&mut cluster, &client, longest).await;
}

/// No leader can report the region again, so the restarted scheduler knows of the removal only from its own disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn restarted_scheduler_tells_of_the_removal_if_the_tombstone_is_gone() {
    let settings = Settings {
        scheduler: SCHEDULER.to_vec(),
        store: [&FAST_HEARTBEATS[..], &STORE[..], &["raftstore.leader-missing-period=10s"]]
            .concat(),
        ..Settings::default()
    };
    let mut cluster = Cluster::start(4, &settings);
    let client = Client::connect(cluster.address()).await.unwrap();
    let [longest, behind, removed] = miss_removal(&mut cluster, &client).await;

    let emptied = removed.peer.on_store();
    client.scheduler().change_store(emptied, StoreChange::Remove).await.unwrap();
    // The scheduler saves its regions before it looks for empty stores, so afterwards the removal is on its disk.
    until("the departure of the empty store", async || {
        let Ok(stores) = client.scheduler().stores(false).await else { return false };
        stores.iter().all(|store| store.id != removed.peer.store_id)
    })
    .await;
    cluster.kill_store(removed.index);
    cluster.kill_scheduler();

    cluster.start_scheduler();
    cluster.start_store(behind.index);
    cluster.start_store(longest.index);

    expect_recovery(&mut cluster, &client, longest).await;
}
