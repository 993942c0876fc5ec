//! The handler of `Coprocessor`: runs query plans on their own threads.
//!
//! A plan may read a million rows, and on the thread of the other requests it would block them. So plans run in
//! tokio's blocking pool, at most as many at a time as the machine has cores. A limited number of plans
//! queue; further ones get a *busy* region error. One connection cannot take all these slots: its further plans
//! queue behind its earlier ones. If the client disconnects, its plan stops after at most a few hundred rows.
//!
//! The protocol has one response for all rows of a region, and a region can be larger than the memory for responses. The
//! store then splits the region. TinySQL divides its ranges among the parts, as after any other split.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use coprocessor::{Interrupt, Options, respond};
use proto::coprocessor::{Request, Response};
use proto::kvrpcpb::Context;
use proto::tikvpb::SplitRegionRequest;
use server_common::limiter::Permit;
use slog::info;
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
    count: u32,
    running: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

impl Slots {
    pub(super) fn new(cores: usize) -> Self {
        let waiting = Arc::new(Semaphore::new(WAITING_MAX));
        let count = u32::try_from(cores).expect("a machine has fewer cores");
        Slots { count, running: Arc::new(Semaphore::new(cores)), waiting }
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
        let request = Arc::new(self);
        let mut outcome = service.run_plan(&request, &context, permit, 1).await?;
        if outcome.as_ref().is_err_and(is_out_of_memory) {
            // Large plans that run side by side would take the memory from each other again and again.
            let all_slots = service.plan_slots.count;
            outcome = service.run_plan(&request, &context, permit, all_slots).await?;
        }
        let response = outcome?;
        if let Some(split_key) = response.split_key.clone().filter(|_| service.store.is_some()) {
            info!(service.log, "splitting a region whose rows do not fit into one response"; "region" => context.region_id);
            let split =
                SplitRegionRequest { context: Some(context), split_key, ..Default::default() };
            Box::pin(split.handle(service, permit)).await?;
            let reason = "the region was too large for one response, and is split now";
            return Err(RegionError::Busy(reason).into());
        }
        Ok(coprocessor_response(response))
    }
}

/// A plan reads a snapshot that it already has, so nothing else makes it busy.
fn is_out_of_memory(error: &storage::Error) -> bool {
    matches!(error, storage::Error::Region(error) if matches!(**error, RegionError::Busy(_)))
}

impl Service {
    /// Waits for this number of slots, and runs a plan. The inner result is that of the plan itself.
    async fn run_plan(
        &self,
        request: &Arc<Request>,
        context: &Context,
        permit: &Permit,
        slots: u32,
    ) -> Result<storage::Result<coprocessor::Response>, RequestError> {
        let Ok(waiting) = self.plan_slots.waiting.try_acquire() else {
            return Err(RegionError::Busy("too many coprocessor requests are queued").into());
        };
        let running = Arc::clone(&self.plan_slots.running).acquire_many_owned(slots).await;
        let running = running.expect("the semaphore is never closed");
        drop(waiting);
        let reader = self.kv.reader(context, request.start_ts.into()).await?;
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
        let request = Arc::clone(request);
        let options = self.plan_options();
        // The plan also keeps its memory until it ends.
        let memory = permit.for_memory();
        let plan = tokio::task::spawn_blocking(move || {
            // The plan keeps its slot until it ends, even if the client disconnects.
            let _running = running;
            let budget = |bytes| memory.acquire_bytes(bytes);
            let result = respond(&*reader, &request, options, &budget, &interrupt);
            // A failed plan has no rows, and the next plan needs their memory.
            if !result.as_ref().is_ok_and(|response| response.split_key.is_none()) {
                memory.release_bytes();
            }
            (result, memory)
        });
        let (result, memory) = plan.await.map_err(|panicked| thread_panicked(&panicked))?;
        permit.take_over(&memory);
        Ok(result)
    }

    fn plan_options(&self) -> Options {
        let usual = Options::default();
        if self.store.is_none() {
            return usual;
        }
        // A plan must reach its own limit before that of its connection, where it would be rejected as busy for ever.
        // A connection gets two thirds of the memory, and a response counts twice until it is encoded.
        Options { memory_bytes: usual.memory_bytes.min(self.limiter.bytes_max() / 4) }
    }
}
