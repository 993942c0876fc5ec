//! Keeps reads from the disk away from the threads that carry Raft's messages.
//!
//! ```text
//!   thread of the connections   handler, cache only ── miss ─┐               ┌─► response
//!   threads of the pool                                      └─► handler anew ┘
//! ```
//!
//! A call whose data is in memory needs no other thread. Every handler may begin anew after a miss: it reads before it
//! writes, or it is idempotent.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::available_parallelism;

use futures_util::future::BoxFuture;
use server_common::limiter::Permit;
use tokio::sync::{Notify, Semaphore};
use tokio::task::{JoinError, spawn_blocking};

use super::{Call, Service};
use crate::respond::{CallError, thread_panicked};

/// The threads mostly wait, and an SSD serves many reads at a time.
const THREADS_PER_CORE: usize = 4;

/// The other blocking threads of the runtime remain for snapshots and query plans.
const THREADS_MAX: usize = 128;

/// Limits the threads that read. Further calls wait, and count against the limit on calls meanwhile.
#[derive(Clone)]
pub(super) struct ReadPool(Arc<Semaphore>);

impl ReadPool {
    pub(super) fn new() -> Self {
        let cores = available_parallelism().map_or(1, usize::from);
        ReadPool(Arc::new(Semaphore::new(THREADS_MAX.min(cores * THREADS_PER_CORE))))
    }

    /// Takes a thread for each poll only. Otherwise the waiters for a lock could keep all threads from its holder.
    async fn run(&self, mut work: BoxFuture<'static, ()>) -> Result<(), JoinError> {
        let woken = Arc::new(Woken(Notify::new()));
        loop {
            let slot = Arc::clone(&self.0).acquire_owned().await;
            let waker = Waker::from(Arc::clone(&woken));
            let polled = spawn_blocking(move || {
                let _slot = slot;
                work.as_mut().poll(&mut Context::from_waker(&waker)).is_pending().then_some(work)
            });
            let Some(rest) = polled.await? else { return Ok(()) };
            work = rest;
            woken.0.notified().await;
        }
    }
}

struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Runs `work` until it misses the cache.
pub(super) fn from_cache<F: Future>(
    mut work: Pin<&mut F>,
) -> impl Future<Output = Option<F::Output>> {
    poll_fn(move |context| {
        let polled = engine::cache_only(|| work.as_mut().poll(context));
        polled.map_or(Poll::Ready(None), |polled| polled.map(Some))
    })
}

impl Service {
    /// Runs the handler of a call on threads that may wait for the disk.
    pub(super) async fn handle_in_pool<C: Call>(
        &self,
        call: C,
        permit: &Permit,
    ) -> Result<C::Response, CallError> {
        let service = self.clone();
        let memory = permit.for_memory();
        let (reply, response) = tokio::sync::oneshot::channel();
        let work = Box::pin(async move {
            let result = call.handle(&service, &memory).await;
            // The client may have disconnected.
            drop(reply.send((result, memory)));
        });
        self.read_pool.run(work).await.map_err(|error| thread_panicked(&error))?;
        let (result, memory) = response.await.expect("the work has ended");
        permit.take_over(&memory);
        result
    }
}

#[cfg(test)]
mod tests {
    use engine::{Engine, Layout, OpenMode, Recovery, Rocks};
    use futures_util::FutureExt as _;
    use proto::kvrpcpb::{self, RawGetRequest};
    use proto::tikvpb::batched_request::Request;
    use proto::tikvpb::batched_response::Response;
    use storage::{Kv, Limits, Standalone};

    use super::*;

    #[tokio::test]
    async fn only_a_read_from_the_disk_needs_the_pool() {
        let dir = tempfile::tempdir().unwrap();
        let config = engine::Config::default();
        let path = dir.path().join("kv");
        let mode = OpenMode::CreateIfMissing;
        let engine: Arc<dyn Engine> =
            Arc::new(Rocks::open(&path, Layout::Kv, &config, mode, Recovery::Strict).unwrap());
        let storage = Standalone::unsynced(Arc::clone(&engine)).unwrap();
        let kv = Kv::new(Arc::new(storage), Limits::default());
        kv.raw_put(&kvrpcpb::Context::default(), "default", "k".into(), "v".into()).await.unwrap();
        engine.flush().unwrap();
        let service = Service::detached(Arc::new(kv));
        let request = RawGetRequest { key: "k".into(), ..RawGetRequest::default() };
        let get = || service.respond(Request::RawGet(Box::new(request.clone())));

        let threads = &service.read_pool.0;
        threads.forget_permits(THREADS_MAX);
        assert_eq!(get().now_or_never(), None);
        threads.add_permits(1);
        let cold = get().await;
        assert!(matches!(&cold, Response::RawGet(got) if got.value == "v"), "{cold:?}");
        assert_eq!(threads.forget_permits(1), 1);
        assert_eq!(get().now_or_never(), Some(cold));
    }

    #[tokio::test]
    async fn a_call_that_waits_for_another_one_keeps_no_thread() {
        let pool = ReadPool(Arc::new(Semaphore::new(1)));
        let (release, released) = tokio::sync::oneshot::channel();
        let waiter = pool.run(Box::pin(async { released.await.unwrap() }));
        let holder = pool.run(Box::pin(async { release.send(()).unwrap() }));
        tokio::try_join!(waiter, holder).unwrap();
    }
}
