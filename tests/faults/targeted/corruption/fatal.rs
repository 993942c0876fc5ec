//! A store that is too corrupt to run exits with advice, and is replaced like a lost machine.

use std::fs;

use engine::{Cf, Compression, Durability, Engines, Layout, OpenMode, WriteBatch};
use prost::Message as _;
use raftstore::state;
use test_support::cluster::Cluster;
use test_support::cluster::testbed::Testbed;
use test_support::files;
use test_support::wait::until;

use super::{
    SCRUB, corrupt_bytes, corrupt_footers, expect_equal_replicas, find, settings, start,
    wait_for_advice, wait_for_health,
};

/// The exit status that the units do not restart.
const CORRUPT: i32 = 117;

/// Lowers the applied index of a stopped store with one region, as a crash would. The new index is `distance` below
/// that of the entry that contains `pattern`.
fn rewind(testbed: &Testbed, index: usize, pattern: &[u8], distance: u64) {
    let mut config = engine::Config::default();
    config.raft.compression = Compression::None;
    let engines =
        Engines::open(&testbed.cluster.data_of(index), &config, OpenMode::MustExist).unwrap();
    let region = state::live_regions(&*engines.kv).unwrap()[0].region_id();
    let mut apply_state = state::apply_state(&*engines.kv, region).unwrap().unwrap();
    let has_pattern = |entry: &u64| {
        let key = raftstore::keys::raft_log(region, *entry);
        let found = engines.raft.get(Cf::Local, &key).unwrap().unwrap_or_default();
        find(&found, pattern).is_some()
    };
    let entry = (1..=apply_state.applied_index).find(has_pattern).expect("it is in the log");
    apply_state.applied_index = entry - distance;
    let mut batch = WriteBatch::new();
    batch.put(Cf::Local, raftstore::keys::apply_state(region), apply_state.encode_to_vec());
    engines.kv.write(&batch, Durability::Synced).unwrap();
}

/// Starts a store as often as a container would, and then follows its advice.
async fn replace_corrupt_store(testbed: &mut Testbed, index: usize) {
    let id = testbed.store_id(index).await;
    for _ in 0..3 {
        let (status, log) = testbed.cluster.spawn_store(index).finish();
        assert_eq!(status.code(), Some(CORRUPT), "{log:?}");
    }
    assert!(
        !files::of_kind(&testbed.cluster.data_of(index), "kv/*.sst").is_empty(),
        "the data stays"
    );
    wait_for_advice(testbed, "too corrupt to run").await;
    testbed.cluster.ctl(&format!("store forget {id}")).success();
    testbed.cluster.replace_machine(index);
    testbed.cluster.start_store(index);
    until("the old replicas are gone", async || !testbed.peers().await.contains_key(&id)).await;
    wait_for_health(testbed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_that_has_lost_synced_writes_exits() {
    let (mut testbed, rows) = start(3, &[]).await;
    for kind in ["kv/*.log", "raft/*.log"] {
        testbed.cluster.stop_store(0);
        let data = testbed.cluster.data_of(0);
        for log in &files::list(&data)[kind] {
            fs::write(data.join(log), "").unwrap();
        }
        replace_corrupt_store(&mut testbed, 0).await;
    }
    testbed.expect(&rows).await;
    expect_equal_replicas(&testbed).await;
}

/// A damaged store goes on voting if it can. This one cannot, because each of its starts needs the corrupt entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_that_needs_a_corrupt_entry_exits() {
    let settings = settings(&[
        "engine.raft.compression=none",
        "raftstore.log-gc-period=1h",
        "raftstore.split-check-period=1h",
    ]);
    let mut testbed = Testbed::connect(Cluster::start(3, &settings)).await;
    testbed.wait_for_replicas().await;
    let rows = testbed.fill(10).await;
    // A store reads the last applied entry while it opens, and the next one when it already serves.
    for distance in [0, 1] {
        // Each of these entries is larger than a block, so the middle one shares its block with no other record.
        for word in ["before", "corrupt", "after"] {
            testbed.client.raw().put("key", word.repeat(4000)).await.unwrap();
        }
        expect_equal_replicas(&testbed).await;
        testbed.cluster.stop_store(0);
        rewind(&testbed, 0, b"corruptcorrupt", distance);
        corrupt_bytes(&testbed, 0, Layout::Raft, b"corruptcorrupt");
        replace_corrupt_store(&mut testbed, 0).await;
    }
    testbed.expect(&rows).await;
    expect_equal_replicas(&testbed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn status_advises_recover_if_two_stores_are_too_corrupt() {
    let (mut testbed, _) = start(3, &[SCRUB]).await;
    for index in 1..3 {
        testbed.cluster.kill_store(index);
        // The properties of a file name its column family.
        corrupt_footers(&testbed, index, Cf::Local.name().as_bytes());
        assert_eq!(testbed.cluster.spawn_store(index).finish().0.code(), Some(CORRUPT));
    }
    wait_for_advice(&testbed, "recover.md").await;
}
