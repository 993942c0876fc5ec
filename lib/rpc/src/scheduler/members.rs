//! Finds the leader of the schedulers.
//!
//! Every scheduler knows the members and their leader, but only the leader serves the other RPCs. The client asks
//! all addresses at the same time, so that one that hangs delays nothing, until a scheduler names itself as the leader.
//! It keeps this leader until a request fails.
//!
//! The cluster is the one to which most of the configured addresses belong. Every request contains its id, and the
//! search skips the schedulers of other clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use proto::pdpb::pd_client::PdClient;
use proto::schedulerpb::scheduler_client::SchedulerClient as Stub;
use proto::schedulerpb::{GetMembersRequest, GetMembersResponse, Member, RequestHeader};
use proto::tinykvext::scheduler_ext_client::SchedulerExtClient;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::config::Config;
use crate::dial::{Connection, dial, url};
use crate::error::Cause;
use crate::scheduler::describe;

/// Maximum number of members that the client accepts in a response.
const MEMBERS_MAX: usize = 64;

/// How long a new client waits for a further response, if the responses so far are no majority.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(500);

/// How often a search asks a follower again while another address hangs. The follower may be elected meanwhile.
const REPEAT_PAUSE: Duration = Duration::from_millis(200);

/// The leader.
#[derive(Clone)]
pub(crate) struct Leader {
    /// The stub of the scheduler service.
    pub(crate) stub: Stub<Connection>,
    /// The stub of the extension service.
    pub(crate) extension: SchedulerExtClient<Connection>,
    /// The stub of PD's service.
    pub(crate) pd: PdClient<Connection>,
    /// The connection of the stubs, also used for forwarded requests.
    pub(crate) channel: Connection,
    /// The header of all requests.
    pub(crate) header: Option<RequestHeader>,
    /// The leader's URL.
    pub(crate) url: String,
    /// The generation, which distinguishes this leader from earlier ones.
    number: u64,
}

/// The members, as far as the client knows them.
pub(crate) struct Members {
    config: Config,
    cluster: OnceLock<u64>,
    /// The configured addresses. The client keeps them, because the addresses that members report may be
    /// valid only on their own machine.
    initial: Vec<String>,
    /// The addresses that the members report.
    advertised: Arc<parking_lot::Mutex<Vec<String>>>,
    /// Locked during a search, so that concurrent callers share it.
    known: Mutex<Known>,
    /// The generation and the URL of the last leader that a search has found.
    latest: watch::Sender<(u64, String)>,
}

#[derive(Default)]
struct Known {
    leader: Option<Leader>,
    found: u64,
}

/// The connection to a scheduler, its cluster id, and its response.
type Asked = (Connection, u64, GetMembersResponse);

/// Why an attempt failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttemptError {
    /// Another attempt may succeed. The fields are the scheduler's address and the error.
    #[error("{0}: {1}")]
    Again(String, String),
    /// The request must not be retried.
    #[error(transparent)]
    Final(Cause),
}

impl Members {
    pub(crate) fn new(initial: Vec<String>, config: Config) -> Self {
        let advertised = Arc::default();
        let known = Mutex::default();
        Members {
            config,
            cluster: OnceLock::new(),
            initial,
            advertised,
            known,
            latest: watch::Sender::default(),
        }
    }

    /// Returns the same members without a connection, and with other settings.
    pub(crate) fn unconnected(&self, config: Config) -> Self {
        Members {
            config,
            cluster: self.cluster.clone(),
            initial: self.initial.clone(),
            advertised: Arc::clone(&self.advertised),
            known: Mutex::default(),
            latest: watch::Sender::default(),
        }
    }

    /// Returns the settings.
    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the cluster id, once a member has reported it.
    pub(crate) fn cluster(&self) -> Option<u64> {
        self.cluster.get().copied()
    }

    /// Returns the leader, and looks it up if necessary.
    pub(crate) async fn leader(&self) -> Result<Leader, AttemptError> {
        let mut known = self.known.lock().await;
        if let Some(leader) = &known.leader {
            return Ok(leader.clone());
        }
        if self.cluster().is_none() && self.initial.len() > 1 {
            self.choose_cluster().await?;
        }
        let (channel, url) = self.search().await?;
        known.found += 1;
        self.latest.send_replace((known.found, url.clone()));
        let leader = Leader {
            stub: Stub::new(channel.clone()),
            extension: SchedulerExtClient::new(channel.clone()),
            pd: PdClient::new(channel.clone()),
            channel,
            header: self.cluster().map(|cluster_id| RequestHeader { cluster_id }),
            url,
            number: known.found,
        };
        Ok(known.leader.insert(leader).clone())
    }

    /// Waits until a search has found another leader. A stream to a machine that has vanished would end much later.
    pub(crate) async fn replaced(&self, leader: &Leader) {
        let is_other =
            |(number, url): &(u64, String)| *number > leader.number && *url != leader.url;
        // The sender outlives this borrow.
        let _ = self.latest.subscribe().wait_for(is_other).await;
    }

    /// Sets the cluster id to that of most configured addresses, or of most of those that respond.
    async fn choose_cluster(&self) -> Result<(), AttemptError> {
        let mut requests: FuturesUnordered<_> =
            self.initial.iter().map(|url| self.ask_after(Duration::ZERO, url.clone())).collect();
        let mut clusters: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        let mut last = AttemptError::Again("the scheduler".to_owned(), "no address".to_owned());
        let mut wait = Duration::MAX;
        while let Ok(Some((url, response))) = timeout(wait, requests.next()).await {
            match response {
                Ok((_, cluster, _)) => clusters.entry(cluster).or_default().push(url),
                Err(error) => last = error,
            }
            if clusters.values().any(|urls| urls.len() > self.initial.len() / 2) {
                break;
            }
            wait = if clusters.len() == 1 { STRAGGLER_TIMEOUT } else { Duration::MAX };
        }
        let mut ranked = Vec::from_iter(clusters);
        ranked.sort_by_key(|(_, urls)| urls.len());
        let (cluster, most) = ranked.pop().ok_or(last)?;
        self.cluster.get_or_init(|| cluster);
        match ranked.pop().filter(|(_, urls)| urls.len() == most.len()) {
            Some((other, urls)) => self.check_cluster(&urls[0], other).map_err(AttemptError::Final),
            None => Ok(()),
        }
    }

    /// Returns a connection to the leader, and its URL. Fails when each address has been asked in vain.
    async fn search(&self) -> Result<(Connection, String), AttemptError> {
        let mut asked: BTreeSet<String> =
            self.advertised.lock().iter().chain(&self.initial).cloned().collect();
        let mut requests: FuturesUnordered<_> =
            asked.iter().map(|url| self.ask_after(Duration::ZERO, url.clone())).collect();
        let mut failed = BTreeMap::new();
        let mut named = None;
        while failed.len() < asked.len()
            && let Some((member, response)) = requests.next().await
        {
            let response = response.and_then(|(channel, cluster, response)| {
                self.check_cluster(&member, cluster).map_err(AttemptError::Final)?;
                Ok((channel, response))
            });
            let error = match response {
                Ok((channel, response)) => {
                    *self.advertised.lock() = addresses(&response.members);
                    let leader = addresses(response.leader.as_slice());
                    if leader.contains(&member) {
                        return Ok((channel, member));
                    }
                    named = leader.first().cloned().or(named).or_else(|| Some(member.clone()));
                    for url in leader {
                        if asked.len() < 3 * MEMBERS_MAX && asked.insert(url.clone()) {
                            requests.push(self.ask_after(Duration::ZERO, url));
                        }
                    }
                    requests.push(self.ask_after(REPEAT_PAUSE, member.clone()));
                    AttemptError::Again(member.clone(), "it knows no leader".to_owned())
                }
                Err(error) => error,
            };
            failed.insert(member, error);
        }
        // The search is final only if all addresses are foreign. Otherwise the error of the leader says most.
        let best = failed.into_iter().max_by_key(|(url, error)| {
            (matches!(error, AttemptError::Again(..)), Some(url) == named.as_ref())
        });
        Err(best.expect("a client has an address").1)
    }

    async fn ask_after(
        &self,
        pause: Duration,
        url: String,
    ) -> (String, Result<Asked, AttemptError>) {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        let response = self.ask(&url).await;
        (url, response)
    }

    /// Forgets a leader after a failed request, unless another caller has already found a new one.
    pub(crate) async fn forget(&self, leader: &Leader) {
        let mut known = self.known.lock().await;
        if known.leader.as_ref().is_some_and(|known| known.number == leader.number) {
            known.leader = None;
        }
    }

    /// Asks a scheduler for the members.
    async fn ask(&self, member: &str) -> Result<Asked, AttemptError> {
        let retryable = |reason: String| AttemptError::Again(member.to_owned(), reason);
        let channel =
            dial(member, &self.config).await.map_err(|error| retryable(error.to_string()))?;
        let mut stub = Stub::new(channel.clone());
        let asked = stub.get_members(GetMembersRequest::default());
        let response = match timeout(self.config.scheduler_timeout, asked).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                return Err(retryable(
                    "this is not a scheduler, but perhaps a store or an etcd".to_owned(),
                ));
            }
            Ok(Err(status)) => return Err(retryable(describe(&status))),
            Err(_) => return Err(retryable("no response in time".to_owned())),
        };
        let header = response.header.as_ref();
        let header = header.ok_or_else(|| retryable("its response has no header".to_owned()))?;
        Ok((channel, header.cluster_id, response))
    }

    /// Fails if a member belongs to another cluster.
    fn check_cluster(&self, member: &str, theirs: u64) -> Result<(), Cause> {
        let ours = *self.cluster.get_or_init(|| theirs);
        if ours != theirs {
            return Err(Cause::ForeignCluster(format!(
                "{member} belongs to cluster {theirs}, not to {ours}; schedulers form one cluster only with -initial-cluster or -join"
            )));
        }
        Ok(())
    }
}

/// Returns the addresses that the members report.
fn addresses(members: &[Member]) -> Vec<String> {
    let addresses = members.iter().flat_map(|member| &member.client_urls);
    let mut urls: Vec<String> =
        addresses.take(MEMBERS_MAX).filter_map(|address| url(address).ok()).collect();
    urls.dedup();
    urls
}
