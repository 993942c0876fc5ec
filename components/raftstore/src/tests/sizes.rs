//! The reported size of a region also decreases when its data shrinks.

use engine::{Cf, WriteBatch};
use util::units::{ByteSize, Period};

use super::cluster::{Cluster, FIRST, quiet};
use crate::config::Config;
use crate::message::Command;

fn expect_size(cluster: &mut Cluster, size: u64) {
    cluster.tick_until(&format!("a size of {size}"), |cluster| {
        let reports = cluster.scheduler.heartbeats();
        let last = reports.iter().rfind(|report| report.region.region_id() == FIRST);
        last.is_some_and(|report| report.approximate_size == size)
    });
}

#[test]
fn a_region_shrinks_after_overwrites_deletes_and_splits() {
    let config = Config {
        split_check_period: Period::millis(500),
        region_size_max: ByteSize::kib(400),
        region_size_split: ByteSize::kib(300),
        ..quiet()
    };
    let mut cluster = Cluster::new(1, &[1], config);
    cluster.lead(FIRST, 1);
    cluster.tick(10);
    for key in ["a", "b", "x", "a", "b", "x"] {
        cluster.put(key, &"v".repeat(9999));
    }
    expect_size(&mut cluster, 30_000);
    let mut batch = WriteBatch::new();
    batch.delete(Cf::Default, "a");
    cluster.must("a", &Command::Write(batch));
    expect_size(&mut cluster, 20_000);
    cluster.split(FIRST, "m", 2);
    expect_size(&mut cluster, 10_000);
}

#[test]
fn a_region_that_is_much_too_large_is_split_within_one_period() {
    let config = Config {
        split_check_period: Period::secs(20),
        region_size_max: ByteSize::kib(30),
        region_size_split: ByteSize::kib(20),
        ..quiet()
    };
    let period = config.ticks().split_check;
    let mut cluster = Cluster::new(1, &[1], config);
    cluster.lead(FIRST, 1);
    for number in 0..40 {
        cluster.put(&format!("key{number:02}"), &"v".repeat(9999));
    }
    cluster.tick(u32::try_from(period * 3 / 2).unwrap());
    let [middle, last] = ["key35", "key39"].map(|key| cluster.holder(key).unwrap().1);
    assert_ne!(middle, last);
}
