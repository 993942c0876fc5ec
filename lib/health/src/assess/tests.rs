//! Clusters in each kind of trouble, and what is said about them.

use proto::RegionId;
use std::sync::Arc;

use super::*;

#[test]
fn regions_without_a_majority_of_disks_with_space_are_reported() {
    let mut two_full = cluster(ALL, &[], &[ALL]);
    two_full.stores[1..].iter_mut().for_each(|store| store.is_almost_full = true);
    let found = assess(&two_full);
    assert_eq!(found.title, "The disks of stores 4 and 5 are almost full.");
    assert_eq!(found.text, "One region accepts no new data, because no majority has space.");

    let mut full_and_absent = cluster(ALL, &[5], &[ALL]);
    full_and_absent.stores[1].is_almost_full = true;
    let found = assess(&full_and_absent);
    assert_eq!(found.text, "One region accepts no new data, because another disk is almost full.");
}

#[test]
fn the_advice_for_a_damaged_store_follows_its_replicas() {
    let damaged = |regions: &[&[u64]], obstacle: &str, is_moving: bool| {
        let mut cluster = cluster(&[1, 4, 5, 6], &[], regions);
        cluster.stores[2].damage = "is damaged: kv/000012.sst is corrupt".to_owned();
        cluster.stores[2].obstacle = obstacle.to_owned();
        cluster.scheduling.repair = is_moving.then(Default::default);
        cluster.update_leaders();
        assess(&cluster)
    };
    let stranded = damaged(&[ALL], "no other store can take its replica", false);
    assert_eq!((stranded.level, stranded.problems[0].kind), (Level::Action, "repair-blocked"));
    assert!(stranded.advice.contains("no other store") && stranded.text.contains("fills up"));

    let moving = damaged(&[ALL], "", true);
    assert_eq!((moving.level, moving.survives_store_loss), (Level::Repairing, false));
    assert_eq!(damaged(&[ALL], "", false).level, Level::Action, "no move has begun");

    let empty = damaged(&[&[1, 4, 6]], "", false);
    assert_eq!((empty.level, empty.survives_store_loss), (Level::Action, true));
    assert!(empty.advice.contains("`tinykv-ctl store remove 5`"), "{empty:?}");
}

#[test]
fn all_damaged_stores_are_named_and_an_upgrade_comes_before_their_repair() {
    let mut cluster = cluster(&[1, 4, 5], &[], &[ALL]);
    for store in &mut cluster.stores[..2] {
        store.damage = "is damaged: kv/000012.sst is corrupt".to_owned();
    }
    cluster.versions = ["0.6.0", "0.7.0"].map(|it| (it.to_owned(), Vec::new())).into();
    cluster.update_leaders();
    let found = assess(&cluster);
    assert!(found.title.starts_with("Store 4") && found.title.ends_with("Store 1 is damaged too."));
    assert!(found.advice.contains("finish the upgrade"), "{found:?}");
}

/// Creates a cluster with these stores, of which some are down. Each region is given by its stores; the first one
/// leads, unless it is down.
fn cluster(stores: &[u64], unresponsive: &[u64], regions: &[&[u64]]) -> Cluster {
    let state = |id| if unresponsive.contains(&id) { StoreState::Stopped } else { StoreState::Up };
    let store = |&id: &u64| Store { id: StoreId::new(id), state: state(id), ..Store::default() };
    let region = |(id, stores): (u64, &&[u64])| Region {
        id: RegionId::new(id),
        stores: stores.iter().copied().map(StoreId::new).collect(),
        leader: stores
            .first()
            .copied()
            .filter(|store| !unresponsive.contains(store))
            .map(StoreId::new),
        is_electing: stores.first().is_some_and(|store| unresponsive.contains(store)),
        ..Region::default()
    };
    Cluster {
        has_scheduler: true,
        replicas: 3,
        stores: stores.iter().map(store).collect(),
        regions: Arc::new((1..).zip(regions).map(region).collect()),
        is_complete: true,
        ..Cluster::default()
    }
}

/// Returns the cluster after a change.
fn but(mut cluster: Cluster, change: impl Fn(&mut Cluster)) -> Cluster {
    change(&mut cluster);
    cluster
}

/// Returns the second region.
fn change(cluster: &mut Cluster) -> &mut Region {
    &mut Arc::make_mut(&mut cluster.regions)[1]
}

#[track_caller]
fn check(cluster: &Cluster, level: Level, expected: &str) {
    let found = assess(cluster);
    let text = format!("{} {} {}", found.title, found.text, found.advice);
    assert_eq!((found.level, text.trim_end()), (level, expected));
    assert_eq!(found.problems.is_empty(), level == Level::Healthy);
    let says_so = text.contains("survives the loss") || text.contains("also after the loss");
    assert_eq!(found.survives_store_loss, says_so, "{text}");
}

const ALL: &[u64] = &[1, 4, 5];

#[test]
fn a_cluster_without_a_scheduler_is_not_taken_for_empty() {
    let unknown = but(cluster(&[], &[], &[]), |cluster| cluster.has_scheduler = false);
    assert_eq!(assess(&unknown).problems.len(), 1);
}

#[test]
fn healthy_cluster_reports_fault_tolerance() {
    let five = &[1, 2, 3, 4, 5];
    let leaving = but(cluster(&[1, 4, 5, 6], &[], &[ALL]), |cluster| {
        cluster.stores[3].state = StoreState::Leaving;
    });
    let filling = but(cluster(ALL, &[], &[ALL, ALL]), |cluster| {
        change(cluster).lagging = vec![StoreId::new(5)];
    });
    let drained = but(cluster(ALL, &[], &[ALL]), |cluster| cluster.stores[1].is_drained = true);
    let electing = but(cluster(ALL, &[], &[ALL, ALL]), |cluster| {
        change(cluster).leader = None;
        change(cluster).is_electing = true;
    });
    let unknown = but(cluster(ALL, &[], &[ALL, ALL]), |cluster| change(cluster).leader = None);
    let growing = cluster(ALL, &[], &[&[1], &[1, 4]]);
    let cases = [
        (
            cluster(ALL, &[], &[ALL]),
            Level::Healthy,
            "Healthy. The cluster survives the loss of any one store.",
        ),
        (
            cluster(five, &[], &[five]),
            Level::Healthy,
            "Healthy. The cluster survives the loss of any two stores.",
        ),
        (
            leaving,
            Level::Healthy,
            "Healthy. The cluster survives the loss of any one store. Store 6 is being removed; \
             let it run until then.",
        ),
        (
            filling,
            Level::Repairing,
            "One region waits for replicas on store 5. All data is available, but no store may fail. If \
             this lasts, check the network and the log of store 5. `tinykv-ctl region 2` shows how far \
             the replicas are.",
        ),
        (
            drained,
            Level::Healthy,
            "Healthy. The cluster survives the loss of any one store. Store 4 is drained. After the \
             maintenance, run `tinykv-ctl store resume 4`: until then, its regions are not repaired.",
        ),
        (
            electing,
            Level::Repairing,
            "One region elects a leader. Reads and writes of these keys wait for a moment.",
        ),
        (
            unknown,
            Level::Repairing,
            "Some regions have not reported yet. The scheduler has just started, and learns of each \
             region from its leader.",
        ),
        (
            cluster(ALL, &[], &[]),
            Level::Repairing,
            "Some regions have not reported yet. The scheduler has just started, and learns of each \
             region from its leader.",
        ),
        (
            growing,
            Level::Repairing,
            "2 regions get more replicas. All data is available, but no store may fail.",
        ),
    ];
    for (cluster, level, expected) in cases {
        check(&cluster, level, expected);
    }
}

#[test]
fn unresponsive_stores_report_their_impact() {
    let paused = but(cluster(ALL, &[5], &[ALL]), |cluster| {
        cluster.stores[2].state = StoreState::Unresponsive;
    });
    let cut_off = but(cluster(ALL, &[5], &[ALL]), |cluster| {
        cluster.stores[2].state = StoreState::CutOff;
    });
    let disconnected = but(cluster(ALL, &[], &[ALL]), |cluster| {
        cluster.stores[2].state = StoreState::Disconnected;
    });
    let unreported = but(cluster(&[1, 2, 3, 4], &[4], &[&[1, 2, 3]]), |cluster| {
        cluster.has_gaps = true;
    });
    let cases = [
        (
            disconnected,
            "Store 5 does not reach the scheduler. The cluster survives the loss of any one store. \
             Check the network between store 5 and the scheduler. If this lasts, the scheduler \
             replaces these replicas.",
        ),
        (
            unreported,
            "Store 4 does not respond. Some regions have not reported to the scheduler. Their \
             data may be unavailable. Start store 4 again.",
        ),
        (
            cut_off,
            "Store 5 is cut off. All data is available, but no further store may fail. Check the \
             network between store 5 and the rest of the cluster.",
        ),
        (
            cluster(ALL, &[4, 5], &[ALL, ALL]),
            "All data is unavailable. Stores 4 and 5 do not respond, and a region needs a majority \
             of its replicas. The data is back when these stores are. Start stores 4 and 5 again.",
        ),
        (
            cluster(&[1, 2, 3, 4], &[1, 4], &[&[2, 3, 4], &[4, 1, 2]]),
            "Region 2 is unavailable. Stores 1 and 4 do not respond, and a region needs a majority \
             of its replicas. The data is back when these stores are. Start stores 1 and 4 again.",
        ),
        (
            cluster(ALL, &[1], &[ALL, &[4, 5, 1]]),
            "Store 1 does not respond. One region elects a new leader; reads and writes there wait \
             for a moment. Start store 1 again.",
        ),
        (
            cluster(ALL, &[5], &[ALL]),
            "Store 5 does not respond. All data is available, but no further store may fail. Start \
             store 5 again.",
        ),
        (
            paused,
            "Store 5 does not respond. All data is available, but no further store may fail. Check \
             store 5: paused, overloaded, or out of reach?",
        ),
        (
            cluster(&[1, 2, 3, 4], &[4], &[&[1, 2, 3]]),
            "Store 4 does not respond. All data is available, also after the loss of any one store. \
             Start store 4 again. If this lasts, the scheduler moves the replicas to other stores.",
        ),
    ];
    for (cluster, expected) in cases {
        check(&cluster, Level::Action, expected);
    }
}

#[test]
fn a_large_disk_needs_only_a_few_free_gib() {
    for (available, level) in [(4 << 30, Level::Healthy), (3 << 30, Level::Action)] {
        let laptop = but(cluster(ALL, &[], &[ALL]), |cluster| {
            cluster.stores[1].capacity = 1 << 40;
            cluster.stores[1].available = available;
        });
        assert_eq!(assess(&laptop).level, level, "{available}");
    }
}

#[test]
fn other_problems_come_with_advice() {
    let full = but(cluster(ALL, &[], &[ALL]), |cluster| {
        cluster.stores[1].capacity = 1000;
        cluster.stores[1].available = 49;
    });
    let headless = but(cluster(ALL, &[4], &[ALL]), |cluster| cluster.has_scheduler = false);
    let cases = [
        (
            headless,
            "The scheduler does not respond. Transactions cannot start, and regions are not \
             repaired. What you see below may be old. Start tinyscheduler-server again. Its log \
             says why it stopped.",
        ),
        (
            cluster(&[], &[], &[]),
            "No store yet. The cluster cannot keep data. Start one: tinykv-server -path=data \
             -scheduler=ADDRESS",
        ),
        (
            cluster(ALL, &[4, 5], &[]),
            "Stores 4 and 5 do not respond. Some regions have not reported to the scheduler. Their \
             data may be unavailable. Start stores 4 and 5 again.",
        ),
        (
            but(cluster(ALL, &[5], &[ALL]), |cluster| cluster.is_complete = false),
            "Store 5 does not respond. All data is available, but no further store may fail. This \
             is known only of the first 1 regions. Start store 5 again.",
        ),
        (
            full,
            "The disk of store 4 is almost full. The cluster survives the loss of any one store. A region \
             accepts new data while a majority has space. Delete data, free space on this disk, or add a store.",
        ),
        (
            cluster(&[1], &[], &[&[1]]),
            "2 more stores are needed. All data is available, but no store may fail. Start them: \
             each region then gets 3 replicas.",
        ),
    ];
    for (cluster, expected) in cases {
        check(&cluster, Level::Action, expected);
    }
}

#[test]
fn each_problem_has_a_kind_and_a_text() {
    type Fault = fn(&mut Cluster);
    let cases: [(Fault, &str, &str, bool); 6] = [
        (|it| it.stores[1].state = StoreState::Stalled, "stores-absent", "Store 4 makes no", false),
        (|it| it.stores[1].is_almost_full = true, "disks-full", "of store 4", false),
        (|it| it.stores[1].is_unverified = true, "stores-unverified", "Store 4 does", false),
        (
            |it| change(it).lagging = vec![StoreId::new(4), StoreId::new(5)],
            "replicas-lagging",
            "stores 4 and 5",
            false,
        ),
        (|it| it.is_changing = true, "regions-changing", "split or merged", false),
        (|it| it.gc_stall = "a lock".to_owned(), "gc-stuck", "stuck: a lock.", true),
    ];
    for (fault, kind, words, survives) in cases {
        let found = assess(&but(cluster(ALL, &[], &[ALL, ALL]), fault));
        let kinds: Vec<&str> = found.problems.iter().map(|problem| problem.kind).collect();
        assert_eq!((kinds, found.survives_store_loss), (vec![kind], survives));
        assert!(found.level != Level::Healthy && found.title.contains(words), "{found:?}");
    }
}

#[test]
fn learner_catching_up_is_healthy() {
    let moving = but(cluster(&[1, 4, 5, 6], &[], &[ALL, &[1, 4, 5, 6]]), |cluster| {
        change(cluster).learners = vec![StoreId::new(6)];
        change(cluster).lagging = vec![StoreId::new(6)];
    });
    check(&moving, Level::Healthy, "Healthy. The cluster survives the loss of any one store.");
}

#[test]
fn a_problem_that_only_a_newer_version_knows_is_shown() {
    let mut cluster = cluster(ALL, &[], &[ALL]);
    cluster.reported.push((ProblemKind::Unknown, "Store 1 has a new problem.".to_owned()));
    let found = assess(&cluster);
    assert_eq!(found.level, Level::Action);
    assert_eq!(found.title, "Store 1 has a new problem.");
}
