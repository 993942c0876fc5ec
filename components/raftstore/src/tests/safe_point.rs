//! The safe point reaches a store no later than the deletes that it allows.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::{Cf, Engine as _, WriteBatch};
use proto::StoreId;

use super::cluster::{Cluster, FIRST, short_logs};
use super::machine::LOSSES;
use super::snapshots::left_behind;
use crate::message::Command;
use crate::recover::recover;
use crate::{safe_point, state};

fn collect(cluster: &mut Cluster, key: &'static str, to: u64) {
    let mut batch = WriteBatch::new();
    batch.delete(Cf::Default, key);
    safe_point::put(&mut batch, to.into());
    cluster.must(key, &Command::Write(batch));
    cluster.tick(3);
}

/// Returns the safe points of a store in memory and on disk.
fn safe_points(cluster: &Cluster, store: u64) -> [u64; 2] {
    let saved = state::safe_point(&*cluster.machines[&store].kv.engine).unwrap();
    [cluster.process(store).unwrap().router.safe_point(), saved].map(proto::Timestamp::get)
}

#[test]
fn a_follower_keeps_the_highest_safe_point_of_all_logs() {
    for loss in 0..LOSSES {
        let mut cluster = Cluster::three();
        cluster.lead(FIRST, 1);
        cluster.put("x", "1");
        cluster.split(FIRST, "m", 2);
        collect(&mut cluster, "x", 20);
        collect(&mut cluster, "a", 10);
        assert_eq!(safe_points(&cluster, 3), [20, 20]);
        cluster.restart(3, loss);
        let is_kept = cluster.at(3).kv.engine.get(Cf::Default, b"x").unwrap().is_some();
        assert_eq!(safe_points(&cluster, 3), if is_kept { [0, 0] } else { [20, 20] });
    }
}

#[test]
fn snapshot_carries_the_safe_point() {
    let mut cluster = left_behind(short_logs());
    collect(&mut cluster, "a", 20);
    assert_eq!(safe_points(&cluster, 3), [0, 0]);
    cluster.net.heal();
    cluster.converge(FIRST);
    assert_eq!(safe_points(&cluster, 3), [20, 20]);
    cluster.restart(3, 1);
    assert_eq!(safe_points(&cluster, 3), [20, 20]);
}

#[test]
fn a_recovery_takes_the_safe_point_from_the_entries_that_it_applies() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.at(3).is_apply_paused = true;
    collect(&mut cluster, "a", 20);
    cluster.at(3).crash(1);
    let left = BTreeMap::from([(StoreId::new(3), cluster.at(3).engines())]);
    recover(&left, Duration::from_secs(77), true).unwrap();
    cluster.start(3);
    assert_eq!(safe_points(&cluster, 3), [20, 20]);
}
