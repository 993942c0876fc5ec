//! Delivers requests to stores and to the scheduler, and routes them for callers without the client library.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::Context;
use proto::metapb::{Peer, Region};
use storage::mvcc::encode_user_key;
use storage::{Error, KeyError, Kv, RegionError, Result};
use util::reply::{Abandoned, Reply};

use super::environment::Environment;

/// The percentage of responses that are lost while faults are injected.
const LOST: u64 = 8;

/// The maximum number of stale regions in the clients' region cache.
const REMEMBERED: usize = 16;

/// The number of attempts before a client gives up, in the phase with faults.
const ATTEMPTS: usize = 12;

/// The responses of all regions, or the first key error. `None` means that the result is
/// unknown.
pub(super) type Responses<I, T> = Option<std::result::Result<Vec<(Vec<I>, T)>, KeyError>>;

/// A response, or `None` if there will be no response.
pub(super) struct Response<T>(pub(super) Option<T>);

impl<T> Abandoned for Response<T> {
    fn abandoned() -> Self {
        Response(None)
    }
}

/// The target of a request.
struct Target {
    store: u64,
    region: Region,
    context: Context,
}

impl Environment {
    /// Runs `work` on a store, except while the store is paused. The result is `None` if the store stops first.
    pub(super) fn on_store<T>(
        self: Rc<Self>,
        store: u64,
        incarnation: u64,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = Option<T>> {
        let mut work = Box::pin(work);
        let mut pause = None;
        poll_fn(move |context| {
            let (current, paused_until) = self.state_of(store);
            if current != incarnation {
                return Poll::Ready(None);
            }
            if Pin::new(pause.insert(self.time.sleep_until(paused_until)))
                .poll(context)
                .is_pending()
            {
                return Poll::Pending;
            }
            self.active.borrow_mut().insert(store);
            work.as_mut().poll(context).map(Some)
        })
    }

    /// Runs `call` on the scheduler. The result is `None` if the scheduler does not respond.
    pub(super) async fn call_scheduler<T>(&self, call: impl FnOnce(&Self) -> T) -> Option<T> {
        self.requests.update(|requests| requests + 1);
        if self.is_scheduler_down.get() || self.fault(1, 20) {
            self.time.sleep(self.some_time(500)).await;
            return None;
        }
        self.think().await;
        let response = call(self);
        self.think().await;
        Some(response)
    }

    /// Sends a request for all `items`, one for each region, and repeats it after region errors.
    pub(super) async fn request<I, T, F>(
        self: &Rc<Self>,
        items: &[I],
        key_of: fn(&I) -> &Bytes,
        request: impl Fn(Arc<Kv>, Context, Vec<I>) -> F,
    ) -> Responses<I, T>
    where
        I: Clone + 'static,
        T: 'static,
        F: Future<Output = Result<T>> + 'static,
    {
        let attempts = if self.is_healed.get() { usize::MAX } else { ATTEMPTS };
        self.request_at_most(attempts, items, key_of, request).await
    }

    /// Like `request`, with at most `attempts_max` attempts.
    pub(super) async fn request_at_most<I, T, F>(
        self: &Rc<Self>,
        attempts_max: usize,
        items: &[I],
        key_of: fn(&I) -> &Bytes,
        request: impl Fn(Arc<Kv>, Context, Vec<I>) -> F,
    ) -> Responses<I, T>
    where
        I: Clone + 'static,
        T: 'static,
        F: Future<Output = Result<T>> + 'static,
    {
        let mut left = items.to_vec();
        let mut responses = Vec::new();
        let mut attempts = 0;
        while let Some(first) = left.first() {
            if let Some(target) = self.target(key_of(first)) {
                let is_here = |item: &I| target.region.contains(&encode_user_key(key_of(item)));
                let (batch, others): (Vec<I>, Vec<I>) = left.iter().cloned().partition(is_here);
                let id = target.region.id;
                let store = target.store;
                let (kv, incarnation) = self.kv_of(store);
                let call = kv.map(|kv| request(kv, target.context, batch.clone()));
                let response = match call {
                    Some(call) => self.send(store, incarnation, call).await,
                    None => None,
                };
                match response {
                    Some(Ok(response)) => {
                        responses.push((batch, response));
                        left = others;
                        continue;
                    }
                    Some(Err(Error::Key(error))) => return Some(Err(*error)),
                    Some(Err(Error::Region(error))) => self.rejected(id, &error),
                    // The disk of the store has failed, or the store has stopped.
                    Some(Err(Error::Engine(_))) | None => {}
                    Some(Err(error)) => panic!("the request is invalid: {error}"),
                }
            }
            attempts += 1;
            if attempts >= attempts_max {
                return None;
            }
            self.time.sleep(self.some_time(if attempts < 3 { 10 } else { 300 })).await;
        }
        Some(Ok(responses))
    }

    /// Sends a request and waits for the response. The request may be late, the store may cancel it at its deadline,
    /// the response may be lost, and the connection may break while the request is still in flight.
    pub(super) async fn send<T: 'static>(
        self: &Rc<Self>,
        store: u64,
        incarnation: u64,
        call: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        self.requests.update(|requests| requests + 1);
        let (reply, response) = Reply::new();
        let is_late = self.fault(1, 10);
        let there = if is_late { self.long_delay() } else { self.delay() };
        let timeout = if is_late && self.chance(1, 2) { self.delay() } else { self.election * 2 };
        let deadline = if self.fault(1, 20) { self.delay() } else { Duration::from_hours(1) };
        let left = self.responses_until_loss.get();
        self.responses_until_loss.set(left.and_then(|left| left.checked_sub(1)));
        let is_lost = self.fault(LOST, 100) || left == Some(0);
        let environment = Rc::clone(self);
        let call = Rc::clone(self).on_store(store, incarnation, call);
        self.begin_request(async move {
            environment.time.sleep(there).await;
            let outcome = environment.time.within(deadline, call).await.flatten();
            environment.time.sleep(environment.delay()).await;
            reply.respond(Response(outcome.filter(|_| !is_lost)));
        });
        let response = self.time.within(timeout, response).await.and_then(|response| response.0);
        self.update_counts(|counts| counts.lost += u64::from(response.is_none()));
        response
    }

    /// Routes a key. Sometimes the route is deliberately stale, or names a follower.
    fn target(&self, key: &Bytes) -> Option<Target> {
        let key = encode_user_key(key);
        let mut remembered = self.remembered.borrow_mut();
        let known = self.scheduler.region_by_key(&key);
        let is_old = self.fault(1, 10);
        let old = remembered.iter().filter(|_| is_old).find(|region| region.contains(&key));
        let region = old.cloned().or(known)?;
        if self.chance(1, 20) {
            remembered.push(region.clone());
            if remembered.len() > REMEMBERED {
                remembered.remove(0);
            }
        }
        let hint = self.hints.borrow_mut().remove(&region.id);
        let leader = hint.or_else(|| self.scheduler.leader(region.region_id()));
        let any = || self.pick(&region.peers);
        let peer = if self.chance(1, 10) { any() } else { leader.or_else(any) }?;
        let context = Context {
            region_id: region.id,
            region_epoch: Some(region.epoch()),
            peer: Some(peer),
            ..Context::default()
        };
        Some(Target { store: peer.store_id, region, context })
    }

    /// Handles a region error, which may name another leader.
    fn rejected(&self, region: u64, error: &RegionError) {
        self.update_counts(|counts| counts.rejections += 1);
        if let RegionError::NotLeader { leader: Some(leader), .. } = error {
            let leader: Peer = *leader;
            self.hints.borrow_mut().insert(region, leader);
        }
    }
}
