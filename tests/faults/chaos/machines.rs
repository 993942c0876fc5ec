//! The processes of a run, with their disks.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rpc::Cluster as _;
use serde_json::Value;
use tempfile::TempDir;
use test_support::cluster::{Cluster, DiskFault, Settings, SmallDisk, cores_for, status_page};
use tinykv_client::Client;
use util::Rng;
use util::clock::{Clock, Instant, SystemClock};

/// The zone of each store, in runs with zones.
pub(crate) const ZONES: [&str; 5] = ["a", "a", "b", "b", "c"];

pub(crate) const STORES: usize = ZONES.len();

/// The index of the store whose disk can be filled. That needs root.
pub(crate) const ON_SMALL_DISK: usize = 3;

/// The setting `memory`.
const MEMORY_MIB: u64 = 512;

/// The setting `schedule.max-store-down-time`.
pub(crate) const DOWN_TIME: Duration = Duration::from_secs(8);

const SCHEDULER: [&str; 8] = [
    "check-period=1s",
    "gc.life-time=5s",
    "gc.period=2s",
    "schedule.max-interval=200ms",
    "schedule.max-store-disconnect-time=3s",
    "schedule.max-store-down-time=8s",
    "schedule.split-merge-interval=3s",
    "engine.block-cache=8MiB",
];

const STORE: [&str; 15] = [
    "scrub-period=1s",
    "memory=512MiB",
    "reserve=16MiB",
    "watchdog-timeout=20s",
    "raftstore.leader-missing-period=5s",
    "raftstore.log-gc-count=2000",
    "raftstore.log-gc-period=1s",
    "raftstore.region-heartbeat-period=500ms",
    "raftstore.region-size-max=384KiB",
    "raftstore.region-size-split=256KiB",
    "raftstore.hibernate-after=500ms",
    "raftstore.snapshot-gc-period=2s",
    "raftstore.snapshot-period-max=5s",
    "raftstore.split-check-period=500ms",
    "raftstore.store-heartbeat-period=500ms",
];

/// A seed takes one setting of each row. Frequent flushes provoke races, and rare ones let memtables grow.
const VARIANTS: [&[&str]; 5] = [
    &["raftstore.ingest-size-min=4KiB", "raftstore.ingest-size-min=2MiB"],
    &["raftstore.log-gc-size=4MiB", "raftstore.log-gc-size=72MiB"],
    &["reclaim-period=1s", "reclaim-period=1s", "reclaim-period=5m"],
    &["engine.kv.write-buffer=2MiB", "engine.kv.write-buffer=64MiB"],
    &["engine.raft.write-buffer=2MiB", "engine.raft.write-buffer=16MiB"],
];

/// The disks and zones around the cluster of a run. After a panic, dropping it saves the logs and stack traces.
pub(crate) struct Machines {
    /// Unmounted before the directory of the cluster is deleted.
    pub(crate) small_disk: Option<SmallDisk>,
    pub(crate) cluster: Cluster,
    pub(crate) client: Client,
    pub(crate) schedulers: usize,
    pub(crate) has_zones: bool,
    /// The stores that a fault may have stopped or blocked.
    pub(crate) is_faulty: [bool; STORES],
    /// The highest values that [`Machines::check_stores`] has seen.
    pub(crate) peak_memory_mib: u64,
    pub(crate) peak_hibernated: u64,
    pub(crate) peak_blind_writes: u64,
    library: PathBuf,
    _library_dir: TempDir,
    seed: u64,
    started: Instant,
}

impl Machines {
    pub(crate) async fn start(seed: u64, rng: &mut Rng) -> Self {
        let variants = VARIANTS.map(|choices| *rng.pick(choices).unwrap());
        let has_zones = rng.chance(1, 2);
        let schedulers = std::env::var("SCHEDULERS").map_or(3, |count| count.parse().unwrap());
        // Otherwise all timeouts that decide a failover are the defaults: those of the schedulers, etcd, Raft and clients.
        let lease = rng.chance(1, 3).then_some("lease=4s");
        let cores = cores_for(seed);
        let library_dir = TempDir::new().unwrap();
        let library = DiskFault::library(library_dir.path());
        let settings = Settings {
            environment: vec![("LD_PRELOAD", library.clone())],
            schedulers: Some(schedulers),
            cores: Some(cores),
            scheduler: SCHEDULER.into_iter().chain(lease).collect(),
            store: [&STORE[..], &variants[..]].concat(),
            ..Settings::default()
        };
        let cluster = Cluster::start(0, &settings);
        let mut machines = Machines {
            small_disk: SmallDisk::mount(
                cluster.home().join(format!("store{ON_SMALL_DISK}")),
                "1g",
            ),
            client: Client::connect(cluster.address()).await.unwrap(),
            cluster,
            schedulers,
            has_zones,
            is_faulty: [false; STORES],
            peak_memory_mib: 0,
            peak_hibernated: 0,
            peak_blind_writes: 0,
            library,
            _library_dir: library_dir,
            seed,
            started: SystemClock.now(),
        };
        machines.note(&format!(
            "cores={cores} zones={has_zones} {} {}",
            lease.unwrap_or("lease=default"),
            variants.join(" ")
        ));
        for index in 0..STORES {
            machines.set_environment(index);
            machines.cluster.add_store();
        }
        machines
    }

    pub(crate) fn note(&self, text: &str) {
        println!("{:7.1} s  {text}", SystemClock.now().since(self.started).as_secs_f64());
    }

    /// Prepares the start of a store.
    pub(crate) fn set_environment(&mut self, index: usize) {
        let mut environment = vec![("LD_PRELOAD", self.library.clone())];
        if self.has_zones {
            environment.push(("TINYKV_LABELS", format!("zone={}", ZONES[index]).into()));
        }
        self.cluster.set_environment(environment);
    }

    pub(crate) fn kill(&mut self, index: usize) {
        self.is_faulty[index] = true;
        self.cluster.kill_store(index);
    }

    pub(crate) fn restart(&mut self, index: usize) {
        self.set_environment(index);
        self.cluster.start_store(index);
        self.is_faulty[index] = false;
    }

    pub(crate) fn set_disk(&self, index: usize, fault: DiskFault) {
        fault.inject(&self.cluster.home().join(format!("store{index}")));
    }

    pub(crate) async fn set_cut_off(&self, index: usize, is_cut_off: bool) {
        let address = self.cluster.store_address(index);
        let value = is_cut_off.to_string();
        self.client.admin().change_setting(address, "cut-off", &value).await.unwrap();
    }

    /// Runs `tinykv-ctl`. Returns its output, or its error.
    pub(crate) fn ctl(&self, line: &str) -> Result<Value, String> {
        let output = self.cluster.ctl(&format!("--output=json {line}"));
        // `status` also prints its result if it does not exit with zero.
        if output.stdout.is_empty() {
            return Err(output.stderr);
        }
        Ok(serde_json::from_str(&output.stdout).unwrap())
    }

    fn page(&self, index: usize, path: &str) -> std::io::Result<String> {
        status_page(self.cluster.status_addresses()[self.schedulers + index], path)
    }

    pub(crate) fn exit_status(&mut self, index: usize) -> Option<ExitStatus> {
        self.cluster.store(index).exit_status()
    }

    /// Checks that all stores are within their memory, and that those without a fault are alive.
    pub(crate) fn check_stores(&mut self) {
        for (name, id) in self.cluster.process_ids() {
            let mib = peak_memory_mib(id).unwrap_or(0);
            assert!(mib <= MEMORY_MIB, "bounds: {name} has used {mib} MiB");
            self.peak_memory_mib = self.peak_memory_mib.max(mib);
        }
        for index in 0..STORES {
            if self.is_faulty[index] {
                continue;
            }
            assert_eq!(self.exit_status(index), None, "liveness: store{index} has exited");
            let live = self.page(index, "/livez").unwrap();
            assert!(live.ends_with("ok\n"), "liveness: store{index} has failed: {live}");
        }
    }

    /// Updates [`Machines::peak_hibernated`]. No store may be faulty.
    pub(crate) fn count_hibernated(&mut self) {
        let metrics = self.page(0, "/metrics").unwrap();
        let count = number_after(&metrics, "tinykv_raftstore_regions_hibernated ").unwrap();
        self.peak_hibernated = self.peak_hibernated.max(count);
    }

    /// Updates [`Machines::peak_blind_writes`]. No store may be faulty.
    pub(crate) fn count_blind_writes(&mut self) {
        for index in 0..STORES {
            let metrics = self.page(index, "/metrics").unwrap();
            let count = number_after(&metrics, "tinykv_blind_writes_total ").unwrap();
            self.peak_blind_writes = self.peak_blind_writes.max(count);
        }
    }

    fn save_diagnostics(&self, dir: &Path) -> std::io::Result<()> {
        fs::create_dir_all(dir)?;
        for command in ["status", "stores", "regions", "operators"] {
            let output = self.ctl(command).map_or_else(|error| error, |output| output.to_string());
            fs::write(dir.join(format!("{command}.json")), output)?;
        }
        for (name, log) in self.cluster.logs() {
            fs::write(dir.join(format!("{name}.log")), log)?;
        }
        for (name, id) in self.cluster.process_ids() {
            let stacks = File::create(dir.join(format!("{name}.stacks")))?;
            let mut gdb = Command::new("gdb");
            gdb.args(["--batch", "-ex", "thread apply all backtrace", "--pid", &id.to_string()]);
            gdb.stderr(stacks.try_clone()?).stdout(stacks).status()?;
        }
        Ok(())
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let seed = self.seed;
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("chaos-{seed}"));
        match self.save_diagnostics(&dir) {
            Ok(()) => self.note(&format!("logs and stacks are in {}", dir.display())),
            Err(error) => self.note(&format!("{} is incomplete: {error}", dir.display())),
        }
        println!("replay with: make chaos SEED={seed}");
    }
}

/// Returns the peak resident memory of a process, without the pages of its binary.
fn peak_memory_mib(id: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let kib = number_after(&status, "VmHWM:")?.saturating_sub(number_after(&status, "RssFile:")?);
    Some(kib >> 10)
}

/// Returns the number in the line that starts with `name`.
fn number_after(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}
