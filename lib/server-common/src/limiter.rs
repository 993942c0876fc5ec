//! Admission control: limits concurrent connections, requests, streams and memory.
//!
//! Everything is acquired before it is used, and has a limit for the process and a quota for each connection:
//!
//! | limit | acquired | released |
//! |---|---|---|
//! | connections | when the server accepts one | when the connection ends |
//! | open RPCs | when the headers arrive | when the response is in the socket |
//! | slots (requests in progress) | when the whole request has arrived | when the response is in the socket |
//! | memory | while the request arrives, and while the response is built | when the response is in the socket |
//! | streams | when a stream begins | when the stream ends |
//! | waits for changes, which take no slot | when the headers arrive | when the response is in the socket |
//!
//! So clients that open RPCs and send nothing take no slots from other clients. If a client disconnects, everything
//! is released. If a client does not read, its connection is closed: see [`ConnectionQuota`]. The server chooses a
//! permit by the path of the RPC, and the error for an RPC that gets none: see [`Admission`].
//!
//! A `BatchCommands` stream takes no slot. Each request in it takes one, as a unary RPC does. The stream has to read a
//! message even at the limit, to respond to each request in it with an error. So messages that are read but not yet
//! decoded may use a reserve beyond the limit. A stream that exceeds the reserve is closed.
//!
//! *Vital* streams have limits of their own, so that no other load can stop them. These are the streams between stores, and
//! the keep-alives of etcd's leases.
//!
//! CPU time has no limit, but a connection runs only a few scans and coprocessor requests at a time.

mod arriving;
mod connection;
mod encoding;
mod message;
mod metrics;
mod pool;
mod sending;
mod service;
mod unauthenticated;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use rustix::process::Resource::Nofile;
use rustix::process::{Rlimit, getrlimit, setrlimit};
use slog::Logger;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, watch};
use util::memory::{Charged, MemoryQuota, ParentLimit};

use connection::ConnectionPool;
pub(crate) use connection::{ConnectionPermit, Watchdog};
pub use connection::{ConnectionQuota, Origin, peer_layer};
pub use encoding::{encode_message, unbuffered};
pub use message::{PART_BYTES, PREFIX_BYTES};
pub use metrics::LimitMetrics;
use pool::Pool;
pub use service::{Admission, Bounded, RpcLimits, RpcPolicy};

/// Maximum number of connections, even if the system allows more descriptors.
pub(crate) const CONNECTIONS_MAX: usize = 4096;

/// One `BatchCommands` stream is allowed per this many `limits.requests`. Unread data waits in the stream's flow control
/// window, so this also limits memory.
const REQUESTS_PER_STREAM: usize = 32;

/// Minimum number of `BatchCommands` streams, regardless of `limits.requests`.
const STREAMS_MIN: usize = 256;

/// One wait for changes is allowed per this many `limits.bytes`, which is about the memory that it takes.
const BYTES_PER_WAIT: usize = 16 << 10;

/// Maximum memory for the messages of vital streams that are not processed yet.
const VITAL_BYTES_MAX: usize = 64 << 20;

/// Lower bound of the limit on open RPCs.
const OPENED_MIN: usize = 1024;

/// Each connection is guaranteed `1 / GUARANTEED_SLOTS` of the slots and `1 / GUARANTEED_BYTES` of the memory.
/// With the default settings of a store these are 2 slots and 16 KiB.
const GUARANTEED_SLOTS: usize = 4096;
const GUARANTEED_BYTES: usize = 16 << 10;

/// Limits below these have no per-connection quotas: the first connection may take everything.
const DIVIDED_MIN: usize = 64;
const DIVIDED_BYTES_MIN: usize = 1 << 20;

/// Messages that are read but not yet decoded may exceed the memory limit by `1 / RESERVE`. So may the copies of responses
/// that are being encoded.
const RESERVE: usize = 4;

/// A limited resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resource {
    Opened,
    Requests,
    Streams,
    Memory,
    VitalStreams,
    VitalMemory,
    Waits,
}

/// The number of resources.
const RESOURCES: usize = 7;

/// The limits and their current usage.
#[derive(Debug)]
pub struct Limiter {
    connections: ConnectionPool,
    /// In the order of [`Resource`].
    pools: [Pool; RESOURCES],
    /// The room for the copies of large responses that are being encoded, in KiB.
    copies: Arc<Semaphore>,
    closed: watch::Sender<bool>,
}

/// Returns a pool of `max` units. If `part` is given, each connection is guaranteed `1 / part` of them.
fn number(max: usize, part: Option<usize>) -> Pool {
    let guaranteed = part.map_or(0, |part| (max / part).max(1));
    Pool::new(max, (max >= DIVIDED_MIN).then_some(guaranteed))
}

fn memory(max: usize) -> Pool {
    Pool::new(max, (max >= DIVIDED_BYTES_MIN).then_some(max / GUARANTEED_BYTES))
}

fn copies_kib(bytes_max: usize) -> u32 {
    u32::try_from((bytes_max / RESERVE) >> 10).unwrap_or(u32::MAX)
}

/// Raises the limit on descriptors as far as the system allows, and returns half of it.
pub(crate) fn connections_max() -> usize {
    let limit = getrlimit(Nofile);
    // macOS reports no maximum, but rejects more than this.
    let raised = Rlimit { current: limit.maximum.or(limit.current.max(Some(10_240))), ..limit };
    // If this fails, the old limit remains.
    let _ = setrlimit(Nofile, raised);
    let files = getrlimit(Nofile).current;
    let half = files
        .map_or(CONNECTIONS_MAX, |files| usize::try_from(files / 2).unwrap_or(CONNECTIONS_MAX));
    half.clamp(1, CONNECTIONS_MAX)
}

impl Limiter {
    /// Returns a limiter for `requests_max` concurrent requests, which use at most `bytes_max` bytes together.
    pub fn new(requests_max: usize, bytes_max: usize) -> Arc<Limiter> {
        Self::with_streams(
            requests_max,
            bytes_max,
            STREAMS_MIN.max(requests_max / REQUESTS_PER_STREAM),
        )
    }

    /// Returns a limiter that also has a limit for streams.
    pub fn with_streams(requests_max: usize, bytes_max: usize, streams_max: usize) -> Arc<Limiter> {
        let opened_max = requests_max.saturating_mul(2).max(OPENED_MIN);
        let pools = [
            number(opened_max, Some(GUARANTEED_SLOTS)),
            number(requests_max, Some(GUARANTEED_SLOTS)),
            number(streams_max, None),
            memory(bytes_max),
            number(streams_max.max(STREAMS_MIN), Some(GUARANTEED_SLOTS)),
            memory(VITAL_BYTES_MAX),
            number(bytes_max / BYTES_PER_WAIT, None),
        ];
        let (closed, _) = watch::channel(false);
        let copies = Arc::new(Semaphore::new(copies_kib(bytes_max) as usize));
        Arc::new(Limiter {
            connections: ConnectionPool::new(connections_max()),
            pools,
            copies,
            closed,
        })
    }

    /// Returns a limiter for a server whose requests take no permits. It only limits the number of connections, and
    /// keeps all of them, because it cannot know which ones are idle.
    pub fn of_connections(max: usize) -> Arc<Limiter> {
        let limiter = Arc::into_inner(Self::new(1, 1)).expect("it is new");
        let connections = ConnectionPool::new(max.min(connections_max())).keeping_idle();
        Arc::new(Limiter { connections, ..limiter })
    }

    /// Returns a permit for a new connection from this address. Returns `None` if authenticated connections fill the
    /// port.
    pub(crate) fn acquire_connection(
        self: &Arc<Self>,
        address: IpAddr,
    ) -> Option<ConnectionPermit> {
        ConnectionPermit::acquire(self, address)
    }

    /// Sets the log for the connections that are rejected. Their clients only see that they are closed.
    pub(crate) fn log_rejections(&self, log: Logger) {
        self.connections.log.get_or_init(|| log);
    }

    /// Returns the number of connections that must close, and still have their descriptors.
    pub(crate) fn closing_connections(&self) -> usize {
        self.connections.closing()
    }

    /// Returns a limiter for `max` connections.
    #[cfg(test)]
    pub(crate) fn with_connections(max: usize) -> Arc<Limiter> {
        let limiter = Arc::into_inner(Self::new(1, 1)).expect("it is new");
        Arc::new(Limiter { connections: ConnectionPool::new(max), ..limiter })
    }

    /// Waits until a response of this size may be copied. One that exceeds the whole room waits for all of it.
    async fn room_for_copy(&self, bytes: usize) -> OwnedSemaphorePermit {
        let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).min(copies_kib(self.bytes_max()));
        let room = Arc::clone(&self.copies).acquire_many_owned(kib).await;
        room.expect("the semaphore is never closed")
    }

    fn pool(&self, resource: Resource) -> &Pool {
        &self.pools[resource as usize]
    }

    /// Returns the number of requests in progress.
    pub fn requests(&self) -> usize {
        self.pool(Resource::Requests).taken()
    }

    /// Returns the number of open streams.
    pub fn streams(&self) -> usize {
        self.pool(Resource::Streams).taken()
    }

    /// Returns the number of bytes that the requests in progress hold.
    pub fn bytes(&self) -> usize {
        self.pool(Resource::Memory).taken()
    }

    /// Returns the number of bytes that the requests in progress may hold.
    pub fn bytes_max(&self) -> usize {
        self.pool(Resource::Memory).max()
    }

    /// Returns a quota for the events of the watches of one share. They get half of the memory, so that other requests go on.
    pub fn watch_quota(self: &Arc<Self>, share: Option<Arc<ConnectionQuota>>) -> Arc<MemoryQuota> {
        let max = self.pool(Resource::Memory).max() / 2;
        MemoryQuota::new(max, Some(Box::new(self.memory_permit(share))))
    }

    /// Returns a permit that can acquire only memory.
    pub fn memory_permit(self: &Arc<Self>, share: Option<Arc<ConnectionQuota>>) -> Permit {
        self.permit(None, share)
    }

    /// Asks the clients of all `BatchCommands` streams to end them, because the server stops.
    pub fn close(&self) {
        self.closed.send_replace(true);
    }

    /// Completes when the limiter is closed or dropped.
    pub fn closing(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut closed = self.closed.subscribe();
        async move {
            // An error means that the limiter was dropped.
            let _ = closed.wait_for(|closed| *closed).await;
        }
    }

    /// Admits an RPC whose body has not arrived. Its permit has no slot until
    /// [`acquire_slot`](Permit::acquire_slot). `quota` is the quota of its connection.
    pub fn admit_rpc(self: &Arc<Self>, quota: Option<&Arc<ConnectionQuota>>) -> Option<Permit> {
        self.acquire(Resource::Opened, quota)
    }

    /// Returns a permit for a stream of requests. It counts the bytes of messages that are not decoded yet.
    pub fn acquire_stream(
        self: &Arc<Self>,
        quota: Option<&Arc<ConnectionQuota>>,
    ) -> Option<Permit> {
        self.acquire(Resource::Streams, quota)
    }

    /// Returns a permit for a vital stream.
    pub fn acquire_vital_stream(
        self: &Arc<Self>,
        quota: Option<&Arc<ConnectionQuota>>,
    ) -> Option<Permit> {
        self.acquire(Resource::VitalStreams, quota)
    }

    /// Admits an RPC that waits for changes. It is idle nearly all the time, so it needs no slot.
    pub fn admit_wait(self: &Arc<Self>, quota: Option<&Arc<ConnectionQuota>>) -> Option<Permit> {
        self.acquire(Resource::Waits, quota)
    }

    /// Acquires one unit of a resource.
    fn acquire(
        self: &Arc<Self>,
        resource: Resource,
        quota: Option<&Arc<ConnectionQuota>>,
    ) -> Option<Permit> {
        let fits = self.pool(resource).take(1, quota.map(|quota| quota.of(resource)), 0);
        fits.then(|| self.permit(Some(resource), quota.cloned()))
    }

    fn permit(
        self: &Arc<Self>,
        resource: Option<Resource>,
        quota: Option<Arc<ConnectionQuota>>,
    ) -> Permit {
        if let Some(quota) = &quota {
            quota.set_used();
        }
        let is_vital = resource == Some(Resource::VitalStreams);
        Permit {
            limiter: Arc::clone(self),
            quota,
            resource,
            has_slot: AtomicBool::new(false),
            memory: if is_vital { Resource::VitalMemory } else { Resource::Memory },
            has_reserve: is_vital || resource == Some(Resource::Streams),
            bytes: AtomicUsize::new(0),
        }
    }
}

/// The resources that one RPC holds. Dropping it releases them.
#[derive(Debug)]
pub struct Permit {
    limiter: Arc<Limiter>,
    /// The quota of the RPC's connection.
    quota: Option<Arc<ConnectionQuota>>,
    /// The resource of which the permit holds one unit. `None` if it only holds memory.
    resource: Option<Resource>,
    /// Whether an open RPC also has a slot. It gets one when its request is complete.
    has_slot: AtomicBool,
    /// The resource that the bytes belong to.
    memory: Resource,
    /// Whether the bytes may exceed the limit, because they are messages that are not decoded yet.
    has_reserve: bool,
    bytes: AtomicUsize,
}

impl Permit {
    /// Returns a permit with a slot, for a request that has arrived on the same connection.
    pub fn acquire_request(&self) -> Option<Permit> {
        self.limiter.acquire(Resource::Requests, self.quota.as_ref())
    }

    /// The same for a request that waits for changes.
    pub fn acquire_wait(&self) -> Option<Permit> {
        self.limiter.admit_wait(self.quota.as_ref())
    }

    /// Returns a permit for one more stream of the same connection.
    pub fn acquire_stream(&self) -> Option<Permit> {
        self.limiter.acquire_stream(self.quota.as_ref())
    }

    /// Returns a permit that has only memory. It can outlive this one.
    #[must_use]
    pub fn for_memory(&self) -> Permit {
        let mut permit = self.limiter.permit(None, self.quota.clone());
        permit.memory = self.memory;
        permit
    }

    /// Returns a permit for the messages of a stream that have not arrived completely.
    fn for_messages(&self) -> Permit {
        let mut permit = self.for_memory();
        permit.has_reserve = true;
        permit
    }

    /// Returns a quota for the responses that a stream is building. It may use the reserve, because the events that wait
    /// for it may have taken all other memory.
    pub fn response_quota(&self) -> Arc<MemoryQuota> {
        MemoryQuota::new(
            self.pool(self.memory).max() / RESERVE / 2,
            Some(Box::new(self.for_messages())),
        )
    }

    /// Acquires a slot, unless the permit has one. Returns whether it has one now.
    pub fn acquire_slot(&self) -> bool {
        if self.resource != Some(Resource::Opened) {
            return true;
        }
        // Only the task that reads the request calls this, so there is no race.
        if !self.has_slot.load(Ordering::Relaxed) {
            let has_slot = self.pool(Resource::Requests).take(1, self.own(Resource::Requests), 0);
            self.has_slot.store(has_slot, Ordering::Relaxed);
        }
        self.has_slot.load(Ordering::Relaxed)
    }

    /// Acquires more bytes, if the limit allows it.
    pub fn acquire_bytes(&self, bytes: usize) -> bool {
        if bytes == 0 {
            return true;
        }
        let pool = self.pool(self.memory);
        let reserve = if self.has_reserve { pool.max() / RESERVE } else { 0 };
        let fits = pool.take(bytes, self.own(self.memory), reserve);
        if fits {
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        fits
    }

    /// Returns whether there is probably memory for a response, so that a read is not executed in vain.
    pub fn has_room(&self) -> bool {
        self.pool(self.memory).has_room(self.own(self.memory))
    }

    /// Acquires more bytes regardless of the limit, because they are allocated already.
    fn force_bytes(&self, bytes: usize) {
        self.pool(self.memory).force(bytes, self.own(self.memory));
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Waits until the connection may execute another scan. The scan is over when the result is dropped.
    pub async fn begin_scan(&self) -> Option<SemaphorePermit<'_>> {
        // An error means that the semaphore is closed, which never happens.
        self.quota.as_ref()?.activity.scans.acquire().await.ok()
    }

    /// Waits until the connection may execute another coprocessor request. The request is over when the result is
    /// dropped.
    pub async fn begin_plan(&self) -> Option<SemaphorePermit<'_>> {
        self.quota.as_ref()?.activity.plans.acquire().await.ok()
    }

    /// Returns the number of bytes that the permit holds.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes that a request can hold on a server that is otherwise idle.
    pub fn bytes_max(&self) -> usize {
        self.pool(self.memory).share_max()
    }

    /// Releases all bytes, and keeps the slot.
    pub fn release_bytes(&self) {
        let bytes = self.bytes.swap(0, Ordering::Relaxed);
        if bytes > 0 {
            self.pool(self.memory).release(bytes, self.own(self.memory));
        }
    }

    /// Releases some bytes.
    pub fn release(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.pool(self.memory).release(bytes, self.own(self.memory));
    }

    /// Takes over the bytes of another permit of the same request.
    pub fn take_over(&self, other: &Permit) {
        self.bytes.fetch_add(other.bytes.swap(0, Ordering::Relaxed), Ordering::Relaxed);
    }

    /// Returns the same bytes. The permit is released when the last copy of them is dropped.
    pub fn attach_to(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Charged::new(bytes, self))
    }

    fn is_stream(&self) -> bool {
        matches!(self.resource, Some(Resource::Streams | Resource::VitalStreams))
    }

    fn pool(&self, resource: Resource) -> &Pool {
        self.limiter.pool(resource)
    }

    /// Returns the connection's usage of a resource.
    fn own(&self, resource: Resource) -> Option<&AtomicUsize> {
        self.quota.as_ref().map(|quota| quota.of(resource))
    }
}

impl ParentLimit for Permit {
    fn acquire(&self, bytes: usize) -> bool {
        self.acquire_bytes(bytes)
    }

    fn release(&self, bytes: usize) {
        Permit::release(self, bytes);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release_bytes();
        let slot = self.has_slot.load(Ordering::Relaxed).then_some(Resource::Requests);
        for resource in self.resource.into_iter().chain(slot) {
            self.pool(resource).release(1, self.own(resource));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_request_takes_no_slot() {
        let limiter = Limiter::new(1, 10);
        let idle: Vec<Permit> = (0..100).filter_map(|_| limiter.admit_rpc(None)).collect();
        assert_eq!((idle.len(), limiter.requests()), (100, 0));
        assert!(idle[7].acquire_slot() && idle[7].acquire_slot(), "acquiring is idempotent");
        assert!(!idle[8].acquire_slot() && limiter.requests() == 1);
        drop(idle);
        assert_eq!((limiter.requests(), limiter.pool(Resource::Opened).taken()), (0, 0));
    }

    #[test]
    fn permits_respect_the_limits_and_release_them() {
        let limiter = Limiter::new(2, 10);
        let stream = limiter.acquire_stream(None).expect("below the limit");
        let first = stream.acquire_request().expect("below the limit");
        let second = stream.acquire_request().expect("below the limit");
        assert!(stream.acquire_request().is_none());
        assert!(first.acquire_bytes(4) && second.acquire_bytes(5));
        assert!(!first.acquire_bytes(2) && !first.acquire_bytes(usize::MAX));
        first.force_bytes(2);
        assert_eq!((limiter.requests(), limiter.bytes()), (2, 11));
        assert!(stream.acquire_bytes(1) && !stream.acquire_bytes(1), "the reserve of streams");
        drop(second);
        assert!(first.acquire_bytes(3));
        assert!(stream.acquire_request().is_some());
        drop((first, stream));
        assert_eq!((limiter.requests(), limiter.bytes(), limiter.streams()), (0, 0, 0));
    }

    #[test]
    fn one_connection_cannot_take_everything() {
        let limiter = Limiter::new(8192, 256 << 20);
        let greedy = Arc::<ConnectionQuota>::default();
        let other = Arc::<ConnectionQuota>::default();
        let acquire_all = |quota: &Arc<ConnectionQuota>| -> Vec<Permit> {
            let permits = std::iter::from_fn(|| limiter.admit_rpc(Some(quota)));
            permits.take_while(Permit::acquire_slot).collect()
        };
        let taken = acquire_all(&greedy);
        assert!((5000..6000).contains(&taken.len()), "{}", taken.len());
        while taken[0].acquire_bytes(1 << 20) {}
        let others = acquire_all(&other);
        assert!(others.len() > 1000 && others[0].acquire_bytes(32 << 20), "{}", others.len());
        drop((taken, others));
        let of = |quota: &ConnectionQuota, resource| quota.of(resource).load(Ordering::Relaxed);
        for resource in [Resource::Opened, Resource::Requests, Resource::Memory] {
            assert_eq!((of(&greedy, resource), of(&other, resource)), (0, 0));
        }
        assert_eq!((limiter.requests(), limiter.bytes()), (0, 0));
    }

    #[tokio::test]
    async fn the_scans_of_one_connection_wait_for_each_other() {
        let limiter = Limiter::new(1000, 1);
        let greedy = Arc::<ConnectionQuota>::default();
        let other = Arc::<ConnectionQuota>::default();
        let admit = |quota| limiter.admit_rpc(Some(quota)).expect("below the limit");
        let scans = admit(&greedy);
        let alone = admit(&other);
        let mut running = Vec::new();
        while greedy.activity.scans.available_permits() > 0 {
            running.push(scans.begin_scan().await.expect("there is a connection"));
        }
        assert!(alone.begin_scan().await.is_some());
        tokio::select! {
            biased;
            _ = scans.begin_scan() => panic!("too many scans"),
            () = std::future::ready(()) => running.clear(),
        }
        assert!(scans.begin_scan().await.is_some());
    }

    #[test]
    fn the_bytes_of_stores_have_their_own_limit() {
        let limiter = Limiter::new(1, 10);
        let stream = limiter.acquire_vital_stream(None).expect("below the limit");
        let chunk = stream.for_memory();
        assert!(chunk.acquire_bytes(1000) && limiter.bytes() == 0);
        let chunk = chunk.attach_to(Bytes::from_static(b"chunk"));
        drop(stream);
        let taken = |resource| limiter.pool(resource).taken();
        assert_eq!((&chunk[..], taken(Resource::VitalMemory)), (&b"chunk"[..], 1000));
        drop(chunk);
        assert_eq!((taken(Resource::VitalMemory), taken(Resource::VitalStreams)), (0, 0));
    }
}
