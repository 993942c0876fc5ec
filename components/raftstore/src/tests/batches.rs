//! Writes that arrive in the same iteration share an entry, and each client gets its own response.

use proto::eraftpb::{Message, MessageType};
use proto::raft_serverpb::RaftMessage;
use proto::{PeerId, RegionId};
use util::mark;
use util::units::ByteSize;

use super::cluster::{Cluster, FIRST, Waiter, found, log_read, peer, put, quiet};
use crate::config::Config;
use crate::error::RegionError;
use crate::message::{Admin, Command, CommandResponse, Header};

fn three(config: Config) -> (Cluster, Header) {
    let mut cluster = Cluster::new(3, &[1, 2, 3], config);
    cluster.lead(FIRST, 1);
    let header = cluster.header(1, FIRST);
    (cluster, header)
}

fn write(key: &str) -> Command {
    put(key, key)
}

fn respond(waiter: &mut Waiter) -> Result<CommandResponse, RegionError> {
    waiter.try_take().expect("a response").0
}

/// Returns the number of entries that the leader's log gets during an action.
fn entries(cluster: &mut Cluster, happens: impl FnOnce(&mut Cluster)) -> u64 {
    let last = |cluster: &Cluster| cluster.status(1, FIRST).expect("the peer exists").last_index;
    let before = last(cluster);
    happens(cluster);
    cluster.settle();
    last(cluster) - before
}

#[test]
fn writes_of_one_iteration_share_an_entry() {
    let (mut cluster, header) = three(quiet());
    let mut waiters = Vec::new();
    let entries = entries(&mut cluster, |cluster| {
        waiters.extend(["a", "b", "c", "a"].map(|key| cluster.send(1, header, write(key))));
    });
    assert_eq!(entries, 1);
    for waiter in &mut waiters {
        assert!(matches!(respond(waiter), Ok(CommandResponse::Written)));
    }
    assert_eq!(cluster.get("c").as_deref(), Some("c"));
}

#[test]
fn writes_are_not_batched_across_a_split() {
    let (mut cluster, header) = three(quiet());
    let split = Admin::Split {
        key: "m".into(),
        new_region: RegionId::new(2),
        new_peers: vec![PeerId::new(21), PeerId::new(22), PeerId::new(23)],
    };
    let mut before = [write("a"), write("x")].map(|command| cluster.send(1, header, command));
    let mut admin = cluster.send(1, header, Command::Admin(split));
    let mut after = [write("b"), write("c")].map(|command| cluster.send(1, header, command));
    cluster.settle();
    assert!(respond(&mut admin).is_ok());
    for waiter in &mut before {
        assert!(respond(waiter).is_ok());
    }
    for waiter in &mut after {
        let error = respond(waiter).unwrap_err();
        assert!(matches!(error, RegionError::EpochNotMatch { .. }), "{error}");
    }
    assert_eq!(cluster.get("a").as_deref(), Some("a"));
    assert_eq!(cluster.get("b"), None, "a rejected write must have no effect");
}

#[test]
fn writes_of_different_senders_do_not_share_a_header() {
    let (mut cluster, header) = three(quiet());
    let term = cluster.status(1, FIRST).expect("the peer exists").term;
    let computed = Header { term, ..header };
    let entries = entries(&mut cluster, |cluster| {
        for header in [header, computed, computed, header] {
            drop(cluster.send(1, header, write("a")));
        }
    });
    assert_eq!(entries, 3);
}

#[test]
fn log_read_is_not_batched() {
    let (mut cluster, header) = three(quiet());
    let mut waiters = Vec::new();
    let entries = entries(&mut cluster, |cluster| {
        let commands = [write("a"), log_read("a"), put("a", "2"), write("c")];
        waiters.extend(commands.map(|command| cluster.send(1, header, command)));
    });
    assert_eq!(entries, 3);
    assert!(matches!(respond(&mut waiters[0]), Ok(CommandResponse::Written)));
    assert!(found(respond(&mut waiters[1]), "a").is_some(), "the earlier write is in the data");
    assert!(matches!(respond(&mut waiters[2]), Ok(CommandResponse::Written)));
}

#[test]
fn batched_entry_respects_size_limit() {
    let (mut cluster, header) = three(Config { entry_size_max: ByteSize::kib(1), ..quiet() });
    let value = "v".repeat(400);
    let large = put("large", &"v".repeat(2000));
    let mut waiters = Vec::new();
    let mut too_large = None;
    let entries = entries(&mut cluster, |cluster| {
        for key in ["a", "b", "c", "d", "e"] {
            waiters.push(cluster.send(1, header, put(key, &value)));
        }
        too_large = Some(cluster.send(1, header, large));
    });
    assert_eq!(entries, 3, "two, two, one; and none for what is too large by itself");
    for waiter in &mut waiters {
        assert!(respond(waiter).is_ok());
    }
    let error = respond(&mut too_large.expect("it was sent")).unwrap_err();
    assert!(matches!(error, RegionError::Rejected(_)), "{error}");
}

/// Returns a heartbeat of store 2's peer, as the leader of a term.
fn heartbeat(term: u64, header: &Header) -> RaftMessage {
    let message = Message {
        msg_type: MessageType::MsgHeartbeat.into(),
        from: 2,
        to: 1,
        term,
        ..Message::default()
    };
    RaftMessage {
        region_id: FIRST.get(),
        from_peer: Some(peer(2)),
        to_peer: Some(peer(1)),
        message: Some(message),
        region_epoch: Some(header.epoch),
        ..RaftMessage::default()
    }
}

#[test]
fn batch_is_rejected_after_term_change() {
    let (mut cluster, header) = three(quiet());
    let term = cluster.status(1, FIRST).expect("the peer exists").term;
    mark::reset();
    let mut waiters = [write("a"), write("b")].map(|command| cluster.send(1, header, command));
    let router = cluster.process(1).expect("the store runs").router.clone();
    router.raft_message(Box::new(heartbeat(term + 1, &header)));
    cluster.settle();
    for waiter in &mut waiters {
        let error = respond(waiter).unwrap_err();
        assert!(!error.is_undetermined(), "expected a definite rejection: {error}");
    }
    assert_eq!(mark::hits("a batch that was admitted in another term"), 1);
}
