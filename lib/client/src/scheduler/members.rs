//! Finds the leader of the schedulers.
//!
//! Every scheduler knows the members and their leader, but only the leader serves the other RPCs. The client
//! asks the configured addresses one after the other until it finds a leader. It keeps this leader until
//! a request fails. Then it searches again, first at the addresses that the members have reported, because
//! members may change.
//!
//! The first response contains the cluster id. Every later request contains this id, and the client rejects
//! schedulers of other clusters.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use proto::schedulerpb::scheduler_client::SchedulerClient as Stub;
use proto::schedulerpb::{GetMembersRequest, GetMembersResponse, RequestHeader};
use proto::tinykvext::scheduler_ext_client::SchedulerExtClient;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::Code;

use crate::config::Config;
use crate::dial::{Connection, dial, url};
use crate::error::Cause;
use crate::scheduler::describe;

/// Maximum number of members that the client accepts in a response.
const MEMBERS_MAX: usize = 64;

/// How long a new client waits for an address that is no member. It is probably down.
const UNLISTED_TIMEOUT: Duration = Duration::from_millis(500);

/// The leader.
#[derive(Clone)]
pub(crate) struct Leader {
    /// The stub of the scheduler service.
    pub(crate) stub: Stub,
    /// The stub of the extension service.
    pub(crate) extension: SchedulerExtClient,
    /// The connection of both stubs, also used for `pdpb.PD` and for forwarded requests.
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
}

#[derive(Default)]
struct Known {
    leader: Option<Leader>,
    found: u64,
}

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
        Members { config, cluster: OnceLock::new(), initial, advertised, known }
    }

    /// Returns the same members without a connection, and with another request timeout.
    pub(crate) fn unconnected(&self, scheduler_total: Duration) -> Self {
        Members {
            config: Config { scheduler_total, ..self.config.clone() },
            cluster: self.cluster.clone(),
            initial: self.initial.clone(),
            advertised: Arc::clone(&self.advertised),
            known: Mutex::default(),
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
        let mut last = AttemptError::Again("the scheduler".to_owned(), "no address".to_owned());
        let advertised = self.advertised.lock().clone();
        let others = self.initial.iter().filter(|url| !advertised.contains(url));
        for url in advertised.iter().chain(others) {
            match self.find_leader(url, &mut known).await {
                Ok(leader) => {
                    known.leader = Some(leader.clone());
                    return Ok(leader);
                }
                Err(failed @ AttemptError::Again(..)) => last = failed,
                Err(failed @ AttemptError::Final(_)) => return Err(failed),
            }
        }
        Err(last)
    }

    /// Fails if a configured address that is no member belongs to another cluster. Otherwise, which cluster gets a
    /// write would depend on which scheduler runs.
    pub(crate) async fn check_unlisted(&self) -> Result<(), Cause> {
        let advertised = self.advertised.lock().clone();
        let unlisted =
            self.initial.iter().filter(|url| self.initial.len() > 1 && !advertised.contains(url));
        for asked in join_all(unlisted.map(|url| timeout(UNLISTED_TIMEOUT, self.ask(url)))).await {
            if let Ok(Err(AttemptError::Final(cause))) = asked {
                return Err(cause);
            }
        }
        Ok(())
    }

    /// Forgets a leader after a failed request, unless another caller has already found a new one.
    pub(crate) async fn forget(&self, leader: &Leader) {
        let mut known = self.known.lock().await;
        if known.leader.as_ref().is_some_and(|known| known.number == leader.number) {
            known.leader = None;
        }
    }

    /// Asks a scheduler of this cluster for the members.
    async fn ask(&self, member: &str) -> Result<(Connection, GetMembersResponse), AttemptError> {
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
        self.check_cluster(member, header.cluster_id).map_err(AttemptError::Final)?;
        Ok((channel, response))
    }

    /// Asks a member for the leader, and connects to it.
    async fn find_leader(&self, member: &str, known: &mut Known) -> Result<Leader, AttemptError> {
        let retryable = |reason: String| AttemptError::Again(member.to_owned(), reason);
        let (channel, response) = self.ask(member).await?;
        let header = self.cluster().map(|cluster_id| RequestHeader { cluster_id });
        *self.advertised.lock() = addresses(&response);

        let leader = response.leader.ok_or_else(|| retryable("it knows no leader".to_owned()))?;
        let mut rejected = "the leader has no address".to_owned();
        for address in leader.client_urls.iter().take(MEMBERS_MAX) {
            let connected = match url(address) {
                Ok(url) if url == member => Ok((channel.clone(), url)),
                Ok(url) => dial(&url, &self.config).await.map(|channel| (channel, url)),
                Err(error) => Err(error),
            };
            match connected {
                Ok((channel, url)) => {
                    known.found += 1;
                    let extension = SchedulerExtClient::new(channel.clone());
                    let stub = Stub::new(channel.clone());
                    let number = known.found;
                    return Ok(Leader { stub, extension, channel, header, url, number });
                }
                Err(error) => rejected = format!("the leader at {address}: {error}"),
            }
        }
        Err(retryable(rejected))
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
fn addresses(response: &GetMembersResponse) -> Vec<String> {
    let addresses = response.members.iter().flat_map(|member| &member.client_urls);
    let mut urls: Vec<String> =
        addresses.take(MEMBERS_MAX).filter_map(|address| url(address).ok()).collect();
    urls.dedup();
    urls
}
