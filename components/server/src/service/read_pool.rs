//! The threads on which `storage` runs a read that needs the disk, and the memory of such a read.
//!
//! Waking a thread costs more than reading a block from the page cache. So the short reads that arrive together share a
//! thread, in *chunks*. The read that opens a chunk is its leader, and hands it over:
//!
//! ```text
//!   get 1   opens a chunk ── yields ── waits for a thread ── 1, 2 and 3 run there ──┬── responds
//!   get 2       joins it ───────────────────────────────────────────────────────────┼── responds
//!   get 3          joins it ────────────────────────────────────────────────────────┴── responds
//! ```
//!
//! A read that may take long, such as a scan, has a chunk to itself.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use server_common::limiter::Permit;
use storage::{Budget, DiskRead, Pending, ReadKind, ReadPool, RegionError};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{spawn_blocking, yield_now};

/// The threads mostly wait, and an SSD serves many reads at a time.
const THREADS_PER_CORE: usize = 4;

/// The other blocking threads of the runtime remain for snapshots and query plans.
const THREADS_MAX: usize = 128;

/// Larger chunks would save a little more CPU time, but a slow read delays all others of its chunk.
const CHUNK_MAX: usize = 8;

/// A thread of the pool has panicked, which stops the node, or the runtime has shut down.
const STOPPING: RegionError = RegionError::Busy("the store is stopping");

/// Reads that run on one thread, one after the other.
type Chunk = Mutex<Vec<Job>>;

/// A share of the runtime's blocking threads. Further reads wait, and count against `limits.requests` meanwhile.
pub(crate) struct BlockingPool {
    threads: Arc<Semaphore>,
    /// The chunk that short reads can join. Its leader owns it.
    open: Mutex<Weak<Chunk>>,
}

impl BlockingPool {
    pub(crate) fn new(cores: usize) -> Self {
        Self::with_threads(THREADS_MAX.min(cores * THREADS_PER_CORE))
    }

    fn with_threads(threads: usize) -> Self {
        BlockingPool { threads: Arc::new(Semaphore::new(threads)), open: Mutex::default() }
    }

    /// Adds a short read to the open chunk. If that has no room, returns a new chunk, which the caller leads.
    fn join_or_open(&self, job: Job) -> Option<Arc<Chunk>> {
        let mut open = self.open.lock();
        if let Some(chunk) = open.upgrade() {
            let mut jobs = chunk.lock();
            if jobs.len() < CHUNK_MAX {
                jobs.push(job);
                return None;
            }
        }
        let chunk = Arc::new(Mutex::new(vec![job]));
        *open = Arc::downgrade(&chunk);
        Some(chunk)
    }

    /// Polls each read of a chunk once, on a thread that may block.
    async fn hand_over(&self, chunk: Arc<Chunk>) -> Result<(), RegionError> {
        // The chunk stays open during this wait, so a backlog makes the pool more efficient.
        let thread = Arc::clone(&self.threads).acquire_owned().await;
        let mut jobs = std::mem::take(&mut *chunk.lock());
        drop(chunk);
        let task = spawn_blocking(move || {
            let _thread = thread;
            jobs.iter_mut().for_each(Job::poll);
            jobs
        });
        // The jobs are dropped on this thread, so the whole chunk needs only one wake-up across threads.
        task.await.map(drop).map_err(|_| STOPPING)
    }
}

impl ReadPool for BlockingPool {
    /// Takes a thread for each poll only. So a long scan does not block short reads, and stops if its client is gone.
    fn run(&self, read: DiskRead, kind: ReadKind) -> Pending<'_, ()> {
        Box::pin(async move {
            let mut unfinished = Some(read);
            while unfinished.is_some() {
                let (owner, returned) = oneshot::channel();
                let job = Job { unfinished, owner: Some(owner) };
                if kind == ReadKind::Long {
                    self.hand_over(Arc::new(Mutex::new(vec![job]))).await?;
                } else if let Some(chunk) = self.join_or_open(job) {
                    // The other requests that have arrived run now, and join the chunk.
                    yield_now().await;
                    self.hand_over(chunk).await?;
                }
                unfinished = returned.await.map_err(|_| STOPPING)?;
            }
            Ok(())
        })
    }
}

/// A read in a chunk. When it is dropped, its request gets back what is left of it. So if the client of a leader
/// disconnects, the other reads of that chunk simply enter the pool again.
struct Job {
    unfinished: Option<DiskRead>,
    owner: Option<oneshot::Sender<Option<DiskRead>>>,
}

impl Job {
    fn poll(&mut self) {
        let is_cancelled = self.owner.as_ref().is_none_or(oneshot::Sender::is_closed);
        if is_cancelled {
            return;
        }
        let Some(read) = &mut self.unfinished else { return };
        // A read is pending only to yield, so it needs no waker. Its request submits it again.
        let is_finished = read.as_mut().now_or_never().is_some();
        if is_finished {
            self.unfinished = None;
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // A read that has panicked must not be polled again.
        if let Some(owner) = self.owner.take()
            && !std::thread::panicking()
        {
            // The request may have been cancelled.
            drop(owner.send(self.unfinished.take()));
        }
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
        // The retry builds its response from the beginning, so the memory of the first attempt is
        // given back.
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
    use std::sync::mpsc;

    use engine::{Engine, Layout, OpenMode, Recovery, Rocks};
    use futures_util::stream::{FuturesUnordered, StreamExt as _};
    use proto::kvrpcpb::{self, RawGetRequest};
    use proto::tikvpb::batched_request::Request;
    use proto::tikvpb::batched_response::Response;
    use storage::txn::{Commit, Mutation, Prewrite};
    use storage::{Kv, Limits, Standalone};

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

        let threads = &pool.threads;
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
        let pool = BlockingPool::with_threads(1);
        let (alive, dropped) = oneshot::channel::<()>();
        let endless = async move {
            let _alive = alive;
            pending::<()>().await;
        };
        let endless = pool.run(Box::pin(endless), ReadKind::Long);
        let short = pool.run(Box::pin(async {}), ReadKind::Short);
        tokio::select! {
            biased;
            _ = endless => unreachable!(),
            result = short => result.unwrap(),
        }
        dropped.await.unwrap_err();
    }

    /// Returns a read that blocks its thread until the sender is dropped.
    fn stuck_read() -> (mpsc::SyncSender<()>, DiskRead) {
        let (release, released) = mpsc::sync_channel(0);
        (release, Box::pin(async move { assert!(released.recv().is_err()) }))
    }

    #[tokio::test]
    async fn a_slow_get_delays_only_its_own_chunk() {
        let pool = BlockingPool::with_threads(2);
        let (release, stuck) = stuck_read();
        let quick = (1..3 * CHUNK_MAX).map(|_| -> DiskRead { Box::pin(async {}) });
        let mut running = FuturesUnordered::new();
        for (number, read) in [stuck].into_iter().chain(quick).enumerate() {
            running.push(pool.run(read, ReadKind::Short).map(move |done| done.map(|()| number)));
        }
        for _ in 0..2 * CHUNK_MAX {
            let number = running.next().await.unwrap().unwrap();
            assert!(number >= CHUNK_MAX, "read {number} is not in the first chunk");
        }
        drop(release);
        assert_eq!(running.map(Result::unwrap).count().await, CHUNK_MAX);
    }

    #[tokio::test]
    async fn a_scan_shares_no_chunk_with_the_gets_around_it() {
        let pool = BlockingPool::with_threads(2);
        let (release, scan) = stuck_read();
        let get = || pool.run(Box::pin(async {}), ReadKind::Short);
        let mut scan = pool.run(scan, ReadKind::Long);
        let mut first = get();
        assert!(first.as_mut().now_or_never().is_none());
        assert!(scan.as_mut().now_or_never().is_none());
        tokio::try_join!(get(), first).unwrap();
        drop(release);
        scan.await.unwrap();
    }

    #[tokio::test]
    async fn a_read_runs_once_although_the_leader_of_its_chunk_is_cancelled() {
        for has_thread in [false, true] {
            let pool = BlockingPool::with_threads(1);
            let (release, stuck) = stuck_read();
            let (ran, has_run) = oneshot::channel();
            let mut leader = pool.run(stuck, ReadKind::Short);
            let mut member = pool.run(Box::pin(async { ran.send(()).unwrap() }), ReadKind::Short);
            assert!(leader.as_mut().now_or_never().is_none());
            assert!(member.as_mut().now_or_never().is_none());
            if has_thread {
                assert!(leader.as_mut().now_or_never().is_none());
                assert_eq!(pool.threads.available_permits(), 0);
            }
            drop(leader);
            drop(release);
            member.await.unwrap();
            assert_eq!(has_run.now_or_never(), Some(Ok(())));
        }
    }

    #[tokio::test]
    async fn gets_skip_the_cache_only_while_most_of_them_miss() {
        const KEYS: u8 = 100;
        let dir = tempfile::tempdir().unwrap();
        let (engine, pool, kv) = open(dir.path());
        let region = kvrpcpb::Context::default();
        for key in 0..KEYS {
            // A large value is in a blob file, and so is cached by itself.
            let put = storage::raw::RawPut::new(vec![key].into(), vec![key; 1000].into());
            kv.raw().put(&region, "default", put).await.unwrap();
        }
        engine.flush().unwrap();
        let get = |key: u8| kv.raw().get(&region, "default", vec![key].into());
        for key in 0..KEYS {
            assert_eq!(get(key).await.unwrap().unwrap().0, vec![key; 1000]);
        }

        // All values are cached now. Without threads, only an attempt in the cache can return one.
        pool.threads.forget_permits(THREADS_MAX);
        let served = |gets: usize| (0..gets).filter_map(|_| get(0).now_or_never()).count();
        assert_eq!(served(32), 2, "only samples try the cache");
        served(300);
        assert_eq!(served(32), 32, "the samples have ended the skipping");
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

        pool.threads.forget_permits(THREADS_MAX);
        let mut commit = pin!(kv.run(
            &region,
            Commit { keys: vec!["k".into()], start_ts: 10.into(), commit_ts: 11.into() }
        ));
        assert!(commit.as_mut().now_or_never().is_none(), "the lock is not in the cache");
        // Fills the cache, so that only the latch can stop the next command.
        engine.get(engine::Cf::Lock, b"k").unwrap().unwrap();
        let mut next = pin!(kv.run(&region, prewrite(20.into())));
        assert!(next.as_mut().now_or_never().is_none());
        pool.threads.add_permits(1);
        commit.await.unwrap();
        assert_eq!(next.await.unwrap().into_errors(), []);
    }
}
