//! The course's tests of lesson 2C that need a cluster: logs are compacted, and a lagging follower gets
//! a snapshot. The other tests of this lesson are in the crate `raft`.

use engine::Cf;
use proto::StoreId;
use raftstore::Config;

use crate::cluster::{millis, settings};
use crate::generic::{Faults, generic};
use crate::runner::run;

const SNAPSHOT: Faults = Faults {
    clients: 5,
    unreliable: false,
    crash: false,
    partitions: false,
    max_log: Some(100),
    conf_change: false,
    split: false,
};

/// A store that has missed compacted entries gets a snapshot, which replaces its data, and survives a restart.
#[test]
fn one_snapshot() {
    let config = Config { log_gc_count: 10, ..settings() };
    run(3, &config, async |cluster| {
        cluster.put_cf(Cf::Lock, "k1", "v1").await;
        cluster.put_cf(Cf::Lock, "k2", "v2").await;
        cluster.must_hold(1, Cf::Lock, "k1", "v1").await;
        cluster.must_hold(1, Cf::Lock, "k2", "v2").await;
        let states = cluster.apply_states(1.into());
        assert_eq!(states.len(), 3);
        for (store, _, truncated) in states {
            assert_eq!(truncated, (5, 5), "the log of {store:?} must not be compacted yet");
        }

        let [one, two, three] = [1, 2, 3].map(StoreId::new);
        cluster.partition([one], [two, three]);
        for number in 100..115 {
            cluster.put_cf(Cf::Lock, &format!("k{number}"), &format!("v{number}")).await;
        }
        cluster.delete_cf(Cf::Lock, "k2").await;
        cluster.sleep(millis(500)).await;
        cluster.must_lack(1, Cf::Lock, "k100").await;
        cluster.heal_network();

        // The log is compacted, so store 1 needs a snapshot.
        cluster.must_hold(1, Cf::Lock, "k1", "v1").await;
        cluster.must_hold(1, Cf::Lock, "k100", "v100").await;
        cluster.must_lack(1, Cf::Lock, "k2").await;

        cluster.stop(one);
        cluster.start(one);
        cluster.must_hold(1, Cf::Lock, "k1", "v1").await;
        cluster.check_logs(1.into(), 20);
    });
}

/// Logs stay short, and no acknowledged write is lost in a power failure.
#[test]
fn snapshot_recover() {
    generic(Faults { clients: 1, crash: true, ..SNAPSHOT });
}

/// Logs stay short, and no acknowledged write is lost in a power failure.
#[test]
fn snapshot_recover_many_clients() {
    generic(Faults { clients: 20, crash: true, ..SNAPSHOT });
}

/// Logs stay short, and stores that fall behind under faults catch up without losing a write.
#[test]
fn snapshot_unreliable() {
    generic(Faults { unreliable: true, ..SNAPSHOT });
}

/// Logs stay short, and stores that fall behind under faults catch up without losing a write.
#[test]
fn snapshot_unreliable_recover() {
    generic(Faults { unreliable: true, crash: true, ..SNAPSHOT });
}

/// Logs stay short, and stores that fall behind under faults catch up without losing a write.
#[test]
fn snapshot_unreliable_recover_concurrent_partition() {
    generic(Faults { unreliable: true, crash: true, partitions: true, ..SNAPSHOT });
}
