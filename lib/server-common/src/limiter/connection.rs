//! Each connection's quota, and the watchdog that closes connections whose client does not read.
//!
//! A client that does not read its responses holds their memory and their slots. To detect this, the watchdog divides
//! time into periods, and counts the queued response chunks by the period in which they were queued:
//!
//! ```text
//!   period          7                8                9
//!   response 1      ·· chunk ·· chunk ··· chunk ·····  fine
//!   response 2      ·· chunk ·························┤ the connection is closed
//! ```
//!
//! The whole connection is closed, because a server cannot otherwise reclaim data in the HTTP/2 send buffers.
//!
//! The limit on authenticated connections is divided by client IP address. See `unauthenticated` for the others.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use security::Peer;
use slog::{Logger, warn};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Sleep, sleep};
use tonic::body::Body;
use tonic::codegen::http;
use tower::util::MapRequestLayer;

use super::unauthenticated::Unauthenticated;
use super::{DIVIDED_MIN, Limiter, Pool, RESOURCES, Resource};

/// The watchdog's interval. A connection is closed if a response chunk stays queued for one whole period, so after one
/// to two periods.
const PERIOD: Duration = Duration::from_secs(15);

/// A client that reads at least this much in a period is slow, but not stalled. Its responses are interleaved, so a
/// chunk may then wait for a few more periods.
const WRITTEN_MIN: usize = 64 << 10;

/// For how many periods a chunk may wait while the client reads others.
const LATE_MAX: u32 = 4;

/// After this many bytes from a client, the connection yields to other tasks. So the handlers consume and account for
/// what has arrived, and little is buffered in the transport.
const READ_BYTES: usize = 64 << 10;

/// How many scans of one connection are executed at the same time. A scan can take as much time as a thousand gets, so
/// further scans wait, and the requests of other connections do not wait for all of them.
const SCANS_MAX: usize = 8;

/// Maximum number of coprocessor requests of one connection that run or are queued for a thread. This is a quarter of
/// a store's queue.
const PLANS_MAX: usize = 64;

/// One connection's usage of the limits, which caps what more it can acquire.
#[derive(Debug, Default)]
pub struct ConnectionQuota {
    /// In the order of [`Resource`]. All connections of an identity may share these counters.
    taken: Arc<[AtomicUsize; RESOURCES]>,
    pub(super) activity: Arc<Activity>,
}

/// What one connection is doing.
#[derive(Debug)]
pub(super) struct Activity {
    pub(super) scans: Semaphore,
    pub(super) plans: Semaphore,
    /// The number of the current period.
    period: AtomicUsize,
    /// The number of queued response chunks, by the period in which they were queued: the current one and the two
    /// before it.
    queued_chunks: [AtomicUsize; 3],
    /// Whether the client has made a request since the period began.
    is_used: AtomicBool,
}

impl Default for Activity {
    fn default() -> Self {
        Activity {
            scans: Semaphore::new(SCANS_MAX),
            plans: Semaphore::new(PLANS_MAX),
            period: AtomicUsize::new(0),
            queued_chunks: Default::default(),
            is_used: AtomicBool::new(false),
        }
    }
}

impl ConnectionQuota {
    pub(super) fn of(&self, resource: Resource) -> &AtomicUsize {
        &self.taken[resource as usize]
    }

    /// Returns the quota of a request on this connection that counts against the share of an identity.
    pub(super) fn charging(&self, share: &ConnectionQuota) -> Self {
        ConnectionQuota { taken: Arc::clone(&share.taken), activity: Arc::clone(&self.activity) }
    }

    /// Records that a response chunk is queued in the transport. Returns the current period.
    pub(super) fn on_chunk_queued(&self) -> usize {
        let period = self.activity.period.load(Ordering::Relaxed);
        self.activity.queued_chunks[period % 3].fetch_add(1, Ordering::Relaxed);
        period
    }

    /// Records that a chunk that was queued in `period` is written to the socket, or dropped.
    pub(super) fn on_chunk_written(&self, period: usize) {
        self.activity.queued_chunks[period % 3].fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn set_used(&self) {
        if !self.activity.is_used.load(Ordering::Relaxed) {
            self.activity.is_used.store(true, Ordering::Relaxed);
        }
    }

    /// Begins the next period. Returns whether a chunk was queued during the whole last period.
    fn begin_period(&self) -> bool {
        let next = self.activity.period.fetch_add(1, Ordering::Relaxed) + 1;
        self.activity.queued_chunks[(next + 1) % 3].load(Ordering::Relaxed) > 0
    }

    /// Returns whether the client has sent no request since the last check, and has none in progress.
    fn is_idle(&self) -> bool {
        let was_used = self.activity.is_used.swap(false, Ordering::Relaxed);
        let in_progress =
            [Resource::Opened, Resource::Streams, Resource::VitalStreams, Resource::Waits];
        let is_charging = Arc::strong_count(&self.activity) > 1;
        !was_used
            && !is_charging
            && in_progress.iter().all(|one| self.of(*one).load(Ordering::Relaxed) == 0)
    }
}

/// Describes a connection to the services: each request has it in its extensions.
#[derive(Clone, Debug)]
pub struct Origin {
    pub(crate) peer: Peer,
    pub(crate) quota: Arc<ConnectionQuota>,
}

type Request = http::Request<Body>;

/// Returns a layer that puts the [`Peer`] of a request into its extensions, where a [`Guard`](security::Guard) finds
/// it. The transport only puts the [`Origin`] there. So this layer comes before the guard.
pub fn peer_layer() -> MapRequestLayer<fn(Request) -> Request> {
    MapRequestLayer::new(|mut request| {
        let origin = request.extensions().get::<Origin>();
        if let Some(peer) = origin.map(|origin| origin.peer.clone()) {
            request.extensions_mut().insert(peer);
        }
        request
    })
}

/// The limit on connections, and each address's usage of it.
#[derive(Debug)]
pub(super) struct ConnectionPool {
    /// Counts the authenticated connections.
    pub(super) pool: Pool,
    /// Counts the unauthenticated connections, until they are closed.
    pub(super) borrowed: Pool,
    unauthenticated: Mutex<Unauthenticated>,
    addresses: Mutex<BTreeMap<IpAddr, AtomicUsize>>,
    /// Whether idle connections are kept even if the port is almost full.
    keeps_idle: bool,
    pub(super) log: OnceLock<Logger>,
}

impl ConnectionPool {
    pub(super) fn new(max: usize) -> Self {
        let pool = Pool::new(max, (max >= DIVIDED_MIN).then_some(0));
        ConnectionPool {
            pool,
            borrowed: Pool::new(max, None),
            unauthenticated: Mutex::default(),
            addresses: Mutex::default(),
            keeps_idle: false,
            log: OnceLock::new(),
        }
    }

    pub(super) fn keeping_idle(self) -> Self {
        ConnectionPool { keeps_idle: true, ..self }
    }

    pub(super) fn closing(&self) -> usize {
        let unauthenticated = self.unauthenticated.lock();
        self.borrowed.taken() - unauthenticated.len()
    }

    fn take(&self, address: IpAddr) -> bool {
        let mut addresses = self.addresses.lock();
        let own = addresses.entry(address).or_default();
        let fits = self.pool.take(1, Some(own), 0);
        if *own.get_mut() == 0 {
            addresses.remove(&address);
        }
        if !fits {
            self.log_rejection(address, "its address has two thirds of the free connections");
        }
        fits
    }

    fn log_rejection(&self, address: IpAddr, reason: &str) {
        let Some(log) = self.log.get() else { return };
        warn!(log, "connection rejected"; "from" => %address, "reason" => reason,
            "open" => self.pool.taken(), "limit" => self.pool.max());
    }

    fn release(&self, address: IpAddr) {
        let mut addresses = self.addresses.lock();
        let Some(own) = addresses.get_mut(&address) else { return };
        self.pool.release(1, Some(own));
        if *own.get_mut() == 0 {
            addresses.remove(&address);
        }
    }

    /// Returns whether new connections will soon be rejected.
    fn is_crowded(&self) -> bool {
        !self.keeps_idle && self.pool.taken() > self.pool.max() / 2
    }
}

/// The permit of a connection, until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    limiter: Arc<Limiter>,
    address: IpAddr,
    state: State,
}

#[derive(Debug)]
enum State {
    Unauthenticated {
        id: u64,
        evicted: oneshot::Receiver<()>,
    },
    Identified,
    /// The connection was evicted, or its address has too many authenticated connections.
    Closing,
}

impl ConnectionPermit {
    pub(super) fn acquire(limiter: &Arc<Limiter>, address: IpAddr) -> Option<Self> {
        let ConnectionPool { pool, borrowed, unauthenticated, .. } = &limiter.connections;
        let mut unauthenticated = unauthenticated.lock();
        if pool.taken() + unauthenticated.len() >= pool.max() {
            if !unauthenticated.evict_for(address) {
                pool.count_rejection();
                limiter.connections.log_rejection(address, "the port has too many connections");
                return None;
            }
            borrowed.count_rejection();
        }
        borrowed.force(1, None);
        let (id, evicted) = unauthenticated.add(address);
        let state = State::Unauthenticated { id, evicted };
        Some(ConnectionPermit { limiter: Arc::clone(limiter), address, state })
    }

    /// Returns an error if the connection must close. Every operation on the socket calls this, so that an eviction
    /// wakes the connection whatever it waits for.
    pub(crate) fn check(
        &mut self,
        context: &mut Context<'_>,
        is_identified: bool,
    ) -> io::Result<()> {
        if let State::Unauthenticated { id, evicted } = &mut self.state {
            if is_identified {
                let connections = &self.limiter.connections;
                let mut unauthenticated = connections.unauthenticated.lock();
                self.state = if unauthenticated.remove(*id) && connections.take(self.address) {
                    connections.borrowed.release(1, None);
                    State::Identified
                } else {
                    State::Closing
                };
            } else if Pin::new(evicted).poll(context).is_ready() {
                self.state = State::Closing;
            }
        }
        match self.state {
            State::Unauthenticated { .. } | State::Identified => Ok(()),
            State::Closing => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let connections = &self.limiter.connections;
        match self.state {
            State::Unauthenticated { id, .. } => {
                connections.unauthenticated.lock().remove(id);
                connections.borrowed.release(1, None);
            }
            State::Identified => connections.release(self.address),
            State::Closing => connections.borrowed.release(1, None),
        }
    }
}

/// Holds the permit of a connection, and closes the connection if it is stalled or evicted.
pub(crate) struct Watchdog {
    pub(crate) quota: Arc<ConnectionQuota>,
    pub(crate) permit: ConnectionPermit,
    period: Duration,
    timer: Pin<Box<Sleep>>,
    /// The bytes read since the connection last yielded.
    read: usize,
    /// How much the client has read in this period.
    written: usize,
    /// For how many periods in a row a chunk has stayed queued.
    late: u32,
}

impl Watchdog {
    pub(crate) fn new(permit: ConnectionPermit) -> Self {
        Self::with(permit, PERIOD)
    }

    fn with(permit: ConnectionPermit, period: Duration) -> Self {
        Watchdog {
            quota: Arc::default(),
            permit,
            period,
            timer: Box::pin(sleep(period)),
            read: 0,
            written: 0,
            late: 0,
        }
    }

    /// Returns whether the connection may be read now. Otherwise it is polled again after other tasks and other
    /// connections.
    pub(crate) fn may_read(&mut self, context: &mut Context<'_>) -> bool {
        if self.read < READ_BYTES {
            return true;
        }
        self.read = 0;
        // The first poll of this future is never ready.
        pin!(tokio::task::yield_now()).poll(context).is_ready()
    }

    pub(crate) fn note_read(&mut self, bytes: usize) {
        self.read += bytes;
    }

    pub(crate) fn note_written(&mut self, written: &Poll<io::Result<usize>>) {
        if let Poll::Ready(Ok(bytes)) = written {
            self.written += bytes;
        }
    }

    /// Returns whether the client reads too little, or has let a chunk wait for too long.
    fn is_stalled(&mut self) -> bool {
        let is_slow = std::mem::take(&mut self.written) < WRITTEN_MIN;
        self.late = if self.quota.begin_period() { self.late + 1 } else { 0 };
        self.late > 0 && (is_slow || self.late > LATE_MAX)
    }

    /// Returns an error if the connection must end. It is called whenever the connection waits for the client.
    pub(crate) fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        self.read = 0;
        while self.timer.as_mut().poll(context).is_ready() {
            self.timer = Box::pin(sleep(self.period));
            let is_idle = self.quota.is_idle();
            let is_stalled = self.is_stalled();
            let connections = &self.permit.limiter.connections;
            // Idle connections make room for new ones. Their clients connect again with the next request.
            if is_stalled || (is_idle && connections.is_crowded()) {
                connections.pool.count_rejection();
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::net::Ipv4Addr;
    use std::task::Waker;

    use super::*;

    #[test]
    fn a_chunk_that_is_queued_for_a_whole_period_is_stalled() {
        let quota = ConnectionQuota::default();
        let _slow = quota.on_chunk_queued();
        let done = quota.on_chunk_queued();
        quota.on_chunk_written(done);
        assert!(!quota.begin_period(), "less than a period may have passed");
        assert!(quota.begin_period());
        let quota = ConnectionQuota::default();
        for _ in 0..10 {
            let period = quota.on_chunk_queued();
            assert!(!quota.begin_period());
            quota.on_chunk_written(period);
        }
    }

    #[test]
    fn no_address_gets_all_connections() {
        let connections = ConnectionPool::new(90);
        let address = |last| IpAddr::from([10, 0, 0, last]);
        let taken = [1, 2].map(|last| (0..90).filter(|_| connections.take(address(last))).count());
        assert_eq!(taken, [60, 20]);
        assert!(connections.is_crowded() && connections.take(address(3)));
        for _ in 0..60 {
            connections.release(address(1));
        }
        assert_eq!((connections.pool.taken(), connections.addresses.lock().len()), (21, 2));
    }

    #[tokio::test]
    async fn a_connection_ends_if_its_client_does_not_read_a_response() {
        let limiter = Limiter::new(1, 1);
        let period = Duration::from_millis(5);
        let acquire = || limiter.acquire_connection(Ipv4Addr::LOCALHOST.into());
        let open = || acquire().map(|permit| Watchdog::with(permit, period));
        let mut stalled = open().expect("a permit");
        let mut idle = open().expect("a permit");
        assert!(stays(&mut stalled.permit, true) && stays(&mut idle.permit, true));
        stalled.quota.on_chunk_queued();
        stalled.note_written(&Poll::Ready(Ok(WRITTEN_MIN)));
        let ended =
            poll_fn(|context| stalled.check(context).map_or_else(Poll::Ready, |()| Poll::Pending));
        assert_eq!(ended.await.kind(), io::ErrorKind::TimedOut);
        drop(stalled);
        let closed =
            poll_fn(|context| idle.check(context).map_or_else(Poll::Ready, |()| Poll::Pending));
        let closed = tokio::time::timeout(10 * period, closed).await;
        assert!(closed.is_err(), "an idle connection stays while there is room for others");
        assert_eq!((limiter.connections.pool.taken(), limiter.connections.pool.rejected()), (1, 1));
    }

    fn stays(permit: &mut ConnectionPermit, is_identified: bool) -> bool {
        permit.check(&mut Context::from_waker(Waker::noop()), is_identified).is_ok()
    }

    #[test]
    fn unauthenticated_flood_does_not_lock_out_a_store() {
        let limiter = Limiter::with_connections(90);
        let open = |last: u8| limiter.acquire_connection([10, 0, 0, last].into()).unwrap();
        let flood = || (0..200).map(|number| open(number % 8)).collect::<Vec<_>>();
        let mut idle = flood();
        let mut store = open(0);
        assert!(stays(&mut store, true));
        idle.extend(flood());
        assert!(stays(&mut store, true));
        assert_eq!(limiter.closing_connections(), 400 - 89);
        idle.retain_mut(|permit| stays(permit, false));
        assert_eq!((idle.len(), limiter.closing_connections()), (89, 0));
        drop((idle, store));
        let mut greedy: Vec<_> = (0..90).map(|_| open(1)).collect();
        greedy.retain_mut(|permit| stays(permit, true));
        assert_eq!((greedy.len(), limiter.connections.borrowed.taken()), (60, 0));
    }
}
