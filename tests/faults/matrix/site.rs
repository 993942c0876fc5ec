//! Three schedulers and three stores. A server is named after the host that it has when it shares none.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use launcher::{Process, Server};
use proto::StoreId;
use proto::tinykvext::StoreChange;
use rpc::Cluster as _;
use tempfile::TempDir;
use test_support::cluster::{Cluster, DiskFault, Finished, binary};
use tinykv_client::{Client, Config};
use tokio::time::{Instant, sleep};

use crate::network::{Host, Network};
use crate::requests;

pub(crate) const SCHEDULERS: [Host; 3] = [Host(1), Host(2), Host(3)];
pub(crate) const STORES: [Host; 3] = [Host(4), Host(5), Host(6)];

/// The host of `tinykv-ctl`, and that of the clients in this process.
pub(crate) const ADMIN: Host = Host(7);
pub(crate) const APPLICATION: Host = Host(8);

/// A gateway runs only in the cells that are about it.
pub(crate) const GATEWAY: Host = ADMIN;

/// Some cells wait for several heartbeats of the stores, which are ten seconds apart.
const TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Placement {
    /// Each server has a machine of its own, as in the Compose file. A fault then hits exactly one link or server.
    Separate,
    /// Each store runs on the machine of a scheduler, as in the guide for three machines.
    Shared,
}

impl Placement {
    pub(crate) const ALL: [Placement; 2] = [Placement::Separate, Placement::Shared];

    /// Returns the host on which a server or a client runs.
    pub(crate) fn machine(self, host: Host) -> Host {
        match STORES.iter().position(|store| *store == host) {
            Some(index) if self == Placement::Shared => SCHEDULERS[index],
            Some(_) | None => host,
        }
    }
}

pub(crate) type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

/// Repeats an attempt until it succeeds.
pub(crate) async fn until<T>(what: &str, mut attempt: impl AsyncFnMut() -> Outcome<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match Box::pin(attempt()).await {
            Ok(value) => return value,
            Err(reason) => assert!(Instant::now() < deadline, "timed out until {what}: {reason}"),
        }
        sleep(Duration::from_millis(200)).await;
    }
}

pub(crate) fn servers() -> impl Iterator<Item = Host> {
    SCHEDULERS.into_iter().chain(STORES)
}

/// The files of a cluster with two regions and some data. Copying them is much faster than forming a cluster.
pub(crate) struct Template(TempDir, Placement);

impl Template {
    pub(crate) async fn create(placement: Placement) -> Self {
        let mut site = Site::new("template", placement);
        let home = site.cluster.home();
        DiskFault::library(home);
        let mut setup = Command::new(binary("tinykv-ctl"));
        let machines = servers().filter(|host| placement.machine(*host) == *host);
        setup.arg("setup").args(machines.map(|host| host.to_string()));
        Finished::run(setup.current_dir(home)).success();
        for host in servers() {
            let file = home.join(settings_of(host, placement));
            let settings = fs::read_to_string(&file).unwrap();
            fs::write(
                file,
                settings.replace("/etc/tinykv", &format!("bundles/{}", placement.machine(host))),
            )
            .unwrap();
        }
        // etcd would write its first snapshot only after an hour.
        site.set_etcd_flags("--snapshot-count=20");
        let client = site.boot().await;
        // All keys of the requests are in the second region, except for one of each transaction.
        site.ctl("split b").await.success();
        requests::fill(&client).await;
        // A start writes the memtables to files.
        servers().for_each(|host| site.kill(host));
        site.boot().await;
        servers().for_each(|host| site.kill(host));
        site.set_etcd_flags("");
        let template = Template(TempDir::new().unwrap(), placement);
        copy(site.cluster.home(), template.0.path());
        template
    }

    pub(crate) fn data_of(&self, host: Host) -> PathBuf {
        self.0.path().join(data_name(host))
    }
}

/// Most bytes of a server are preallocated, and this copy skips them.
pub(crate) fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").args(["-aT", "--sparse=always"]).args([from, to]).status();
    assert!(status.unwrap().success());
}

fn scheduler_addresses() -> String {
    SCHEDULERS.map(|host| format!("{host}:2379")).join(",")
}

fn binary_of(host: Host) -> &'static str {
    if STORES.contains(&host) { "tinykv-server" } else { "tinyscheduler-server" }
}

fn settings_of(host: Host, placement: Placement) -> String {
    format!("bundles/{}/{}.toml", placement.machine(host), binary_of(host))
}

fn command_of(host: Host, placement: Placement, network: &Network, home: &Path) -> Command {
    let mut command = network.command(placement.machine(host), &binary(binary_of(host)));
    command.arg(format!("-config={}", settings_of(host, placement)));
    if STORES.contains(&host) {
        command.arg(format!("-path={}", home.join(data_name(host)).display()));
    } else {
        command.arg(format!("-data-dir={}", home.join(data_name(host)).display()));
        command.arg(format!("--set=etcd.binary={}", home.join("etcd").display()));
    }
    command
}

fn position(host: Host) -> usize {
    usize::from(host.0) - 1
}

fn data_name(host: Host) -> String {
    format!("data{}", host.0)
}

/// A running cluster. After a panic, dropping it saves the logs.
pub(crate) struct Site {
    cluster: Cluster,
    pub(crate) network: Network,
    pub(crate) placement: Placement,
    name: String,
}

impl Site {
    fn new(name: &str, placement: Placement) -> Self {
        let home = TempDir::new().unwrap();
        let network = Network::enter(APPLICATION);
        let mut schedulers =
            Server::schedulers(home.path(), SCHEDULERS.len(), "https", &[]).unwrap();
        let mut stores =
            STORES.map(|host| Server::store(home.path(), data_name(host), "", &[]).unwrap());
        for (server, host) in schedulers.iter_mut().chain(&mut stores).zip(servers()) {
            server.use_command(&command_of(host, placement, &network, home.path()));
        }
        Site {
            cluster: Cluster::of(home, schedulers, stores.into()),
            network,
            placement,
            name: name.to_owned(),
        }
    }

    pub(crate) async fn start(template: &Template, name: &str) -> Self {
        let mut site = Site::new(name, template.1);
        copy(template.0.path(), site.cluster.home());
        site.boot().await;
        site
    }

    fn set_etcd_flags(&self, flags: &str) {
        let etcd = test_support::etcd::binary("etcd");
        let script = self.cluster.home().join("etcd");
        fs::write(&script, format!("#!/bin/sh\nexec '{}' \"$@\" {flags}\n", etcd.display()))
            .unwrap();
        fs::set_permissions(script, Permissions::from_mode(0o700)).unwrap();
    }

    async fn boot(&mut self) -> Client {
        servers().for_each(|host| self.spawn(host));
        let client = until("a scheduler leads", async || self.connect().await).await;
        expect_health(&client).await;
        client
    }

    pub(crate) fn spawn(&mut self, host: Host) {
        let mut command = self.cluster.server(position(host)).command();
        let home = self.cluster.home();
        command.current_dir(home).env("LD_PRELOAD", home.join("preload.so"));
        self.cluster.server(position(host)).start(&mut command).unwrap();
    }

    pub(crate) fn kill(&mut self, host: Host) {
        self.cluster.server(position(host)).process = None;
    }

    pub(crate) fn process(&self, host: Host) -> &Process {
        self.cluster.servers().nth(position(host)).unwrap().process.as_ref().unwrap()
    }

    pub(crate) fn process_mut(&mut self, host: Host) -> &mut Process {
        self.cluster.server(position(host)).process.as_mut().unwrap()
    }

    pub(crate) fn etcd_of(&self, host: Host) -> u32 {
        let log = self.process(host).log();
        let (_, rest) = log.rsplit_once("etcd started, pid: ").unwrap();
        rest.lines().next().unwrap().parse().unwrap()
    }

    pub(crate) fn data_of(&self, host: Host) -> PathBuf {
        self.cluster.home().join(data_name(host))
    }

    /// Stops a server in order. The server waits for its clients, so those on this thread must keep running.
    pub(crate) async fn stop(&mut self, host: Host) {
        self.process(host).terminate();
        until("the server exits", async || {
            Ok(self.process_mut(host).exit_status().ok_or("it runs")?)
        })
        .await;
    }

    /// Moves all leaders away from a store.
    pub(crate) async fn drain(&self, client: &Client, host: Host) {
        let id = store_on(client, self.placement.machine(host)).await.unwrap();
        let scheduler = client.scheduler();
        until("the store leads nothing", async || {
            scheduler.change_store(id, StoreChange::Drain).await?;
            let status = scheduler.store_status(id).await?.unwrap();
            if status.leaders == 0 { Ok(()) } else { Err(format!("{status:?}").into()) }
        })
        .await;
    }

    pub(crate) async fn connect(&self) -> Outcome<Client> {
        let file = |name| self.cluster.home().join(format!("bundles/admin/{name}.pem"));
        let config =
            Config::default().with_certificates(file("ca"), file("certificate"), file("key"))?;
        Ok(Client::connect_with(&scheduler_addresses(), config).await?)
    }

    /// Starts a gateway that uses TLS towards the cluster, and also accepts plain connections.
    pub(crate) fn start_gateway(&self) -> test_support::cluster::Process {
        let mut command = self.network.command(GATEWAY, &binary("tinykv-gateway"));
        command.args([
            "-scheduler",
            &scheduler_addresses(),
            "-etcd-addr",
            &format!("{GATEWAY}:2384"),
        ]);
        command.args(
            ["ca", "certificate", "key"]
                .map(|it| format!("--set=security.{it}=bundles/admin/{it}.pem")),
        );
        command.args(["--set=security.accept-plain=true", "--insecure"]);
        test_support::cluster::Process::start(command.current_dir(self.cluster.home()))
    }

    pub(crate) async fn ctl(&self, line: &str) -> Finished {
        let mut command = self.network.command(ADMIN, &binary("tinykv-ctl"));
        command
            .arg("--bundle=bundles/admin")
            .args(line.split(' '))
            .current_dir(self.cluster.home());
        tokio::task::spawn_blocking(move || Finished::run(&mut command)).await.unwrap()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let name = self.name.replace(|it: char| !it.is_alphanumeric(), "-");
            let logs = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("matrix-{name}"));
            copy(&self.cluster.home().join("logs"), &logs);
            println!("the logs are in {}", logs.display());
        }
    }
}

pub(crate) async fn expect_health(client: &Client) {
    let mut monitor = health::Monitor::new(client.admin());
    until("the cluster is healthy", async || {
        let cluster = monitor.sample().await;
        let found = health::assess(&cluster);
        // The servers of a template were killed twice.
        let is_healthy = found.problems.iter().all(|problem| problem.kind == "restart-loop");
        if is_healthy && cluster.members.len() == SCHEDULERS.len() {
            Ok(())
        } else {
            Err(format!("{found:?}").into())
        }
    })
    .await;
}

async fn store_on(client: &Client, machine: Host) -> Outcome<StoreId> {
    let stores = client.scheduler().stores(false).await?;
    let store = stores.iter().find(|it| it.address.starts_with(&machine.to_string()));
    Ok(store.ok_or("no such store")?.store_id())
}

/// Makes the stores on these machines the leaders of the two regions.
pub(crate) async fn lead_from(client: &Client, hosts: [Host; 2]) -> Outcome<()> {
    let regions = client.scheduler().scan_regions(b"", b"", 0).await?;
    for (found, host) in regions.into_iter().zip(hosts) {
        let store = store_on(client, host).await?;
        let region = found.region;
        let peer = region.peer_on_store(store).ok_or("the store has no replica")?;
        Box::pin(client.admin().transfer_leader(&region, *peer)).await?;
    }
    Ok(())
}
