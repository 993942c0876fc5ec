//! Sends requests to regions: locates the region of a key, sends to its leader, and retries after a failure.
//!
//! ```text
//!            ┌───────────────────────────────────────────────┐
//!            v                                               │ backoff
//!   key -> locate -> attempt -> failure? -> update the caches ┘
//!          cache,    one RPC,      │
//!          scheduler one timeout   └ no: return the response
//! ```
//!
//! The table in [`failure`](crate::failure) defines the reaction to each failure. This module contains what all
//! operations share: the deadline, the attempt limit, the list of attempts, and the handling of unknown outcomes.
//! The latter depends on the [`Effect`] of a request, and for a prewrite on the kind of commit that its caller runs:
//!
//! | request | retried after an unknown outcome? | if the outcome stays unknown |
//! |---|---|---|
//! | reads | yes | no effect |
//! | lock, heartbeat, prewrite, rollback, status check, lock resolution, commit of secondary keys | yes, they are idempotent | other clients find the outcome |
//! | commit of the primary key, prewrite of a one-phase or async commit | yes, it is idempotent | **the operation is undetermined** |
//! | raw put, raw delete, compare-and-swap | no: it could overwrite a newer write | **the operation is undetermined** |
//! | atomic operation | only with a new id, after a status check | **the operation is undetermined** |
//! | split, change of peers | no: if the first request succeeded, the second one is rejected | **the operation is undetermined** |

use std::ops::Deref;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, select};
use parking_lot::Mutex;
use proto::calls::Effect;
use proto::kvrpcpb::Context;
use proto::metapb::{Peer, Region};
use util_core::Rng;
use util_core::clock::{Clock, Instant};

use crate::backoff::{Backoff, Reason};
use crate::budget::Budget;
use crate::config::Config;
use crate::environment::{Environment, Network};
use crate::error::{Attempt, Attempts, Cause, Error, Result};
use crate::exchange::Rpc;
use crate::failure::{CacheUpdate, Failure, Outcome, check_region_error};
use crate::lease::Leases;
use crate::locks::outcomes::TxnOutcomes;
use crate::outages::Outages;
use crate::region_cache::{RegionCache, Route};
use proto::Timestamp;

/// How long an operation first waits for the scheduler if it has a suspect route. The wait doubles each time, in case
/// the scheduler is only slow.
const SCHEDULER_WAIT: Duration = Duration::from_millis(250);

/// One operation of a caller, with all its attempts.
pub struct Operation {
    name: &'static str,
    began: Instant,
    attempts_max: u32,
    attempts: Attempts,
    backoff: Backoff,
    scheduler_wait: Duration,
    /// A request that decides the outcome was sent, and its outcome is unknown.
    is_unknown: bool,
    /// Such a request is in flight. If the operation times out now, its outcome is unknown.
    is_in_flight: bool,
    /// Whether it may go to an [unavailable](crate::outages) region.
    pub(crate) is_probe: bool,
    /// The timestamp of a read that has found a lock.
    pub(crate) read_version: Option<Timestamp>,
    /// The start timestamps of the transactions that this read has pushed. Its requests ignore their locks.
    pub(crate) pushed: Vec<u64>,
}

impl Operation {
    /// Changes the name in error messages, for the next step of a long operation.
    pub fn rename(&mut self, name: &'static str) {
        self.name = name;
    }

    /// Adds a failed attempt to the list for the error message.
    pub fn record_failure(&mut self, target: impl Into<String>, failure: &impl ToString) {
        self.attempts.add(target, failure.to_string());
    }

    /// Forgets the transactions that a read has pushed, before a read at another timestamp.
    pub fn forget_pushes(&mut self) {
        self.read_version = None;
        self.pushed.clear();
    }

    /// Returns the number of failed attempts.
    pub fn failed_attempts(&self) -> u32 {
        self.attempts.count()
    }

    /// Returns the backoff delay before the next attempt. Fails if the attempt limit is reached.
    pub fn next_pause(&mut self, reason: Reason) -> Result<Duration, Cause> {
        if self.attempts.count() >= self.attempts_max {
            return Err(Cause::Exhausted);
        }
        Ok(self.backoff.pause(reason))
    }

    /// Returns whether a request that decides the outcome may have been executed without a response.
    pub fn is_unknown(&self) -> bool {
        self.is_unknown || self.is_in_flight
    }

    /// Records that the outcome is unknown.
    pub fn set_unknown(&mut self) {
        self.is_unknown = true;
    }

    /// Sets whether a request that decides the outcome is in flight.
    pub fn set_in_flight(&mut self, is_in_flight: bool) {
        self.is_in_flight = is_in_flight;
    }

    /// Clears the unknown-outcome flag, because a later response has revealed the outcome.
    pub fn set_known(&mut self) {
        self.is_unknown = false;
        self.is_in_flight = false;
    }

    /// Returns the result for the caller. An unknown outcome takes precedence over every later error, because such an
    /// error says nothing about the request that was sent before. `None` stands for a timeout.
    pub fn finish<T>(self, result: Option<Result<T, Cause>>) -> Result<T> {
        let cause = match result {
            Some(Ok(value)) => return Ok(value),
            Some(Err(_)) | None if self.is_unknown() => Cause::Undetermined,
            Some(Err(cause)) => cause,
            None => Cause::Exhausted,
        };
        Err(Error::new(self.name, cause, self.attempts))
    }
}

/// Sends the requests of a client, and charges their responses to a budget.
pub struct Requests<E = Network> {
    pub(crate) shared: Arc<Shared<E>>,
    /// The memory that the operations may hold.
    pub budget: Budget,
}

impl<E> Deref for Requests<E> {
    type Target = Shared<E>;

    fn deref(&self) -> &Shared<E> {
        &self.shared
    }
}

/// The state that all operations of a client share, whichever budget they have.
pub struct Shared<E> {
    /// Timers, tasks and connections.
    pub environment: Arc<E>,
    /// The settings.
    pub config: Config,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    pub(crate) txn_outcomes: TxnOutcomes,
    pub(crate) leases: Mutex<Leases>,
    pub(crate) regions: RegionCache,
    pub(crate) outages: Outages,
    rng: Mutex<Rng>,
}

impl<E: Environment> Requests<E> {
    /// Creates the state, with empty caches.
    pub fn new(environment: E, config: Config, clock: Arc<dyn Clock>, rng: Rng) -> Self {
        let shared = Shared {
            environment: Arc::new(environment),
            config,
            clock,
            txn_outcomes: TxnOutcomes::default(),
            leases: Mutex::default(),
            regions: RegionCache::default(),
            outages: Outages::default(),
            rng: Mutex::new(rng),
        };
        Requests { shared: Arc::new(shared), budget: Budget::default() }
    }

    /// Returns the same connections and caches with another budget.
    #[must_use]
    pub fn with_budget(&self, budget: Budget) -> Self {
        Requests { shared: Arc::clone(&self.shared), budget }
    }

    /// Returns a new random generator for one operation.
    pub fn new_rng(&self) -> Rng {
        Rng::new(self.rng.lock().next_u64())
    }

    /// Starts an operation.
    pub fn operation(&self, name: &'static str) -> Operation {
        Operation {
            name,
            began: self.clock.now(),
            attempts_max: self.config.attempts_max,
            attempts: Attempts::default(),
            backoff: Backoff::new(self.new_rng()),
            scheduler_wait: SCHEDULER_WAIT,
            is_unknown: false,
            is_in_flight: false,
            is_probe: false,
            read_version: None,
            pushed: Vec::new(),
        }
    }

    /// Runs an operation with the default timeout.
    pub async fn run<T>(
        &self,
        name: &'static str,
        attempts: impl AsyncFnOnce(&mut Operation) -> Result<T, Cause>,
    ) -> Result<T> {
        let mut operation = self.operation(name);
        let total = self.config.operation_total;
        let result = self.within(total, pin!(attempts(&mut operation))).await;
        operation.finish(result)
    }

    /// Returns the result of `work`, or `None` after `limit`. The caller pins it, so that the future is not stored
    /// twice.
    pub async fn within<F: Future>(&self, limit: Duration, work: Pin<&mut F>) -> Option<F::Output> {
        match select(work, pin!(self.environment.sleep(limit))).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }

    /// Like [`within`](Self::within), for one of several steps that share a deadline.
    pub async fn until<F: Future>(
        &self,
        deadline: Instant,
        work: Pin<&mut F>,
    ) -> Option<F::Output> {
        self.within(deadline.since(self.clock.now()), work).await
    }

    /// Waits before the next attempt. Fails if the limit on attempts is reached.
    pub async fn pause(&self, operation: &mut Operation, reason: Reason) -> Result<(), Cause> {
        self.environment.sleep(operation.next_pause(reason)?).await;
        Ok(())
    }

    /// Sends a request to the region of a key until it succeeds. Returns the response and the region.
    pub async fn send<R: Rpc>(
        &self,
        operation: &mut Operation,
        key: &[u8],
        request: &R,
    ) -> Result<(R::Response, Arc<Region>), Cause> {
        loop {
            let route = self.locate(operation, key).await?;
            if let Some(response) = self.try_send(operation, &route, request).await? {
                operation.backoff.on_response();
                return Ok((response, route.region));
            }
        }
    }

    /// Like [`try_send`](Self::try_send), for one step of a read over many regions: a response resets the backoff.
    pub async fn try_read<R: Rpc>(
        &self,
        operation: &mut Operation,
        route: &Route,
        request: &R,
    ) -> Result<Option<R::Response>, Cause> {
        let response = self.try_send(operation, route, request).await?;
        if response.is_some() {
            operation.backoff.on_response();
        }
        Ok(response)
    }

    /// Sends a request that was built for this region. After a retryable failure, it backs off and returns `None`; the
    /// caller then locates the region again.
    pub async fn try_send<R: Rpc>(
        &self,
        operation: &mut Operation,
        route: &Route,
        request: &R,
    ) -> Result<Option<R::Response>, Cause> {
        // A timeout drops this future during the attempt. The flag then stays set, and the outcome counts as unknown.
        operation.set_in_flight(R::EFFECT.decides_outcome());
        let attempt = self.attempt(route, request, &operation.pushed).await;
        operation.set_in_flight(false);
        let failure = match attempt {
            Ok(mut response) => {
                self.budget.hold_response(&mut response)?;
                return Ok(Some(response));
            }
            Err(failure) => failure,
        };
        let reason = self.handle_failure::<R>(operation, route, &failure)?;
        self.pause(operation, reason).await?;
        Ok(None)
    }

    /// Records a failed attempt, updates the caches, and returns the backoff reason. Fails if the request must not be
    /// retried.
    pub fn handle_failure<R: Rpc>(
        &self,
        operation: &mut Operation,
        route: &Route,
        failure: &Failure,
    ) -> Result<Reason, Cause> {
        let target = format!("store {} for region {}", route.peer.store_id, route.region.id);
        let is_corrupt = matches!(failure, Failure::CorruptBlock(_));
        operation.attempts.push(Attempt { target, outcome: failure.to_string(), is_corrupt });
        self.update_caches(route, failure);
        // Only a working leader reports a new epoch. An overloaded store works too, and would get even more requests if
        // commits took two phases because of it.
        if !matches!(failure, Failure::EpochNotMatch { .. } | Failure::Overloaded) {
            self.outages.on_failure(&route.region);
        }
        let is_unknown = failure.outcome() == Outcome::Unknown && R::EFFECT.decides_outcome();
        operation.is_unknown |= is_unknown;
        if is_unknown && R::EFFECT == Effect::NonIdempotent {
            // The store may have executed the request. A second put, for example, could overwrite a newer write.
            return Err(Cause::Undetermined);
        }
        let is_overloaded = matches!(failure, Failure::Overloaded);
        if is_overloaded && R::EFFECT.decides_outcome() && self.is_near_deadline(operation) {
            // An overloaded store responds late. If the deadline cut the next attempt short, a write that has plainly
            // failed so far would end with an unknown outcome.
            return Err(Cause::Exhausted);
        }
        match failure.pause() {
            Some(reason) => Ok(reason),
            None if matches!(failure, Failure::Corrupt(_)) => Err(Cause::Corrupt),
            None => Err(Cause::Rejected(failure.to_string())),
        }
    }

    /// Returns whether an operation is in the last quarter of its time, which by default is the timeout of one attempt.
    fn is_near_deadline(&self, operation: &Operation) -> bool {
        self.clock.now().since(operation.began) >= self.config.operation_total / 4 * 3
    }

    /// Returns the region of a key and the target peer, from the cache or from the scheduler.
    pub async fn locate(&self, operation: &mut Operation, key: &[u8]) -> Result<Route, Cause> {
        let route = if let Some(route) = self.regions.find(key) {
            route
        } else {
            // A miss is rare. Behind a box, its code and its state are not repeated in every request.
            let search: BoxFuture<'_, _> = Box::pin(self.find_route(operation, key));
            search.await?
        };
        if !operation.is_probe {
            self.outages.check(route.region.id)?;
        }
        Ok(route)
    }

    async fn find_route(&self, operation: &mut Operation, key: &[u8]) -> Result<Route, Cause> {
        loop {
            if let Some(route) = self.regions.find(key) {
                return Ok(route);
            }
            if let Err(cause) = self.outages.check_scheduler() {
                // The scheduler is known to be unreachable, so a suspect route is the only chance.
                return self.regions.reinstate(key).ok_or(cause);
            }
            let failure = match self.look_up(operation, key).await {
                Some(Ok(Some((region, leader)))) if region.contains(key) => {
                    match self.regions.insert(region, leader) {
                        Some(route) => return Ok(route),
                        None => "the region has no peers".to_owned(),
                    }
                }
                Some(Ok(Some((region, _)))) => {
                    format!("region {} does not contain the key", region.id)
                }
                Some(Ok(None)) => "no known region contains the key".to_owned(),
                Some(Err(error)) if error.is_retryable() => error.to_string(),
                Some(Err(error)) => return Err(error.cause().clone()),
                None => {
                    // The scheduler may only be slow, so the next lookup waits longer.
                    operation.scheduler_wait = operation.scheduler_wait.saturating_mul(2);
                    "no response in time".to_owned()
                }
            };
            operation.record_failure("the scheduler", &failure);
            // The scheduler has nothing better, and another peer of the suspect region may still lead it.
            if let Some(route) = self.regions.reinstate(key) {
                return Ok(route);
            }
            self.pause(operation, Reason::Scheduler).await?;
        }
    }

    /// Asks the scheduler for the region of a key. Returns `None` if that is slow and there is a suspect route to try.
    async fn look_up(
        &self,
        operation: &Operation,
        key: &[u8],
    ) -> Option<Result<Option<(Region, Option<Peer>)>>> {
        let lookup = pin!(self.environment.region(key));
        if self.regions.has(key) {
            self.within(operation.scheduler_wait, lookup).await
        } else {
            Some(lookup.await)
        }
    }

    /// Returns the region of the keys just before `end`. An empty `end` stands for the end of the key space.
    pub async fn locate_before(
        &self,
        operation: &mut Operation,
        end: &[u8],
    ) -> Result<Route, Cause> {
        // Most keys have no direct predecessor. So the search begins at a close key, and seldom needs a second step.
        let mut key = Bytes::from(match end {
            [] => vec![u8::MAX],
            [rest @ .., 0] => rest.to_vec(),
            [rest @ .., last] => [rest, &[last - 1, u8::MAX]].concat(),
        });
        loop {
            let route = self.locate(operation, &key).await?;
            if proto::region::ends_within(end, &route.region.end_key) {
                return Ok(route);
            }
            key = route.region.end_key.clone();
        }
    }

    /// Sends a request once. A read ignores the locks of the `pushed` transactions.
    pub async fn attempt<R: Rpc>(
        &self,
        route: &Route,
        request: &R,
        pushed: &[u64],
    ) -> Result<R::Response, Failure> {
        let context = Context {
            resolved_locks: pushed.to_vec(),
            region_id: route.region.id,
            region_epoch: route.region.region_epoch,
            peer: Some(route.peer),
            ..Context::default()
        };
        let in_flight = self.outages.on_request(&route.region, R::EFFECT);
        let response = self.environment.call(request, context).await;
        in_flight.end();
        let mut response = response?;
        check_region_error(R::take_region_error(&mut response))?;
        self.outages.on_response(route.region.id);
        Ok(response)
    }

    /// Whether the last request to a region has failed.
    pub fn is_failing(&self, route: &Route) -> bool {
        self.outages.is_failing(route.region.id)
    }

    /// Updates the caches after a failed attempt.
    pub fn update_caches(&self, route: &Route, failure: &Failure) {
        match failure.cache_update() {
            CacheUpdate::Nothing => {}
            CacheUpdate::Leader(leader) => self.regions.set_leader(route, &leader),
            CacheUpdate::NextPeer => self.regions.next_peer(route),
            CacheUpdate::ForgetRegion => self.regions.suspect(route),
            CacheUpdate::Regions(regions) => self.regions.update(route, regions),
            CacheUpdate::ForgetStore => self.environment.forget_store(route.peer.on_store()),
            CacheUpdate::ForgetStoreAndNextPeer => {
                self.environment.forget_store(route.peer.on_store());
                self.regions.mark_unresponsive(route);
                self.regions.next_peer(route);
            }
        }
    }
}

/// Checks the error text of a response. An empty text means success.
pub fn check_error(text: String) -> Result<(), Cause> {
    if text.is_empty() { Ok(()) } else { Err(Cause::Rejected(text)) }
}

/// Checks the error text of a raw write. Its outcome is unknown unless the store says that it is not done.
pub fn check_write(
    operation: &mut Operation,
    text: String,
    is_not_done: bool,
) -> Result<(), Cause> {
    if !text.is_empty() && !is_not_done {
        operation.record_failure("the store", &text);
        return Err(Cause::Undetermined);
    }
    check_error(text)
}
