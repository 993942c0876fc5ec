//! A cache of store addresses, which keeps working while the scheduler is down.
//!
//! A store may restart at a new address, so the client asks the scheduler before it connects. If an address is cached,
//! it waits only briefly for the response. It also prefetches the addresses of a region's followers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::StoreId;
use proto::metapb::{Region, StoreState};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::failure::Failure;
use crate::scheduler::SchedulerClient;

/// How long to wait for the scheduler if an address is cached. A late response still updates the cache.
const REFRESH_WAIT: Duration = Duration::from_millis(250);

/// The cache. Clones share it.
#[derive(Clone)]
pub(crate) struct Addresses {
    scheduler: SchedulerClient,
    known: Arc<Mutex<BTreeMap<StoreId, Entry>>>,
}

#[derive(Default)]
struct Entry {
    address: Option<String>,
    is_refreshing: bool,
}

impl Addresses {
    pub(crate) fn new(scheduler: SchedulerClient) -> Self {
        Addresses { scheduler, known: Arc::default() }
    }

    /// Returns the address of a store: the current one, or else the last known one.
    pub(crate) async fn get(&self, id: StoreId) -> Result<String, Failure> {
        if self.cached(id).is_some()
            && let Some(refresh) = self.refresh(id)
        {
            drop(timeout(REFRESH_WAIT, refresh).await);
        }
        match self.cached(id) {
            Some(address) => Ok(address),
            None => self.ask(id).await,
        }
    }

    /// Starts to fetch the missing addresses of a region's stores.
    pub(crate) fn prefetch(&self, region: &Region) {
        for peer in region.peers.iter().filter(|peer| self.cached(peer.on_store()).is_none()) {
            self.refresh(peer.on_store());
        }
    }

    fn cached(&self, id: StoreId) -> Option<String> {
        self.known.lock().get(&id)?.address.clone()
    }

    /// Asks for an address in the background, unless that is in progress.
    fn refresh(&self, id: StoreId) -> Option<JoinHandle<()>> {
        if std::mem::replace(&mut self.known.lock().entry(id).or_default().is_refreshing, true) {
            return None;
        }
        let addresses = self.clone();
        Some(tokio::spawn(async move {
            // After a failure, the last known address stays.
            drop(addresses.ask(id).await);
            addresses.known.lock().entry(id).or_default().is_refreshing = false;
        }))
    }

    async fn ask(&self, id: StoreId) -> Result<String, Failure> {
        // This failure must not invalidate the region, whose other stores may be cached.
        let found = Box::pin(self.scheduler.store(id)).await;
        let store = found.map_err(|error| Failure::Unreachable(error.to_string()))?;
        let store = store.filter(|store| store.state() != StoreState::Tombstone);
        let address = store.map(|store| store.address);
        self.known.lock().entry(id).or_default().address.clone_from(&address);
        address.ok_or_else(|| Failure::NotLocated(format!("there is no store {id}")))
    }
}
