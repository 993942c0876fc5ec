//! Connects production code to the simulation: the client library, and a store's source of timestamps.
//!
//! That code needs futures that are `Send`, and the [`Environment`] belongs to one thread. So a link only queues
//! jobs, which the environment starts as tasks.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::StoreId;
use proto::kvrpcpb::{Action, Context};
use proto::metapb::{Peer, Region};
use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use rpc::Rpc;
use rpc::failure::Failure;
use server::service::Dialect;
use storage::{Pending, RegionError, Timestamps};
use test_support::executor::Time;
use tinykv_client::error::Cause;
use tinykv_client::{Error, Result, Timestamp};
use util::reply::{Reply, ResponseFuture};

use super::counts::Counts;
use super::environment::{Environment, Owner};
use super::requests::Response;

/// The jobs that the environment has not started yet.
pub(super) type Jobs = Arc<Mutex<Vec<Box<dyn FnOnce(&Rc<Environment>) + Send>>>>;

/// The link of one process or store; see the [module](self).
pub(super) struct Link {
    pub(super) owner: Owner,
    pub(super) time: Arc<Time>,
    pub(super) jobs: Jobs,
}

impl Link {
    fn ask<T: Send + 'static, F: Future<Output = Option<T>> + 'static>(
        &self,
        work: impl FnOnce(Rc<Environment>) -> F + Send + 'static,
    ) -> ResponseFuture<Response<T>> {
        let (reply, response) = Reply::new();
        self.jobs.lock().push(Box::new(move |environment| {
            let work = work(Rc::clone(environment));
            environment.begin_request(async move { reply.respond(Response(work.await)) });
        }));
        response
    }

    async fn ask_scheduler<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Environment) -> T + Send + 'static,
    ) -> Result<T> {
        let response =
            self.ask(|environment| async move { environment.call_scheduler(call).await });
        response
            .await
            .0
            .ok_or_else(|| Error::without_attempts("reach the scheduler", Cause::Exhausted))
    }
}

impl Timestamps for Link {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.time.now().as_millis()).expect("the time fits into 64 bits")
    }

    fn next(&self) -> Pending<'_, Timestamp> {
        Box::pin(async { Ok(self.next_many(1).await?[0]) })
    }

    fn next_many(&self, count: usize) -> Pending<'_, Vec<Timestamp>> {
        Box::pin(async move {
            let issue = move |it: &Environment| (0..count).map(|_| it.next_ts().into()).collect();
            let unavailable = RegionError::Busy("the scheduler is unavailable");
            self.ask_scheduler(issue).await.map_err(|_| unavailable.into())
        })
    }
}

impl rpc::Environment for Link {
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        self.time.sleep(duration)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let owner = self.owner;
        self.jobs.lock().push(Box::new(move |environment| environment.executor.spawn(owner, task)));
    }

    async fn timestamp(&self) -> Result<Timestamp> {
        self.ask_scheduler(Environment::next_ts).await.map(Timestamp::new)
    }

    async fn region(&self, key: &[u8]) -> Result<Option<(Region, Option<Peer>)>> {
        let key = key.to_vec();
        self.ask_scheduler(move |environment| {
            let region = environment.scheduler.region_by_key(&key)?;
            let leader = environment.scheduler.leader(region.region_id());
            Some((region, leader))
        })
        .await
    }

    async fn set_service_safe_point(
        &self,
        name: &str,
        at: Timestamp,
        period: Duration,
    ) -> Result<Timestamp> {
        let name = name.to_owned();
        let safe_point = self.ask_scheduler(move |environment| {
            environment.add_service_safe_point(name, at.get(), period)
        });
        safe_point.await.map(Timestamp::new)
    }

    async fn call<R: Rpc>(&self, request: &R, context: Context) -> Result<R::Response, Failure> {
        let store = context.peer.expect("the client names a peer").store_id;
        let mut request = request.clone();
        request.set_context(context);
        let request = request.into_batch().expect("all transactional requests can be batched");
        let response = self.ask(move |environment| environment.call_store(store, request));
        let response =
            response.await.0.ok_or_else(|| Failure::NoResponse("no response".to_owned()))??;
        if let AnyResponse::Failure(failure) = &response {
            return Err(Failure::from_batch(failure));
        }
        Ok(R::from_batch(response).expect("a response has the type of its request"))
    }

    fn forget_store(&self, _: StoreId) {}
}

impl Environment {
    /// Sends a request to the handlers of a store. Returns `None` if no response arrives.
    async fn call_store(
        self: Rc<Self>,
        store: u64,
        request: AnyRequest,
    ) -> Option<Result<AnyResponse, Failure>> {
        let Some((service, incarnation)) = self.service_of(store) else {
            return Some(Err(Failure::Unreachable("the store is down".to_owned())));
        };
        // A proxy may change the header by which the client names itself.
        let service = service.with_dialect(match (store + incarnation) % 4 {
            0 => Dialect::Generic,
            1 => Dialect::Go,
            _ => Dialect::Native,
        });
        let environment = Rc::clone(&self);
        let call = async move {
            if matches!(request, AnyRequest::Atomic(_)) && environment.chance(1, 2) {
                // Operations that wait for the same instant start together, as those of one message do.
                let period = environment.election / 4;
                let phase = environment.time.now().as_nanos() % period.as_nanos();
                environment
                    .time
                    .sleep(period.saturating_sub(Duration::from_nanos_u128(phase)))
                    .await;
            }
            let text = if environment.is_recorded { format!("{request:?}") } else { String::new() };
            let is_one_phase = matches!(&request, AnyRequest::Prewrite(it) if it.try_one_pc);
            let response = Box::pin(service.respond(request)).await;
            environment.record(store, || format!("store {store}: {text} -> {response:?}"));
            environment.update_counts(|counts| count(counts, is_one_phase, &response));
            response
        };
        self.send(store, incarnation, call).await.map(Ok)
    }
}

fn count(counts: &mut Counts, is_one_phase: bool, response: &AnyResponse) {
    if let AnyResponse::Prewrite(response) = response {
        let is_done = response.region_error.is_none() && response.errors.is_empty();
        counts.one_phase += u64::from(response.one_pc_commit_ts > 0);
        counts.declined += u64::from(is_one_phase && is_done && response.one_pc_commit_ts == 0);
        counts.async_locks += u64::from(response.min_commit_ts > 0);
        counts.rejections += u64::from(response.region_error.is_some());
    } else if let AnyResponse::Atomic(response) = response {
        counts.atomic += u64::from(response.result.as_ref().is_some_and(|it| it.version > 0));
    } else if let AnyResponse::Validate(response) = response {
        counts.validations += u64::from(response.region_error.is_none());
        counts.invalidated += u64::from(response.changed_at > 0);
    } else if let AnyResponse::PessimisticLock(response) = response {
        counts.forced +=
            u64::from(response.results.iter().any(|it| it.locked_with_conflict_ts > 0));
        counts.deadlocks += u64::from(response.errors.iter().any(|it| it.deadlock.is_some()));
        counts.timeouts += u64::from(response.errors.iter().any(|it| it.locked.is_some()));
    } else if let AnyResponse::CheckTxnStatus(response) = response {
        counts.pushed += u64::from(response.action() == Action::MinCommitTsPushed);
        counts.waited += u64::from(response.lock_ttl > 0);
        counts.resolved += u64::from(response.commit_version > 0);
        counts.expired += u64::from(response.action() == Action::TtlExpireRollback);
        counts.never_seen += u64::from(response.action() == Action::LockNotExistRollback);
        counts.released += u64::from(response.action() == Action::TtlExpirePessimisticRollback);
    } else if let AnyResponse::CheckSecondaryLocks(response) = response {
        counts.recovered += u64::from(!response.locks.is_empty());
    } else if let AnyResponse::Commit(response) = response {
        counts.too_early +=
            u64::from(response.error.as_ref().is_some_and(|it| it.commit_ts_expired.is_some()));
    } else if let AnyResponse::TxnHeartBeat(response) = response {
        counts.heartbeats += u64::from(response.lock_ttl > 0);
    }
}
