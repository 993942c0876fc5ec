//! Starts the real binaries for tests: one [`Process`], a [`Cluster`] with its data in a temporary directory, or the
//! [`Playground`]. A [`Testbed`](testbed::Testbed) is a cluster with a client, and a [`Bank`](bank::Bank) is a load that checks itself.
//!
//! Only the package `tinykv` may use this module. That package contains the binaries, so Cargo builds them before it
//! runs a test. A test of another package could find a stale binary, or none.
//!
//! ```text
//! let mut cluster = Cluster::start(3, &Settings::default());
//! cluster.kill_store(0);
//! cluster.start_store(0);                    // the same data, and the same address
//! ```
//!
//! The tests number the stores from 0 on. The scheduler gives other ids to the stores; the address of a store connects
//! both. All functions that start a server wait until it serves.

pub mod bank;
mod ctl;
mod machine;
mod playground;
mod process;
pub mod testbed;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};

use launcher::Server;
use rustix::fs::{StatVfs, statvfs};
use tempfile::TempDir;

pub use ctl::{Finished, ctl};
pub use machine::{
    DiskFault, Interference, SmallDisk, VolatileDisk, flip_bits, flip_random_bit, kill_at_step,
    mark_bad, preload_library, set_clock,
};
pub use playground::Playground;
pub use process::{Process, binary, status_page};
use process::{at_default_level, wait_for};

/// A tmpfs, and the free space that it must have. In a container it is often tiny.
const MEMORY: &str = "/dev/shm";
const MEMORY_MIN: u64 = 1 << 30;

/// Settings that differ from the defaults, in the form of `--set`.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The number of schedulers, if there are several. Each then runs a member of etcd.
    pub schedulers: Option<usize>,
    /// For every scheduler.
    pub scheduler: Vec<&'static str>,
    /// For every store.
    pub store: Vec<&'static str>,
    /// Variables in the environment of all binaries.
    pub environment: Vec<(&'static str, PathBuf)>,
    /// The setting `cores` of all servers. By default, it follows from the name of the test.
    pub cores: Option<u8>,
    /// The directory with the binaries, unless they are those of this build.
    pub binaries: Option<PathBuf>,
    /// Whether many clusters run side by side. Each server then has an IP address of its own, so that no other process
    /// takes its port while it is stopped. The data is in memory, if there is room.
    pub is_one_of_many: bool,
}

/// Returns the directory with the binaries of the last release, if they are built.
pub fn last_release() -> Option<PathBuf> {
    std::env::var_os("EARLIER").filter(|it| !it.is_empty()).map(PathBuf::from)
}

/// Returns the setting `cores` for a seed, unless the variable `CORES` has one. Most users have many cores, and so another
/// runtime than a small test machine would choose.
pub fn cores_for(seed: u64) -> u8 {
    let drawn = if seed.is_multiple_of(2) { 16 } else { 2 };
    std::env::var("CORES").map_or(drawn, |cores| cores.parse().expect("CORES is a number"))
}

/// A scheduler and its stores. All processes are killed when this value is dropped.
pub struct Cluster {
    settings: Settings,
    schedulers: Vec<Server>,
    /// Their addresses, separated by commas.
    address: String,
    stores: Vec<Server>,
    home: TempDir,
}

impl Cluster {
    /// Starts a scheduler and this number of stores.
    pub fn start(stores: usize, settings: &Settings) -> Self {
        let has_room = |it: StatVfs| it.f_bavail * it.f_frsize >= MEMORY_MIN;
        let is_in_memory = settings.is_one_of_many && statvfs(MEMORY).is_ok_and(has_room);
        let home = if is_in_memory { TempDir::new_in(MEMORY) } else { TempDir::new() };
        let home = home.expect("a directory for the data");
        let count = settings.schedulers.unwrap_or(1);
        let etcd =
            (count > 1).then(|| format!("etcd.binary={}", crate::etcd::binary("etcd").display()));
        let own: Vec<&str> = settings.scheduler.iter().copied().chain(etcd.as_deref()).collect();
        let schedulers = Server::schedulers(home.path(), count, "http", &own);
        let schedulers = schedulers.expect("Cargo has built the binaries");
        let settings = settings.clone();
        let mut cluster =
            Cluster { settings, schedulers, address: String::new(), stores: Vec::new(), home };
        cluster.start_scheduler();
        for _ in 0..stores {
            cluster.add_store();
        }
        cluster
    }

    /// Returns a cluster of servers that the caller has configured. They do not run yet.
    pub fn of(home: TempDir, schedulers: Vec<Server>, stores: Vec<Server>) -> Self {
        Cluster { settings: Settings::default(), schedulers, address: String::new(), stores, home }
    }

    /// Returns the schedulers, and then the stores.
    pub fn servers(&self) -> impl Iterator<Item = &Server> {
        self.schedulers.iter().chain(&self.stores)
    }

    /// Returns the server with this position in [`servers`](Self::servers).
    pub fn server(&mut self, position: usize) -> &mut Server {
        self.schedulers
            .iter_mut()
            .chain(&mut self.stores)
            .nth(position)
            .expect("a server of this cluster")
    }

    /// Returns the scheduler's address, such as `127.0.0.1:1234`, or a list of them.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the temporary directory that contains the data of all servers.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Returns the name and the whole log of each server.
    pub fn logs(&self) -> impl Iterator<Item = (&str, String)> {
        self.servers().map(|server| {
            (server.name.as_str(), std::fs::read_to_string(&server.log).unwrap_or_default())
        })
    }

    /// Returns the name and the process id of each server that was started.
    pub fn process_ids(&self) -> Vec<(String, u32)> {
        self.servers().filter_map(|it| Some((it.name.clone(), it.process.as_ref()?.id()))).collect()
    }

    /// Returns the addresses of the status pages of all servers.
    pub fn status_addresses(&self) -> Vec<&str> {
        self.servers().map(|server| server.status_address.as_str()).collect()
    }

    /// Replaces the variables for all binaries that are started from now on.
    pub fn set_environment(&mut self, environment: Vec<(&'static str, PathBuf)>) {
        self.settings.environment = environment;
    }

    /// Starts the binaries in this directory from now on.
    pub fn use_binaries_in(&mut self, directory: PathBuf) {
        self.settings.binaries = Some(directory);
    }

    /// Starts all schedulers that do not run, with the addresses that they had before.
    pub fn start_scheduler(&mut self) {
        let mut stopped: Vec<_> =
            self.schedulers.iter_mut().filter(|it| it.process.is_none()).collect();
        // Each waits for a majority.
        for scheduler in &mut stopped {
            spawn(scheduler, &self.settings);
        }
        stopped.into_iter().for_each(wait_until_serving);
        self.address =
            self.schedulers.iter().map(|it| it.address.as_str()).collect::<Vec<_>>().join(",");
    }

    /// Starts a scheduler that was removed, and whose directory is empty, with `-join`.
    pub fn rejoin_scheduler(&mut self, index: usize) {
        self.spawn_joining_scheduler(index, false);
        wait_until_serving(&mut self.schedulers[index]);
    }

    /// Starts a scheduler with the settings of a bundle, and does not wait. Only the first bundle may form a cluster.
    pub fn spawn_joining_scheduler(&mut self, index: usize, is_first_bundle: bool) {
        let scheduler = &mut self.schedulers[index];
        let members = std::fs::read_to_string(self.home.path().join("initial-cluster"));
        let members = members.expect("there are several schedulers");
        let own = members.split([',', '=']).nth(2 * index + 1).expect("each has a peer URL");
        let join = format!("--set=join=http://{}", self.address.replace(',', ",http://"));
        let mut command = scheduler.command();
        let founders =
            if is_first_bundle { format!("{}={own}", scheduler.name) } else { String::new() };
        command.envs(self.settings.environment.iter().cloned());
        command.args([
            &format!("--set=initial-cluster={founders}"),
            &format!("--set=peer-urls={own}"),
            &join,
        ]);
        scheduler.start(at_default_level(&mut command)).expect("the binary can be started");
    }

    /// Kills all schedulers.
    pub fn kill_scheduler(&mut self) {
        self.schedulers.iter_mut().for_each(|scheduler| take(scheduler).kill());
    }

    /// Stops all schedulers, and waits until they have ended.
    pub fn stop_scheduler(&mut self) {
        self.schedulers.iter_mut().for_each(|scheduler| stop(take(scheduler)));
    }

    /// Starts a gateway with its HTTP API and etcd's API at these addresses.
    pub fn start_gateway(&self, [http, etcd]: &[String; 2]) -> Process {
        let chosen = self.settings.binaries.as_ref().map(|it| it.join("tinykv-gateway"));
        let mut command = Command::new(chosen.unwrap_or_else(|| binary("tinykv-gateway")));
        command.args(["-scheduler", self.address(), "-addr", http, "-etcd-addr", etcd]);
        let mut gateway = Process::start(&mut command);
        gateway.wait_until_serving();
        gateway
    }

    /// Returns the schedulers.
    pub fn schedulers(&mut self) -> &mut [Server] {
        &mut self.schedulers
    }

    /// Starts another store, and returns its index.
    pub fn add_store(&mut self) -> usize {
        self.add_store_in(format!("store{}", self.stores.len()).into())
    }

    /// Starts another store with its data in this directory, and returns its index.
    pub fn add_store_in(&mut self, dir: PathBuf) -> usize {
        let store = Server::store(self.home.path(), dir, self.address(), &self.settings.store);
        self.stores.push(store.expect("Cargo has built the binaries"));
        let index = self.stores.len() - 1;
        self.start_store(index);
        index
    }

    /// Starts a store that was killed or stopped, with its data and its address.
    pub fn start_store(&mut self, index: usize) {
        start(&mut self.stores[index], &self.settings);
    }

    /// Starts a store, and does not wait until it serves.
    pub fn spawn_store(&mut self, index: usize) -> Process {
        spawn(&mut self.stores[index], &self.settings);
        self.take_store(index)
    }

    /// Starts a store that was removed from the cluster, and waits until it has ended. Returns its log. It ends without an
    /// error, so that no supervisor starts it again.
    pub fn start_removed_store(&mut self, index: usize) -> String {
        let store = &mut self.stores[index];
        let started = store.start(at_default_level(&mut store.command()));
        started.expect("the binary can be started");
        let (status, log) = take(store).finish();
        assert!(status.success(), "{status}:\n{}", log.join("\n"));
        log.join("\n")
    }

    /// Starts a store on a directory that it must reject before it opens its regions. Returns the reason.
    pub fn start_rejected_store(&self, dir: &Path, address: &str) -> String {
        let store = Server::store(self.home.path(), dir, self.address(), &self.settings.store);
        let mut store = store.expect("Cargo has built the binaries");
        address.clone_into(&mut store.address);
        let mut process = Process::start(&mut store.command());
        let reason = process.wait_for("cannot serve");
        assert!(!process.log().contains("store opened"), "the store may have voted: {reason}");
        reason
    }

    /// Copies the directory of a running store, as a snapshot of its virtual machine does.
    pub fn copy_data(&mut self, index: usize, to: &Path) {
        let mut copy = Command::new("cp");
        copy.arg("-aT").args([&self.data_of(index), to]);
        let process = self.store(index);
        process.pause();
        process.wait_until_paused();
        assert!(copy.status().expect("cp is installed").success());
        process.resume();
    }

    /// Returns the data directory of a store.
    pub fn data_of(&self, index: usize) -> PathBuf {
        self.home.path().join(&self.stores[index].name)
    }

    /// Replaces the machine of a stopped store: the new one has the same address and no data.
    pub fn replace_machine(&mut self, index: usize) {
        std::fs::remove_dir_all(self.data_of(index)).expect("the store has stopped");
    }

    /// Kills a store.
    pub fn kill_store(&mut self, index: usize) {
        self.take_store(index).kill();
    }

    /// Stops a store, and waits until it has ended.
    pub fn stop_store(&mut self, index: usize) {
        stop(self.take_store(index));
    }

    /// Returns the process of the first scheduler, which must run.
    pub fn scheduler(&mut self) -> &mut launcher::Process {
        self.schedulers[0].process.as_mut().expect("the server runs")
    }

    /// Returns the process of a running store.
    pub fn store(&mut self, index: usize) -> &mut launcher::Process {
        self.stores[index].process.as_mut().expect("the server runs")
    }

    /// Takes the process of a running store out of the cluster.
    pub fn take_store(&mut self, index: usize) -> Process {
        take(&mut self.stores[index])
    }

    /// Returns the address of a store, such as `127.0.0.1:1234`.
    pub fn store_address(&self, index: usize) -> &str {
        &self.stores[index].address
    }

    /// Returns the index of the store with this address.
    pub fn index_of(&self, address: &str) -> usize {
        let index = self.stores.iter().position(|store| store.address == address);
        index.expect("a store of this cluster")
    }
}

fn start(server: &mut Server, settings: &Settings) {
    spawn(server, settings);
    wait_until_serving(server);
}

fn spawn(server: &mut Server, settings: &Settings) {
    assert!(server.process.is_none(), "the server runs");
    if settings.is_one_of_many && server.address.ends_with(":0") {
        server.address = format!("{}:0", next_loopback());
    }
    if let Some(directory) = &settings.binaries {
        server.use_binary_in(directory);
    }
    let mut command = server.command();
    command.envs(settings.environment.iter().cloned());
    let of_test = || util::Rng::new(0).fork(std::thread::current().name().unwrap_or_default());
    let cores = settings.cores.unwrap_or_else(|| cores_for(of_test().next_u64()));
    // Unlike a flag, an unknown variable does not stop an earlier version.
    command.envs(["TINYKV_CORES", "TINYSCHEDULER_CORES"].map(|name| (name, cores.to_string())));
    let started = server.start(at_default_level(&mut command));
    started.expect("the binary can be started");
}

fn wait_until_serving(server: &mut Server) {
    wait_for(server.process.as_mut().expect("the server was started"), 0, "serving");
    assert!(server.is_serving(), "the line names the address");
}

/// Returns addresses for [`Cluster::start_gateway`], which no other process takes while the gateway is stopped.
pub fn gateway_addresses() -> [String; 2] {
    let ip = next_loopback();
    [2383, 2384].map(|port| format!("{ip}:{port}"))
}

/// Returns another address of this machine at each call. Test binaries differ in its second byte.
fn next_loopback() -> Ipv4Addr {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    let [high, low] = NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    let binary = u8::try_from(1 + std::process::id() % 254).expect("it is less than 255");
    Ipv4Addr::new(127, binary, high, low)
}

fn take(server: &mut Server) -> Process {
    server.process.take().expect("the server runs").into()
}

fn stop(process: Process) {
    process.terminate();
    let (status, log) = process.finish();
    assert!(status.success(), "{status}:\n{}", log.join("\n"));
}
