//! The client of the scheduler, for stores, clients and tools.
//!
//! There may be several schedulers, of which one is the leader. [`SchedulerClient`] finds the leader. If a
//! request fails, it looks the leader up again and retries until the timeout.
//!
//! All RPCs are safe to retry: reads change nothing, a newer heartbeat replaces an older one, the safe point
//! only rises, and an id that was lost is never used. The exception is
//! [`bootstrap`](SchedulerClient::bootstrap), which handles a retry itself. So no error of this module is
//! undetermined.
//!
//! | response | reaction |
//! |---|---|
//! | without an error | returns it |
//! | with an error in its header | returns the error |
//! | status `UNAVAILABLE`, `DEADLINE_EXCEEDED`, `CANCELLED`, `UNKNOWN`, `INTERNAL` or `RESOURCE_EXHAUSTED`, or a timeout | looks up the leader, and retries with backoff |
//! | status `FAILED_PRECONDITION` for another cluster | looks for the leader, and returns an error if all schedulers belong to other clusters |
//! | status `NOT_FOUND` | returns an error: the object does not exist |
//! | another status | returns an error: the scheduler rejected the request |
//!
//! Two RPCs are streams: timestamps, which all callers of a process share, and [region
//! heartbeats](self::heartbeats).

mod call;
mod forward;
pub mod heartbeats;
mod members;
mod membership;
mod safe_points;
mod stores;
mod timestamps;
mod tokens;
mod unary;
mod waits;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proto::schedulerpb::{self, ErrorType, ExpiryTime, RegionHeartbeatResponse, ResponseHeader};
use proto::{pdpb, tinykvext};
use tokio::time::{sleep, timeout};
use tonic::{Code, Response, Status};
use util_core::Rng;

use self::heartbeats::RegionHeartbeats;
use self::members::{AttemptError, Leader, Members};
use self::timestamps::Timestamps;
use crate::backoff::{Backoff, Reason};
use crate::config::Config;
use crate::dial::{urls, with_sources};
use crate::error::{Attempts, Cause, Error, Result};
use proto::Timestamp;

/// The client. Clones share one connection.
#[derive(Clone)]
pub struct SchedulerClient {
    members: Arc<Members>,
    timestamps: Timestamps,
    rng: Arc<Mutex<Rng>>,
}

/// A region and its leader.
#[derive(Clone, Debug, PartialEq)]
pub struct RegionAndLeader {
    /// The region.
    pub region: proto::metapb::Region,
    /// The leader, if the scheduler knows it.
    pub leader: Option<proto::metapb::Peer>,
}

impl SchedulerClient {
    /// Connects to the leader of the schedulers at these addresses, such as `127.0.0.1:2379` or
    /// `http://127.0.0.1:2379`. An address may also be a list with commas. Retries until the timeout.
    ///
    /// The caller must be inside an async runtime, because the client spawns a task.
    pub fn connect<'a>(
        addresses: &'a [&str],
        config: Config,
        rng: Rng,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(Self::find_leader(addresses, config, rng))
    }

    async fn find_leader(addresses: &[&str], config: Config, rng: Rng) -> Result<Self> {
        const OPERATION: &str = "connect to the scheduler";
        let urls = urls(addresses.iter().copied(), config.security.is_on());
        let urls = urls.map_err(|error| {
            Error::without_attempts(OPERATION, Cause::Invalid(error.to_string()))
        })?;
        let members = Arc::new(Members::new(urls, config));
        let timestamps = Timestamps::start(Arc::clone(&members), rng.fork("timestamps"));
        let client = SchedulerClient { members, timestamps, rng: Arc::new(Mutex::new(rng)) };
        client.retry(OPERATION, u32::MAX, || client.members.leader()).await?;
        Ok(client)
    }

    /// Returns a client of the same cluster whose connection belongs to the caller's async runtime, and whose requests
    /// take at most `limit`. It connects lazily.
    #[must_use]
    pub fn with_own_connection(&self, limit: Duration) -> Self {
        self.with_own_limits(limit, self.members.config().attempts_max)
    }

    /// Like [`with_own_connection`](Self::with_own_connection), but a request for timestamps also fails after this many
    /// failed attempts. So a caller can wait long for a slow response, without waiting long for a scheduler that is gone.
    #[must_use]
    pub fn with_own_limits(&self, scheduler_total: Duration, attempts_max: u32) -> Self {
        let config = Config { scheduler_total, attempts_max, ..self.members.config().clone() };
        let members = Arc::new(self.members.unconnected(config));
        let timestamps = Timestamps::start(Arc::clone(&members), self.new_rng());
        SchedulerClient { members, timestamps, rng: Arc::clone(&self.rng) }
    }

    /// Returns the cluster id.
    pub fn cluster_id(&self) -> u64 {
        self.members.cluster().expect("a client exists once it has found the leader")
    }

    /// Returns a timestamp that is greater than all timestamps that were issued before this call.
    pub async fn timestamp(&self) -> Result<Timestamp> {
        Ok(self.timestamps_and_time(1).await?.0)
    }

    /// Takes `count` consecutive timestamps. Returns the last one, and the time by which raw keys expire, if the scheduler
    /// is sure of it.
    pub async fn timestamps_and_time(&self, count: u16) -> Result<(Timestamp, Option<ExpiryTime>)> {
        let limit = self.members.config().scheduler_total;
        let cause = match timeout(limit, self.timestamps.next(count)).await {
            Ok(Ok(timestamp)) => return Ok(timestamp),
            Ok(Err(cause)) => cause,
            Err(_) => Cause::Exhausted,
        };
        let mut attempts = Attempts::default();
        let (target, reason) = self.timestamps.last_error();
        attempts.add(target, reason);
        Err(Error::new("take a timestamp", cause, attempts))
    }

    /// Opens the stream of region heartbeats. `handler` receives every response, and the error of a stream
    /// that broke. The client then opens a new stream. The
    /// handler runs on the async runtime, and must not block.
    pub fn region_heartbeats<H>(&self, handler: H) -> RegionHeartbeats
    where
        H: FnMut(Result<RegionHeartbeatResponse>) + Send + 'static,
    {
        RegionHeartbeats::start(Arc::clone(&self.members), self.new_rng(), handler)
    }

    /// Returns a new random generator for one operation.
    fn new_rng(&self) -> Rng {
        Rng::new(self.rng.lock().next_u64())
    }

    /// Sends an RPC to the leader, and retries until the timeout.
    async fn send<T, F>(&self, operation: &'static str, send: impl Fn(Leader) -> F) -> Result<T>
    where
        T: HasHeader,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.retry(operation, self.members.config().attempts_max, || self.attempt(&send)).await
    }

    /// Repeats an attempt with backoff, until its result is final or the timeout has passed.
    async fn retry<T, F: Future<Output = Result<T, AttemptError>>>(
        &self,
        operation: &'static str,
        attempts_max: u32,
        attempt: impl Fn() -> F,
    ) -> Result<T> {
        let mut attempts = Attempts::default();
        let mut backoff = Backoff::new(self.new_rng());
        let all = async {
            while attempts.count() < attempts_max {
                match attempt().await {
                    Ok(response) => return Ok(response),
                    Err(AttemptError::Final(cause)) => return Err(cause),
                    Err(AttemptError::Again(target, reason)) => attempts.add(target, reason),
                }
                sleep(backoff.pause(Reason::Scheduler)).await;
            }
            Err(Cause::Exhausted)
        };
        let done = timeout(self.members.config().scheduler_total, all).await;
        done.unwrap_or(Err(Cause::Exhausted))
            .map_err(|cause| Error::new(operation, cause, attempts))
    }

    async fn attempt<T, F>(&self, send: &impl Fn(Leader) -> F) -> Result<T, AttemptError>
    where
        T: HasHeader,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let leader = self.members.leader().await?;
        let limit = self.members.config().scheduler_timeout;
        let reason = match timeout(limit, send(leader.clone())).await {
            Ok(Ok(response)) => {
                let body = response.into_inner();
                check_header(body.header()).map_err(AttemptError::Final)?;
                return Ok(body);
            }
            Ok(Err(status)) => match final_cause(&status) {
                Some(cause) => return Err(AttemptError::Final(cause)),
                None => describe(&status),
            },
            Err(_) => "no response in time".to_owned(),
        };
        self.members.forget(&leader).await;
        Err(AttemptError::Again(leader.url, reason))
    }
}

/// A response with a header.
trait HasHeader {
    fn header(&self) -> Option<&ResponseHeader>;
}

macro_rules! has_header {
    ($($response:ty),+ $(,)?) => {
        $(impl HasHeader for $response {
            fn header(&self) -> Option<&ResponseHeader> {
                self.header.as_ref()
            }
        })+
    };
}

has_header! {
    schedulerpb::AllocIdResponse, schedulerpb::AskSplitResponse, schedulerpb::BootstrapResponse,
    schedulerpb::GetAllStoresResponse, schedulerpb::GetClusterConfigResponse,
    schedulerpb::GetGcSafePointResponse, schedulerpb::GetMembersResponse,
    schedulerpb::GetOperatorResponse, schedulerpb::GetRegionResponse, schedulerpb::GetStoreResponse,
    schedulerpb::IsBootstrappedResponse, schedulerpb::PutClusterConfigResponse,
    schedulerpb::PutStoreResponse, schedulerpb::ScanRegionsResponse,
    schedulerpb::ScatterRegionResponse, schedulerpb::StoreHeartbeatResponse,
    schedulerpb::UpdateGcSafePointResponse,
    tinykvext::ChangeStoreResponse, tinykvext::ExchangeWaitsResponse,
    tinykvext::GcHeartbeatResponse, tinykvext::GcStatusResponse, tinykvext::ListHoldsResponse,
    tinykvext::ListStoresResponse, tinykvext::ListTokensResponse, tinykvext::MembersResponse,
    tinykvext::MergeRegionResponse, tinykvext::MovePeerResponse, tinykvext::PutTokenResponse,
    tinykvext::PutSettingResponse, tinykvext::ReleaseHoldResponse, tinykvext::ResolveTimeResponse,
    tinykvext::PutComparisonResponse, tinykvext::ReportFailureResponse,
    tinykvext::ReportBackupResponse,
    pdpb::UpdateServiceGcSafePointResponse,
}

/// Returns `None` instead of the error for an object that does not exist.
fn optional<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if matches!(error.cause(), Cause::NotFound(_)) => Ok(None),
        result => result.map(Some),
    }
}

/// Fails if a header has an error.
fn check_header(header: Option<&ResponseHeader>) -> Result<(), Cause> {
    let Some(error) = header.and_then(|header| header.error.as_ref()) else { return Ok(()) };
    let message = error.message.clone();
    match ErrorType::try_from(error.r#type).unwrap_or(ErrorType::Unknown) {
        ErrorType::Ok => Ok(()),
        ErrorType::NotBootstrapped => Err(Cause::NotBootstrapped),
        ErrorType::AlreadyBootstrapped => Err(Cause::AlreadyBootstrapped),
        ErrorType::StoreTombstone => Err(Cause::Tombstone(message)),
        ErrorType::StoreOutdated => Err(Cause::Outdated(message)),
        ErrorType::RegionNotFound => Err(Cause::NotFound(message)),
        ErrorType::Unknown | ErrorType::IncompatibleVersion => Err(Cause::Rejected(message)),
    }
}

/// Returns the error if the status is not retryable.
fn final_cause(status: &Status) -> Option<Cause> {
    let message = status.message().to_owned();
    match status.code() {
        // The search for the leader decides whether the cluster is gone.
        Code::FailedPrecondition if status.metadata().contains_key(proto::OTHER_CLUSTER) => None,
        Code::NotFound => Some(Cause::NotFound(message)),
        Code::Unavailable
        | Code::DeadlineExceeded
        | Code::Cancelled
        | Code::Unknown
        | Code::Internal
        | Code::ResourceExhausted => None,
        Code::Ok
        | Code::InvalidArgument
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::Aborted
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::DataLoss
        | Code::Unauthenticated => Some(Cause::Rejected(message)),
    }
}

/// Returns the text for a failed attempt.
fn describe(status: &Status) -> String {
    match std::error::Error::source(status) {
        Some(source) => with_sources(source),
        None if status.message().is_empty() => status.code().description().to_owned(),
        None => status.message().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_in_headers_are_final() {
        let header = |kind: i32| ResponseHeader {
            cluster_id: 1,
            error: Some(schedulerpb::Error { r#type: kind, message: "why".to_owned() }),
        };
        let header_error = |header: Option<&ResponseHeader>| check_header(header).err();
        let of = |kind: ErrorType| header_error(Some(&header(kind.into())));
        assert_eq!(header_error(None), None);
        assert_eq!(header_error(Some(&ResponseHeader::default())), None);
        assert_eq!(of(ErrorType::Ok), None);
        assert_eq!(of(ErrorType::NotBootstrapped), Some(Cause::NotBootstrapped));
        assert_eq!(of(ErrorType::AlreadyBootstrapped), Some(Cause::AlreadyBootstrapped));
        assert_eq!(of(ErrorType::StoreTombstone), Some(Cause::Tombstone("why".to_owned())));
        assert_eq!(of(ErrorType::RegionNotFound), Some(Cause::NotFound("why".to_owned())));
        let rejected = Some(Cause::Rejected("why".to_owned()));
        assert_eq!(of(ErrorType::Unknown), rejected);
        assert_eq!(of(ErrorType::IncompatibleVersion), rejected);
        assert_eq!(header_error(Some(&header(99))), rejected, "an unknown error type");
    }

    /// Checks all status codes.
    #[test]
    fn every_status_is_final_or_retried() {
        let again = [
            Code::Unavailable,
            Code::DeadlineExceeded,
            Code::Cancelled,
            Code::Unknown,
            Code::Internal,
            Code::ResourceExhausted,
        ];
        for code in (0..=16).map(Code::from) {
            let cause = final_cause(&Status::new(code, "why"));
            assert_eq!(cause.is_none(), again.contains(&code), "{code:?}");
        }
        let not_found = final_cause(&Status::not_found("no store"));
        assert_eq!(not_found, Some(Cause::NotFound("no store".to_owned())));
        let mut foreign = Status::failed_precondition("mismatch cluster id");
        foreign.metadata_mut().insert(proto::OTHER_CLUSTER, 1.into());
        assert_eq!(final_cause(&foreign), None);
        let other = final_cause(&Status::failed_precondition("too early"));
        assert_eq!(other, Some(Cause::Rejected("too early".to_owned())));
    }
}
