//! Remembers which regions fail, so that a proxy can reject the operations that would only time out.
//!
//! An application is best served by a client that keeps trying. A gateway is different, because its own clients can use
//! another gateway. Suppose that one of two gateways is cut off from a store. Its clients keep sending every second request
//! there, and soon all their workers wait for timeouts. So a gateway probes each region in which a request has got no response. If the
//! probe gets none either, the region is *unavailable*, and its operations fail at once. Other regions are not affected.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, join3};
use parking_lot::Mutex;
use proto::Timestamp;
use proto::calls::Effect;
use proto::kvrpcpb::ScanRequest;
use proto::metapb::Region;

use crate::environment::Environment;
use crate::error::{Cause, Error, Result};
use crate::request::Requests;

/// Maximum number of failing regions that a client remembers. Those that were merged away never succeed again.
const FAILING_MAX: usize = 100_000;

/// The pause between two rounds of probes.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// What has become of the last requests to a region, from the mildest case to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    /// Its caller has stopped waiting, perhaps because its own timeout is shorter than ours.
    Abandoned,
    Failing,
    Unavailable,
}

/// A region that has not responded to its last request.
#[derive(Clone)]
struct Silent {
    start_key: Bytes,
    state: State,
}

/// A request in flight. Dropping it records that its caller has stopped waiting.
pub(crate) struct InFlight<'a>(Option<(&'a Outages, &'a Region)>);

impl InFlight<'_> {
    pub(crate) fn end(mut self) {
        self.0 = None;
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if let Some((outages, region)) = self.0 {
            outages.note(region, State::Abandoned);
        }
    }
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Outages {
    regions: Mutex<BTreeMap<u64, Silent>>,
    is_scheduler_unavailable: AtomicBool,
}

impl Outages {
    /// It says nothing about a region if a wait for changes is abandoned.
    pub(crate) fn on_request<'a>(&'a self, region: &'a Region, effect: Effect) -> InFlight<'a> {
        InFlight((effect != Effect::Wait).then_some((self, region)))
    }

    pub(crate) fn on_failure(&self, region: &Region) {
        self.note(region, State::Failing);
    }

    fn note(&self, region: &Region, state: State) {
        let mut regions = self.regions.lock();
        if regions.len() >= FAILING_MAX {
            regions.pop_first();
        }
        let new = Silent { start_key: region.start_key.clone(), state };
        let silent = regions.entry(region.id).or_insert(new);
        silent.state = silent.state.max(state);
    }

    fn state(&self, region: u64) -> Option<State> {
        self.regions.lock().get(&region).map(|silent| silent.state)
    }

    pub(crate) fn on_response(&self, region: u64) {
        self.regions.lock().remove(&region);
    }

    pub(crate) fn is_failing(&self, region: u64) -> bool {
        self.state(region) >= Some(State::Failing)
    }

    /// Fails if a region is unavailable.
    pub(crate) fn check(&self, region: u64) -> Result<(), Cause> {
        if self.state(region) == Some(State::Unavailable) {
            return Err(Cause::Unavailable(format!(
                "the leader of region {region} is unreachable"
            )));
        }
        Ok(())
    }

    /// Fails if the scheduler is unavailable.
    pub(crate) fn check_scheduler(&self) -> Result<(), Cause> {
        if self.is_scheduler_unavailable.load(Relaxed) {
            return Err(Cause::Unavailable("the scheduler is unreachable".to_owned()));
        }
        Ok(())
    }
}

impl<E: Environment> Requests<E> {
    /// Returns a new timestamp of the scheduler.
    pub async fn timestamp(&self) -> Result<Timestamp> {
        let checked = self.outages.check_scheduler();
        checked.map_err(|cause| Error::without_attempts("get a timestamp", cause))?;
        self.environment.timestamp().await
    }

    /// Probes the scheduler and the regions that have not responded. Operations fail with [`Cause::Unavailable`] from a probe without a
    /// response until the next response, so this must run for as long as the client is in use.
    pub async fn probe_outages(&self) -> Infallible {
        loop {
            self.environment.sleep(PROBE_PAUSE).await;
            let regions = self.outages.regions.lock().clone();
            let probes = regions.iter().map(|(id, it)| self.probe_region(*id, &it.start_key));
            let unavailable = regions.values().filter(|it| it.state == State::Unavailable);
            let lookups = unavailable.map(|it| self.refresh_region(&it.start_key));
            join3(self.probe_scheduler(), join_all(probes), join_all(lookups)).await;
        }
    }

    /// A probe outlasts an election, and has time for another peer after one that hangs.
    fn probe_timeout(&self) -> Duration {
        self.config.store_timeout + self.config.connect
    }

    async fn probe_scheduler(&self) {
        let response = self.within(self.probe_timeout(), pin!(self.environment.timestamp())).await;
        self.outages.is_scheduler_unavailable.store(response.is_none(), Relaxed);
    }

    /// No leader tells the client that an unavailable region has split, although a part of it may be reachable now.
    async fn refresh_region(&self, start_key: &[u8]) {
        let lookup = pin!(self.environment.region(start_key));
        if let Some(Ok(Some((region, leader)))) = self.within(self.probe_timeout(), lookup).await {
            self.regions.insert(region, leader);
        }
    }

    async fn probe_region(&self, id: u64, start_key: &[u8]) {
        let mut operation = self.operation("probe");
        operation.is_probe = true;
        // Only a leader responds to it without a region error, and it reads nothing.
        let empty_scan = ScanRequest::default();
        let probe = pin!(self.send(&mut operation, start_key, &empty_scan));
        if self.within(self.probe_timeout(), probe).await.is_some() {
            // The response may come from a region that has replaced this one.
            self.outages.on_response(id);
        } else if let Some(silent) = self.outages.regions.lock().get_mut(&id) {
            silent.state = State::Unavailable;
        }
    }
}
