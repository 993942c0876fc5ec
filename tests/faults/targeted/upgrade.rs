//! Takes a cluster from the last release to this version and back with `rolling-restart`, while a bank runs.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use engine::Damage;
use launcher::FAST_HEARTBEATS;
use rpc::Cluster as _;
use test_support::cluster::bank::Bank;
use test_support::cluster::testbed::{Testbed, key, quick};
use test_support::cluster::{
    Cluster, Finished, Process, Settings, binary, gateway_addresses, last_release,
};
use test_support::wait::{eventually, until};
use tinykv_client::Client;
use tokio::task::JoinSet;
use util::Rng;
use util::clock::{Clock as _, SystemClock};

use crate::stores::leaders;

const SCHEDULERS: usize = 3;
const SERVERS: usize = SCHEDULERS + 3;
const TELLERS: u64 = 3;
const ACCOUNTS: usize = 4;
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Moves money in a bank of its own, so that only a restart delays it. Returns the longest time of a transfer.
async fn teller(client: Client, id: u64, is_over: Arc<AtomicBool>) -> Duration {
    let bank = Bank::new((0..ACCOUNTS).map(|index| format!("account{index}/{id}")));
    bank.open(&client).await;
    let mut teller = bank.teller(format!("journal{id}"));
    let mut rng = Rng::new(id);
    let mut longest = Duration::ZERO;
    while !is_over.load(Relaxed) {
        let start = SystemClock.now();
        while let Err(error) = teller.transfer(&client, &mut rng).await {
            assert!(SystemClock.now().since(start) < WAIT_MAX, "{error}");
        }
        longest = longest.max(SystemClock.now().since(start));
    }
    longest
}

/// A running `rolling-restart`, whose shell command asks this test to restart a server.
struct Rolling {
    ctl: Process,
    home: PathBuf,
}

impl Rolling {
    fn start(cluster: &Cluster, only: &str) -> Self {
        let ask =
            "echo $SERVER_ADDRESS >asking; mv asking asked; while [ -e asked ]; do sleep 0.1; done";
        let mut ctl = Command::new(binary("tinykv-ctl"));
        ctl.args(["--scheduler", cluster.address(), "rolling-restart", "--only", only, ask]);
        Rolling {
            ctl: Process::start(ctl.current_dir(cluster.home())),
            home: cluster.home().to_owned(),
        }
    }

    /// Returns the address of the next server.
    async fn next(&self) -> String {
        let asked = async || fs::read_to_string(self.home.join("asked")).ok();
        eventually("the next restart", asked).await.trim().to_owned()
    }

    fn proceed(&self) {
        fs::remove_file(self.home.join("asked")).unwrap();
    }

    fn finish(self) {
        let (status, log) = self.ctl.finish();
        assert!(status.success(), "{log:#?}");
    }
}

/// Restarts all schedulers and stores in another version. Between the two kinds, a store is killed.
async fn change_version(testbed: &mut Testbed, binaries: &Path) {
    testbed.cluster.use_binaries_in(binaries.to_owned());
    let mut rolling = Rolling::start(&testbed.cluster, "schedulers,stores");
    for step in 1..=SERVERS {
        let address = rolling.next().await;
        let position = testbed.cluster.servers().position(|it| it.address == address).unwrap();
        if let Some(index) = position.checked_sub(SCHEDULERS) {
            assert_eq!(leaders(testbed, testbed.store_id(index).await).await, 0);
            testbed.cluster.stop_store(index);
            testbed.cluster.start_store(index);
        } else {
            let process = Process::from(testbed.cluster.server(position).process.take().unwrap());
            process.terminate();
            assert!(process.finish().0.success());
            testbed.cluster.start_scheduler();
        }
        if step != SCHEDULERS {
            rolling.proceed();
            continue;
        }
        await_status(testbed, |text| {
            text.contains("The versions are mixed") == last_release().is_some()
        })
        .await;
        testbed.cluster.kill_store(2);
        rolling.proceed();
        rolling.ctl.wait_for(&format!("at {} does not work", testbed.cluster.store_address(2)));
        // As with a package, it starts in the version that is installed now.
        testbed.cluster.start_store(2);
    }
    rolling.finish();
    await_status(testbed, |text| text.contains("Healthy.") && !text.contains("mixed")).await;
}

async fn await_status(testbed: &Testbed, holds: impl Fn(&str) -> bool) {
    eventually("the status", async || holds(&testbed.cluster.ctl("status").stdout).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[expect(clippy::print_stdout, reason = "the figure is for the release notes")]
async fn the_last_release_is_upgraded_and_restored_without_a_stop() {
    let own = binary("tinykv-server").parent().unwrap().to_owned();
    // Without the last release, both versions are this one.
    let release = last_release().unwrap_or(own.clone());
    let settings =
        Settings { schedulers: Some(SCHEDULERS), binaries: Some(release.clone()), ..quick() };
    let mut testbed = Testbed::connect(Cluster::start(3, &settings)).await;
    testbed.wait_for_replicas().await;
    for index in 1..ACCOUNTS {
        testbed.cluster.ctl(&format!("split account{index}")).success();
    }
    let rows = testbed.fill(300).await;
    let is_over = Arc::new(AtomicBool::new(false));
    let start = |id| teller(testbed.client.clone(), id, Arc::clone(&is_over));
    let tellers: JoinSet<_> = (0..TELLERS).map(start).collect();

    change_version(&mut testbed, &own).await;
    testbed.expect(&rows).await;

    // The way back begins with a gateway, which then runs beside the newer servers.
    let addresses = gateway_addresses();
    let gateway = testbed.cluster.start_gateway(&addresses);
    let registered =
        async || testbed.client.scheduler().members_and_gateways().await.ok()?.gateways.pop();
    eventually("the gateway", registered).await;
    let rolling = Rolling::start(&testbed.cluster, "gateways");
    assert_eq!(rolling.next().await, addresses[0]);
    gateway.kill();
    testbed.cluster.use_binaries_in(release.clone());
    let gateway = testbed.cluster.start_gateway(&addresses);
    rolling.proceed();
    rolling.finish();

    change_version(&mut testbed, &release).await;
    gateway.kill();
    is_over.store(true, Relaxed);
    for longest in tellers.join_all().await {
        println!("The longest transfer took {longest:?}.");
        assert!(longest < WAIT_MAX);
    }
    testbed.expect(&rows).await;
    testbed.cluster.ctl("check").success();
}

#[tokio::test]
async fn the_client_reads_several_pages_from_the_last_release() {
    let settings = Settings { binaries: last_release(), ..Settings::default() };
    let Testbed { cluster: _cluster, client } =
        Testbed::connect(Cluster::start(1, &settings)).await;
    let raw = client.raw();
    // Every other key is missing, also the last one.
    let keys: Vec<_> = (0..20).map(key).collect();
    let with_value = |key: &Bytes| (key.clone(), Bytes::from(key.repeat(40_000)));
    let rows: BTreeMap<_, _> = keys.iter().step_by(2).map(with_value).collect();
    let raw_rows: BTreeMap<_, _> =
        rows.iter().map(|(key, value)| (raw_key(key), value.clone())).collect();
    for (key, value) in &rows {
        client.put(key.clone(), value.clone()).await.unwrap();
        raw.put(raw_key(key), value.clone()).await.unwrap();
    }

    assert!(
        raw.batch_get(keys.iter().map(raw_key)).await.unwrap() == raw_rows,
        "the raw rows differ"
    );
    assert!(raw.scan("raw/".."raw0").await.unwrap().into_iter().eq(raw_rows));

    let snapshot = client.snapshot(client.timestamp().await.unwrap());
    assert!(snapshot.batch_get(keys.clone()).await.unwrap() == rows, "the rows differ");
    for key in keys {
        let version = client.get(key.clone()).await.unwrap().map(|found| found.version);
        assert_eq!(snapshot.version_of(key).await.unwrap(), version);
    }
}

#[tokio::test]
async fn keys_are_reverted_in_the_last_release_and_to_its_backups() {
    let settings = Settings { binaries: last_release(), ..quick() };
    let testbed = Testbed::connect(Cluster::start(1, &settings)).await;
    let Testbed { cluster, client } = &testbed;
    let rows = testbed.fill(300).await;
    let before = client.timestamp().await.unwrap();
    let ctl = last_release().map_or(binary("tinykv-ctl"), |it| it.join("tinykv-ctl"));
    let mut backup = Command::new(ctl);
    backup.args(["--scheduler", cluster.address(), "backup", "monday"]);
    Finished::run(backup.current_dir(cluster.home())).success();

    let to_time = format!("revert --prefix row --to {before} --yes");
    let to_backup = "revert --prefix row --to-backup monday --yes";
    for revert in [&to_time, to_backup] {
        client.put(key(0), "wrong").await.unwrap();
        client.delete(key(150)).await.unwrap();
        client.put(key(300), "new").await.unwrap();
        cluster.ctl(revert).success();
        testbed.expect(&rows).await;
    }

    client.delete_range(key(100)..key(200)).await.unwrap();
    let rejected = cluster.ctl(&to_time).result().unwrap_err();
    assert!(rejected.contains("may have been deleted"), "{rejected}");
    cluster.ctl(to_backup).success();
    testbed.expect(&rows).await;
}

fn raw_key(key: &Bytes) -> Bytes {
    [b"raw/", &key[..]].concat().into()
}

#[tokio::test]
async fn a_full_region_moves_between_small_stores_of_both_versions() {
    const VALUE_BYTES: usize = 256 << 10;
    const VALUES: u32 = 380 * 4;
    let own = binary("tinykv-server").parent().unwrap().to_owned();
    let release = last_release().unwrap_or(own.clone());
    let store = [&FAST_HEARTBEATS[..], &["memory=512MiB"]].concat();
    let settings = Settings { store, ..Settings::default() };
    let mut testbed = Testbed::connect(Cluster::start(1, &settings)).await;
    // Random bytes, so that the snapshot is as large as the region.
    let mut rng = Rng::new(1);
    let noise: Bytes = (0..VALUE_BYTES / 4).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    let value = |number: u32| noise.slice(number as usize..).slice(..VALUE_BYTES);
    for number in 0..VALUES {
        testbed.client.put(key(number), value(number)).await.unwrap();
    }

    for (binaries, voters) in [(&own, 2), (&release, 3)] {
        testbed.cluster.use_binaries_in(binaries.clone());
        testbed.cluster.add_store();
        let has_moved = async || testbed.regions().await[0].region.voters().count() == voters;
        until("a replica on the new store", has_moved).await;
    }
    assert_eq!(testbed.regions().await.len(), 1);
    for index in 0..2 {
        let peak_mib = crate::abuse::peak(testbed.cluster.store(index).id()) >> 20;
        assert!(peak_mib < 512, "store {index} has taken {peak_mib} MiB");
    }
    testbed.cluster.ctl("check").success();

    for binaries in [&release, &own] {
        testbed.cluster.use_binaries_in(binaries.clone());
        for index in 0..3 {
            testbed.cluster.stop_store(index);
            testbed.cluster.start_store(index);
        }
        for number in 0..VALUES {
            let found = testbed.client.get(key(number)).await.unwrap().unwrap();
            assert!(found.value == value(number), "row {number} has changed");
        }
    }
    testbed.cluster.ctl("check").success();
}

/// The last release would replace itself, but the other stores no longer verify its regions. So it stays until it is upgraded.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_damaged_store_of_the_last_release_keeps_its_data() {
    let own = binary("tinykv-server").parent().unwrap().to_owned();
    let release = last_release().unwrap_or(own.clone());
    let mut testbed = Testbed::connect(Cluster::start(2, &quick())).await;
    testbed.cluster.use_binaries_in(release);
    let index = testbed.cluster.add_store();
    testbed.wait_for_replicas().await;
    let rows = testbed.fill(100).await;
    let id = testbed.store_id(index).await;
    Damage::of(&testbed.cluster.data_of(index).join("kv")).add_corrupt("999999.sst", "a test");
    let reports =
        |text: &str| text.contains("cannot replace itself") || text.contains("is damaged");
    await_status(&testbed, |text| reports(text) && text.contains("action needed")).await;

    testbed.cluster.use_binaries_in(own);
    testbed.cluster.stop_store(index);
    testbed.cluster.start_store(index);
    assert_eq!(testbed.store_id(index).await, id);
    testbed.cluster.add_store();
    await_status(&testbed, |text| text.contains(&format!("store remove {id}"))).await;
    testbed.expect(&rows).await;
}
