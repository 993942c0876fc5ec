//! The single functions of lesson 3B. The clusters in `tests/course` do not reach all their cases.

use engine::{Engine as _, MAX_KEY_BYTES, WriteBatch};
use proto::eraftpb::ConfChangeType::{AddNode, RemoveNode};
use proto::eraftpb::{EntryType, Message, MessageType};
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::raft_serverpb::{RaftApplyState, RaftMessage};
use proto::{PeerId, RegionId, StoreId};

use super::apply::{Fixture, REGION, split_at};
use super::checks::rejected;
use super::cluster::{Cluster, FIRST, batch, log_read, peer, put, quiet};
use super::hibernate::{hibernated, hibernating};
use super::late_syncs::{add_during_the_deletion_of_a_log, split_during_the_write_of_a_vote};
use super::net::{from_store, kind};
use super::splits::keeps_vote_and_vote_guard;
use super::stale::{message, region};
use crate::apply::{Applier, ApplyContext, encode_read};
use crate::error::RegionError;
use crate::message::{Admin, AdminResponse, Command, CommandResponse, Completion, Effect};
use crate::peer::stale::{Verdict, check_message, check_tombstone, is_newer_removal};
use crate::{Header, keys, state};

fn with_region(region: Region) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.region = region;
    fixture.register();
    fixture
}

/// A change of the region is rejected if another one is before it in the log. A write survives a change of the peers.
#[test]
fn an_earlier_entry_makes_a_change_stale() {
    let mut fixture = Fixture::new();
    let entries = vec![
        fixture.change(AddNode, peer(3)),
        fixture.change(RemoveNode, peer(2)),
        fixture.admin(&split_at("m")),
        fixture.write(&[("a", "1")]),
    ];
    let responses = fixture.apply(entries);
    for response in &responses[1..3] {
        assert!(matches!(response, Some(Err(RegionError::EpochNotMatch { .. }))), "{response:?}");
    }
    assert_eq!(fixture.get("a"), Some("1".into()));
}

/// Each key that the engine accepts can be a split key.
#[test]
fn the_longest_key_is_a_split_key() {
    let mut fixture = Fixture::new();
    let entry = fixture.admin(&split_at(&"k".repeat(MAX_KEY_BYTES)));
    fixture.apply_one(entry).unwrap();
}

/// A split does not overwrite a region that the store has. It stops the store, so the client gets no result.
#[test]
fn a_split_into_an_existing_region_is_an_error() {
    let mut fixture = Fixture::new();
    let mut batch = WriteBatch::new();
    state::put_region(&mut batch, &Region::new(RegionId::new(2), "x", ""));
    fixture.kv.write(&batch, engine::Durability::Synced).unwrap();
    let entry = fixture.admin(&split_at("m"));
    let response = fixture.apply(vec![entry]).remove(0);
    assert!(response.is_none(), "{response:?}");
    let report = fixture.completions.try_take();
    assert!(matches!(report, Some(Completion::Failed(_))), "{report:?}");
}

/// A candidate is stale only if its epoch is older. With the same epoch, the receiver may be the one that lags.
#[test]
fn an_unknown_candidate_of_the_same_epoch_is_not_stale() {
    let known = region(4, &[1, 3]);
    assert_eq!(check_message(&message(2, peer(1), 4), &known, peer(1), true), Verdict::Fresh);
}

/// A peer that a message creates votes at once. After a restart it waits first, because a leader may rely on it.
#[test]
fn a_created_peer_waits_only_if_it_has_a_history() {
    let mut cluster = Cluster::new(3, &[1, 2], quiet());
    cluster.isolate(3);
    let ask = |cluster: &mut Cluster, from, term| {
        let msg_type = MessageType::MsgRequestVote.into();
        let request =
            Message { msg_type, from, to: 3, term, index: 9, log_term: 5, ..Message::default() };
        cluster.deliver(RaftMessage { message: Some(request), ..message(from, peer(3), 2) });
        cluster.settle();
        cluster.status(3, FIRST).expect("the request creates the peer").vote
    };
    assert_eq!(ask(&mut cluster, 1, 6), Some(1), "the new peer votes");
    cluster.restart(3, 0);
    assert_eq!(ask(&mut cluster, 2, 7), Some(1), "the peer keeps its vote, and waits");
    cluster.tick(10);
    assert_eq!(ask(&mut cluster, 2, 7), Some(2), "an election timeout has passed");
}

/// An invalid split is rejected, and changes nothing.
#[test]
fn invalid_split_is_rejected_deterministically() {
    let rejected = |admin: Admin| {
        let mut fixture = Fixture::new();
        fixture.region.end_key = "m".into();
        fixture.register();
        let entry = fixture.admin(&admin);
        let error = fixture.apply_one(entry).unwrap_err();
        assert_eq!(fixture.reports().iter().flat_map(|report| &report.effects).count(), 0);
        let left = state::region_state(&*fixture.kv, REGION).unwrap().unwrap();
        assert_eq!(state::region_of(&left).epoch().version, 1);
        error
    };
    let split = |key: &str, new_region: u64, new_peers: &[u64]| Admin::Split {
        key: key.to_owned().into(),
        new_region: RegionId::new(new_region),
        new_peers: new_peers.iter().copied().map(PeerId::new).collect(),
    };
    for key in ["", "m", "z"] {
        let error = rejected(split(key, 2, &[21, 22]));
        assert!(matches!(error, RegionError::KeyNotInRegion { .. }), "{key:?}: {error}");
    }
    let long = "k".repeat(MAX_KEY_BYTES + 1);
    for admin in [
        split("c", 0, &[21, 22]),
        split("c", 1, &[21, 22]),
        split("c", 2, &[21]),
        split("c", 2, &[21, 22, 23]),
        split("c", 2, &[21, 21]),
        split("c", 2, &[0, 21]),
        split("c", 2, &[21, 0]),
        split(&long, 2, &[21, 22]),
    ] {
        let error = rejected(admin);
        assert!(matches!(error, RegionError::Rejected(_)), "{error}");
    }
}

/// A peer is not added twice, and neither an unknown peer nor the last one is removed.
#[test]
fn invalid_conf_change_is_rejected_deterministically() {
    let other = |id, store| Peer::new(PeerId::new(id), StoreId::new(store));
    for (change, changed) in [
        (AddNode, other(9, 1)),
        (AddNode, other(2, 9)),
        (RemoveNode, other(9, 9)),
        (RemoveNode, other(9, 2)),
        (RemoveNode, other(2, 9)),
        (AddNode, other(0, 9)),
        (AddNode, other(9, 0)),
    ] {
        let mut fixture = Fixture::new();
        let entry = fixture.change(change, changed);
        let error = fixture.apply_one(entry).unwrap_err();
        assert!(matches!(error, RegionError::Rejected(_)), "{change:?} {changed:?}: {error}");
    }
    let mut fixture = Fixture::new();
    fixture.region.peers.truncate(1);
    fixture.register();
    let entry = fixture.change(RemoveNode, peer(1));
    assert!(
        matches!(fixture.apply_one(entry), Err(RegionError::Rejected(_))),
        "the last peer cannot be removed"
    );
}

/// A peer that applies its own removal leaves only a synced tombstone, and applies nothing more.
#[test]
fn an_entry_that_removes_the_peer_leaves_a_tombstone_and_no_data() {
    let mut fixture = with_region(Region::new(REGION, "a", "m").with_peers([1, 2].map(peer)));
    fixture.kv.write(&batch(&[("0", "1"), ("m", "1")]), engine::Durability::Synced).unwrap();
    let entries = vec![
        fixture.write(&[("a", "1")]),
        fixture.change(RemoveNode, peer(1)),
        fixture.write(&[("b", "2")]),
    ];
    let responses = fixture.apply(entries);
    assert!(matches!(responses[1], Some(Ok(CommandResponse::Admin(AdminResponse::ChangePeer(_))))));
    assert!(
        matches!(responses[2], Some(Err(RegionError::StaleCommand))),
        "a destroyed peer must apply nothing"
    );
    let record = state::region_state(&*fixture.kv, REGION).unwrap().unwrap();
    let tombstone = state::region_of(&record);
    assert!(state::is_tombstone(&record));
    assert_eq!(tombstone.epoch().conf_ver, 2);
    assert_eq!(
        tombstone.peer_on_store(StoreId::new(1)),
        Some(&peer(1)),
        "the tombstone names the peer"
    );
    assert_eq!((fixture.get("a"), fixture.get("b")), (None, None));
    assert!(fixture.get("0").and(fixture.get("m")).is_some(), "other regions keep their data");
    assert_eq!(tombstone.peers, [peer(2), peer(1)], "the tombstone knows the remaining members");
    assert_eq!(state::apply_state(&*fixture.kv, REGION).unwrap(), None);
    let effects: Vec<_> = fixture.reports().into_iter().flat_map(|report| report.effects).collect();
    assert!(matches!(effects[..], [Effect::PeersChanged { .. }, Effect::Destroyed]));
    assert_eq!(fixture.kv.pending_batches(), 0, "the tombstone is synced, and all before it");
}

/// The leader rejects a change of the region from a client that has missed a change of the peers, but not a write.
#[test]
fn a_change_of_the_region_needs_the_whole_epoch() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    let old = cluster.header(1, FIRST);
    cluster.change(FIRST, RemoveNode, peer(3));
    let split = Admin::Split {
        key: "m".into(),
        new_region: RegionId::new(2),
        new_peers: vec![PeerId::new(21), PeerId::new(22), PeerId::new(23)],
    };
    for admin in [
        split,
        Admin::ChangePeer { change: RemoveNode, peer: peer(2) },
        Admin::TransferLeader { to: peer(2) },
    ] {
        let error = rejected(cluster.ask(1, old, Command::Admin(admin)));
        assert!(matches!(error, RegionError::EpochNotMatch { .. }), "{error}");
    }
    assert!(cluster.ask(1, old, put("a", "1")).unwrap().is_ok(), "a write ignores conf_ver");
}

/// Only the vote request of a peer that is no longer a member is stale.
#[test]
fn six_cases_of_stale_messages() {
    // The members were 1, 2 and 3 at `conf_ver` 3. Each case has the region that the receiver knows, the
    // message, and the decision.
    let living = |case: &str, message: &RaftMessage, known: &Region, own: u64, wants_vote| {
        (case.to_owned(), check_message(message, known, peer(own), wants_vote))
    };
    let buried = |case: &str, message: &RaftMessage, known: &Region, wants_vote| {
        (case.to_owned(), check_tombstone(message, known, wants_vote))
    };
    let removed_2 = region(4, &[1, 3]);
    let removed_3 = region(4, &[1, 2, 3]);
    let removed_2_and_3 = region(6, &[1, 4, 3]);
    let others_came = region(6, &[1, 2, 3, 4, 5, 6]);
    let seen = [
        living("a: 2 responds to 1", &message(2, peer(1), 3), &removed_2, 1, false),
        living("b: 2 asks 1", &message(2, peer(1), 3), &removed_2, 1, true),
        living("b: 2 asks 3", &message(2, peer(3), 3), &removed_2, 3, true),
        buried("c: 2 asks 3, which is gone", &message(2, peer(3), 3), &removed_3, true),
        buried("d: 2 asks 3, both are gone", &message(2, peer(3), 3), &removed_2_and_3, true),
        living("e: 2 asks 1, still a member", &message(2, peer(1), 3), &others_came, 1, true),
        buried(
            "f: 2 asks 3, which saw it as a member",
            &message(2, peer(3), 3),
            &others_came,
            true,
        ),
    ];
    let expected = [
        ("a: 2 responds to 1", Verdict::Fresh),
        ("b: 2 asks 1", Verdict::StaleSender),
        ("b: 2 asks 3", Verdict::StaleSender),
        ("c: 2 asks 3, which is gone", Verdict::Ignore),
        ("d: 2 asks 3, both are gone", Verdict::StaleSender),
        ("e: 2 asks 1, still a member", Verdict::Fresh),
        ("f: 2 asks 3, which saw it as a member", Verdict::Ignore),
    ];
    for ((case, verdict), (expected_case, expected)) in seen.iter().zip(expected) {
        assert_eq!(case, expected_case);
        assert_eq!(*verdict, expected, "{case}");
    }
}

/// The id of the receiver and the epoch together decide which of two peers on a store is the newer one.
#[test]
fn higher_peer_id_is_the_newer_peer() {
    let known = region(4, &[1, 2, 3]);
    let on_3 = |id| Peer { id, store_id: 3 };
    for (to, conf_ver, verdict) in [
        (on_3(3), 4, Verdict::Fresh),
        (on_3(3), 2, Verdict::Fresh),
        (on_3(2), 4, Verdict::ForRemovedPeer),
        (on_3(33), 6, Verdict::OwnIsRemoved),
        (on_3(33), 4, Verdict::Ignore),
    ] {
        let message = message(1, to, conf_ver);
        assert_eq!(
            check_message(&message, &known, peer(3), false),
            verdict,
            "{to:?} at {conf_ver}"
        );
    }
    let tombstone = region(6, &[1, 2, 3]);
    for (to, conf_ver, verdict) in [
        (on_3(3), 5, Verdict::Ignore),
        (on_3(3), 6, Verdict::Ignore),
        (on_3(3), 7, Verdict::Fresh),
        (on_3(2), 6, Verdict::Ignore),
        (on_3(33), 6, Verdict::Fresh),
        (on_3(33), 7, Verdict::Fresh),
        (on_3(33), 5, Verdict::Ignore),
    ] {
        let message = message(1, to, conf_ver);
        assert_eq!(check_tombstone(&message, &tombstone, false), verdict, "{to:?} {conf_ver}");
    }
    let told = |to, conf_ver| is_newer_removal(&message(1, to, conf_ver), &known, peer(3));
    assert_eq!(
        [told(peer(3), 5), told(peer(3), 4), told(peer(2), 5), told(on_3(33), 5)],
        [true, false, false, false]
    );
}

/// An old message does not create a removed peer again, even after a restart. A message for a newer peer creates that.
#[test]
fn tombstone_is_permanent() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.change(FIRST, RemoveNode, peer(3));
    cluster.tick_until("the peer is destroyed", |cluster| cluster.has_tombstone(3, FIRST));
    let vote = |conf_ver| {
        let mut call = message(2, peer(3), conf_ver);
        call.message = Some(Message {
            msg_type: MessageType::MsgRequestVote.into(),
            from: 2,
            to: 3,
            term: 99,
            index: 99,
            log_term: 98,
            ..Message::default()
        });
        call
    };
    for restarts in 0..2 {
        for conf_ver in [0, 1, 2] {
            cluster.deliver(vote(conf_ver));
            cluster.settle();
            assert_eq!(cluster.process(3).unwrap().raft.peers(), 0, "at {conf_ver}, {restarts}");
        }
        cluster.restart(3, restarts);
    }
    // A newer peer of the region on this store is accepted.
    let next = Peer { id: 33, store_id: 3 };
    cluster.change(FIRST, AddNode, next);
    cluster.converge(FIRST);
    assert_eq!(cluster.status(3, FIRST).unwrap().id, 33);
}

/// If the peer of the right part was removed before the split is applied, the split creates no peer and clears its data.
#[test]
fn split_does_not_recreate_tombstoned_peer() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "1");
    cluster.put("x", "1");
    cluster.at(3).is_apply_paused = true;
    cluster.split(FIRST, "m", 2);
    let second = RegionId::new(2);
    cluster.wait_for_leader(second);
    cluster.change(second, RemoveNode, Peer { id: 23, store_id: 3 });
    // A tombstone reaches store 3 before the split, for a peer that a message had created.
    let mut batch = engine::WriteBatch::new();
    let leader = cluster.leader(second).unwrap();
    let gone = state::tombstone_region(
        &cluster.region(leader, second),
        Peer { id: 23, store_id: 3 },
        RegionEpoch { conf_ver: 2, version: 2 },
    );
    state::put_tombstone(&mut batch, &gone);
    cluster.machines[&3].kv.engine.write(&batch, engine::Durability::Synced).unwrap();
    cluster.at(3).is_apply_paused = false;
    cluster.tick(20);
    assert!(cluster.status(3, second).is_none());
    assert!(cluster.has_tombstone(3, second), "the tombstone stays");
    assert_eq!(state::apply_state(&*cluster.at(3).kv.engine, second).unwrap(), None);
    assert_eq!(
        cluster.data(3, &Region::new(second, "m", "")).len(),
        0,
        "no peer of this store owns it"
    );
    cluster.converge(FIRST);
}

/// The right part inherits the vote of the peer that a message has created, and waits before it votes again.
#[test]
fn peer_created_before_split_keeps_vote_and_vote_guard() {
    keeps_vote_and_vote_guard(false);
}

/// The right part also inherits a vote that is only on disk.
#[test]
fn peer_created_before_split_keeps_vote_guard_after_restart() {
    keeps_vote_and_vote_guard(true);
}

/// The right part also inherits a vote that is not on disk yet.
#[test]
fn peer_created_before_split_keeps_a_vote_in_memory() {
    split_during_the_write_of_a_vote();
}

/// No peer is created until the log of its predecessor is deleted on disk, because it would load that log.
#[test]
fn a_new_peer_waits_until_the_old_log_is_deleted() {
    add_during_the_deletion_of_a_log();
}

/// Both the leader and the applier check the version of a read or a write, and the whole epoch of other commands.
#[test]
fn the_epoch_is_checked_before_and_after_the_log() {
    let mut cluster = Cluster::new(2, &[1, 2], quiet());
    cluster.elect_first(1);
    let leader = cluster.process(1).unwrap().raft.peers.get(FIRST).unwrap();
    let known = [leader.region().clone()];
    let is_outdated =
        |error| matches!(error, RegionError::EpochNotMatch { regions } if regions == known);
    for (conf_ver, version) in [(0, 1), (2, 1), (1, 0), (1, 2)] {
        let epoch = RegionEpoch { conf_ver, version };
        let header = Header { epoch, ..cluster.header(1, FIRST) };
        let mut fixture = Fixture::new();
        fixture.region.region_epoch = Some(epoch);
        let read = encode_read(version, &["a".into()]);
        let add = Admin::ChangePeer { change: AddNode, peer: peer(3) };
        for (command, entry) in [
            (put("a", "1"), fixture.write(&[("a", "1")])),
            (log_read("a"), fixture.entry(EntryType::EntryNormal, read)),
            (Command::Admin(add), fixture.change(AddNode, peer(3))),
            (Command::Admin(split_at("m")), fixture.admin(&split_at("m"))),
            (Command::Admin(Admin::ComputeHash), fixture.admin(&Admin::ComputeHash)),
        ] {
            let expected = version != 1 || matches!(command, Command::Admin(_));
            let before = leader.admit(&header, &command).is_err_and(is_outdated);
            assert_eq!(before, expected, "whether the leader rejects {command:?} in {epoch:?}");
            let after = fixture.apply_one(entry).is_err_and(is_outdated);
            assert_eq!(after, expected, "whether the applier rejects {command:?} in {epoch:?}");
        }
    }
}

/// The region after a change of its peers is synced, and goes to both the client and the raft thread.
#[test]
fn a_change_of_the_peers_is_synced_and_reported() {
    for (change, id, after) in
        [(AddNode, 3, region(2, &[1, 2, 3])), (RemoveNode, 2, region(2, &[1]))]
    {
        let mut fixture = Fixture::new();
        let entry = fixture.change(change, peer(id));
        let response = fixture.apply_one(entry).unwrap();
        assert!(
            matches!(response, CommandResponse::Admin(AdminResponse::ChangePeer(it)) if it == after)
        );
        let effects = fixture.reports().remove(0).effects;
        let [Effect::PeersChanged { region, peer, index, .. }] = &effects[..] else {
            panic!("{effects:?}")
        };
        assert_eq!((region, peer.id, *index), (&after, id, 6));
        assert_eq!(state::live_regions(&fixture.kv.crash(0)).unwrap(), [after], "after a crash");
    }
}

/// Of a voter and a learner, the voter cannot be removed, but the learner can be removed or promoted.
#[test]
fn a_learner_does_not_count_as_a_voter() {
    let region = Region { learners: vec![1], ..region(1, &[1, 2]) };
    for (change, id, is_valid) in
        [(RemoveNode, 2, false), (RemoveNode, 1, true), (AddNode, 1, true)]
    {
        let mut fixture = with_region(region.clone());
        let entry = fixture.change(change, peer(id));
        assert_eq!(fixture.apply_one(entry).is_ok(), is_valid, "{change:?} of peer {id}");
        let is_here = !state::live_regions(&*fixture.kv).unwrap().is_empty();
        assert_eq!(is_here, (change, id) != (RemoveNode, 1), "only its removal destroys a peer");
    }
}

fn split_with(new_peers: [u64; 3]) -> Admin {
    let new_peers = new_peers.map(PeerId::new).to_vec();
    Admin::Split { key: "m".into(), new_region: RegionId::new(2), new_peers }
}

/// Both parts are synced with the next version, and the new peers have the stores and the roles of the old ones.
#[test]
fn a_split_saves_and_returns_both_parts() {
    let mut old = Region { learners: vec![2], ..region(4, &[3, 1, 2]) };
    old.start_key = "c".into();
    old.end_key = "t".into();
    let region_epoch = Some(old.epoch().after_split());
    let left = Region { end_key: "m".into(), region_epoch, ..old.clone() };
    let peers = [(22, 3), (23, 1), (21, 2)].map(|(id, store_id)| Peer { id, store_id });
    let right = Region::new(RegionId::new(2), "m", "t").with_peers(peers);
    let parts = [left, Region { learners: vec![21], region_epoch, ..right }];
    let mut fixture = with_region(old);
    let entry = fixture.admin(&split_with([22, 23, 21]));
    let response = fixture.apply_one(entry).unwrap();
    assert_eq!(state::live_regions(&fixture.kv.crash(0)).unwrap(), parts, "after a crash");
    assert!(matches!(response, CommandResponse::Admin(AdminResponse::Split(it)) if it == parts));
}

/// The right part begins with `right_apply_state`, also if there is no `kv` in which to look for a tombstone.
#[test]
fn the_right_part_has_its_own_apply_state() {
    let mut fixture = Fixture::new();
    let initial = RaftApplyState { range_deleted_at: 7, ..state::initial_apply_state() };
    let later = RaftApplyState { applied_index: 8, ..initial.clone() };
    let mut applier = Applier::new(peer(1), fixture.region.clone(), later, 6);
    let mut entry = fixture.admin(&split_at("m"));
    entry.index = 9;
    let mut context = ApplyContext::default();
    applier.apply(&entry, None, &mut context).unwrap();
    fixture.kv.write(&context.batch, engine::Durability::Synced).unwrap();
    assert_eq!(state::apply_state(&*fixture.kv, RegionId::new(2)).unwrap(), Some(initial));
}

/// A split is rejected if any two new peers have the same id, or if none of them is on this store.
#[test]
fn a_split_needs_distinct_peers_and_one_on_this_store() {
    for (stores, ids) in [([1, 2, 3], [21, 22, 21]), ([2, 3, 4], [22, 23, 24])] {
        let mut fixture = with_region(region(1, &stores));
        let entry = fixture.admin(&split_with(ids));
        assert!(fixture.apply_one(entry).is_err(), "peers {ids:?} on stores {stores:?}");
    }
}

/// Only `conf_ver` and the ids of the members show that a peer was removed, and a stale candidate is noticed first.
#[test]
fn a_removal_shows_in_conf_ver_and_the_members() {
    let mut known = region(4, &[1, 2, 3]);
    known.peers[1].id = 12;
    let on_3 = |id| Peer { id, store_id: 3 };
    for (from, to, conf_ver, version, living, buried) in [
        (2, 3, 3, 1, Verdict::StaleSender, Verdict::StaleSender),
        (2, 1, 3, 1, Verdict::StaleSender, Verdict::StaleSender),
        (2, 33, 3, 1, Verdict::StaleSender, Verdict::StaleSender),
        (2, 3, 4, 0, Verdict::Fresh, Verdict::Ignore),
        (2, 3, 5, 1, Verdict::Fresh, Verdict::Fresh),
        (1, 3, 4, 2, Verdict::Fresh, Verdict::Ignore),
        (1, 33, 4, 2, Verdict::Ignore, Verdict::Fresh),
    ] {
        let mut request = message(from, on_3(to), conf_ver);
        request.region_epoch = Some(RegionEpoch { conf_ver, version });
        assert_eq!(check_message(&request, &known, peer(3), true), living, "{request:?}");
        assert_eq!(check_tombstone(&request, &known, true), buried, "{request:?}");
    }
    let verdict = check_tombstone(&message(2, peer(3), 3), &region(4, &[3]), true);
    assert_eq!(verdict, Verdict::Ignore, "the tombstone does not know the members");
    let verdict = check_tombstone(&message(2, peer(3), 4), &region(4, &[1, 2]), true);
    assert_eq!(verdict, Verdict::Fresh, "the tombstone has no peer on store 3");
}

/// Delivers a message of region 2, which begins at "m", from peer 21 to peer 23 on store 3.
fn deliver_to_right(cluster: &mut Cluster, kind: MessageType, term: u64, commit: u64) {
    let mut inner = Message { from: 21, to: 23, term, commit, ..Message::default() };
    inner.msg_type = kind.into();
    inner.index = 5;
    inner.log_term = 5;
    cluster.deliver(RaftMessage {
        region_id: 2,
        from_peer: Some(Peer { id: 21, store_id: 1 }),
        start_key: "m".into(),
        message: Some(inner),
        ..message(1, Peer { id: 23, store_id: 3 }, 1)
    });
    cluster.settle();
}

/// Only an initial message creates a peer, which records what the message has announced, in memory and on disk.
#[test]
fn a_created_peer_remembers_its_first_message() {
    let right = RegionId::new(2);
    let mut cluster = Cluster::new(3, &[], quiet());
    for kind in [MessageType::MsgAppend, MessageType::MsgHeartbeat] {
        deliver_to_right(&mut cluster, kind, 6, 5);
        assert!(cluster.status(3, right).is_none(), "this {kind:?} is not initial");
    }
    deliver_to_right(&mut cluster, MessageType::MsgHeartbeat, 6, 0);
    let created = cluster.process(3).unwrap().raft.peers.get(right).expect("a new peer");
    assert_eq!(created.known_region().start_key, "m", "`created_at` of the peer");
    let disk = &*cluster.machines[&3].raft_disk.engine;
    let owner = state::load(disk, &keys::raft_owner(right), "raft owner", right).unwrap();
    assert_eq!(owner.as_ref(), Some(created.known_region()), "the owner of the storage");
}

/// A message for keys of another region wakes that region, and only a vote request is kept until the split.
#[test]
fn a_vote_request_waits_for_the_split() {
    let right = RegionId::new(2);
    let mut cluster = hibernated(hibernating());
    cluster.net.lose(|message| message.region_id == 2);
    deliver_to_right(&mut cluster, MessageType::MsgHeartbeat, 9, 0);
    cluster.tick(1);
    assert_eq!(cluster.process(3).unwrap().raft.hibernated(), [], "the old region is woken");
    deliver_to_right(&mut cluster, MessageType::MsgRequestVote, 7, 0);
    assert!(cluster.status(3, right).is_none(), "the old region still has the keys");
    cluster.split(FIRST, "m", 2);
    let status = cluster.status(3, right).unwrap();
    assert_eq!((status.term, status.vote), (7, Some(21)), "the new peer votes at once");
}

/// The right part enters the index, and campaigns only on the store of the old leader, so that it is elected at once.
#[test]
fn the_right_part_has_one_candidate() {
    let mut cluster = Cluster::three();
    cluster.elect_first(1);
    cluster.split(FIRST, "m", 2);
    assert_eq!(cluster.leader(RegionId::new(2)), Some(1));
    assert_eq!(cluster.process(1).unwrap().raft.regions().len(), 2);
    let mut sent = cluster.net.sent();
    sent.retain(|it| it.region_id == 2 && kind(it) == Some(MessageType::MsgRequestPreVote));
    assert!(sent.iter().all(|it| from_store(it) == 1), "{sent:?}");
}
