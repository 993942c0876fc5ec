//! Finds the regions that block revokes. Otherwise each lease with a key in such a region would stall a revoker.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::RegionId;
use tinykv_client::{Client, Environment};

use super::deadlines::Renewal;

/// The pause after a failed probe, and between two checks of its region.
const PROBE_PAUSE: Duration = Duration::from_millis(250);

/// A region is unavailable if its probe takes longer than this.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

enum State {
    /// A revoke has stalled, perhaps at a lock or at another region.
    Suspect,
    /// These leases wait for the region.
    Unavailable(Vec<Renewal>),
}

/// The regions that have a probe in flight.
#[derive(Default)]
pub(super) struct Outages(Mutex<BTreeMap<RegionId, State>>);

impl Outages {
    /// Lets a lease wait for a region if that is unavailable. Returns whether it is.
    pub(super) fn defer(&self, renewal: Renewal, region: RegionId) -> bool {
        let mut regions = self.0.lock();
        let Some(State::Unavailable(waiting)) = regions.get_mut(&region) else { return false };
        waiting.push(renewal);
        true
    }

    /// Waits until a suspect region responds or turns out not to contain the key, and returns the leases that have waited
    /// for it. Ends at once if the region has a probe already.
    pub(super) async fn probe<E: Environment>(
        &self,
        client: &Client<E>,
        (region, key): (RegionId, Bytes),
        on_outage: impl FnOnce(),
    ) -> Vec<Renewal> {
        match self.0.lock().entry(region) {
            Entry::Occupied(_) => return Vec::new(),
            Entry::Vacant(entry) => entry.insert(State::Suspect),
        };
        // The key itself may be locked. Its successor is hardly ever in use, or in another region.
        let successor = Bytes::from([&key[..], b"\0"].concat());
        let response = async {
            while client.get(successor.clone()).await.is_err_and(|error| error.is_retryable()) {
                client.sleep(PROBE_PAUSE).await;
            }
        };
        // The id is from the cache. After a split, the probe may be waiting for the other half.
        let other_region = async {
            while !client.region_id(&successor).await.is_ok_and(|found| found != region) {
                client.sleep(PROBE_PAUSE).await;
            }
        };
        let outage = async {
            client.sleep(PROBE_TIMEOUT).await;
            self.0.lock().insert(region, State::Unavailable(Vec::new()));
            on_outage();
            pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = Box::pin(response) => {}
            () = Box::pin(other_region) => {}
            () = outage => {}
        }
        match self.0.lock().remove(&region) {
            Some(State::Unavailable(waiting)) => waiting,
            Some(State::Suspect) | None => Vec::new(),
        }
    }
}
