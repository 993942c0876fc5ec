//! Writes without pause, while regions split and while every store is restarted.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use bytes::Bytes;
use test_cluster::eventually;
use test_cluster::program;
use test_cluster::{Cluster, Process, Settings};
use tinykv_client::Client;
use tokio::task::JoinSet;

use crate::world::{World, key, quick, value};

const WRITERS: u32 = 4;

/// Writers with different rows. Each runs one transaction after another.
pub(crate) struct Load {
    writers: JoinSet<Written>,
    is_over: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU32>,
}

/// The results of a writer.
#[derive(Default)]
pub(crate) struct Written {
    done: BTreeMap<Bytes, Bytes>,
    /// The outcome is unknown: these rows may exist or not.
    unknown: BTreeMap<Bytes, Bytes>,
    failures: Vec<tinykv_client::Error>,
}

impl Written {
    pub(crate) fn extend(&mut self, other: Written) {
        self.done.extend(other.done);
        self.unknown.extend(other.unknown);
        self.failures.extend(other.failures);
    }
}

impl Load {
    pub(crate) fn start(client: &Client) -> Self {
        Self::from_row(client, 0)
    }

    /// Writes other rows than an earlier load.
    pub(crate) fn continue_after(client: &Client, written: &Written) -> Self {
        let rows = written.done.len() + written.unknown.len();
        Self::from_row(client, u32::try_from(rows).expect("a test writes few rows"))
    }

    fn from_row(client: &Client, first: u32) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU32::new(0));
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let (client, is_over) = (client.clone(), Arc::clone(&is_over));
            let acknowledged = Arc::clone(&acknowledged);
            writers.spawn(async move {
                let mut written = Written::default();
                for number in first.. {
                    if is_over.load(Relaxed) {
                        break;
                    }
                    // Consecutive rows of a writer are far apart, so all regions get writes.
                    let row = writer * 250_000 + number % 10 * 25_000 + number / 10;
                    let (key, value) = (key(row), value(row));
                    match write(&client, &key, &value).await {
                        Ok(()) => {
                            written.done.insert(key, value);
                            acknowledged.fetch_add(1, Relaxed);
                        }
                        Err(error) if error.is_undetermined() => {
                            written.unknown.insert(key, value);
                        }
                        Err(error) => written.failures.push(error),
                    }
                }
                written
            });
        }
        Load { writers, is_over, acknowledged }
    }

    /// Waits until this number of further rows is acknowledged.
    pub(crate) async fn wait_for_writes(&self, rows: u32) {
        let until = self.acknowledged.load(Relaxed) + rows;
        eventually("progress", async || (self.acknowledged.load(Relaxed) >= until).then_some(()))
            .await;
    }

    pub(crate) async fn stop(self) -> Written {
        self.is_over.store(true, Relaxed);
        let mut all = Written::default();
        for written in self.writers.join_all().await {
            all.extend(written);
        }
        all
    }
}

async fn write(client: &Client, key: &Bytes, value: &Bytes) -> tinykv_client::Result<()> {
    let mut txn = client.begin().await?;
    txn.put(key.clone(), value.clone())?;
    txn.commit().await.map(drop)
}

impl World {
    /// Checks that all acknowledged rows exist. Other rows may exist only if their outcome is unknown.
    pub(crate) async fn expect_written(&self, written: &Written) {
        assert!(written.failures.is_empty(), "{:?}", written.failures);
        let found: BTreeMap<Bytes, Bytes> = self.rows().await.into_iter().collect();
        for (key, value) in &written.done {
            assert_eq!(found.get(key), Some(value), "the write was acknowledged");
        }
        for (key, value) in &found {
            let known = written.done.get(key).or(written.unknown.get(key));
            assert_eq!(known, Some(value), "no client wrote this value of {key:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn regions_split_under_load_and_no_write_is_lost_or_refused() {
    let world = World::start(3).await;
    let load = Load::start(&world.client);
    eventually("six regions", async || (world.regions().await.len() >= 6).then_some(())).await;
    load.wait_for_writes(100).await;
    let written = load.stop().await;
    assert!(written.unknown.is_empty(), "no store was down: {:?}", written.unknown.keys());
    world.expect_written(&written).await;
}

/// `EARLIER` names a folder with the programs of an earlier version. Without it, both versions are this one. If the
/// earlier version has another format, this one must refuse its data.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_is_upgraded_and_downgraded_under_load_and_no_write_fails() {
    let own = program("tinykv-server").parent().unwrap().to_owned();
    let earlier = std::env::var_os("EARLIER").map_or(own.clone(), PathBuf::from);
    let settings = Settings { programs: Some(earlier.clone()), ..quick() };
    let mut world = World::with(Cluster::start(3, &settings)).await;
    world.wait_for_replicas().await;
    let load = Load::start(&world.client);
    load.wait_for_writes(100).await;
    let dir = world.cluster.data_of(0);
    let mut versions = vec![own, earlier];
    if fs::read_to_string(dir.join("kv/ENGINE")).unwrap() != format!("kv {}\n", engine::FORMAT) {
        world.cluster.stop_store(0);
        expect_refusal(&dir, world.cluster.address());
        world.cluster.start_store(0);
        versions.remove(0);
    }
    for version in versions {
        world.cluster.use_programs_in(version);
        world.cluster.stop_scheduler();
        world.cluster.start_scheduler();
        load.wait_for_writes(50).await;
        for index in 0..3 {
            world.cluster.stop_store(index);
            load.wait_for_writes(50).await;
            world.cluster.start_store(index);
            load.wait_for_writes(50).await;
        }
    }
    let written = load.stop().await;
    world.expect_written(&written).await;
}

/// Checks that this version refuses the directory of a store, and changes nothing in its engines.
fn expect_refusal(dir: &Path, scheduler: &str) {
    let files = || -> BTreeMap<_, _> {
        let engines = ["kv", "raft"].map(|name| fs::read_dir(dir.join(name)).expect("an engine"));
        let describe =
            |file: fs::DirEntry| (file.path(), file.metadata().and_then(|it| it.modified()).ok());
        engines.into_iter().flatten().flatten().map(describe).collect()
    };
    let before = files();
    let mut command = Command::new(program("tinykv-server"));
    command.args(["--addr", "127.0.0.1:0", "--scheduler", scheduler, "--path"]).arg(dir);
    let (status, log) = Process::start(&mut command).finish();
    assert!(!status.success() && log.concat().contains("tinykv-ctl backup"), "{log:?}");
    assert_eq!(files(), before);
}
