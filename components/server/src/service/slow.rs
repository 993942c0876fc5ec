//! Logs each slow request, with the time that it has spent in each [phase](RequestPhase).

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use proto::calls::Effect;
use slog::{KV, Record, Serializer, warn};
use storage::{RequestPhase, Stopwatch};
use tonic::Extensions;
use util::clock::{Clock as _, SystemClock};

use super::Service;
use super::table::RpcRequest;

/// A request in progress. It is logged when this is dropped, so also if its client has given up.
pub(super) struct Timed<'a> {
    service: &'a Service,
    /// What a unary RPC says about its caller. The log of a stream's service names the caller already.
    caller: Option<&'a Extensions>,
    call: &'static str,
    effect: Effect,
    region: u64,
    stopwatch: Stopwatch,
    is_finished: bool,
}

impl<'a> Timed<'a> {
    pub(super) fn start<C: RpcRequest>(
        service: &'a Service,
        call: &C,
        caller: Option<&'a Extensions>,
    ) -> Self {
        Timed {
            service,
            caller,
            call: C::NAME,
            effect: C::EFFECT,
            region: call.context().map_or(0, |context| context.region_id),
            stopwatch: Stopwatch::start(),
            is_finished: false,
        }
    }

    /// Runs the handler of the request.
    pub(super) async fn run<T>(&mut self, mut handler: Pin<&mut impl Future<Output = T>>) -> T {
        let result = poll_fn(|context| self.stopwatch.run(|| handler.as_mut().poll(context))).await;
        self.stopwatch.lap();
        self.is_finished = true;
        result
    }

    /// Returns how long the handler has taken.
    pub(super) fn elapsed(&self) -> Duration {
        self.stopwatch.total()
    }
}

impl Drop for Timed<'_> {
    fn drop(&mut self) {
        if self.effect == Effect::Wait {
            return;
        }
        if !self.is_finished {
            self.stopwatch.lap();
            self.service.timeouts.record(self.region, self.elapsed(), SystemClock.now());
        }
        let Service { slow_threshold, metrics, .. } = self.service;
        let is_slow = !slow_threshold.is_zero() && self.elapsed() >= *slow_threshold;
        if !is_slow {
            return;
        }
        metrics.slow.inc();
        let longest =
            RequestPhase::ALL.into_iter().max_by_key(|phase| self.stopwatch.spent(*phase));
        let log = self.caller.map(|caller| self.service.log_for(caller));
        warn!(log.as_ref().unwrap_or(&self.service.log), "slow request";
            "call" => self.call,
            "region" => self.region,
            "canceled" => !self.is_finished,
            "elapsed" => format_args!("{}ms", self.elapsed().as_millis()),
            "mostly" => longest.map(RequestPhase::name),
            "skipped_versions" => self.stopwatch.skipped_versions(),
            Phases(self.stopwatch));
    }
}

/// The fields with the time of each phase.
struct Phases(Stopwatch);

impl KV for Phases {
    fn serialize(&self, _: &Record<'_>, serializer: &mut dyn Serializer) -> slog::Result {
        // Like the macros of slog, this passes the last field first.
        RequestPhase::ALL.into_iter().rev().try_for_each(|phase| {
            let spent = self.0.spent(phase).as_millis();
            serializer.emit_arguments(phase.name(), &format_args!("{spent}ms"))
        })
    }
}
