//! Operators, their steps, and the controller.

use std::time::Duration;

use proto::metapb::{Peer, Region, RegionEpoch};
use proto::schedulerpb::OperatorStatus;
use proto::{PeerId, RegionId, StoreId};

use super::fixture::{Fixture, done, is_add_on, is_remove_from, is_transfer_to};
use crate::cluster::region::RegionInfo;
use crate::schedule::operator::{Kind, Operator, Priority, Step};

/// A region with peer 1 on store 1, which is the leader, and peer 2 on store 2.
fn pair() -> RegionInfo {
    let peers = vec![Peer { id: 1, store_id: 1 }, Peer { id: 2, store_id: 2 }];
    RegionInfo::new(Region { id: 1, peers: peers.clone(), ..Region::default() }, Some(peers[0]))
}

const TO_2: Step = Step::TransferLeader { from: StoreId::new(1), to: StoreId::new(2) };
const TO_1: Step = Step::TransferLeader { from: StoreId::new(2), to: StoreId::new(1) };

#[test]
fn a_step_is_complete_when_the_region_shows_it() {
    let cases = [
        (TO_2, false),
        (TO_1, true),
        (Step::AddPeer { store: StoreId::new(3), peer: PeerId::new(3) }, false),
        (Step::AddPeer { store: StoreId::new(1), peer: PeerId::new(1) }, true),
        (Step::AddPeer { store: StoreId::new(1), peer: PeerId::new(9) }, false),
        (Step::RemovePeer { store: StoreId::new(1) }, false),
        (Step::RemovePeer { store: StoreId::new(3) }, true),
    ];
    for (step, is_done) in cases {
        assert_eq!(step.is_done(&pair()), is_done, "{step}");
    }
    let mut lagging = pair();
    lagging.pending = vec![lagging.meta.peers[1]];
    assert!(!Step::AddPeer { store: StoreId::new(2), peer: PeerId::new(2) }.is_done(&lagging));
}

#[test]
fn an_operator_skips_complete_steps_and_has_a_timeout() {
    let fixture = Fixture::new(3);
    let second = Duration::from_secs(1);
    let everything = Kind::ADMIN.union(Kind::LEADER).union(Kind::REGION);
    let operator =
        |kind: Kind, steps: &[Step]| Operator::new("test", &pair(), kind, steps.to_vec());
    let mut finished = operator(
        everything,
        &[
            Step::AddPeer { store: StoreId::new(1), peer: PeerId::new(1) },
            TO_1,
            Step::RemovePeer { store: StoreId::new(3) },
        ],
    );
    assert_eq!(finished.priority, Priority::High);
    finished.start(fixture.now);
    assert_eq!(finished.check(&pair()), None);
    assert!(finished.is_done() && !finished.is_timed_out(fixture.now + Duration::from_hours(1)));

    let last = Step::RemovePeer { store: StoreId::new(2) };
    let mut moving = operator(
        everything,
        &[Step::AddPeer { store: StoreId::new(1), peer: PeerId::new(1) }, TO_1, last],
    );
    assert!(
        !moving.is_timed_out(fixture.now + Duration::from_hours(1)),
        "the timeout runs only after the start"
    );
    moving.start(fixture.now);
    assert_eq!(moving.check(&pair()), Some(last));
    assert!(!moving.is_timed_out(fixture.now + Duration::from_secs(11)));
    assert!(moving.is_timed_out(fixture.now + Duration::from_mins(10) + second));

    let mut leading = operator(Kind::LEADER, &[TO_2]);
    leading.start(fixture.now);
    assert!(!leading.is_timed_out(fixture.now + 10 * second));
    assert!(leading.is_timed_out(fixture.now + 11 * second));

    let mut full = pair();
    full.size_mib = 384;
    let mut copying = Operator::new("test", &full, Kind::REGION, vec![last]);
    copying.start(fixture.now);
    assert!(!copying.is_timed_out(fixture.now + Duration::from_mins(30)));
    assert!(copying.is_timed_out(fixture.now + Duration::from_mins(33)));
}

#[test]
fn kind_is_shown_as_its_flags() {
    assert_eq!(Kind::LEADER.union(Kind::REPLICA).to_string(), "leader,replica");
    assert_eq!(Kind::default().to_string(), "unknown");
}

#[test]
fn the_first_known_store_gets_the_leader() {
    let mut fixture = Fixture::new(3);
    for store in 1..=8 {
        fixture.set_regions(store, 1);
    }
    let region = fixture.region(1, &[1]);
    let first = |stores: &[u64]| {
        fixture.view().first_healthy(stores.iter().copied().map(StoreId::new), &region)
    };
    assert_eq!(first(&[8, 7, 3, 4, 7, 3, 1, 5, 6]), Some(StoreId::new(8)));
    assert_eq!(first(&[3, 4, 7, 3, 1, 5, 6]), Some(StoreId::new(3)));
    assert_eq!(first(&[99, 4]), Some(StoreId::new(4)), "99 is not known");
    assert_eq!(first(&[99]), None);
}

/// Two regions without an epoch. Store 1 leads them, and store 2 follows.
fn two() -> Fixture {
    let mut fixture = Fixture::new(2);
    fixture.leads(1, 2);
    fixture.leads(2, 0);
    for id in [1, 2] {
        let mut region = fixture.region(id, &[1, 2]);
        region.meta.region_epoch = None;
        fixture.put(region);
    }
    fixture
}

#[test]
fn the_status_of_an_operator_is_kept() {
    let mut fixture = two();
    for id in [1, 2] {
        let steps = vec![
            Step::RemovePeer { store: StoreId::new(2) },
            Step::AddPeer { store: StoreId::new(2), peer: PeerId::new(4) },
        ];
        let operator = Operator::new("test", &fixture.known(id), Kind::REGION, steps);
        assert!(fixture.add(operator));
    }
    let status = |fixture: &Fixture, id: u64| {
        fixture.core.controller.status(RegionId::new(id), fixture.now).unwrap().1
    };
    assert_eq!([1, 2].map(|id| status(&fixture, id)), [OperatorStatus::Running; 2]);

    // The second region completes a step, the first does not.
    let mut without = fixture.known(2);
    without.meta.peers.truncate(1);
    fixture.dispatch(&without);
    fixture.pass(Duration::from_mins(10) + Duration::from_secs(1));
    let known = fixture.known(1);
    fixture.dispatch(&known);
    assert_eq!(status(&fixture, 1), OperatorStatus::Timeout);
    let mut again = without;
    again.meta.peers.push(Peer { id: 4, store_id: 2 });
    fixture.dispatch(&again);
    assert_eq!(status(&fixture, 2), OperatorStatus::Success);
    fixture.pass(Duration::from_mins(11));
    assert!(
        fixture.core.controller.status(RegionId::new(2), fixture.now).is_none(),
        "the result is deleted"
    );
}

#[test]
fn an_operator_is_canceled_after_another_membership_change() {
    let mut fixture = two();
    let operator = |fixture: &Fixture| {
        let steps = vec![TO_2, Step::RemovePeer { store: StoreId::new(1) }];
        Operator::new("test", &fixture.known(1), Kind::REGION, steps)
    };
    assert!(fixture.add(operator(&fixture)));
    let reported = |fixture: &mut Fixture, stores: &[u64], conf_ver: u64| {
        let mut region = fixture.region(1, stores);
        region.meta.region_epoch = Some(RegionEpoch { conf_ver, version: 0 });
        region
    };
    let led_by_2 = reported(&mut fixture, &[2, 1, 2], 0);
    let command = fixture.dispatch(&led_by_2).unwrap();
    assert!(is_remove_from(&command, 1), "{command:?}");
    let changes = |fixture: &Fixture, region: &RegionInfo| {
        fixture.core.controller.get(RegionId::new(1)).map(|operator| operator.conf_changes(region))
    };
    assert_eq!(changes(&fixture, &led_by_2), Some(0));
    let removed = reported(&mut fixture, &[2, 2], 0);
    assert!(fixture.dispatch(&removed).is_none(), "the operator is complete");

    fixture.put(led_by_2);
    assert!(fixture.add(operator(&fixture)));
    let by_others = reported(&mut fixture, &[1, 1, 2], 1);
    assert!(fixture.dispatch(&by_others).is_none());
    assert!(fixture.core.controller.get(RegionId::new(1)).is_none());
    let (_, status) = fixture.core.controller.status(RegionId::new(1), fixture.now).unwrap();
    assert_eq!(status, OperatorStatus::Cancel);
}

#[test]
fn operators_are_counted_by_kind_and_urgent_ones_replace_others() {
    let mut fixture = Fixture::new(2);
    fixture.put_new(1, &[1]);
    fixture.put_new(2, &[2]);
    let operator = |fixture: &Fixture, id: u64, kind: Kind| {
        Operator::new(
            "test",
            &fixture.known(id),
            kind,
            vec![Step::AddPeer { store: StoreId::new(9), peer: PeerId::new(9) }],
        )
    };
    let counts =
        |fixture: &Fixture| [Kind::LEADER, Kind::REGION].map(|k| fixture.core.controller.count(k));
    assert_eq!(counts(&fixture), [0, 0]);
    assert!(fixture.add(operator(&fixture, 1, Kind::LEADER)));
    assert!(fixture.add(operator(&fixture, 2, Kind::LEADER)));
    assert_eq!(counts(&fixture), [2, 0]);
    assert!(!fixture.add(operator(&fixture, 1, Kind::REGION)), "one operator per region");
    assert!(fixture.core.controller.cancel(RegionId::new(1), fixture.now));
    assert!(!fixture.core.controller.cancel(RegionId::new(1), fixture.now));
    assert_eq!(counts(&fixture), [1, 0]);
    assert!(fixture.add(operator(&fixture, 1, Kind::REGION)));
    assert_eq!(counts(&fixture), [1, 1]);
    assert!(fixture.add(operator(&fixture, 2, Kind::REGION).with_high_priority()));
    assert_eq!(counts(&fixture), [0, 2]);

    let stranger = fixture.region(3, &[1]);
    assert!(!fixture.add(Operator::new("test", &stranger, Kind::LEADER, vec![TO_2])));
    let mut newer = fixture.known(1);
    newer.meta.region_epoch = Some(RegionEpoch { conf_ver: 1, version: 2 });
    assert!(
        !fixture.add(Operator::new("test", &newer, Kind::ADMIN, vec![TO_2])),
        "an epoch mismatch must be rejected"
    );
    assert!(fixture.add(operator(&fixture, 1, Kind::ADMIN)));
}

#[test]
fn no_peer_is_removed_while_that_would_cost_the_majority() {
    let mut fixture = Fixture::new(3);
    for store in 1..=4 {
        fixture.set_regions(store, 1);
    }
    fixture.put_new(1, &[1, 2, 3, 4]);
    let known = fixture.known(1);
    let operator =
        fixture.view().remove_peer("test", &known, StoreId::new(4), Kind::REPLICA).unwrap();
    fixture.set_down_for(2, Duration::from_mins(1));
    fixture.set_down_for(3, Duration::from_mins(1));
    assert!(fixture.add(operator));
    assert!(fixture.dispatch(&known).is_none(), "the removal would leave no quorum");
    fixture.up(3);
    let command = fixture.dispatch(&known).unwrap();
    assert!(is_remove_from(&command, 4), "{command:?}");
}

#[test]
fn newly_elected_peer_transfers_leadership_before_removal() {
    let mut fixture = Fixture::new(3);
    for store in 1..=4 {
        fixture.set_regions(store, 1);
    }
    fixture.put_new(1, &[1, 2, 3, 4]);
    let mut region = fixture.known(1);
    let operator =
        fixture.view().remove_peer("test", &region, StoreId::new(4), Kind::REPLICA).unwrap();
    assert!(fixture.add(operator));
    region.leader = region.peer_on(StoreId::new(4)).copied();
    let command = fixture.dispatch(&region).unwrap();
    assert!(is_transfer_to(&command, 1), "{command:?}");
    let handed_over = done(&region, &command.message);
    let command = fixture.dispatch(&handed_over).unwrap();
    assert!(is_remove_from(&command, 4), "{command:?}");
}

#[test]
fn a_command_is_repeated_until_the_next_heartbeat() {
    let mut fixture = Fixture::new(3);
    for store in 1..=4 {
        fixture.set_regions(store, 1);
    }
    fixture.put_new(1, &[1, 2, 3]);
    let known = fixture.known(1);
    let operator = fixture
        .view()
        .move_peer(
            "test",
            &known,
            StoreId::new(1),
            (StoreId::new(4), PeerId::new(77)),
            Kind::BALANCE,
        )
        .unwrap();
    assert!(fixture.add(operator));
    let repeat = |fixture: &mut Fixture| {
        let view =
            crate::schedule::ClusterView { cluster: &fixture.core.cluster, now: fixture.now };
        fixture.core.controller.resend(view)
    };
    assert!(repeat(&mut fixture).is_empty());
    fixture.pass(Duration::from_secs(2));
    let transfer = repeat(&mut fixture).remove(0);
    assert!(is_transfer_to(&transfer, 2), "{transfer:?}");
    let command = fixture.dispatch(&done(&known, &transfer.message)).unwrap();
    assert!(is_add_on(&command, 4), "{command:?}");
    fixture.pass(Duration::from_secs(5));
    let commands = repeat(&mut fixture);
    assert!(commands.len() == 1 && is_add_on(&commands[0], 4), "{commands:?}");
}

#[test]
fn a_repair_replaces_a_move_that_waits_for_a_lost_peer() {
    let mut fixture = Fixture::new(3);
    for store in 1..=4 {
        fixture.set_regions(store, 1);
    }
    fixture.put_new(1, &[1, 2, 3]);
    fixture.down(3);
    let operator = fixture.view().move_peer(
        "test",
        &fixture.known(1),
        StoreId::new(2),
        (StoreId::new(4), PeerId::new(77)),
        Kind::BALANCE,
    );
    assert!(fixture.add(operator.unwrap()));
    assert!(fixture.tick().iter().any(|command| is_add_on(command, 4)));
    assert_eq!(
        fixture.core.controller.get(RegionId::new(1)).unwrap().replaced_store(),
        Some(StoreId::new(3))
    );
}
