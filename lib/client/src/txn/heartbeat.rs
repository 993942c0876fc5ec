//! Keeps the locks of a transaction alive.
//!
//! A lock expires three seconds after its request, so a client that crashes does not block others for long. A live
//! client extends the TTL of the primary lock every second. Other clients check only this lock.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use proto::tikvpb::TxnHeartBeatRequest;
use rpc::keys::encode;
use tokio::sync::oneshot;
use util_core::clock::{Clock, Instant};

use proto::Timestamp;
use rpc::Environment;
use rpc::request::Requests;

/// The TTL of a lock, counted from its request or the last heartbeat.
const TTL_MS: u64 = 3000;

/// The heartbeat interval.
const PERIOD: Duration = Duration::from_secs(1);

/// The start of a transaction, from which the TTL of its locks is measured.
#[derive(Clone)]
pub(super) struct Start {
    pub(super) ts: Timestamp,
    clock: Arc<dyn Clock>,
    instant: Instant,
}

impl Start {
    pub(super) fn new(ts: Timestamp, clock: Arc<dyn Clock>) -> Self {
        Start { ts, instant: clock.now(), clock }
    }

    /// Returns the time to live for a request that the client sends now.
    pub(super) fn ttl_ms(&self) -> u64 {
        self.age_ms().saturating_add(TTL_MS)
    }

    /// Estimates the physical part of the scheduler's current timestamp.
    pub(super) fn now_ms(&self) -> u64 {
        self.age_ms().saturating_add(self.ts.physical_ms())
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.clock.now().since(self.instant).as_millis()).unwrap_or(u64::MAX)
    }
}

/// Sends heartbeats until it is dropped.
pub(super) struct Heartbeat {
    _stop: oneshot::Sender<()>,
}

impl Heartbeat {
    pub(super) fn new<E: Environment>(
        requests: &Arc<Requests<E>>,
        start: &Start,
        primary: &Bytes,
    ) -> Self {
        let (stop, stopped) = oneshot::channel();
        let beats = beat(Arc::clone(requests), start.clone(), primary.clone());
        requests.environment.spawn(async move {
            select(stopped, pin!(beats)).await;
        });
        Heartbeat { _stop: stop }
    }
}

async fn beat<E: Environment>(requests: Arc<Requests<E>>, start: Start, primary: Bytes) {
    loop {
        requests.environment.sleep(PERIOD).await;
        let request = TxnHeartBeatRequest {
            context: None,
            primary_lock: primary.clone(),
            start_version: start.ts.get(),
            advise_lock_ttl: start.ttl_ms(),
        };
        // A slow link or a lost response must not delay the next heartbeat.
        requests.environment.spawn(extend(Arc::clone(&requests), request));
    }
}

async fn extend<E: Environment>(requests: Arc<Requests<E>>, request: TxnHeartBeatRequest) {
    let mut operation = requests.operation("extend a lock");
    let primary = encode(&request.primary_lock);
    let send = pin!(requests.send(&mut operation, &primary, &request));
    // A missing lock is no reason to stop the heartbeats: the prewrite may still write it.
    requests.within(Duration::from_millis(TTL_MS), send).await;
}
