//! The handler of `Coprocessor`: runs query plans on their own threads.
//!
//! A plan may read a million rows, and on the thread of the other requests it would block them. So plans run in
//! tokio's blocking pool, at most as many at a time as the machine has cores. A limited number of plans
//! queue; further ones get a *busy* region error. One connection cannot take all these slots: its further plans
//! queue behind its earlier ones. If the client disconnects, its plan stops after at most a few hundred rows.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coprocessor::{Interrupt, Options, respond};
use proto::coprocessor::{Request, Response};
use server_common::limiter::Permit;
use storage::RegionError;
use tokio::sync::Semaphore;
use util::clock::{Clock, SystemClock};

use super::{Handler, Service, context};
use crate::respond::Protocol;
use crate::respond::{RequestError, coprocessor_response, thread_panicked};

/// Maximum number of queued plans.
const WAITING_MAX: usize = 256;

/// How long a plan may run. TinySQL does not wait longer.
const PLAN_TIMEOUT: Duration = Duration::from_mins(1);

/// Limits the running and the queued plans.
#[derive(Clone)]
pub(super) struct Slots {
    running: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

impl Slots {
    pub(super) fn new(cores: usize) -> Self {
        let waiting = Arc::new(Semaphore::new(WAITING_MAX));
        Slots { running: Arc::new(Semaphore::new(cores)), waiting }
    }
}

/// Cancels a plan when the future of its request is dropped.
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Handler for Request {
    fn unsupported(&self, protocol: Protocol) -> Option<&'static str> {
        let why = "TiDB's coprocessor is not supported, so TiDB cannot run here; use TinySQL";
        (protocol == Protocol::Tikv).then_some(why)
    }

    async fn handle(
        mut self,
        service: &Service,
        permit: &Permit,
    ) -> Result<Response, RequestError> {
        let context = context(self.context.take());
        let _plans = permit.begin_plan().await;
        let Ok(waiting) = service.plan_slots.waiting.try_acquire() else {
            return Err(RegionError::Busy("too many coprocessor requests are queued").into());
        };
        let running = Arc::clone(&service.plan_slots.running).acquire_owned().await;
        let running = running.expect("the semaphore is never closed");
        drop(waiting);
        let reader = service.kv.reader(&context, self.start_ts.into()).await?;
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let _guard = CancelOnDrop(Arc::clone(&is_cancelled));
        let deadline = SystemClock.now() + PLAN_TIMEOUT;
        let interrupt = move || {
            if is_cancelled.load(Ordering::Relaxed) {
                Some(Interrupt::Cancelled)
            } else {
                (SystemClock.now() > deadline).then_some(Interrupt::Deadline)
            }
        };
        // The plan also keeps its memory until it ends.
        let memory = permit.for_memory();
        let plan = tokio::task::spawn_blocking(move || {
            // The plan keeps its slot until it ends, even if the client disconnects.
            let _running = running;
            let budget = |bytes| memory.acquire_bytes(bytes);
            let result = respond(&*reader, &self, Options::default(), &budget, &interrupt);
            (result, memory)
        });
        let (result, memory) = plan.await.map_err(|panicked| thread_panicked(&panicked))?;
        permit.take_over(&memory);
        Ok(coprocessor_response(result?))
    }
}
