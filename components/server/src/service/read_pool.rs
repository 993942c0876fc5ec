//! The threads on which `storage` retries a read after a block cache miss, and the memory of such a read.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt as _;
use server_common::limiter::Permit;
use storage::{Budget, DiskRead, Pending, ReadPool, RegionError};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// The threads mostly wait, and an SSD serves many reads at a time.
const THREADS_PER_CORE: usize = 4;

/// The other blocking threads of the runtime remain for snapshots and query plans.
const THREADS_MAX: usize = 128;

/// A share of the runtime's blocking threads. Further reads wait, and count against `limits.requests` meanwhile.
pub(crate) struct BlockingPool(Arc<Semaphore>);

impl BlockingPool {
    pub(crate) fn new(cores: usize) -> Self {
        BlockingPool(Arc::new(Semaphore::new(THREADS_MAX.min(cores * THREADS_PER_CORE))))
    }
}

impl ReadPool for BlockingPool {
    /// Takes a thread for each poll only. So a long scan does not block short reads, and stops if its client is gone.
    fn run(&self, mut read: DiskRead) -> Pending<'_, ()> {
        Box::pin(async move {
            loop {
                let slot = Arc::clone(&self.0).acquire_owned().await;
                let task = spawn_blocking(move || {
                    let _slot = slot;
                    read.as_mut().now_or_never().is_none().then_some(read)
                });
                // A panic stops the node.
                match task.await.map_err(|_| RegionError::Busy("the store is stopping"))? {
                    Some(rest) => read = rest,
                    None => return Ok(()),
                }
            }
        })
    }
}

/// The memory of one response, which counts against the permit of its request.
pub(super) struct ResponseMemory<'a> {
    permit: &'a Permit,
    acquired: AtomicUsize,
    /// The memory of retries. It is a permit of its own, because a retry may outlive its client by one poll.
    retries: OnceLock<Arc<Permit>>,
}

impl<'a> ResponseMemory<'a> {
    pub(super) fn new(permit: &'a Permit) -> Self {
        ResponseMemory { permit, acquired: AtomicUsize::new(0), retries: OnceLock::new() }
    }
}

impl Budget for ResponseMemory<'_> {
    fn acquire(&self, bytes: usize) -> bool {
        let fits = self.permit.acquire_bytes(bytes);
        if fits {
            self.acquired.fetch_add(bytes, Ordering::Relaxed);
        }
        fits
    }

    fn for_retry(&self) -> Option<Arc<dyn Budget>> {
        self.permit.release(self.acquired.swap(0, Ordering::Relaxed));
        let memory = Arc::clone(self.retries.get_or_init(|| Arc::new(self.permit.for_memory())));
        Some(Arc::new(move |bytes| memory.acquire_bytes(bytes)))
    }
}

impl Drop for ResponseMemory<'_> {
    fn drop(&mut self) {
        // A retry that is still running keeps its memory until it ends.
        if let Some(memory) = self.retries.take().and_then(Arc::into_inner) {
            self.permit.take_over(&memory);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::path::Path;
    use std::pin::pin;

    use engine::{Engine, Layout, OpenMode, Recovery, Rocks};
    use proto::kvrpcpb::{self, RawGetRequest};
    use proto::tikvpb::batched_request::Request;
    use proto::tikvpb::batched_response::Response;
    use storage::txn::{Commit, Mutation, Prewrite};
    use storage::{Kv, Limits, Standalone};
    use tokio::sync::oneshot;

    use super::*;
    use crate::service::Service;

    fn open(dir: &Path) -> (Arc<dyn Engine>, Arc<BlockingPool>, Kv) {
        let config = engine::Config::default();
        let path = dir.join("kv");
        let mode = OpenMode::CreateIfMissing;
        let engine: Arc<dyn Engine> =
            Arc::new(Rocks::open(&path, Layout::Kv, &config, mode, Recovery::Strict).unwrap());
        let storage = Standalone::unsynced(Arc::clone(&engine)).unwrap();
        let pool = Arc::new(BlockingPool::new(1));
        let kv = Kv::new(Arc::new(storage), Limits::default()).with_read_pool(pool.clone());
        (engine, pool, kv)
    }

    #[tokio::test]
    async fn only_a_read_from_the_disk_needs_the_pool() {
        let dir = tempfile::tempdir().unwrap();
        let (engine, pool, kv) = open(dir.path());
        kv.raw()
            .put(
                &kvrpcpb::Context::default(),
                "default",
                storage::raw::RawPut::new("k".into(), "v".into()),
            )
            .await
            .unwrap();
        engine.flush().unwrap();
        let service = Service::detached(Arc::new(kv));
        let request = RawGetRequest { key: "k".into(), ..RawGetRequest::default() };
        let get = || service.respond(Request::RawGet(Box::new(request.clone())));

        let threads = &pool.0;
        threads.forget_permits(THREADS_MAX);
        assert_eq!(get().now_or_never(), None);
        threads.add_permits(1);
        let cold = get().await;
        assert!(matches!(&cold, Response::RawGet(got) if got.value == "v"), "{cold:?}");
        assert_eq!(threads.forget_permits(1), 1);
        assert_eq!(get().now_or_never(), Some(cold));
    }

    #[tokio::test]
    async fn a_long_read_yields_its_thread_and_stops_when_it_is_cancelled() {
        let pool = BlockingPool(Arc::new(Semaphore::new(1)));
        let (alive, dropped) = oneshot::channel::<()>();
        let endless = pool.run(Box::pin(async move {
            let _alive = alive;
            pending::<()>().await;
        }));
        let short = pool.run(Box::pin(async {}));
        tokio::select! {
            biased;
            _ = endless => unreachable!(),
            result = short => result.unwrap(),
        }
        dropped.await.unwrap_err();
    }

    #[tokio::test]
    async fn a_command_keeps_its_latches_while_its_read_phase_is_retried() {
        let dir = tempfile::tempdir().unwrap();
        let (engine, pool, kv) = open(dir.path());
        let region = kvrpcpb::Context::default();
        let mutations = vec![Mutation::Put("k".into(), "v".into())];
        let prewrite = |start_ts| Prewrite {
            mutations: mutations.clone(),
            primary: "k".into(),
            start_ts,
            ttl: 1000,
            ..Default::default()
        };
        kv.run(&region, prewrite(10.into())).await.unwrap();
        engine.flush().unwrap();

        pool.0.forget_permits(THREADS_MAX);
        let mut commit = pin!(kv.run(
            &region,
            Commit { keys: vec!["k".into()], start_ts: 10.into(), commit_ts: 11.into() }
        ));
        assert!(commit.as_mut().now_or_never().is_none(), "the lock is not in the cache");
        // Fills the cache, so that only the latch can stop the next command.
        engine.get(engine::Cf::Lock, b"k").unwrap().unwrap();
        let mut next = pin!(kv.run(&region, prewrite(20.into())));
        assert!(next.as_mut().now_or_never().is_none());
        pool.0.add_permits(1);
        commit.await.unwrap();
        assert_eq!(next.await.unwrap().into_errors(), []);
    }
}
