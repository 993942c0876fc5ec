//! The requests of clients: how a client chooses the store, how long it waits, and how it handles
//! the response.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context as TaskContext, Poll};

use bytes::Bytes;
use proto::kvrpcpb::Context;
use proto::metapb::{Peer, Region};
use storage::mvcc::encode_user_key;
use storage::{Error, KeyError, Kv, RegionError, Result};
use util::reply::{Abandoned, Reply};

use super::environment::Environment;

/// The percentage of responses that are lost, in the phase with faults.
const LOST: u64 = 8;

/// The maximum number of outdated regions that clients keep.
const REMEMBERED: usize = 16;

/// The number of attempts before a client gives up, in the phase with faults.
const ATTEMPTS: usize = 12;

/// The responses of all regions, or the first error of a key. `None` means that the result is
/// unknown.
pub(super) type Responses<I, T> = Option<std::result::Result<Vec<(Vec<I>, T)>, KeyError>>;

/// A response, or `None` if there will be no response.
struct Response<T>(Option<Result<T>>);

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

/// A request on a store. It ends when the store stops, and waits while the store is paused.
struct OnStore<F> {
    environment: Rc<Environment>,
    store: u64,
    life: u64,
    inner: Pin<Box<F>>,
}

impl<T, F: Future<Output = Result<T>>> Future for OnStore<F> {
    type Output = Option<Result<T>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut TaskContext<'_>) -> Poll<Self::Output> {
        let (life, paused_until) = self.environment.state_of(self.store);
        if life != self.life {
            return Poll::Ready(None);
        }
        let mut pause = self.environment.time.sleep_until(paused_until);
        if Pin::new(&mut pause).poll(context).is_pending() {
            return Poll::Pending;
        }
        self.inner.as_mut().poll(context).map(Some)
    }
}

impl Environment {
    /// Runs `work` on a store. The result is `None` if the store stops first.
    pub(super) async fn on_store<T>(
        self: Rc<Self>,
        store: u64,
        life: u64,
        work: impl Future<Output = Result<T>>,
    ) -> Option<Result<T>> {
        OnStore { environment: self, store, life, inner: Box::pin(work) }.await
    }

    /// Sends a request for all `items`, one for each region, and repeats it after region errors.
    pub(super) async fn request<I, T, F>(
        self: &Rc<Self>,
        items: &[I],
        key_of: fn(&I) -> &Bytes,
        request: impl Fn(Rc<Kv>, Context, Vec<I>) -> F,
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
        request: impl Fn(Rc<Kv>, Context, Vec<I>) -> F,
    ) -> Responses<I, T>
    where
        I: Clone + 'static,
        T: 'static,
        F: Future<Output = Result<T>> + 'static,
    {
        let (mut left, mut answers, mut attempts) = (items.to_vec(), Vec::new(), 0);
        while let Some(first) = left.first() {
            if let Some(target) = self.target(key_of(first)) {
                let is_here = |item: &I| target.region.contains(&encode_user_key(key_of(item)));
                let (batch, others): (Vec<I>, Vec<I>) = left.iter().cloned().partition(is_here);
                let (id, store) = (target.region.id, target.store);
                let (kv, life) = self.kv_of(store);
                let call = kv.map(|kv| request(kv, target.context, batch.clone()));
                let response = match call {
                    Some(call) => self.send(store, life, call).await,
                    None => None,
                };
                match response {
                    Some(Ok(answer)) => {
                        answers.push((batch, answer));
                        left = others;
                        continue;
                    }
                    Some(Err(Error::Key(error))) => return Some(Err(*error)),
                    Some(Err(Error::Region(error))) => self.refused(id, &error),
                    // The disk of the store has failed, or the store has stopped.
                    Some(Err(Error::Engine(_))) | None => {
                        self.update_counts(|counts| counts.lost += 1);
                    }
                    Some(Err(error)) => panic!("the request is invalid: {error}"),
                }
            }
            attempts += 1;
            if attempts >= attempts_max {
                return None;
            }
            self.time.sleep(self.some_time(300)).await;
        }
        Some(Ok(answers))
    }

    /// Sends a request and waits for the response. Either of them may be late, and the response may
    /// be lost.
    async fn send<T: 'static>(
        self: &Rc<Self>,
        store: u64,
        life: u64,
        call: impl Future<Output = Result<T>> + 'static,
    ) -> Option<Result<T>> {
        let (reply, answer) = Reply::new();
        let is_late = self.chance(1, 20) && !self.is_healed.get();
        let (there, back) = (self.some_time(if is_late { 4000 } else { 50 }), self.some_time(50));
        let is_lost = self.chance(LOST, 100) && !self.is_healed.get();
        let environment = Rc::clone(self);
        self.begin_request(async move {
            environment.time.sleep(there).await;
            let outcome = Rc::clone(&environment).on_store(store, life, call).await;
            environment.time.sleep(back).await;
            if !is_lost {
                reply.answer(Response(outcome));
            }
        });
        self.time.within(self.election * 2, answer).await?.0
    }

    /// Returns the target for a key, which is usually correct.
    fn target(&self, key: &Bytes) -> Option<Target> {
        let key = encode_user_key(key);
        let mut remembered = self.remembered.borrow_mut();
        let known = self.scheduler.region_by_key(&key);
        let is_old = self.chance(1, 10) && !self.is_healed.get();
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
            term: 0,
        };
        Some(Target { store: peer.store_id, region, context })
    }

    /// Handles a region error, which may name another leader.
    fn refused(&self, region: u64, error: &RegionError) {
        self.update_counts(|counts| counts.refusals += 1);
        if let RegionError::NotLeader { leader: Some(leader), .. } = error {
            let leader: Peer = *leader;
            self.hints.borrow_mut().insert(region, leader);
        }
    }
}
