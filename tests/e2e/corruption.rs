//! Bits flip on the disks of a cluster with exactly three stores.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use engine::{Cf, Compression, Damage, Durability, Engines, Layout, OpenMode, WriteBatch};
use prost::Message as _;
use proto::eraftpb::{Snapshot, SnapshotMetadata};
use proto::tinykvext::{Comparison, StoreChange};
use raftstore::state::{self, ApplyingState};
use rpc::Cluster as _;
use test_support::cluster::{Cluster, DiskFault, Settings, flip_bits};
use test_support::wait::{eventually, until};
use util::clock::{Clock as _, SystemClock};

use crate::fixture::{Fixture, key, quick, value};

const ROWS: u32 = 400;

/// Shorter than the timeout of `eventually`, so that a failure shows the log.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(55);

async fn region_of_key(fixture: &Fixture) -> proto::RegionId {
    let found = fixture.client.scheduler().region(&rpc::keys::encode(b"key")).await;
    found.unwrap().unwrap().region.region_id()
}

/// Returns the offset at which `pattern` first occurs.
fn find(content: &[u8], pattern: &[u8]) -> Option<usize> {
    content.windows(pattern.len()).position(|window| window == pattern)
}

/// Returns a cluster with several regions, whose rows are in files.
async fn start(settings: &[&'static str]) -> (Fixture, BTreeMap<Bytes, Bytes>) {
    let mut all = quick();
    all.scheduler.push("schedule.max-store-disconnect-time=2s");
    all.store.push("engine.kv.compression=none");
    all.store.extend(settings);
    all.is_one_of_many = true;
    let mut fixture = Fixture::with(Cluster::start(3, &all)).await;
    fixture.wait_for_replicas().await;
    let rows = fixture.fill(ROWS).await;
    eventually("splits", async || (fixture.regions().await.len() > 3).then_some(())).await;
    let library = DiskFault::library(fixture.cluster.home());
    fixture.cluster.set_environment(vec![("LD_PRELOAD", library)]);
    for index in 0..3 {
        fixture.flush(index).await;
    }
    (fixture, rows)
}

impl Fixture {
    async fn wait_for_health(&self) {
        let is_healthy =
            async || health::Monitor::new(self.client.admin()).assess().await.survives_store_loss;
        eventually("health", async || is_healthy().await.then_some(())).await;
    }

    /// Restarts a store, which writes its memtables to files, and begins a new log.
    async fn flush(&mut self, index: usize) {
        self.wait_for_health().await;
        self.cluster.stop_store(index);
        self.cluster.start_store(index);
        self.wait_for_health().await;
    }

    /// Flips a bit in the value of a row, and returns the file.
    fn corrupt(&self, index: usize, row: u32) -> PathBuf {
        self.corrupt_bytes(index, Layout::Kv, &value(row))
    }

    /// Flips a bit where the files of an engine contain some bytes, and returns the newest such file.
    fn corrupt_bytes(&self, index: usize, layout: Layout, pattern: &[u8]) -> PathBuf {
        let files = fs::read_dir(self.cluster.data_of(index).join(layout.name())).unwrap();
        let files =
            files.map(|entry| entry.unwrap().path()).filter(|file| Damage::is_data_file(file));
        let flipped = files.filter(|file| {
            let offset = find(&fs::read(file).unwrap_or_default(), pattern);
            offset.is_some_and(|offset| flip_bits(file, offset as u64, 1).is_ok())
        });
        flipped.max().expect("the bytes are in a file")
    }

    /// Lowers the applied index of a stopped store with one region, as a crash would. The new index is `distance` below
    /// that of the entry that contains `pattern`.
    fn rewind(&self, index: usize, pattern: &[u8], distance: u64) {
        let mut config = engine::Config::default();
        config.raft.compression = Compression::None;
        let engines =
            Engines::open(&self.cluster.data_of(index), &config, OpenMode::MustExist).unwrap();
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

    /// Flips a bit in the footer of the SST files that contain some bytes, so that they no longer open.
    fn corrupt_footers(&self, index: usize, pattern: &[u8]) -> Vec<PathBuf> {
        let files = fs::read_dir(self.cluster.data_of(index).join("kv")).unwrap();
        let mut files: Vec<_> = files.map(|entry| entry.unwrap().path()).collect();
        files.retain(|file| {
            let content = fs::read(file).unwrap_or_default();
            file.extension().is_some_and(|it| it == "sst")
                && find(&content, pattern).is_some()
                && flip_bits(file, content.len() as u64 - 1, 1).is_ok()
        });
        assert!(!files.is_empty());
        files
    }

    /// Makes all reads of one kind of file fail.
    fn fail_reads(&self, index: usize, kind: &str) {
        let data = self.cluster.data_of(index);
        for file in &test_support::files::list(&data)[kind] {
            // A compaction may just have removed the file.
            let _ = fs::set_permissions(data.join(file), fs::Permissions::from_mode(0o1600));
        }
        DiskFault::BadSectors.inject(&data);
    }

    /// Makes a hole in a stopped store that its files do not reveal.
    fn lose_raw_key(&self, index: usize) {
        let data = self.cluster.data_of(index);
        let engines =
            Engines::open(&data, &engine::Config::default(), OpenMode::MustExist).unwrap();
        let mut batch = WriteBatch::new();
        batch.delete(Cf::Raw, "key");
        engines.kv.write(&batch, Durability::Synced).unwrap();
    }

    /// Waits until `status` has a problem of this kind.
    async fn wait_for_problem(&self, kind: &str) -> health::Assessment {
        eventually(kind, async || {
            let found = health::Monitor::new(self.client.admin()).assess().await;
            found.problems.iter().any(|problem| problem.kind == kind).then_some(found)
        })
        .await
    }

    /// Waits until two damaged stores have found that they need each other. Neither may have stopped its peers.
    async fn wait_until_blocked(&mut self, indexes: [usize; 2]) {
        until("two blocked repairs", async || {
            let logs = indexes.map(|index| self.cluster.store(index).log());
            assert!(!logs.concat().contains("the store replaces itself"), "{logs:?}");
            logs.iter().all(|log| log.contains("is damaged too"))
        })
        .await;
    }

    /// Reads all rows until a store has replaced itself, and the cluster is healthy.
    async fn expect_repair(&mut self, index: usize, rows: &BTreeMap<Bytes, Bytes>) {
        let deadline = SystemClock.now() + REPAIR_TIMEOUT;
        eventually("the repair", async || {
            self.expect(rows).await;
            let store = self.cluster.store(index);
            assert!(
                store.exit_status().is_none() && SystemClock.now() < deadline,
                "{}",
                store.log()
            );
            store.log().split_once("under a new id")?.1.find("serving")
        })
        .await;
        self.wait_for_health().await;
    }

    /// Compares the replicas, because reads reach only the leaders.
    async fn expect_equal_replicas(&self) {
        for found in self.regions().await {
            eventually("three hashes", async || {
                let admin = self.client.admin();
                let response =
                    admin.hash_replicas(&found.region.start_key, &mut [].into()).await.ok()?;
                let hashes: Vec<_> =
                    response.replicas.iter().map(|(_, hash)| *hash).collect::<Option<_>>()?;
                assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{response:?}");
                Some(())
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn two_damaged_stores_keep_running_until_an_administrator_replaces_one() {
    let (mut fixture, rows) = start(&["scrub-period=200ms", "engine.blob-size-min=4KiB"]).await;
    let files = [fixture.corrupt(0, 10), fixture.corrupt(1, ROWS - 10)];
    fixture.wait_until_blocked([0, 1]).await;
    fixture.expect(&rows).await;
    fixture.fill(ROWS / 100).await;
    assert!(files.iter().all(|file| file.exists()));

    // As docs/operate/corruption.md says.
    let intact = fixture.store_id(2).await;
    let found = fixture.cluster.ctl("check").stderr;
    assert!(found.contains(&format!("store {intact} has")), "{found}");
    assert!(!found.contains(&format!("store {intact} cannot read")), "{found}");
    let first = fixture.store_id(0).await;
    fixture.cluster.stop_store(0);
    fixture.cluster.ctl(&format!("store forget {first}")).success();
    // A store deletes nothing just because an administrator has forgotten it.
    fixture.cluster.start_removed_store(0);
    assert!(files[0].exists());
    fixture.cluster.replace_machine(0);
    fixture.cluster.start_store(0);
    fixture.expect_repair(1, &rows).await;
    fixture.expect_equal_replicas().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_that_has_lost_synced_writes_replaces_itself() {
    let (mut fixture, rows) = start(&[]).await;
    for kind in ["kv/*.log", "raft/*.log"] {
        let id = fixture.store_id(0).await;
        fixture.cluster.stop_store(0);
        let data = fixture.cluster.data_of(0);
        for log in &test_support::files::list(&data)[kind] {
            fs::write(data.join(log), "").unwrap();
        }
        fixture.cluster.start_store(0);
        fixture.expect_repair(0, &rows).await;
        assert_ne!(fixture.store_id(0).await, id);
    }
    fixture.expect_equal_replicas().await;
}

/// A damaged store goes on voting if it can. This one cannot, because each of its starts needs the corrupt entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_that_needs_a_corrupt_entry_replaces_itself() {
    let mut settings = quick();
    settings.scheduler.push("schedule.max-store-disconnect-time=2s");
    settings.store.extend([
        "engine.raft.compression=none",
        "raftstore.log-gc-period=1h",
        "raftstore.split-check-period=1h",
    ]);
    settings.is_one_of_many = true;
    let mut fixture = Fixture::with(Cluster::start(3, &settings)).await;
    fixture.wait_for_replicas().await;
    let rows = fixture.fill(10).await;
    // A store reads the last applied entry while it opens, and the next one when it already serves.
    for distance in [0, 1] {
        let id = fixture.store_id(0).await;
        // Each of these entries is larger than a block, so the middle one shares its block with no other record.
        for word in ["before", "corrupt", "after"] {
            fixture.client.raw().put("key", word.repeat(4000)).await.unwrap();
        }
        fixture.expect_equal_replicas().await;
        fixture.cluster.stop_store(0);
        fixture.rewind(0, b"corruptcorrupt", distance);
        fixture.corrupt_bytes(0, Layout::Raft, b"corruptcorrupt");

        fixture.cluster.start_store(0);
        fixture.expect_repair(0, &rows).await;
        assert_ne!(fixture.store_id(0).await, id);
    }
    fixture.expect_equal_replicas().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_cluster_serves_with_corrupt_footers_on_two_stores() {
    let (mut fixture, rows) = start(&["engine.blob-size-min=4KiB"]).await;
    for index in 1..3 {
        fixture.cluster.kill_store(index);
        fixture.corrupt_footers(index, &value(10));
    }
    for index in 1..3 {
        fixture.cluster.start_store(index);
    }
    fixture.wait_for_problem("repair-blocked").await;
    let intact = fixture.store_id(0).await;
    let first_row = async || fixture.client.begin().await.ok()?.get(key(10)).await.ok();
    assert_eq!(eventually("a read", first_row).await.as_ref(), rows.get(&key(10)));
    let region = fixture.client.scheduler().region(&codec::boundary::at(&key(10))).await;
    let id = region.unwrap().unwrap().region.id;
    let rejected =
        fixture.cluster.ctl_with(["remove-peer", &id.to_string(), &intact.to_string()]).result();
    assert!(rejected.unwrap_err().contains("can read its data"));
    let rows = fixture.fill(2 * ROWS).await;
    fixture.expect(&rows).await;
    fixture.cluster.kill_store(1);
    let opened = Engines::open_read_only(&fixture.cluster.data_of(1), &engine::Config::default());
    assert_ne!(state::live_regions(&*opened.unwrap().kv).unwrap(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn status_advises_recover_if_two_stores_wait_for_each_other() {
    let (fixture, _) = start(&["scrub-period=200ms"]).await;
    for index in 1..3 {
        fixture.corrupt_footers(index, Cf::Local.name().as_bytes());
    }
    eventually("the advice", async || {
        let found = health::Monitor::new(fixture.client.admin()).assess().await;
        found.advice.contains("recover.md").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn status_explains_a_store_that_waits_to_replace_itself() {
    let (mut fixture, rows) = start(&["scrub-period=200ms"]).await;
    let [id, down] = [fixture.store_id(0).await, fixture.store_id(2).await];
    fixture.cluster.kill_store(2);
    // The properties of a file name its column family.
    fixture.corrupt_footers(0, Cf::Local.name().as_bytes());
    eventually("the explanation", async || {
        let found = fixture.wait_for_problem("repair-blocked").await;
        let is_absent = found.title.contains("unavailable");
        (is_absent && found.advice.starts_with(&format!("Start store {down} at 127.")))
            .then_some(())
    })
    .await;
    fixture.cluster.start_store(2);
    let log = async || fixture.cluster.store(0).log().contains("under a new id").then_some(());
    eventually("the replacement", log).await;
    fixture.wait_for_health().await;
    assert_ne!(fixture.store_id(0).await, id);
    fixture.expect(&rows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn nothing_is_deleted_without_an_intact_majority() {
    let (mut fixture, rows) = start(&["scrub-period=200ms"]).await;
    fixture.cluster.kill_store(2);
    let file = fixture.corrupt(0, 10);
    fixture.wait_for_problem("repair-blocked").await;
    fixture.expect(&rows).await;
    assert!(file.exists() && fixture.regions().await.iter().all(|it| it.region.peers.len() == 3));
    fixture.cluster.start_store(2);
    fixture.expect_repair(0, &rows).await;
    fixture.expect_equal_replicas().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn nothing_is_deleted_while_replicas_are_known_to_differ() {
    let (mut fixture, rows) = start(&["scrub-period=200ms"]).await;
    let scheduler = fixture.client.scheduler().clone();
    let different = Comparison { difference: "some".to_owned(), ..Comparison::default() };
    scheduler.put_comparison(&different).await.unwrap();
    let file = fixture.corrupt(0, 7);
    eventually("the reason", async || fixture.cluster.store(0).log().find("the last good one"))
        .await;
    assert!(file.exists());
    scheduler.put_comparison(&Comparison::default()).await.unwrap();
    fixture.expect_repair(0, &rows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_leaving_store_votes_again_if_another_store_fails() {
    let (mut fixture, rows) = start(&["scrub-period=200ms"]).await;
    let file = fixture.corrupt(0, 10);
    eventually("the departure", async || {
        fixture.cluster.store(0).log().find("the store replaces itself")
    })
    .await;
    fixture.cluster.kill_store(2);
    eventually("a write", async || fixture.client.raw().put("key", "value").await.ok()).await;
    assert!(file.exists());
    fixture.cluster.start_store(2);
    fixture.expect_repair(0, &rows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_with_a_hung_log_is_no_witness() {
    let (mut fixture, rows) = start(&["scrub-period=200ms"]).await;
    DiskFault::HungLog.inject(&fixture.cluster.data_of(2));
    fixture.corrupt(0, 10);
    eventually("the reason", async || fixture.cluster.store(0).log().find("finish its writes"))
        .await;
    DiskFault::None.inject(&fixture.cluster.data_of(2));
    fixture.expect_repair(0, &rows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_damaged_store_with_the_last_good_replica_is_not_outvoted() {
    let (mut fixture, _) = start(&["scrub-period=200ms"]).await;
    fixture.client.raw().put("key", "value").await.unwrap();
    fixture.expect_equal_replicas().await;
    for index in [1, 2] {
        fixture.cluster.stop_store(index);
        fixture.lose_raw_key(index);
        fixture.cluster.start_store(index);
    }
    // This row is in another region, and nobody has noticed the difference yet.
    let file = fixture.corrupt(0, ROWS - 10);
    eventually("the reason", async || fixture.cluster.store(0).log().find("the last good one"))
        .await;
    fixture.wait_for_problem("replicas-differ").await;
    assert!(file.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cached_copy_of_a_corrupt_value_is_no_intact_replica() {
    let (mut fixture, rows) = start(&["scrub-period=0s"]).await;
    let mut boundary = Vec::new();
    codec::bytes::encode(&mut boundary, &key(10));
    let admin = fixture.client.admin();
    let region = fixture.client.scheduler().region(&boundary).await.unwrap().unwrap().region;
    let cached = *region.peer_on_store(fixture.store_id(1).await.into()).unwrap();
    admin.transfer_leader(&region, cached).await.unwrap();
    fixture.expect(&rows).await;
    for index in 0..2 {
        fixture.corrupt(index, 10);
    }
    admin.scrub(fixture.store_id(0).await.into()).await.unwrap_err();
    fixture.wait_until_blocked([0, 1]).await;
    fixture.expect(&rows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_with_a_corrupt_snapshot_replaces_itself() {
    let (mut fixture, rows) = start(&[]).await;
    fixture.cluster.stop_store(0);
    // The store has accepted a snapshot, whose files are gone at its next start.
    let engines =
        Engines::open(&fixture.cluster.data_of(0), &engine::Config::default(), OpenMode::MustExist);
    let engines = engines.unwrap();
    let region = state::live_regions(&*engines.kv).unwrap().remove(1);
    let log = state::raft_state(&*engines.raft, region.region_id()).unwrap().unwrap();
    let metadata =
        SnapshotMetadata { index: log.last_index, term: log.last_term, ..Default::default() };
    let applying = ApplyingState {
        raft_state: Some(log),
        snapshot: Some(Snapshot { metadata: Some(metadata), ..Default::default() }),
        region: Some(region.clone()),
        clear_start: region.start_key.clone(),
        clear_end: region.end_key.clone(),
        is_corrupt: false,
    };
    let mut batch = WriteBatch::new();
    let key = raftstore::keys::applying_state(region.region_id());
    batch.put(Cf::Local, key, applying.encode_to_vec());
    engines.kv.write(&batch, Durability::Synced).unwrap();
    drop(engines);

    fixture.cluster.start_store(0);
    fixture.expect_repair(0, &rows).await;
    assert!(fixture.cluster.store(0).log().contains("a snapshot cannot be installed"));
    fixture.expect(&rows).await;
    fixture.expect_equal_replicas().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn two_copies_of_a_hole_do_not_outvote_the_last_good_replica() {
    let mut settings = quick();
    settings.scheduler.push("check-period=1s");
    settings.scheduler.push("schedule.max-store-disconnect-time=2s");
    let mut fixture = Fixture::with(Cluster::start(3, &settings)).await;
    fixture.wait_for_replicas().await;
    fixture.client.raw().put("key", "value").await.unwrap();
    fixture.expect_equal_replicas().await;
    for index in [0, 1] {
        fixture.cluster.stop_store(index);
        fixture.lose_raw_key(index);
    }
    fixture.cluster.start_store(0);
    fixture.cluster.start_store(1);
    fixture.wait_for_problem("replicas-differ").await;

    // Without the good replica, no comparison can find the difference again.
    let good = fixture.store_id(2).await;
    fixture.cluster.stop_store(2);
    fixture.cluster.kill_scheduler();
    fixture.cluster.start_scheduler();
    fixture.wait_for_problem("replicas-differ").await;
    eventually("the rejection", async || {
        let forgotten =
            fixture.client.scheduler().change_store(good.into(), StoreChange::Forget).await;
        forgotten.unwrap_err().to_string().find("the last good one")
    })
    .await;
    fixture.cluster.start_store(2);
    let counted = format!("store {good} has 1 records");
    eventually("the numbers of records", async || {
        fixture.cluster.ctl("check").stderr.find(&counted)
    })
    .await;

    // As docs/operate/corruption.md says.
    let region = region_of_key(&fixture).await;
    fixture.cluster.ctl(&format!("transfer-leader {region} {good}")).success();
    for index in [0, 1] {
        let store = fixture.store_id(index).await;
        let before = fixture.regions().await.remove(0).region.peers;
        fixture.cluster.ctl(&format!("remove-peer {region} {store}")).success();
        eventually("a new replica", async || {
            let region = fixture.regions().await.pop()?.region;
            (region.voters().count() == 3 && region.peers != before).then_some(())
        })
        .await;
    }
    fixture.wait_for_health().await;
    assert_eq!(fixture.client.raw().get("key").await.unwrap().unwrap(), "value");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_snapshot_overwrites_a_replica_that_differs() {
    let mut settings = quick();
    // After a recent snapshot, only the size of the log makes the leader truncate it.
    settings.store.push("raftstore.log-gc-size=64KiB");
    let mut fixture = Fixture::with(Cluster::start(3, &settings)).await;
    fixture.wait_for_replicas().await;
    fixture.expect_equal_replicas().await;
    let different = Comparison { difference: "some".to_owned(), ..Comparison::default() };
    fixture.client.scheduler().put_comparison(&different).await.unwrap();

    let region = region_of_key(&fixture).await;
    let lagging = fixture.store_id(2).await;
    let running = fixture.store_id(0).await.into();
    let admin = fixture.client.admin();
    fixture.cluster.stop_store(2);
    let log = async || admin.raft_state(running, region).await.unwrap();
    let missed = log().await.last_index + 10;
    eventually("a truncated log", async || {
        fixture.client.raw().put("key", vec![1; 32 << 10]).await.ok()?;
        (log().await.apply_state?.truncated_state?.index > missed).then_some(())
    })
    .await;
    fixture.cluster.start_store(2);
    eventually("the rejection", async || {
        (0..2).find_map(|index| fixture.cluster.store(index).log().find("the last good one"))
    })
    .await;

    fixture.cluster.ctl(&format!("remove-peer {region} {lagging}")).success();
    fixture.wait_for_replicas().await;
    fixture.expect_equal_replicas().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn concurrent_comparisons_get_all_hashes() {
    let fixture = Fixture::with(Cluster::start(3, &quick())).await;
    fixture.wait_for_replicas().await;
    fixture.expect_equal_replicas().await;
    let compare = async || fixture.client.admin().hash_replicas(b"", &mut [].into()).await.unwrap();
    for _ in 0..10 {
        let both = tokio::join!(Box::pin(compare()), Box::pin(compare()));
        assert_eq!(both.0.readable().chain(both.1.readable()).count(), 6, "{both:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_comparison_waits_for_a_slow_hash() {
    let mut cluster = Cluster::start(0, &Settings::default());
    cluster.set_environment(vec![("LD_PRELOAD", DiskFault::library(cluster.home()))]);
    cluster.add_store();
    let mut fixture = Fixture::with(cluster).await;
    fixture.fill(ROWS).await;
    fixture.cluster.stop_store(0);
    fixture.cluster.start_store(0);

    // Each value is a read of its own, so the hash takes twice as long as the timeout.
    DiskFault::SlowReads.inject(&fixture.cluster.data_of(0));
    let began = SystemClock.now();
    fixture.cluster.ctl("--timeout=4s check").success();
    assert!(SystemClock.now().since(began) > Duration::from_secs(4), "the hash was not slow");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_comparison_in_the_background_skips_an_unavailable_region() {
    let mut settings = quick();
    settings.scheduler.extend(["check-period=1s", "replication.max-replicas=1"]);
    let mut fixture = Fixture::with(Cluster::start(2, &settings)).await;
    fixture.cluster.ctl("split m").success();
    let [unavailable, last] = eventually("a region on each store", async || {
        let [first, last] = <[_; 2]>::try_from(fixture.regions().await).ok()?.map(|it| it.region);
        let ([of_first], [of_last]) = (&first.peers[..], &last.peers[..]) else { return None };
        if of_first.store_id != of_last.store_id {
            return Some([first, last]);
        }
        let other = fixture.store_id(1).await.into();
        fixture
            .client
            .scheduler()
            .move_peer(first.region_id(), of_first.on_store(), other)
            .await
            .ok()?;
        None
    })
    .await;
    let index = usize::from(unavailable.peers[0].store_id == fixture.store_id(1).await);
    fixture.cluster.kill_store(index);

    eventually("the warning", async || fixture.cluster.scheduler().log().find("skips a region"))
        .await;
    let admin = fixture.client.admin();
    let state =
        async || admin.region_state(last.peers[0].on_store(), last.region_id()).await.unwrap();
    let before = state().await.hash_index;
    until("a new hash of the next region", async || state().await.hash_index > before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_single_store_with_a_corrupt_block_serves_its_other_keys() {
    let mut settings = quick();
    settings.store.extend(["engine.kv.compression=none", "scrub-period=200ms"]);
    let mut fixture = Fixture::with(Cluster::start(1, &settings)).await;
    fixture.fill(ROWS).await;
    fixture.client.raw().put("zebra", value(ROWS)).await.unwrap();
    fixture.cluster.stop_store(0);
    fixture.cluster.start_store(0);
    fixture.corrupt(0, 10);
    fixture.corrupt(0, ROWS);

    fixture.wait_for_problem("repair-blocked").await;
    // The store looks at the old value before it decides whether to ingest such a large one.
    fixture.client.raw().put("zebra", vec![1; 2 << 20]).await.unwrap();
    let txn = fixture.client.begin().await.unwrap();
    assert_eq!(txn.scan(key(11)..key(ROWS)).await.unwrap().len(), ROWS as usize - 11);
    let error = fixture.cluster.ctl("export --timeout=4s").result().unwrap_err();
    assert!(error.contains("--start"), "{error}");
    let rest = fixture.cluster.ctl("export --start row000011 --end rox").stdout;
    assert_eq!(rest.lines().count(), ROWS as usize - 11);
    fixture.client.put("key", "value").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_bad_sector_counts_as_damage_even_if_no_client_reads_it() {
    let (mut fixture, rows) = start(&["scrub-period=0s"]).await;
    fixture.cluster.stop_store(0);
    fixture.fail_reads(0, "raft/*.sst");
    fixture.cluster.start_store(0);
    fixture.expect_repair(0, &rows).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn read_errors_on_all_stores_are_forgotten_when_they_end() {
    let (mut fixture, rows) = start(&["scrub-period=200ms"]).await;
    // A store can run without its blob files, but not without the SST files that have its own records.
    for kind in ["kv/*.blob", "kv/*.sst"] {
        let waits = |log: String| log.matches("the repair has to wait").count();
        let before = [0, 1, 2].map(|index| waits(fixture.cluster.store(index).log()));
        (0..3).for_each(|index| fixture.fail_reads(index, kind));
        until("three blocked repairs", async || {
            (0..3).all(|index| waits(fixture.cluster.store(index).log()) > before[index])
        })
        .await;

        (0..3).for_each(|index| DiskFault::None.inject(&fixture.cluster.data_of(index)));
        until("no store is damaged", async || {
            let found = health::Monitor::new(fixture.client.admin()).assess().await;
            let mut kinds = found.problems.iter().map(|problem| problem.kind);
            let is_damaged = kinds.any(|it| ["repair-blocked", "replicas-damaged"].contains(&it));
            found.survives_store_loss && !is_damaged
        })
        .await;
        fixture.expect(&rows).await;
    }
    fixture.expect_equal_replicas().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_damaged_store_that_is_being_removed_does_not_come_back() {
    let (mut fixture, rows) = start(&["scrub-period=200ms"]).await;
    let id = fixture.store_id(0).await.into();
    fixture.cluster.add_store();
    fixture.wait_for_health().await;
    // The removal has to wait for this store.
    fixture.cluster.store(3).pause();
    fixture.client.scheduler().change_store(id, StoreChange::Remove).await.unwrap();
    Damage::of(&fixture.cluster.data_of(0).join("kv")).add(Path::new("999999.sst"), "a test");
    eventually("the reason", async || fixture.cluster.store(0).log().find("is removing it")).await;
    fixture.cluster.store(3).resume();
    let status = eventually("the exit", async || fixture.cluster.store(0).exit_status()).await;
    assert!(status.success() && !fixture.cluster.store(0).log().contains("under a new id"));
    fixture.expect(&rows).await;
}
