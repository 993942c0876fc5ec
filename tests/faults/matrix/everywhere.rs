//! Faults that hit all machines alike. No server is better than another then, so giving way would only add an outage.

use std::time::Duration;

use futures_util::future::join_all;
use rpc::Cluster as _;
use rpc::diagnostics::ServerClient;
use rustix::process::{Pid, Signal, kill_process};
use test_support::cluster::{DiskFault, Interference};
use tinykv_client::Client;
use tokio::time::{Instant, sleep};
use util::Rng;

use crate::network::Host;
use crate::requests::Ledger;
use crate::site::{SCHEDULERS, STORES, Site, servers, until};

/// The longest time for which no scheduler may lead.
const GAP_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Strain {
    NoisyDisks,
    /// Each machine runs for a third of the time, and waits up to 0.6 s for its turn. Real load would also hit the clusters
    /// of other cells.
    Overload,
}

/// Keeps the strain up for `STRAIN_SECONDS`, and then drains the store `leader`.
pub(crate) async fn run(
    strain: Strain,
    site: &Site,
    client: &Client,
    leader: Host,
    rng: &Rng,
) -> String {
    let end = Instant::now() + Duration::from_secs(crate::number("STRAIN_SECONDS").unwrap_or(30));
    let mut ledger = Ledger::default();
    let checks = async {
        while Instant::now() < end {
            until("all requests succeed", async || ledger.run_round(client, Duration::MAX).await)
                .await;
        }
        until("all servers have been unfit", async || {
            let fit = servers().find(|host| !site.process(*host).log().contains("is unfit"));
            fit.map_or(Ok(()), |host| Err(format!("{host} is fit").into()))
        })
        .await;
        site.drain(client, leader).await;
    };
    let mut gap = Duration::ZERO;
    tokio::select! {
        () = Box::pin(checks) => {}
        () = measure_gaps(client, &mut gap) => {}
        () = strain.inject(site, rng) => {}
    }
    for host in servers() {
        DiskFault::None.inject(&site.data_of(host));
        send(&processes(site, host), Signal::CONT);
    }
    until("all data is read", async || ledger.verify(client).await).await;
    let logs = SCHEDULERS.map(|host| site.process(host).log()).concat();
    let changes = logs.matches("elected, term").count() - 1;
    format!("{changes} changes of the leading scheduler; none was seen for at most {gap:.1?}")
}

/// Runs until the future is dropped.
async fn measure_gaps(client: &Client, longest: &mut Duration) {
    let admin = client.admin();
    let last_seen = std::cell::Cell::new(Instant::now());
    let longest = std::cell::Cell::from_mut(longest);
    let watch = async |host: Host| {
        let mut scheduler = ServerClient::new(&format!("{host}:2379"), admin.security());
        loop {
            let info = scheduler.info().await;
            let gap = last_seen.get().elapsed();
            assert!(gap <= GAP_MAX, "no scheduler has led for {gap:.1?}");
            longest.set(gap.max(longest.get()));
            if info.is_ok_and(|info| info.activity == "leads") {
                last_seen.set(Instant::now());
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    join_all(SCHEDULERS.map(&watch)).await;
}

impl Strain {
    /// Runs until the future is dropped.
    async fn inject(self, site: &Site, rng: &Rng) {
        match self {
            Strain::NoisyDisks => {
                servers().for_each(|host| DiskFault::Noisy.inject(&site.data_of(host)));
                let _etcd =
                    SCHEDULERS.map(|host| Interference::add_noise_to_syncs(site.etcd_of(host)));
                std::future::pending::<()>().await;
            }
            Strain::Overload => {
                // The servers of one machine draw the same numbers.
                let rng_of = |host| rng.fork(&site.placement.machine(host).to_string());
                join_all(servers().map(|host| starve(processes(site, host), rng_of(host)))).await;
            }
        }
    }
}

async fn starve(processes: Vec<u32>, mut rng: Rng) {
    for (signal, ms_max) in [(Signal::STOP, 600), (Signal::CONT, 300)].into_iter().cycle() {
        send(&processes, signal);
        sleep(Duration::from_millis(rng.below(ms_max))).await;
    }
}

fn processes(site: &Site, host: Host) -> Vec<u32> {
    let etcd = (!STORES.contains(&host)).then(|| site.etcd_of(host));
    etcd.into_iter().chain([site.process(host).id()]).collect()
}

pub(crate) fn send(processes: &[u32], signal: Signal) {
    for id in processes {
        kill_process(Pid::from_raw(id.cast_signed()).unwrap(), signal).unwrap();
    }
}
