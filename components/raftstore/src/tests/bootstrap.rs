//! Bootstrapping a cluster, with a crash at every point, and with two stores at the same time.

use proto::StoreId;
use util::Rng;

use super::cluster::{Cluster, quiet};
use super::machine::{LOSSES, Machine};
use crate::error::Error;
use crate::ports::SchedulerClient as _;
use crate::testing::TestScheduler;
use crate::{bootstrap_store, state};

/// Bootstraps or joins the cluster, and restarts after each failure. Returns the number of crashes.
fn bootstrap_with_retries(machine: &mut Machine, scheduler: &TestScheduler, loss: usize) -> u32 {
    for crashes in 0..10 {
        match bootstrap_store(&machine.engines(), scheduler, 7, "here") {
            Ok(_) => return crashes,
            Err(_) => machine.crash(loss),
        }
    }
    panic!("the bootstrap never succeeds");
}

fn regions(machine: &Machine) -> usize {
    state::region_states(&*machine.engines().kv).unwrap().len()
}

#[test]
fn bootstrap_survives_a_crash_at_every_point() {
    let mut crashes = 0;
    for syncs in [false, true] {
        for raft in [false, true] {
            for after in 0..6 {
                for loss in 0..LOSSES {
                    let mut machine = Machine::new(1);
                    let scheduler = TestScheduler::new();
                    let disk = if raft { &machine.raft_disk } else { &machine.kv };
                    if syncs {
                        disk.faults.fail_sync_after(after);
                    } else {
                        disk.faults.fail_write_after(after);
                    }
                    crashes += bootstrap_with_retries(&mut machine, &scheduler, loss);
                    let region = scheduler.bootstrapped().expect("the cluster is bootstrapped");
                    assert_eq!(regions(&machine), 1, "raft {raft}, syncs {syncs}, after {after}");
                    let stored = state::region_state(&*machine.engines().kv, region.region_id());
                    assert_eq!(state::region_of(&stored.unwrap().unwrap()), region);
                    assert_eq!(crate::bootstrap::prepared(&machine.engines()).unwrap(), None);
                }
            }
        }
    }
    assert!(crashes >= 24, "only {crashes} crashes");
}

#[test]
fn bootstrapped_store_leads_after_restart() {
    let mut cluster = Cluster::empty(quiet());
    let mut machine = Machine::new(0);
    let store = bootstrap_store(&machine.engines(), &cluster.scheduler, 7, "here").unwrap();
    machine.id = StoreId::new(store.id);
    cluster.machines.insert(store.id, machine);
    cluster.start(store.id);
    let region = cluster.scheduler.bootstrapped().unwrap().region_id();
    cluster.wait_for_leader(region);
    cluster.put("a", "1");
    cluster.restart(store.id, 0);
    cluster.wait_for_leader(region);
    assert_eq!(cluster.get("a").as_deref(), Some("1"));
}

#[test]
fn concurrent_bootstrap_has_one_winner() {
    let mut rng = Rng::new(19);
    for _ in 0..50 {
        let scheduler = TestScheduler::new();
        let mut machines = [Machine::new(1), Machine::new(2)];
        // The first store crashes around its request, and the other one completes the bootstrap.
        let after = rng.below(4);
        machines[0].raft_disk.faults.fail_write_after(0);
        assert!(bootstrap_store(&machines[0].engines(), &scheduler, 7, "one").is_err());
        machines[0].crash(usize::try_from(rng.below(4)).unwrap());
        machines[1].kv.faults.fail_write_after(after);
        bootstrap_with_retries(&mut machines[1], &scheduler, 1);
        machines[0].kv.faults.fail_write_after(rng.below(3));
        bootstrap_with_retries(&mut machines[0], &scheduler, 0);
        assert_eq!((regions(&machines[0]), regions(&machines[1])), (0, 1));
        let ids = machines.map(|machine| state::store_ident(&*machine.engines().kv).unwrap());
        assert_ne!(ids[0], ids[1]);
    }
}

#[test]
fn lost_bootstrap_response_keeps_first_region() {
    let mut machine = Machine::new(1);
    let scheduler = TestScheduler::new();
    scheduler.lose_next_response();
    assert_eq!(
        bootstrap_with_retries(&mut machine, &scheduler, 0),
        1,
        "the store retries after a restart"
    );
    assert_eq!(regions(&machine), 1);
    let region = scheduler.bootstrapped().unwrap();
    assert!(scheduler.region(region.region_id()).unwrap().is_some());
}

#[test]
fn a_disk_of_another_cluster_is_rejected_and_left_alone() {
    let machine = Machine::new(1);
    let scheduler = TestScheduler::new();
    bootstrap_store(&machine.engines(), &scheduler, 7, "here").unwrap();
    let rejected = bootstrap_store(&machine.engines(), &scheduler, 8, "here").unwrap_err();
    assert!(matches!(rejected, Error::ForeignDisk { found_cluster: 7, .. }), "{rejected}");
    assert_eq!(regions(&machine), 1);
}

#[test]
fn store_with_data_does_not_bootstrap_wiped_scheduler() {
    let machine = Machine::new(1);
    bootstrap_store(&machine.engines(), &TestScheduler::new(), 7, "here").unwrap();
    let rejected = bootstrap_store(&machine.engines(), &TestScheduler::new(), 7, "here");
    let rejected = rejected.unwrap_err();
    assert!(matches!(rejected, Error::UnknownCluster { cluster: 7 }), "{rejected}");
    assert_eq!(regions(&machine), 1);
}

#[test]
fn a_disk_that_lost_its_ident_is_rejected() {
    let machine = Machine::new(1);
    let scheduler = TestScheduler::new();
    let mut batch = engine::WriteBatch::new();
    batch.put(engine::Cf::Default, "a", "1");
    let engines = machine.engines();
    engines.kv.write(&batch, engine::Durability::Synced).unwrap();
    let rejected = bootstrap_store(&engines, &scheduler, 7, "here").unwrap_err();
    assert!(matches!(rejected, Error::Corrupt { record: "store ident", .. }), "{rejected}");
}

#[test]
fn unreachable_scheduler_fails_bootstrap_without_changes() {
    let machine = Machine::new(1);
    let scheduler = TestScheduler::new();
    scheduler.set_down(true);
    let rejected = bootstrap_store(&machine.engines(), &scheduler, 7, "here").unwrap_err();
    assert!(matches!(rejected, Error::Scheduler(_)), "{rejected}");
    assert_eq!(state::store_ident(&*machine.engines().kv).unwrap(), None);
    scheduler.set_down(false);
    bootstrap_store(&machine.engines(), &scheduler, 7, "here").unwrap();
    assert_eq!(regions(&machine), 1);
}
