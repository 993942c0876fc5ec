//! Makes a gateway known to the scheduler, and learns of the other gateways.
//!
//! `status`, the alerts, rolling restarts and etcd's member list all rest on these heartbeats. No request depends on them, so a
//! gateway also serves if the scheduler rejects them.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fitness::{Link, Links};
use parking_lot::Mutex;
use proto::tinykvext::Gateway;
use rpc::{SchedulerClient, dial};
use security::Security;
use server_common::{Diagnostics, local_ip};
use slog::{Logger, warn};
use tokio::time::sleep;
use util::clock::SystemClock;
use util::metrics::Registry;

use crate::config::Config;

const INTERVAL: Duration = Duration::from_secs(1);

/// How often the gateway asks which stores exist.
const STORES_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of cut links in a heartbeat.
const LINKS_MAX: usize = 8;

/// What a gateway knows about the other gateways.
#[derive(Default)]
pub(crate) struct Peers {
    /// The URLs of etcd's API at all registered gateways.
    etcd_urls: Mutex<Vec<String>>,
}

impl Peers {
    /// Returns the URLs of etcd's member list, beginning with this gateway's own.
    pub(crate) fn member_urls(&self, own: &[String]) -> Vec<String> {
        // A loopback URL is of no use to a client on another machine.
        let is_usable = |url: &&String| !dial::is_loopback(url) || dial::is_loopback(&own[0]);
        let mut urls = own.to_vec();
        for url in self.etcd_urls.lock().iter().filter(is_usable) {
            if !urls.contains(url) {
                urls.push(url.clone());
            }
        }
        urls
    }
}

/// Returns the address under which others reach a port of this gateway.
fn advertised(config: &Config, bound: SocketAddr) -> String {
    let mut ip = bound.ip();
    if !config.advertise_host.is_empty() {
        return dial::with_port(&config.advertise_host, bound.port());
    }
    if ip.is_unspecified() {
        ip = local_ip(&config.scheduler, ip).unwrap_or(ip);
    }
    SocketAddr::new(ip, bound.port()).to_string()
}

/// Returns the URLs that the settings give to etcd's port. There is at least one.
pub(crate) fn etcd_urls(config: &Config, bound: SocketAddr) -> Vec<String> {
    let scheme = if config.security.is_on() { "https" } else { "http" };
    match config.etcd.advertise_urls.as_str() {
        "" if bound.ip().is_loopback() => vec![format!("{scheme}://{bound}")],
        "" => vec![format!("{scheme}://{}", advertised(config, bound))],
        urls => urls.split(',').map(|url| url.trim().to_owned()).collect(),
    }
}

/// Returns the record of a gateway with these ports. It is named after its HTTP port, unless only etcd's port is public.
pub(crate) fn record(config: &Config, http: SocketAddr, etcd: Option<SocketAddr>) -> Gateway {
    let public = [http].into_iter().chain(etcd).find(|bound| !bound.ip().is_loopback());
    Gateway {
        address: advertised(config, public.unwrap_or(http)),
        etcd_url: etcd.map_or_default(|bound| etcd_urls(config, bound).swap_remove(0)),
    }
}

/// Sends heartbeats, and probes the links to the stores, until the future is dropped.
pub(crate) async fn run(
    gateway: Gateway,
    peers: &Peers,
    scheduler: &SchedulerClient,
    security: &Security,
    logger: &Logger,
) -> Infallible {
    let links = Links::default();
    let diagnostics = Diagnostics::new(Arc::new(SystemClock), &[], &Registry::new("tinygateway"));
    diagnostics.watch_certificate(security.clone());
    let heartbeats = async {
        let mut has_failed = false;
        loop {
            let mut info = diagnostics.info();
            info.problems.extend(links.problems().into_iter().take(LINKS_MAX));
            let response = scheduler.gateway_heartbeat(&gateway, &info).await;
            let is_logged = std::mem::replace(&mut has_failed, response.is_err());
            match response {
                Ok(all) => {
                    let urls = all.into_iter().filter_map(|it| it.gateway).map(|it| it.etcd_url);
                    *peers.etcd_urls.lock() = urls.filter(|url| !url.is_empty()).collect();
                }
                Err(_) if is_logged => {}
                Err(error) => {
                    warn!(logger, "the scheduler takes no heartbeats; the gateway continues without them"; "error" => %error);
                }
            }
            sleep(INTERVAL).await;
        }
    };
    tokio::join!(follow_stores(&links, scheduler), links.probe(security, security), heartbeats).0
}

async fn follow_stores(links: &Links, scheduler: &SchedulerClient) -> Infallible {
    loop {
        // After an error, the known stores stay.
        if let Ok(stores) = scheduler.stores(false).await {
            links.set(stores.iter().map(|it| Link::to_store(it.store_id(), &it.address).seldom()));
        }
        sleep(STORES_INTERVAL).await;
    }
}
