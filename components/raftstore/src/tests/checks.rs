//! The checks of commands, and the errors that clients get.

use engine::{Cf, MAX_KEY_BYTES, WriteBatch};
use proto::eraftpb::ConfChangeType::{AddNode, RemoveNode};
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::{PeerId, RegionId, StoreId};
use util::mark;
use util::units::ByteSize;

use super::cluster::{Cluster, FIRST, Waiter, batch, found, log_read, peer, put, quiet};
use crate::config::Config;
use crate::error::RegionError;
use crate::message::{Admin, AdminResponse, Command, CommandResponse, Header};

fn write(key: &str) -> Command {
    put(key, "1")
}

pub(crate) fn rejected(response: Option<Result<CommandResponse, RegionError>>) -> RegionError {
    response.expect("it is rejected immediately").expect_err("it is rejected")
}

#[test]
fn header_is_checked_before_proposing() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    let last = cluster.status(1, FIRST).unwrap().last_index;
    let good = cluster.header(1, FIRST);
    let epoch = |conf_ver, version| RegionEpoch { conf_ver, version };
    let on = |id, store| Some(Peer::new(PeerId::new(id), StoreId::new(store)));
    let cases: Vec<(&str, Header, &str)> = vec![
        ("another store", Header { peer: on(1, 2), ..good }, "the request is for store 2"),
        ("another peer", Header { peer: on(9, 1), ..good }, "region 1 is not on this store"),
        ("no such region", Header { region: RegionId::new(9), ..good }, "region 9 is not on this"),
        ("an old range", Header { epoch: epoch(1, 0), ..good }, "the region has changed"),
        ("a future range", Header { epoch: epoch(1, 2), ..good }, "the region has changed"),
        ("another term", Header { term: 1, ..good }, "busy: leadership has changed since"),
    ];
    mark::reset();
    for (what, header, expected) in cases {
        for command in [write("a"), Command::Read] {
            let error = rejected(cluster.ask(1, header, command)).to_string();
            assert!(error.contains(expected), "{what}: {error}");
        }
    }
    assert_eq!(mark::hits("a write that was computed in another term"), 2);
    let follower = Header { peer: on(2, 2), ..good };
    let Some(Err(RegionError::NotLeader { region: FIRST, leader })) =
        cluster.ask(2, follower, write("a"))
    else {
        panic!("expected NotLeader from a follower")
    };
    assert_eq!(leader, on(1, 1), "the error names the leader");
    assert_eq!(cluster.status(1, FIRST).unwrap().last_index, last, "nothing was proposed");
    let any_leader = Header { peer: None, epoch: epoch(99, 1), ..good };
    assert!(
        cluster.ask(1, any_leader, write("a")).unwrap().is_ok(),
        "members do not matter to keys"
    );
    let term = cluster.status(1, FIRST).unwrap().term;
    assert!(cluster.ask(1, Header { term, ..good }, write("a")).unwrap().is_ok());
}

#[test]
fn epoch_not_match_lists_region_and_neighbours() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    let old = cluster.header(1, FIRST);
    cluster.split(FIRST, "t", 2);
    cluster.split(FIRST, "f", 3);
    cluster.wait_for_leader(RegionId::new(3));
    cluster.lead(RegionId::new(3), 1);
    let RegionError::EpochNotMatch { regions } = rejected(cluster.ask(1, old, write("a"))) else {
        panic!("expected EpochNotMatch")
    };
    let ids: Vec<u64> = regions.iter().map(|region| region.id).collect();
    assert_eq!(ids, [1, 3], "the region and its neighbours: not the last region of the store");
    let middle = Header { region: RegionId::new(3), peer: None, ..old };
    let RegionError::EpochNotMatch { regions } = rejected(cluster.ask(1, middle, write("g")))
    else {
        panic!("unexpected kind of rejection")
    };
    let ids: Vec<u64> = regions.iter().map(|region| region.id).collect();
    assert_eq!(ids, [3, 2, 1]);
}

#[test]
fn a_write_that_a_split_overtakes_is_rejected_when_it_is_applied() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    let header = cluster.header(1, FIRST);
    let split = Admin::Split {
        key: "m".into(),
        new_region: RegionId::new(2),
        new_peers: vec![PeerId::new(21), PeerId::new(22), PeerId::new(23)],
    };
    // The log contains both entries before either is applied.
    let mut first = cluster.send(1, header, Command::Admin(split));
    let mut second = cluster.send(1, header, write("x"));
    cluster.settle();
    let done = first.try_take().unwrap().0.unwrap();
    assert!(
        matches!(done, CommandResponse::Admin(AdminResponse::Split(regions)) if regions.len() == 2)
    );
    let error = second.try_take().unwrap().0.unwrap_err();
    assert!(matches!(error, RegionError::EpochNotMatch { .. }), "{error}");
    cluster.tick(5);
    assert_eq!(cluster.get("x"), None, "a rejected write must have no effect");
}

#[test]
fn a_read_that_a_split_overtakes_is_rejected() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    let header = cluster.header(1, FIRST);
    // The confirmation for the read is lost, and the split is applied meanwhile.
    cluster.net.lose(|message| {
        super::net::kind(message) == Some(proto::eraftpb::MessageType::MsgHeartbeat)
    });
    let mut read = cluster.send(1, header, Command::Read);
    let split = Admin::Split {
        key: "m".into(),
        new_region: RegionId::new(2),
        new_peers: vec![PeerId::new(21), PeerId::new(22), PeerId::new(23)],
    };
    assert!(cluster.admin(1, FIRST, split).unwrap().is_ok());
    cluster.net.heal();
    cluster.tick(3);
    let error = read.try_take().expect("a response").0.unwrap_err();
    assert!(matches!(error, RegionError::EpochNotMatch { .. }), "{error}");
}

#[test]
fn key_not_in_region_names_the_key() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.split(FIRST, "m", 2);
    let header = cluster.header(1, FIRST);
    let mut deletes = batch(&[("a", "1")]);
    deletes.delete(Cf::Write, "z");
    for (key, command) in [
        ("m", Command::Write(batch(&[("a", "1"), ("m", "1")]))),
        ("z", Command::Write(deletes)),
        ("x", Command::LogRead { keys: vec!["a".into(), "x".into()] }),
    ] {
        let error = rejected(cluster.ask(1, header, command));
        let RegionError::KeyNotInRegion { key: named, region: FIRST, start, end } = error else {
            panic!("{error}")
        };
        assert_eq!((&named[..], &start[..], &end[..]), (key.as_bytes(), &b""[..], &b"m"[..]));
    }
    assert_eq!(cluster.get("a"), None, "all or nothing");
}

#[test]
fn invalid_commands_are_rejected() {
    let mut cluster =
        Cluster::new(3, &[1, 2, 3], Config { entry_size_max: ByteSize::kib(1), ..quiet() });
    cluster.lead(FIRST, 1);
    let first = cluster.status(1, FIRST).unwrap().first_index;
    let long = "k".repeat(MAX_KEY_BYTES + 1);
    let stranger = Peer::new(PeerId::new(9), StoreId::new(9));
    let change = |change, peer| Command::Admin(Admin::ChangePeer { change, peer });
    let cut = |index, term| Command::Admin(Admin::CompactLog { index, term });
    let applied = cluster.status(1, FIRST).unwrap().applied;
    let mut range = batch(&[("a", "1")]);
    let mut own_record = batch(&[("a", "1")]);
    range.delete_range(Cf::Local, "a", "b");
    own_record.put(Cf::Local, "a", "1");
    for (what, command) in [
        ("nothing to do", Command::Write(WriteBatch::new())),
        ("too large", put("a", &"v".repeat(1100))),
        ("a range of records of the store", Command::Write(range)),
        ("a record of the store", Command::Write(own_record)),
        ("a key too long", log_read(&long)),
        (
            "a transferee that is not a member",
            Command::Admin(Admin::TransferLeader { to: stranger }),
        ),
        ("a second peer on a store", change(AddNode, Peer::new(PeerId::new(9), StoreId::new(2)))),
        (
            "a peer id that is on another store",
            change(AddNode, Peer::new(PeerId::new(2), StoreId::new(9))),
        ),
        ("a peer to remove that does not exist", change(RemoveNode, stranger)),
        ("a log compaction with a wrong term", cut(applied, 99)),
        ("a compaction of unapplied entries", cut(applied + 9, 6)),
        ("a compaction of compacted entries", cut(first - 3, 5)),
    ] {
        let header = cluster.header(1, FIRST);
        let error = rejected(cluster.ask(1, header, command));
        assert!(matches!(error, RegionError::Rejected(_)), "{what}: {error}");
    }
    for key in ["", &long] {
        let admin = Admin::Split {
            key: key.to_owned().into(),
            new_region: RegionId::new(2),
            new_peers: vec![PeerId::new(21), PeerId::new(22), PeerId::new(23)],
        };
        let error = rejected(cluster.admin(1, FIRST, admin));
        assert!(matches!(error, RegionError::KeyNotInRegion { .. } | RegionError::Rejected(_)));
    }
    let alone = &mut Cluster::new(1, &[1], quiet());
    alone.lead(FIRST, 1);
    let header = alone.header(1, FIRST);
    let error = rejected(alone.ask(1, header, change(RemoveNode, peer(1))));
    assert!(matches!(error, RegionError::Rejected(_)), "the last peer cannot be removed: {error}");
}

#[test]
fn a_full_inbox_rejects_commands_as_busy_and_drops_messages() {
    let mut cluster = Cluster::new(3, &[1, 2, 3], Config { inbox_size: 16, ..quiet() });
    cluster.lead(FIRST, 1);
    let header = cluster.header(1, FIRST);
    let mut waiters: Vec<_> = (0..20).map(|_| cluster.send(1, header, write("a"))).collect();
    assert_eq!(cluster.process(1).unwrap().router.waiting(), 16);
    let busy = waiters.iter_mut().filter_map(Waiter::try_take);
    let busy: Vec<_> = busy.map(|response| response.0.unwrap_err()).collect();
    assert_eq!(busy.len(), 4);
    assert!(busy.iter().all(|error| matches!(error, RegionError::Busy(_))), "{busy:?}");
    cluster.process(1).unwrap().router.unreachable(FIRST, PeerId::new(2));
    assert_eq!(cluster.process(1).unwrap().router.waiting(), 16, "dropped");
    cluster.settle();
    let done = waiters.iter_mut().filter_map(Waiter::try_take).count();
    assert_eq!(done, 16, "the others are done");
}

/// If Raft does not accept a proposal, its client learns the reason.
#[test]
fn uncommitted_size_limit_returns_busy() {
    let config = Config {
        entry_size_max: ByteSize::kib(1),
        proposing_size_max: ByteSize::kib(1),
        applying_size_max: ByteSize::kib(1),
        ..quiet()
    };
    let mut cluster = Cluster::new(3, &[1, 2, 3], config);
    cluster.elect_first(1);
    cluster.isolate(1);
    let header = cluster.header(1, FIRST);
    let large = put("a", &"v".repeat(600));
    let mut first = cluster.send(1, header, large.clone());
    let error = rejected(cluster.ask(1, header, large));
    assert!(matches!(error, RegionError::Busy(_)), "{error}");
    cluster.net.heal();
    cluster.tick(3);
    assert!(first.try_take().unwrap().0.is_ok());
}

#[test]
fn a_read_through_the_log_sees_all_earlier_writes() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    let header = cluster.header(1, FIRST);
    drop(cluster.send(1, header, put("a", "2")));
    let response = cluster.ask(1, header, log_read("a"));
    assert_eq!(found(response.unwrap(), "a").as_deref(), Some("2"));
    let region = cluster.region(2, FIRST);
    assert_eq!(region, Region { peers: region.peers.clone(), ..cluster.region(1, FIRST) });
}

#[test]
fn region_heartbeat_is_sent_on_election_change_and_tick() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.scheduler.heartbeats();
    cluster.tick(10);
    let seen = cluster.scheduler.heartbeats();
    let [heartbeat] = &seen[..] else { panic!("expected one heartbeat per second: {seen:?}") };
    assert_eq!((heartbeat.leader, heartbeat.region.id), (peer(1), 1));
    assert_eq!(heartbeat.pending_peers, []);
    cluster.split(FIRST, "m", 2);
    let seen = cluster.scheduler.heartbeats();
    for id in [1, 2] {
        assert!(seen.iter().any(|heartbeat| heartbeat.region.id == id), "region {id}: {seen:?}");
    }
}
