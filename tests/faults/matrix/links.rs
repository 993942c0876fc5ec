//! The matrix of links and resources.

use std::fmt;
use std::time::Duration;

use rpc::Cluster as _;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, prlimit};
use test_support::cluster::{DiskFault, Interference, set_clock};
use tinykv_client::Client;
use tokio::time::{Instant, sleep, timeout};
use util::Rng;

use self::Party::{Admin, AllStores, Anyone, Etcd, Gateway, Scheduler, Store};
use self::Place::{Follower, Leader};
use self::Shortage::{
    DiskStutters, ExpiredCertificate, LogSyncsHang, NoDescriptors, ReadsHang, Starved, SyncsHang,
};
use crate::everywhere::{self, Strain, send};
use crate::network::{Direction, Effect, Host, Link, Rule};
use crate::requests::Ledger;
use crate::site::{
    ADMIN, APPLICATION, GATEWAY, Placement, SCHEDULERS, STORES, Site, expect_health, lead_from,
    servers, until,
};

/// Every kind of connection: who opens it, and who accepts it.
const LINKS: [(Party, Party); 13] = [
    (Admin, Scheduler),
    (Admin, Store),
    (Gateway, Scheduler),
    (Gateway, Store),
    (Store, Store),
    (Store, Scheduler),
    (Scheduler, Store),
    (Scheduler, Scheduler),
    (Etcd, Etcd),
    (AllStores, Scheduler),
    (Anyone, Store),
    (Anyone, Scheduler),
    (Anyone, Etcd),
];

/// Every kind of server, and what it may lack. A fault of a scheduler also hits its etcd, which is on the same machine.
/// etcd alone has fewer columns, because it reads its files and the clock without a call that a test could intercept.
const SERVERS: [(Party, &[Shortage]); 3] = [
    (
        Store,
        &[
            Starved,
            ReadsHang,
            SyncsHang,
            LogSyncsHang,
            DiskStutters,
            NoDescriptors,
            ExpiredCertificate,
        ],
    ),
    (Scheduler, &[Starved, ReadsHang, SyncsHang, NoDescriptors, ExpiredCertificate]),
    (Etcd, &[Starved, SyncsHang, NoDescriptors]),
];

/// Requests may fail or be slow for this long after the fault has begun.
const OUTAGE_MAX: Duration = Duration::from_secs(15);

/// They must then all succeed for this long, which covers the time in which a server becomes unfit.
const CALM: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Party {
    /// One client. No server can know of its trouble, so only the other clients must be served.
    Admin,
    /// Also a client, whose own clients must notice the fault.
    Gateway,
    Store,
    Scheduler,
    Etcd,
    AllStores,
    /// All other hosts, as behind a firewall on the server's machine.
    Anyone,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Place {
    Leader,
    Follower,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Shortage {
    /// The process is paused for 1.2 s at a time.
    Starved,
    ReadsHang,
    SyncsHang,
    /// Only the syncs of the write-ahead logs hang, as with one slow server of a network disk.
    LogSyncsHang,
    /// The disk hangs for 1.5 s in every 4.
    DiskStutters,
    NoDescriptors,
    /// The clock of the machine jumps past the expiry of all certificates.
    ExpiredCertificate,
}

#[derive(Clone, Copy)]
pub(crate) enum Fault {
    Link {
        from: (Party, Place),
        direction: Direction,
        effect: Effect,
    },
    Server(Shortage),
    /// A scheduler can talk only to the other schedulers and to the administrator.
    CutFromStores,
    /// The server's machine cannot open new connections, as when it has run out of ports.
    CannotConnect,
    Everywhere(Strain),
}

pub(crate) struct Cell {
    server: (Party, Place),
    fault: Fault,
    pub(crate) placement: Placement,
    /// The kind of the follower whose machine is stopped for maintenance.
    stopped: Option<Party>,
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |(party, place)| match party {
            Admin | Gateway | AllStores | Anyone => format!("{party:?}"),
            Store | Scheduler | Etcd => format!("{party:?}/{place:?}"),
        };
        match self.fault {
            Fault::Link { from, direction, effect } => {
                write!(
                    f,
                    "link from:{} to:{} {direction:?} {effect:?}",
                    name(from),
                    name(self.server)
                )
            }
            Fault::Server(shortage) => write!(f, "server {} {shortage:?}", name(self.server)),
            Fault::CutFromStores => write!(f, "machine {} CutFromStores", name(self.server)),
            Fault::CannotConnect => write!(f, "machine {} CannotConnect", name(self.server)),
            Fault::Everywhere(strain) => write!(f, "everywhere {strain:?}"),
        }?;
        let stopped = self.stopped.map_or("none".to_owned(), |party| format!("{party:?}"));
        write!(f, " {:?} stopped:{stopped}", self.placement)
    }
}

impl Cell {
    fn new(server: (Party, Place), fault: Fault) -> Self {
        Cell { server, fault, placement: Placement::Separate, stopped: None }
    }

    /// Returns whether the fault decides who should lead. Only these are repeated in other placements, and during
    /// maintenance.
    fn concerns_leaders(&self) -> bool {
        let is_shared = self.placement == Placement::Shared;
        match self.fault {
            Fault::Link { from: (Admin | Gateway, _), .. } => false,
            // Packets do not show which server of a shared machine has sent them.
            Fault::Link { from: (from, _), direction, .. } => {
                self.server.1 == Leader
                    && direction == Direction::Requests
                    && (from == Anyone || !is_shared)
            }
            Fault::Server(_) | Fault::CutFromStores => self.server.1 == Leader && !is_shared,
            Fault::CannotConnect => self.server.0 == Store || !is_shared,
            Fault::Everywhere(_) => true,
        }
    }

    /// Returns whether a healthy majority of the stores, and one of the schedulers, can still reach each other.
    fn has_majorities(&self) -> bool {
        let Some(stopped) = self.stopped else { return true };
        let party = self.server.0;
        let is_other_kind = (party == Store) != (stopped == Store);
        match self.fault {
            // Of two machines, neither can know at which end of their link the fault is. The leaders stay where they are.
            Fault::Link { .. } if self.placement == Placement::Shared => false,
            Fault::Link { from: (from, _), effect, .. } => {
                let carries_raft = party == Etcd || (party == Store && from != Scheduler);
                is_other_kind || !carries_raft || effect == Effect::NewDropped
            }
            Fault::Server(_) => is_other_kind,
            Fault::CutFromStores | Fault::CannotConnect => true,
            Fault::Everywhere(_) => false,
        }
    }
}

pub(crate) fn cells() -> Vec<Cell> {
    use Placement::{Separate, Shared};
    let mut cells = single_faults();
    for (placement, stopped) in [
        (Separate, Some(Store)),
        (Separate, Some(Scheduler)),
        (Shared, None),
        (Shared, Some(Store)),
    ] {
        let variants = single_faults().into_iter().map(|cell| Cell { placement, stopped, ..cell });
        cells.extend(variants.filter(|cell| cell.concerns_leaders() && cell.has_majorities()));
    }
    cells
}

fn single_faults() -> Vec<Cell> {
    let mut cells = Vec::new();
    for (from, to) in LINKS {
        let places: &[_] = if from == to {
            &[(Leader, Follower), (Follower, Leader), (Follower, Follower)]
        } else {
            &[(Leader, Leader), (Follower, Follower)]
        };
        for &(source, target) in places {
            for direction in [Direction::Requests, Direction::Responses] {
                for effect in [Effect::AllDropped, Effect::NewDropped, Effect::Delayed] {
                    let fault = Fault::Link { from: (from, source), direction, effect };
                    cells.push(Cell::new((to, target), fault));
                }
            }
        }
    }
    for (party, shortages) in SERVERS {
        for place in [Leader, Follower] {
            cells.extend(shortages.iter().map(|it| Cell::new((party, place), Fault::Server(*it))));
        }
    }
    for place in [Leader, Follower] {
        cells.push(Cell::new((Scheduler, place), Fault::CutFromStores));
        cells.extend(
            [Store, Scheduler].map(|party| Cell::new((party, place), Fault::CannotConnect)),
        );
    }
    for strain in [Strain::NoisyDisks, Strain::Overload] {
        cells.push(Cell::new((Store, Leader), Fault::Everywhere(strain)));
    }
    cells
}

impl Party {
    fn hosts(self) -> Vec<Host> {
        match self {
            Gateway => vec![GATEWAY],
            Admin => vec![ADMIN, APPLICATION],
            Store | AllStores => STORES.into(),
            Scheduler | Etcd => SCHEDULERS.into(),
            Anyone => servers().chain([ADMIN, APPLICATION]).collect(),
        }
    }

    fn port(self) -> u16 {
        match self {
            Store => 20160,
            Scheduler => 2379,
            Etcd => 2380,
            Admin | Gateway | AllStores | Anyone => unreachable!("only servers listen"),
        }
    }
}

/// The parts that the servers play in a cell.
struct Cast {
    leaders: [Host; 2],
    stopped: Vec<Host>,
}

impl Cast {
    /// The main region is led from the store with the position of the leading scheduler, so on shared machines both leaders
    /// are on the same one. The first of the other stores leads nothing. If one store led both regions, the scheduler would
    /// move one of them.
    async fn prepare(cell: &Cell, site: &mut Site, client: &Client) -> Self {
        let machine = |host| cell.placement.machine(host);
        let (_, leader) = client.scheduler().members().await.unwrap();
        let name = leader.unwrap().name;
        let position = SCHEDULERS.iter().position(|host| host.to_string() == name).unwrap();
        let mut cast =
            Cast { leaders: [STORES[position], SCHEDULERS[position]], stopped: Vec::new() };
        let stores = [cast.hosts((Store, Follower))[1], STORES[position]].map(machine);
        until("the stores lead", async || lead_from(client, stores).await).await;
        if let Some(party) = cell.stopped {
            let follower = cast.hosts((party, Follower))[0];
            if party == Store {
                site.drain(client, follower).await;
            }
            cast.stopped = servers().filter(|host| machine(*host) == machine(follower)).collect();
            for host in &cast.stopped {
                site.stop(*host).await;
            }
        }
        cast
    }

    fn hosts(&self, (party, place): (Party, Place)) -> Vec<Host> {
        let mut hosts = party.hosts();
        hosts.retain(|it| {
            !self.stopped.contains(it) && self.leaders.contains(it) == (place == Leader)
        });
        hosts
    }

    /// Returns the machines that `status` must name, and what happens to the packets.
    fn fault_in_network(&self, cell: &Cell) -> (Vec<Host>, Option<Rule>) {
        let machine = |host| cell.placement.machine(host);
        let server = machine(self.hosts(cell.server)[0]);
        let incoming = |from| Link { from: machine(from), to: server, port: cell.server.0.port() };
        let outgoing = |party: Party| {
            let hosts = party.hosts().into_iter();
            hosts.map(move |to| Link { from: server, to: machine(to), port: party.port() })
        };
        let mut named = vec![server];
        let rule = match cell.fault {
            Fault::Link { from, direction, effect } => {
                let sources = match from.0 {
                    Admin => vec![ADMIN],
                    Gateway | AllStores | Anyone => from.0.hosts(),
                    Store | Scheduler | Etcd => {
                        let source = self.hosts(from).into_iter().find(|it| *it != server).unwrap();
                        named.push(source);
                        vec![source]
                    }
                };
                Some(Rule { links: sources.into_iter().map(incoming).collect(), direction, effect })
            }
            Fault::CutFromStores => {
                let sources = STORES.into_iter().chain([APPLICATION]);
                let links = sources.map(incoming).chain(outgoing(Store)).collect();
                Some(Rule { links, direction: Direction::Requests, effect: Effect::AllDropped })
            }
            Fault::CannotConnect => {
                let links = [Store, Scheduler, Etcd].into_iter().flat_map(outgoing).collect();
                Some(Rule { links, direction: Direction::Requests, effect: Effect::NewDropped })
            }
            Fault::Server(_) | Fault::Everywhere(_) => None,
        };
        (named, rule)
    }
}

pub(crate) async fn run(cell: &Cell, site: &mut Site, rng: &mut Rng) -> String {
    let client = site.connect().await.unwrap();
    let mut ledger = Ledger::default();
    let cast = Cast::prepare(cell, site, &client).await;
    until("all requests succeed", async || ledger.run_round(&client, Duration::MAX).await).await;
    let server = cast.hosts(cell.server)[0];
    let (named, rule) = cast.fault_in_network(cell);
    if let Fault::Link { from: (Gateway, _), .. } = cell.fault {
        return Box::pin(crate::gateway::run(site, &client, rule.unwrap())).await;
    }
    if let Fault::Everywhere(strain) = cell.fault {
        return Box::pin(everywhere::run(strain, site, &client, server, rng)).await;
    }
    let is_delayed = rule.as_ref().is_some_and(|rule| rule.effect == Effect::Delayed);
    let limit = Duration::from_secs(if is_delayed { 2 } else { 1 });
    *site.network.router.rule.lock() = rule;
    let checks = async {
        tokio::join!(measure_outage(site, &client, &mut ledger, limit), expect_named(site, &named))
    };
    let (outage, problem) = if let Fault::Server(shortage) = cell.fault {
        shortage.during(site, cell.server.0, server, checks).await
    } else {
        checks.await
    };
    if matches!(cell.fault, Fault::Link { from: (Admin, _), .. }) {
        let started = Instant::now();
        drop(site.ctl("put --timeout=4s key value").await);
        // The connection to the scheduler is a request of its own.
        assert!(started.elapsed() < Duration::from_secs(9), "a timeout covers the whole call");
    }
    let running = servers().filter(|host| !cast.stopped.contains(host));
    for host in running.filter(|host| !named.contains(&cell.placement.machine(*host))) {
        assert!(!site.process(host).log().contains("is unfit"), "{host} has no fault");
    }

    *site.network.router.rule.lock() = None;
    // A store may stop if it cannot open a file. etcd 3.4 never accepts a TLS connection again after that error.
    if matches!(cell.fault, Fault::Server(NoDescriptors))
        && (cell.server.0 != Store || site.process_mut(server).exit_status().is_some())
    {
        site.kill(server);
        site.spawn(server);
    }
    cast.stopped.iter().for_each(|host| site.spawn(*host));
    expect_health(&client).await;
    until("all data is read", async || ledger.verify(&client).await).await;
    if cell.placement == Placement::Separate {
        expect_only_known_links(site);
    }
    format!("served after {:.1} s; {problem}", outage.as_secs_f64())
}

impl Shortage {
    async fn during<T>(
        self,
        site: &Site,
        party: Party,
        host: Host,
        checks: impl Future<Output = T>,
    ) -> T {
        let own = (party != Etcd).then(|| site.process(host).id());
        let ids: Vec<u32> =
            own.into_iter().chain((party != Store).then(|| site.etcd_of(host))).collect();
        let pids = || ids.iter().map(|id| Pid::from_raw(id.cast_signed()).unwrap());
        let checks = Box::pin(checks);
        match self {
            ReadsHang | SyncsHang => {
                let calls = if self == ReadsHang { "pread64" } else { "fsync,fdatasync" };
                let _hung: Vec<_> =
                    ids.iter().map(|id| Interference::delay_calls(*id, calls, 600_000)).collect();
                checks.await
            }
            LogSyncsHang | DiskStutters => {
                let fault =
                    if self == LogSyncsHang { DiskFault::HungLog } else { DiskFault::Stuttering };
                fault.inject(&site.data_of(host));
                let result = checks.await;
                DiskFault::None.inject(&site.data_of(host));
                result
            }
            NoDescriptors => {
                let normal = getrlimit(Resource::Nofile);
                // A process may have exited meanwhile.
                let set = |current| {
                    pids()
                        .filter_map(|pid| {
                            prlimit(Some(pid), Resource::Nofile, Rlimit { current, ..normal }).ok()
                        })
                        .count()
                };
                assert_eq!(set(Some(3)), ids.len());
                let result = checks.await;
                set(normal.maximum);
                result
            }
            ExpiredCertificate => {
                set_clock(&site.data_of(host), 2 * 365 * 24 * 3600);
                let result = checks.await;
                set_clock(&site.data_of(host), 0);
                result
            }
            Starved => {
                let starve = async {
                    for (signal, ms) in
                        [(Signal::STOP, 1200), (Signal::CONT, 300)].into_iter().cycle()
                    {
                        send(&ids, signal);
                        sleep(Duration::from_millis(ms)).await;
                    }
                };
                let result = tokio::select! {
                    result = checks => result,
                    () = starve => unreachable!("the cycle has no end"),
                };
                send(&ids, Signal::CONT);
                result
            }
        }
    }
}

/// Runs an old client and new ones in turn. Returns when the last request has ended that failed or was slow.
async fn measure_outage(
    site: &Site,
    old: &Client,
    ledger: &mut Ledger,
    limit: Duration,
) -> Duration {
    let began = Instant::now();
    let mut outage = Duration::ZERO;
    while began.elapsed() < outage + CALM {
        let both = async {
            ledger.run_round(old, limit).await?;
            let new = timeout(2 * limit, site.connect()).await??;
            ledger.run_round(&new, limit).await
        };
        if let Err(error) = Box::pin(both).await {
            outage = began.elapsed();
            assert!(outage < OUTAGE_MAX, "clients are not served after {outage:.1?}: {error}");
        }
        sleep(Duration::from_secs(1)).await;
    }
    outage
}

/// Waits until `status` reports a problem with these hosts, and returns that line.
async fn expect_named(site: &Site, hosts: &[Host]) -> String {
    until("status names the fault", async || {
        sleep(Duration::from_secs(2)).await;
        let status = site.ctl("status").await;
        let names_all = |line: &&str| hosts.iter().all(|host| line.contains(&host.to_string()));
        let line = status
            .stdout
            .lines()
            .chain(status.stderr.lines())
            .find(names_all)
            .filter(|_| status.status != 0);
        Ok(line.ok_or_else(|| format!("{status:?}"))?.to_owned())
    })
    .await
}

/// Fails if the cluster has opened a connection, or listens on a port beyond loopback, that is not in [`LINKS`].
fn expect_only_known_links(site: &Site) {
    const LISTENING: &str = "0A";
    const LOOPBACK: &str = "0100007F";
    let accepts = |party: Party, host, port| party.hosts().contains(&host) && party.port() == port;
    for link in site.network.router.seen.lock().iter() {
        let mut rows =
            LINKS.iter().filter(|(from, _)| *from != Anyone && from.hosts().contains(&link.from));
        assert!(rows.any(|(_, to)| accepts(*to, link.to, link.port)), "the matrix lacks {link:?}");
    }
    for host in servers() {
        let process = site.process(host);
        let table = |name| {
            std::fs::read_to_string(format!("/proc/{}/net/{name}", process.id()))
                .unwrap_or_default()
        };
        for line in ["tcp", "tcp6"].map(table).concat().lines() {
            if let [_, local, _, LISTENING, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
                && let Some((address, port)) = local.split_once(':')
                && address != LOOPBACK
            {
                let port = u16::from_str_radix(port, 16).unwrap();
                assert!(
                    LINKS.iter().any(|(_, to)| accepts(*to, host, port)),
                    "the matrix lacks {host}:{port}"
                );
            }
        }
    }
}
