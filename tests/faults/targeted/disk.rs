//! Fills the disk of a store. A majority with space keeps writing, and the full store catches up when space returns. A
//! region that depends on an almost full disk accepts nothing but deletes. If even these find no space, the store stops
//! and reports the reason. It can start with its reserve, and with free space it works again and has a new reserve.

use proto::metapb::Peer;
use rpc::Cluster as _;
use tempfile::TempDir;
use test_support::cluster::testbed::{Testbed, key, quick};
use test_support::cluster::{Cluster, Settings, SmallDisk};
use test_support::wait::{eventually, until};
use tinykv_client::error::Cause;

/// Settings for one large region, with small write buffers that flush early.
fn small_buffers() -> Settings {
    let mut settings = quick();
    settings.store.retain(|setting| !setting.contains("region-size"));
    settings.store.extend([
        "reserve=16MiB",
        "engine.raft.write-buffer=1MiB",
        "engine.kv.write-buffer=4MiB",
    ]);
    settings
}

fn incompressible(bytes: usize) -> Vec<u8> {
    let mut rng = util::Rng::new(1);
    (0..bytes / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_with_a_full_disk_stops_and_keeps_its_data() {
    let home = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(home.path().join("disk"), "48m")
        .expect("only root can mount a file system");
    let mut settings = quick();
    settings.store.push("reserve=16MiB");
    // Only a store that its regions depend on writes to a full disk.
    let mut testbed = Testbed::connect(Cluster::start(0, &settings)).await;
    let index = testbed.cluster.add_store_in(disk.path().join("data"));
    let reserve = disk.path().join("data/RESERVE");
    eventually("a reserve", async || reserve.exists().then_some(())).await;
    let rows = testbed.fill(500).await;
    // Clients cannot fill the disk, but another process can.
    let mut other = std::fs::File::create(disk.path().join("other")).unwrap();
    eventually("the store stops", async || {
        std::io::copy(&mut std::io::repeat(0), &mut other).unwrap_err();
        // The log must use up the space that it has allocated in advance.
        for _ in 0..100 {
            if testbed.client.raw().delete(vec![b'k'; 8000]).await.is_err() {
                break;
            }
        }
        testbed.cluster.store(index).exit_status()
    })
    .await;
    let (status, log) = testbed.cluster.take_store(index).finish();
    assert_eq!(status.code(), Some(28), "{log:?}");
    let has_reason = log.iter().any(|line| line.contains("No space left on device"));
    assert!(has_reason, "{:?}", log.last());

    testbed.cluster.start_store(index);
    assert!(testbed.cluster.store(index).log().contains("the store starts with its reserve"));
    assert!(!reserve.exists());
    testbed.cluster.kill_store(index);
    disk.resize("1g");
    testbed.cluster.start_store(index);
    eventually("a new reserve", async || reserve.exists().then_some(())).await;
    testbed.expect(&rows).await;
    eventually("writes", async || {
        let mut txn = testbed.client.begin().await.ok()?;
        txn.put("after", "it").ok()?;
        txn.commit().await.ok().map(drop)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_almost_full_disk_rejects_data_accepts_deletes_and_recovers() {
    let home = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(home.path().join("disk"), "256m")
        .expect("only root can mount a file system");
    let settings = small_buffers();
    // The region has a single replica, so it depends on this disk.
    let mut testbed = Testbed::connect(Cluster::start(0, &settings)).await;
    let index = testbed.cluster.add_store_in(disk.path().join("data"));
    let raw = testbed.client.raw();
    let value = incompressible(1 << 20);
    // The store serves while it allocates its reserve, which must not count as free space.
    let store = testbed.cluster.store(index);
    eventually("a reserve", async || store.log().contains("reserve created").then_some(())).await;
    let before = disk.free();
    for number in 0..32 {
        raw.put(key(number), value.clone()).await.unwrap();
    }
    // Only without these values is there enough space: 80 MiB.
    let other = before - (90 << 20);
    eventually("short logs", async || (disk.free() > other + (40 << 20)).then_some(())).await;
    std::fs::write(disk.path().join("other"), vec![0; usize::try_from(other).unwrap()]).unwrap();
    let rejection = format!("the disk of store {} is almost full", testbed.store_id(index).await);
    let error = eventually("a rejection", async || raw.put("k", "v").await.err()).await;
    assert!(error.to_string().contains(&rejection) && !error.is_undetermined(), "{error}");
    let mut txn = testbed.client.begin().await.unwrap();
    txn.put("k", "v").unwrap();
    assert!(txn.commit().await.unwrap_err().to_string().contains(&rejection));

    let mut txn = testbed.client.begin().await.unwrap();
    txn.delete("k").unwrap();
    txn.commit().await.unwrap();
    for number in 0..32 {
        raw.delete(key(number)).await.unwrap();
    }
    eventually("new data", async || raw.put("k", "v").await.ok()).await;
    assert!(testbed.cluster.store(index).exit_status().is_none());
    assert!(testbed.cluster.store(index).log().contains("the disk has space again"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_majority_keeps_writing_and_the_full_store_catches_up_later() {
    let home = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(home.path().join("disk"), "256m")
        .expect("only root can mount a file system");
    let settings = small_buffers();
    // The first store leads.
    let mut testbed = Testbed::connect(Cluster::start(0, &settings)).await;
    let index = testbed.cluster.add_store_in(disk.path().join("data"));
    let others = [(); 2].map(|()| testbed.cluster.add_store());
    let client = testbed.client.clone();
    let survives = async || health::Monitor::new(client.admin()).assess().await.survives_store_loss;
    eventually("health", async || survives().await.then_some(())).await;

    let other = usize::try_from(disk.free() - (20 << 20)).unwrap();
    std::fs::write(disk.path().join("other"), vec![0; other]).unwrap();
    eventually("a warning", async || (!survives().await).then_some(())).await;
    let raw = client.raw();
    let value = incompressible(256 << 10);
    // This is twice the free space, and so many entries that the store will need a snapshot.
    for number in 0..160 {
        raw.put(key(number), value.clone()).await.unwrap();
    }
    assert!(testbed.cluster.store(index).exit_status().is_none());
    assert!(!survives().await);

    std::fs::remove_file(disk.path().join("other")).unwrap();
    disk.resize("1g");
    eventually("health", async || survives().await.then_some(())).await;
    testbed.cluster.kill_store(others[0]);
    eventually("writes", async || raw.put("k", "v").await.ok()).await;
}

/// A region on three small disks.
struct Cramped {
    testbed: Testbed,
    disks: [SmallDisk; 3],
    _home: TempDir,
}

impl Cramped {
    async fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        let mount = |name: &str| SmallDisk::mount(home.path().join(name), "256m");
        let disks = ["a", "b", "c"].map(|it| mount(it).expect("only root can mount a file system"));
        let mut testbed = Testbed::connect(Cluster::start(0, &small_buffers())).await;
        for disk in &disks {
            testbed.cluster.add_store_in(disk.path().join("data"));
        }
        testbed.wait_for_replicas().await;
        Cramped { testbed, disks, _home: home }
    }

    /// Leaves 24 MiB on each disk, and then adds two stores, as docs/operate/alarms.md says. Returns their ids.
    async fn fill_and_add_stores(&mut self) -> [u64; 2] {
        let Cramped { testbed, disks, .. } = self;
        // The logs must not free their space later, or the whole region would fit after all.
        until("short logs", async || disks.iter().all(|disk| disk.free() > 180 << 20)).await;
        for disk in disks {
            disk.fill_up_to(24 << 20);
        }
        let raw = testbed.client.raw();
        let error = eventually("a rejection", async || raw.put("k", "v").await.err()).await;
        assert!(matches!(error.cause(), Cause::DiskFull(_)), "{error}");
        let added = [(); 2].map(|()| testbed.cluster.add_store());
        [testbed.store_id(added[0]).await, testbed.store_id(added[1]).await]
    }

    async fn expect_rescue(&mut self, added: [u64; 2]) {
        let testbed = &mut self.testbed;
        let has_space = |peer: &&Peer| added.contains(&peer.store_id);
        until("a majority with space in each region", async || {
            let regions = testbed.regions().await;
            regions.iter().all(|it| it.region.voters().filter(has_space).count() == 2)
        })
        .await;
        eventually("new data", async || testbed.client.raw().put("k", "v").await.ok()).await;
        assert!((0..3).all(|index| testbed.cluster.store(index).exit_status().is_none()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_region_that_is_larger_than_the_free_space_leaves_three_full_disks() {
    let mut cramped = Cramped::start().await;
    let raw = cramped.testbed.client.raw();
    let value = incompressible(1 << 20);
    for number in 0..40 {
        raw.put(key(number), value.clone()).await.unwrap();
    }
    let added = cramped.fill_and_add_stores().await;
    cramped.expect_rescue(added).await;
    assert!(cramped.testbed.regions().await.len() > 1, "the region cannot move in one piece");
    for number in 0..40 {
        assert!(raw.get(key(number)).await.unwrap().unwrap() == value, "row {number} has changed");
    }
}

/// The versions of one key cannot be split, but GC needs no space.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_key_with_a_long_history_leaves_three_full_disks_after_gc() {
    let mut cramped = Cramped::start().await;
    let client = cramped.testbed.client.clone();
    let value = incompressible(1 << 20);
    for _ in 0..40 {
        client.put("hot", value.clone()).await.unwrap();
    }
    let added = cramped.fill_and_add_stores().await;
    let is_too_large = |log: &str| log.contains("the disk has room for a snapshot of only");
    let cluster = &cramped.testbed.cluster;
    until("a failed snapshot", async || cluster.logs().any(|(_, log)| is_too_large(&log))).await;

    cluster.ctl("gc --keep 0s").success();
    cramped.expect_rescue(added).await;
    assert!(client.get("hot").await.unwrap().unwrap().value == value, "the value has changed");
}
