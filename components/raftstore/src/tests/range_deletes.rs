//! Writes that delete a range.

use engine::{Cf, WriteBatch};
use proto::RegionId;

use super::cluster::{Cluster, FIRST, short_logs};
use super::snapshots::left_behind;
use crate::message::Command;
use crate::{range_deletes, state};

fn delete_from(cluster: &mut Cluster, start: &'static str) {
    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Default, start, "");
    range_deletes::put_ts(&mut batch, 7);
    cluster.must(start, &Command::Write(batch));
}

/// Returns the number of range deletes, and the timestamp of the last one.
fn count(cluster: &Cluster, store: u64, region: RegionId) -> (u64, u64) {
    let state = state::apply_state(&*cluster.machines[&store].kv.engine, region).unwrap().unwrap();
    let places = state.deleted_ranges.unwrap_or_default().ranges;
    assert_eq!(places.first().map_or(0, |it| it.deleted_at), state.range_deleted_at);
    (state.range_deletes, state.range_deleted_at)
}

#[test]
fn raw_range_deletes_are_not_counted() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Raw, "a", "");
    cluster.must("a", &Command::Write(batch));
    assert_eq!(count(&cluster, 1, FIRST), (0, 0));
}

#[test]
fn a_deleted_range_ends_with_its_region() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    let keys = ["a", "b", "c", "m"];
    for key in keys {
        cluster.put(key, "1");
    }
    cluster.split(FIRST, "m", 2);
    delete_from(&mut cluster, "b");
    assert_eq!(keys.map(|key| cluster.get(key).is_some()), [true, false, false, true]);
}

#[test]
fn snapshots_restarts_and_splits_keep_the_number_of_range_deletes() {
    let mut cluster = left_behind(short_logs());
    delete_from(&mut cluster, "c");
    cluster.net.heal();
    cluster.converge(FIRST);
    cluster.restart(2, 0);
    cluster.split(FIRST, "m", 2);
    cluster.put("z", "the right part saves its apply state again");
    cluster.converge(FIRST);
    for store in 1..=3 {
        assert_eq!(
            [FIRST, RegionId::new(2)].map(|region| count(&cluster, store, region)),
            [(1, 7), (0, 7)]
        );
    }
}
