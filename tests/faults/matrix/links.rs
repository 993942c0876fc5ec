//! The matrix of links and resources.

use std::fmt;
use std::time::Duration;

use rpc::Cluster as _;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use test_support::cluster::{Interference, set_clock};
use tinykv_client::Client;
use tokio::time::{Instant, sleep, timeout};
use util::Rng;

use self::Party::{Admin, AllStores, Anyone, Etcd, Gateway, Scheduler, Store};
use self::Place::{Follower, Leader};
use self::Shortage::{ExpiredCertificate, NoDescriptors, ReadsHang, Starved, SyncsHang};
use crate::network::{Direction, Effect, Host, Link, Rule};
use crate::requests::Ledger;
use crate::site::{
    ADMIN, APPLICATION, GATEWAY, SCHEDULERS, STORES, Site, expect_health, lead_from, servers, until,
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
    (Store, &[Starved, ReadsHang, SyncsHang, NoDescriptors, ExpiredCertificate]),
    (Scheduler, &[Starved, ReadsHang, SyncsHang, NoDescriptors, ExpiredCertificate]),
    (Etcd, &[Starved, SyncsHang, NoDescriptors]),
];

/// Requests may fail or be slow for this long after the fault has begun.
const OUTAGE_MAX: Duration = Duration::from_secs(20);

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
    NoDescriptors,
    /// The clock of the machine jumps past the expiry of all certificates.
    ExpiredCertificate,
}

#[derive(Clone, Copy)]
pub(crate) enum Fault {
    Link { from: (Party, Place), direction: Direction, effect: Effect },
    Server(Shortage),
}

pub(crate) struct Cell {
    server: (Party, Place),
    fault: Fault,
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
        }
    }
}

pub(crate) fn cells() -> Vec<Cell> {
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
                    cells.push(Cell { server: (to, target), fault });
                }
            }
        }
    }
    for (party, shortages) in SERVERS {
        for place in [Leader, Follower] {
            cells.extend(
                shortages
                    .iter()
                    .map(|it| Cell { server: (party, place), fault: Fault::Server(*it) }),
            );
        }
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

pub(crate) async fn run(cell: &Cell, site: &mut Site, _: &mut Rng) -> String {
    let client = site.connect().await.unwrap();
    let mut ledger = Ledger::default();
    let leaders = choose_leaders(&client).await;
    until("all requests succeed", async || ledger.run_round(&client, Duration::MAX).await).await;
    let hosts_in = |(party, place): (Party, Place)| {
        party.hosts().into_iter().filter(move |host| leaders.contains(host) == (place == Leader))
    };
    let server = hosts_in(cell.server).next().unwrap();
    let mut named = vec![server];
    let mut limit = Duration::from_secs(1);
    if let Fault::Link { from, direction, effect } = cell.fault {
        let sources = match from.0 {
            Admin => vec![ADMIN],
            Gateway | AllStores | Anyone => from.0.hosts(),
            Store | Scheduler | Etcd => {
                let source = hosts_in(from).find(|host| *host != server).unwrap();
                named.push(source);
                vec![source]
            }
        };
        let links =
            sources.into_iter().map(|from| Link { from, to: server, port: cell.server.0.port() });
        let rule = Rule { links: links.collect(), direction, effect };
        if from.0 == Gateway {
            return Box::pin(crate::gateway::run(site, &client, rule)).await;
        }
        *site.network.router.rule.lock() = Some(rule);
        if effect == Effect::Delayed {
            limit *= 2;
        }
    }
    let checks = async {
        tokio::join!(measure_outage(site, &client, &mut ledger, limit), expect_named(site, &named))
    };
    let (outage, problem) = match cell.fault {
        Fault::Link { .. } => checks.await,
        Fault::Server(shortage) => shortage.during(site, cell.server.0, server, checks).await,
    };
    if matches!(cell.fault, Fault::Link { from: (Admin, _), .. }) {
        let started = Instant::now();
        drop(site.ctl("put --timeout=4s key value").await);
        // The connection to the scheduler is a request of its own.
        assert!(started.elapsed() < Duration::from_secs(9), "a timeout covers the whole call");
    }
    for store in STORES.iter().filter(|store| !named.contains(store)) {
        assert!(!site.process(*store).log().contains("is unfit"), "{store} has no fault");
    }

    *site.network.router.rule.lock() = None;
    // A store may stop if it cannot open a file. etcd 3.4 never accepts a TLS connection again after that error.
    if matches!(cell.fault, Fault::Server(NoDescriptors))
        && (cell.server.0 != Store || site.process_mut(server).exit_status().is_some())
    {
        site.kill(server);
        site.spawn(server);
    }
    expect_health(&client).await;
    until("all data is read", async || ledger.verify(&client).await).await;
    expect_only_known_links(site);
    format!("served after {:.1} s; {problem}", outage.as_secs_f64())
}

/// Returns the store that leads the main region, and the leading scheduler. The first store leads nothing. If one store
/// led both regions, the scheduler would move one of them.
async fn choose_leaders(client: &Client) -> [Host; 2] {
    let [_, other, store] = STORES;
    until("the stores lead", async || lead_from(client, [other, store]).await).await;
    let (_, leader) = client.scheduler().members().await.unwrap();
    let name = leader.unwrap().name;
    [store, SCHEDULERS.into_iter().find(|host| host.to_string() == name).unwrap()]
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
                let send = |signal| pids().for_each(|pid| kill_process(pid, signal).unwrap());
                let starve = async {
                    for (signal, ms) in
                        [(Signal::STOP, 1200), (Signal::CONT, 300)].into_iter().cycle()
                    {
                        send(signal);
                        sleep(Duration::from_millis(ms)).await;
                    }
                };
                let result = tokio::select! {
                    result = checks => result,
                    () = starve => unreachable!("the cycle has no end"),
                };
                send(Signal::CONT);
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
