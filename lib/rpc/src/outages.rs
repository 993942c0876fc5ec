//! Remembers which regions fail, so that a proxy can reject the operations that would only time out.
//!
//! An application is best served by a client that keeps trying. A gateway is different, because its own clients can use
//! another gateway. Suppose that one of two gateways is cut off from a store. Its clients keep sending every second request
//! there, and soon all their workers wait for timeouts. So a gateway probes each region that has failed. If the probe gets
//! no response either, the region is *unavailable*, and its operations fail at once. Other regions are not affected.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use proto::Timestamp;
use proto::kvrpcpb::ScanRequest;
use proto::metapb::Region;

use crate::environment::Environment;
use crate::error::{Cause, Error, Result};
use crate::request::Requests;

/// Maximum number of failing regions that a client remembers. Those that were merged away never succeed again.
const FAILING_MAX: usize = 100_000;

/// The pause between two rounds of probes.
const PROBE_PAUSE: Duration = Duration::from_millis(500);

/// A region whose last request has failed.
#[derive(Clone)]
struct Failing {
    start_key: Bytes,
    is_unavailable: bool,
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Outages {
    regions: Mutex<BTreeMap<u64, Failing>>,
    is_scheduler_unavailable: AtomicBool,
}

impl Outages {
    pub(crate) fn on_failure(&self, region: &Region) {
        let mut regions = self.regions.lock();
        if regions.len() >= FAILING_MAX {
            regions.pop_first();
        }
        let failing = Failing { start_key: region.start_key.clone(), is_unavailable: false };
        regions.entry(region.id).or_insert(failing);
    }

    pub(crate) fn on_response(&self, region: u64) {
        self.regions.lock().remove(&region);
    }

    pub(crate) fn is_failing(&self, region: u64) -> bool {
        self.regions.lock().contains_key(&region)
    }

    /// Fails if a region is unavailable.
    pub(crate) fn check(&self, region: u64) -> Result<(), Cause> {
        if self.regions.lock().get(&region).is_some_and(|it| it.is_unavailable) {
            return Err(Cause::Unavailable(format!(
                "the leader of region {region} is unreachable"
            )));
        }
        Ok(())
    }
}

impl<E: Environment> Requests<E> {
    /// Returns a new timestamp of the scheduler.
    pub async fn timestamp(&self) -> Result<Timestamp> {
        if self.outages.is_scheduler_unavailable.load(Relaxed) {
            let cause = Cause::Unavailable("the scheduler is unreachable".to_owned());
            return Err(Error::without_attempts("get a timestamp", cause));
        }
        self.environment.timestamp().await
    }

    /// Probes the scheduler and the failing regions. Operations fail with [`Cause::Unavailable`] from a probe without a
    /// response until the next response, so this must run for as long as the client is in use.
    pub async fn probe_outages(&self) -> Infallible {
        loop {
            self.environment.sleep(PROBE_PAUSE).await;
            let regions = self.outages.regions.lock().clone();
            let probes = regions.into_iter().map(|(id, it)| self.probe_region(id, it.start_key));
            join(self.probe_scheduler(), join_all(probes)).await;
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

    async fn probe_region(&self, id: u64, start_key: Bytes) {
        let mut operation = self.operation("probe");
        operation.is_probe = true;
        // Only a leader responds to it without a region error, and it reads nothing.
        let empty_scan = ScanRequest::default();
        let probe = pin!(self.send(&mut operation, &start_key, &empty_scan));
        if self.within(self.probe_timeout(), probe).await.is_some() {
            // The response may come from a region that has replaced this one.
            self.outages.on_response(id);
        } else if let Some(failing) = self.outages.regions.lock().get_mut(&id) {
            failing.is_unavailable = true;
        }
    }
}
