//! Fills the disk of a store. The store stops and reports the reason, and the other stores serve. The store can start
//! with its reserve. With free space, the store works again, and has a new reserve.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use test_cluster::Cluster;
use test_cluster::eventually;

use crate::world::{World, quick};

/// A small disk: a file system in memory.
struct Disk(PathBuf);

impl Disk {
    fn new(path: PathBuf, size: &str) -> Option<Self> {
        std::fs::create_dir_all(&path).unwrap();
        mount(&["-t", "tmpfs", "-o", &format!("size={size}"), "none"], &path).then_some(Disk(path))
    }

    fn grow(&self, size: &str) {
        assert!(mount(&["-o", &format!("remount,size={size}")], &self.0));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A lazy unmount also works while a store still runs, when the test fails.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

fn mount(arguments: &[&str], path: &Path) -> bool {
    let mut command = Command::new("mount");
    let status = command.args(arguments).arg(path).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_store_with_a_full_disk_stops_and_keeps_its_data() {
    let home = tempfile::tempdir().unwrap();
    let disk =
        Disk::new(home.path().join("disk"), "48m").expect("only root can mount a file system");
    let mut settings = quick();
    settings.store.push("reserve=16MiB");
    let mut world = World::with(Cluster::start(2, &settings)).await;
    let index = world.cluster.add_store_in(disk.0.join("data"));
    let reserve = disk.0.join("data/RESERVE");
    eventually("a reserve", async || reserve.exists().then_some(())).await;
    world.wait_for_replicas().await;
    let mut rows = world.fill(500).await;
    let mut rounds = 0;
    while world.cluster.store(index).exit_status().is_none() {
        rows.extend(world.fill(500 + rounds * 500).await);
        rounds += 1;
        assert!(rounds < 60, "the disk must be full by now");
    }
    let (status, log) = world.cluster.take_store(index).finish();
    assert_eq!(status.code(), Some(28), "{log:?}");
    let has_reason = log.iter().any(|line| line.contains("No space left on device"));
    assert!(has_reason, "{:?}", log.last());
    world.expect(&rows).await;

    world.cluster.start_store(index);
    assert!(world.cluster.store(index).log().contains("the store starts with its reserve"));
    assert!(!reserve.exists());
    world.cluster.kill_store(index);
    disk.grow("1g");
    world.cluster.start_store(index);
    eventually("a new reserve", async || reserve.exists().then_some(())).await;
    // Without another store, a majority needs this one.
    world.wait_for_replicas().await;
    world.cluster.kill_store(0);
    world.expect(&rows).await;
    eventually("writes", async || {
        let mut txn = world.client.begin().await.ok()?;
        txn.put("after", "it").ok()?;
        txn.commit().await.ok().map(drop)
    })
    .await;
}
