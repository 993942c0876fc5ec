//! Every command gets exactly one response, and the response is correct.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use proto::eraftpb::ConfChangeType::RemoveNode;
use proto::eraftpb::MessageType;
use proto::{PeerId, RegionId};
use util::mark;
use util::reply::Reply;

use super::cluster::{Cluster, FIRST, peer, put, quiet, short_logs};
use super::net::{from_store, kind};
use crate::config::Config;
use crate::error::RegionError;
use crate::message::{Admin, Command, CommandResponse, CommandResult, Header, PeerStatusResult};

/// Counts the responses to numbered commands.
#[derive(Clone, Default)]
struct Responses(Arc<Mutex<BTreeMap<u32, Vec<Outcome>>>>);

type Outcome = Result<CommandResponse, RegionError>;

impl Responses {
    fn reply(&self, number: u32) -> Reply<CommandResult> {
        let responses = self.clone();
        responses.0.lock().entry(number).or_default();
        Reply::from_fn(move |response: CommandResult| {
            responses.0.lock().entry(number).or_default().push(response.0);
        })
    }

    fn all_once(&self) -> Vec<Outcome> {
        let responses = std::mem::take(&mut *self.0.lock());
        let one = |(number, mut responses): (u32, Vec<_>)| {
            assert_eq!(responses.len(), 1, "command {number}: {responses:?}");
            responses.remove(0)
        };
        responses.into_iter().map(one).collect()
    }
}

fn send(cluster: &Cluster, responses: &Responses, store: u64, number: u32, command: Command) {
    let header = cluster.header(store, FIRST);
    let process = cluster.process(store).unwrap();
    process.router.command(header, command, responses.reply(number));
}

fn write(number: u32) -> Command {
    put(&format!("k{number}"), "1")
}

fn send_writes(cluster: &Cluster, responses: &Responses, store: u64, numbers: Range<u32>) {
    for number in numbers {
        send(cluster, responses, store, number, write(number));
    }
}

/// Store 1 is leader, and then loses its connections to the others.
fn isolated_leader(config: Config) -> (Cluster, Responses) {
    let mut cluster = Cluster::new(3, &[1, 2, 3], config);
    cluster.lead(FIRST, 1);
    cluster.isolate(1);
    (cluster, Responses::default())
}

fn wait_for_another(cluster: &mut Cluster) {
    cluster.tick_until("another leads", |cluster| {
        cluster.leader(FIRST).is_some_and(|leader| leader != 1)
    });
}

fn assert_stale(outcomes: &[Outcome]) {
    for outcome in outcomes {
        assert!(matches!(outcome, Err(RegionError::StaleCommand)), "{outcome:?}");
    }
}

#[test]
fn overwritten_proposal_gets_stale_command() {
    let (mut cluster, responses) = isolated_leader(quiet());
    send_writes(&cluster, &responses, 1, 0..3);
    cluster.settle();
    wait_for_another(&mut cluster);
    let other = cluster.wait_for_leader(FIRST);
    // The other leader writes different entries at the same indexes.
    send_writes(&cluster, &responses, other, 10..14);
    cluster.settle();
    mark::reset();
    cluster.net.heal();
    cluster.converge(FIRST);
    let outcomes = responses.all_once();
    assert_stale(&outcomes[..3]);
    assert!(outcomes[3..].iter().all(Result::is_ok));
    assert!(mark::hits("a proposal that another leader's entry replaced") > 0);
    for number in 0..3 {
        assert_eq!(cluster.get(&format!("k{number}")), None);
    }
}

#[test]
fn truncated_proposals_fail_without_waiting_for_their_index() {
    let (mut cluster, responses) = isolated_leader(quiet());
    for number in 0..9 {
        send(&cluster, &responses, 1, number, write(number));
        cluster.settle(); // each has an entry of its own
    }
    wait_for_another(&mut cluster);
    mark::reset();
    cluster.net.heal();
    cluster.converge(FIRST);
    // The other leader's log is shorter. Only the first entry of its term replaces one of the nine entries.
    assert_stale(&responses.all_once());
    assert_eq!(mark::hits("a proposal that a later term has cut off"), 8);
}

#[test]
fn proposal_committed_by_next_leader_succeeds_once() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    let responses = Responses::default();
    // The entry reaches the followers, but their responses do not reach the leader.
    cluster.net.lose(|message| {
        from_store(message) != 1 && kind(message) == Some(MessageType::MsgAppendResponse)
    });
    send(&cluster, &responses, 1, 0, write(0));
    cluster.settle();
    cluster.net.heal();
    cluster.isolate(1);
    wait_for_another(&mut cluster);
    cluster.net.heal();
    cluster.converge(FIRST);
    assert!(
        matches!(responses.all_once()[..], [Ok(CommandResponse::Written)]),
        "the original entry was committed"
    );
    assert_eq!(cluster.get("k0").as_deref(), Some("1"));
}

#[test]
fn removed_peer_responds_to_pending_commands() {
    let (mut cluster, responses) = isolated_leader(quiet());
    send_writes(&cluster, &responses, 1, 0..3);
    send(&cluster, &responses, 1, 3, Command::Read);
    cluster.settle();
    wait_for_another(&mut cluster);
    cluster.change(FIRST, RemoveNode, peer(1));
    cluster.net.heal();
    cluster.tick_until("the peer is destroyed", |cluster| cluster.has_tombstone(1, FIRST));
    let outcomes = responses.all_once();
    assert_stale(&outcomes[..3]);
    assert!(
        matches!(outcomes[3], Err(RegionError::NotLeader { .. } | RegionError::NotFound { .. })),
        "a read must get a definite rejection: {:?}",
        outcomes[3]
    );
    send(&cluster, &responses, 1, 9, write(9));
    cluster.settle();
    assert!(matches!(responses.all_once()[..], [Err(RegionError::NotFound { region: FIRST })]));
}

#[test]
fn proposals_covered_by_snapshot_are_undetermined() {
    let (mut cluster, responses) = isolated_leader(short_logs());
    send(&cluster, &responses, 1, 0, write(0));
    cluster.settle();
    wait_for_another(&mut cluster);
    for key in ["b", "c", "d", "e", "f", "g", "h"] {
        cluster.put(key, "1");
    }
    cluster.tick(20);
    cluster.net.heal();
    cluster.converge(FIRST);
    assert!(cluster.status(1, FIRST).unwrap().first_index > 8, "the store caught up by a snapshot");
    assert!(matches!(responses.all_once()[..], [Err(RegionError::StaleCommand)]));
}

#[test]
fn stopping_store_responds_to_all_commands() {
    for crashes in [false, true] {
        let (mut cluster, responses) = isolated_leader(quiet());
        send_writes(&cluster, &responses, 1, 0..3);
        send(&cluster, &responses, 1, 3, Command::Read);
        cluster.settle();
        send(&cluster, &responses, 1, 4, write(4)); // still in the inbox
        let router = cluster.process(1).unwrap().router.clone();
        let header = cluster.header(1, FIRST);
        if crashes {
            cluster.at(1).crash(0);
        } else {
            cluster.at(1).process = None;
        }
        assert_stale(&responses.all_once());
        router.command(header, write(5), responses.reply(5));
        let [Err(error)] = &responses.all_once()[..] else {
            panic!("expected exactly one rejection")
        };
        assert!(
            matches!(error, RegionError::Busy(_) | RegionError::NotFound { .. }),
            "the region is not here: {error}"
        );
    }
}

#[test]
fn a_read_that_waits_is_rejected_when_the_leader_changes() {
    let (mut cluster, responses) = isolated_leader(quiet());
    send(&cluster, &responses, 1, 0, Command::Read);
    cluster.tick_until("it has noticed", |cluster| {
        cluster.status(1, FIRST).unwrap().soft_state.role != raft::StateRole::Leader
    });
    assert!(matches!(responses.all_once()[..], [Err(RegionError::NotLeader { .. })]));
}

#[test]
fn disk_failure_stops_the_store_with_a_reason() {
    for (what, arm) in [("kv write", 0_u8), ("kv sync", 1), ("raft write", 2), ("raft sync", 3)] {
        let mut cluster = Cluster::three();
        cluster.lead(FIRST, 1);
        cluster.put("before", "1");
        let responses = Responses::default();
        let machine = cluster.at(1);
        match arm {
            0 => machine.kv.faults.fail_write_after(0),
            1 => machine.kv.faults.fail_sync_after(0),
            2 => machine.raft_disk.faults.fail_write_after(0),
            _ => machine.raft_disk.faults.fail_sync_after(0),
        }
        // A write, and a split, because only the split syncs the kv engine.
        send(&cluster, &responses, 1, 0, write(0));
        cluster.settle();
        let new_region = RegionId::new(2);
        let new_peers = [21, 22, 23].map(PeerId::new).to_vec();
        let split = Admin::Split { key: "m".into(), new_region, new_peers };
        send(&cluster, &responses, 1, 1, Command::Admin(split));
        cluster.settle();
        let why = cluster.machines[&1].stopped.clone().expect(what);
        assert!(why.contains("injected disk failure"), "{what}: {why}");
        cluster.at(1).process = None;
        let outcomes = responses.all_once();
        let was_done = matches!(outcomes[0], Ok(CommandResponse::Written));
        for outcome in &outcomes[usize::from(was_done)..] {
            assert!(matches!(outcome, Err(RegionError::StaleCommand)), "{what}: {outcome:?}");
        }
        assert_eq!(was_done, arm == 1, "only the split syncs the kv engine");
        // The other stores continue, and so does this one after a restart.
        cluster.put("after", "1");
        cluster.restart(1, 0);
        cluster.tick_until("split or not", |cluster| cluster.leader(FIRST).is_some());
        cluster.converge(FIRST);
        assert_eq!(cluster.get("before").as_deref(), Some("1"));
        assert_eq!(cluster.get("after").as_deref(), Some("1"));
        assert!(!was_done || cluster.get("k0").is_some(), "the log protects it");
    }
}

#[test]
fn stop_request_is_reported() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    let inbox = cluster.process(1).unwrap().router.inbox();
    inbox.try_send(crate::router::Inbound::Store(crate::message::StoreMsg::Stop)).unwrap();
    cluster.settle();
    assert!(cluster.process(1).unwrap().raft.is_stopping());
    let header = Header { region: FIRST, ..cluster.header(1, FIRST) };
    assert!(
        cluster.ask(1, header, Command::Read).is_some(),
        "requests are served until the store has stopped"
    );
}

#[test]
fn peer_status_is_returned_only_for_existing_peers() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("k", "1");
    cluster.converge(FIRST);
    let ask = |cluster: &mut Cluster, store: u64, region: RegionId| {
        let (reply, mut looked) = Reply::new();
        cluster.process(store).expect("the store runs").router.peer_status(region, reply);
        cluster.settle();
        let PeerStatusResult(look) = looked.try_take().expect("a response");
        look
    };
    let leader = ask(&mut cluster, 1, FIRST).expect("the peer exists");
    assert_eq!((leader.peer, leader.leader), (peer(1), Some(peer(1))));
    assert_eq!((leader.raft.applied, leader.last_term), (leader.raft.last_index, leader.raft.term));
    assert_eq!(leader.raft.followers.len(), 2);
    let follower = ask(&mut cluster, 2, FIRST).expect("the peer exists");
    assert_eq!((follower.peer, follower.leader), (peer(2), Some(peer(1))));
    assert_eq!(
        (follower.raft.applied, &follower.raft.followers[..]),
        (leader.raft.applied, &[][..])
    );
    assert!(ask(&mut cluster, 2, RegionId::new(99)).is_none());
}
