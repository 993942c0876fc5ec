//! The probes of a server's links. Each opens a new connection to another server, and asks for that server's report.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use proto::StoreId;
use proto::tinykvext::{FitnessReport, ProblemKind, ServerProblem};
use rpc::diagnostics::{InfoError, ServerClient};
use rpc::dial;
use security::Security;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};
use util::clock::SystemClock;

use crate::TICK;
use crate::attempts::{Outcome, Timing, repeat};
use crate::table::{self, Kind, Row};

/// A link is cut when its probe has been failing for this long.
const CUT_AFTER: Duration = Duration::from_secs(2);

const TO_SERVER: Timing =
    Timing { deadline: Duration::from_secs(1), pause: Duration::from_secs(2), passes: 1 };

/// This probe takes fewer round trips, and no client keeps that port busy.
///
/// A store or scheduler that hangs again and again reports that itself, but for etcd only this probe can show it. One pass
/// proves little, because the attempt that follows a hung one begins just when etcd runs again.
const TO_ETCD: Timing = Timing { deadline: Duration::from_millis(500), passes: 3, ..TO_SERVER };

const LONG_PAUSE: Duration = Duration::from_secs(10);

const ETCD_TIMEOUT: Duration = Duration::from_millis(1500);

/// A port of another server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Link {
    kind: Kind,
    /// What the reports call the server.
    name: String,
    /// What a sentence calls the port.
    title: String,
    /// The address at which the server serves clients.
    address: String,
    /// The peer URL of the server's etcd, if the link leads there.
    etcd_url: Option<String>,
    timing: Timing,
}

impl Link {
    /// Returns the link to a store.
    pub fn to_store(id: StoreId, address: &str) -> Self {
        let title = format!("store {id} at {address}");
        Link {
            kind: Kind::Store,
            name: address.to_owned(),
            title,
            address: address.to_owned(),
            etcd_url: None,
            timing: TO_SERVER,
        }
    }

    /// Returns the link to the client port of a scheduler.
    pub fn to_scheduler(name: &str, url: &str) -> Self {
        let title = format!("the scheduler {name} at {}", dial::address(url));
        Link {
            kind: Kind::Scheduler,
            name: name.to_owned(),
            title,
            address: url.to_owned(),
            etcd_url: None,
            timing: TO_SERVER,
        }
    }

    /// Returns the link to the etcd that a scheduler supervises.
    pub fn to_etcd(name: &str, url: &str, etcd_url: &str) -> Self {
        let title = format!("the etcd of the scheduler {name} at {}", dial::address(etcd_url));
        Link {
            title,
            etcd_url: Some(etcd_url.to_owned()),
            timing: TO_ETCD,
            ..Link::to_scheduler(name, url)
        }
    }

    /// Probes the link less often, which suits a server that never leads.
    #[must_use]
    pub fn seldom(self) -> Self {
        Link { timing: Timing { pause: LONG_PAUSE, ..self.timing }, ..self }
    }

    /// Whether the link counts when the servers decide who is unfit. A bad link to etcd only appears in `status`.
    ///
    /// A scheduler that cannot use etcd loses its lease anyway. And giving way because of a slow etcd would not help: if the
    /// slow member leads etcd, the next scheduler must use it too, and needs many seconds for its election.
    fn is_in_table(&self) -> bool {
        self.etcd_url.is_none()
    }

    fn row<'a>(&'a self, report: Option<&'a FitnessReport>) -> Row<'a> {
        Row { kind: self.kind, name: &self.name, machine: dial::machine(&self.address), report }
    }
}

/// The links of one server.
#[derive(Default)]
pub struct Links {
    states: Mutex<BTreeMap<Link, LinkState>>,
    /// The reports that schedulers have published in etcd, by their names.
    published: Mutex<BTreeMap<String, FitnessReport>>,
}

#[derive(Default)]
struct LinkState {
    /// For how long the probe has been failing. `None` before its first result.
    failed_for: Option<Duration>,
    /// The last connection that could be opened.
    connection: Option<ServerClient>,
    /// The report of the other server, if that server has responded to the last request.
    report: Option<FitnessReport>,
}

impl LinkState {
    fn is_cut(&self) -> bool {
        self.failed_for >= Some(CUT_AFTER)
    }
}

impl Links {
    /// Sets the links that [`probe`](Self::probe) tries.
    pub fn set(&self, wanted: impl IntoIterator<Item = Link>) {
        let mut states = self.states.lock();
        let mut old = std::mem::take(&mut *states);
        for link in wanted {
            let state = old.remove(&link).unwrap_or_default();
            states.insert(link, state);
        }
    }

    /// Adds the reports in the schedulers' etcd. A scheduler that can lead gets these, even if all its other links are cut.
    pub fn set_published(&self, reports: BTreeMap<String, FitnessReport>) {
        *self.published.lock() = reports;
    }

    /// Returns a problem for each link that is cut.
    pub fn problems(&self) -> Vec<ServerProblem> {
        let states = self.states.lock();
        let cut = states.iter().filter(|(_, state)| state.is_cut());
        let problems = cut.map(|(link, _)| ServerProblem {
            kind: ProblemKind::LinkCut.into(),
            text: format!("cannot open a connection to {} in time", link.title),
            peer: link.address.clone(),
        });
        problems.collect()
    }

    /// Returns this server's row of the [`table`].
    pub(super) fn report(&self) -> FitnessReport {
        let mut report = FitnessReport::default();
        for (link, state) in self.states.lock().iter().filter(|(link, _)| link.is_in_table()) {
            if state.is_cut() {
                report.unreached.push(link.name.clone());
            } else if state.failed_for == Some(Duration::ZERO) {
                report.reached.push(link.name.clone());
            }
        }
        report
    }

    /// Returns whether the [`table`] shows a fault of this server, to which the others have the link `own`.
    pub(super) fn is_isolated(&self, own: &Link) -> bool {
        let own_report = self.report();
        let states = self.states.lock();
        let published = self.published.lock();
        let mut others = Vec::new();
        for (link, state) in states.iter().filter(|(link, _)| link.is_in_table()) {
            others.push(link.row(published.get(&link.name).or(state.report.as_ref())));
        }
        table::is_isolated(&own.row(Some(&own_report)), &others)
    }

    /// Returns whether most of the stores that respond get timestamps.
    pub(super) fn most_stores_have_timestamps(&self) -> bool {
        let states = self.states.lock();
        let stores = states.iter().filter(|(link, _)| link.kind == Kind::Store);
        let reports = stores.filter_map(|(_, state)| state.report.as_ref());
        2 * reports.clone().filter(|it| it.has_timestamps).count() > reports.count()
    }

    /// Opens connections until the future is dropped, with the certificates for the cluster and for etcd.
    pub async fn probe(&self, cluster: &Security, etcd: &Security) {
        loop {
            let links: Vec<Link> = self.states.lock().keys().cloned().collect();
            let probes = links.iter().map(|link| {
                let attempt = || self.opens(link, cluster, etcd);
                repeat(&SystemClock, link.timing, attempt, |outcome| self.record(link, outcome))
            });
            let changed = async {
                while self.states.lock().keys().eq(&links) {
                    sleep(TICK).await;
                }
            };
            tokio::select! {
                _ = join_all(probes), if !links.is_empty() => {}
                () = changed => {}
            }
        }
    }

    async fn opens(&self, link: &Link, cluster: &Security, etcd: &Security) -> bool {
        if let Some(url) = &link.etcd_url {
            return timeout(ETCD_TIMEOUT, greet_etcd(url, etcd)).await == Ok(Some(()));
        }
        let mut connection = ServerClient::new(&link.address, cluster);
        let mut response = connection.info().await;
        // An overloaded server rejects the request, but it has accepted the connection.
        let has_opened = !matches!(response, Err(InfoError::Unreachable(_)));
        let earlier = self.states.lock().get(link).and_then(|state| state.connection.clone());
        if !has_opened && let Some(earlier) = earlier {
            // A firewall or a lack of descriptors spares old connections, and the report matters most in these cases.
            connection = earlier;
            response = connection.info().await;
        }
        if let Some(state) = self.states.lock().get_mut(link) {
            state.connection = connection.is_connected().then_some(connection);
            state.report = response.ok().and_then(|info| info.report);
        }
        has_opened
    }

    fn record(&self, link: &Link, outcome: Outcome) {
        if let Some(state) = self.states.lock().get_mut(link) {
            state.failed_for = Some(match outcome {
                Outcome::Passed(_) => Duration::ZERO,
                Outcome::Failed(time) => state.failed_for.unwrap_or_default() + time,
            });
        }
    }
}

/// The kernel accepts a TCP connection even for a process that hangs, so this needs a TLS handshake or a response.
async fn greet_etcd(url: &str, security: &Security) -> Option<()> {
    let mut stream = security.connector_to_etcd().connect(&url.parse().ok()?).await.ok()?;
    if !url.starts_with("https:") {
        stream.write_all(b"GET /version HTTP/1.0\r\n\r\n").await.ok()?;
        stream.read_u8().await.ok()?;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_link_to_etcd_is_a_problem_but_accuses_no_scheduler() {
        let scheduler = Link::to_scheduler("a", "http://10.0.0.1:2379");
        let etcd = Link::to_etcd("a", "http://10.0.0.1:2379", "http://10.0.0.1:2380");
        let links = Links::default();
        links.set([scheduler.clone(), etcd.clone()]);
        links.record(&scheduler, Outcome::Passed(Duration::ZERO));
        links.record(&etcd, Outcome::Failed(CUT_AFTER));
        assert_eq!(links.problems().len(), 1);
        assert_eq!(links.report().reached, ["a"]);
        assert!(links.report().unreached.is_empty());
    }
}
