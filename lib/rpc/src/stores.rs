//! A cache of the connections to stores, by store id.
//!
//! The client connects when it sends the first request, and keeps the connection. If a store does not respond, the
//! client removes the connection, because the store may have restarted at another [address](crate::addresses).

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proto::StoreId;
use proto::tikvpb::tikv_client::TikvClient;
use proto::tinykvext::tiny_kv_ext_client::TinyKvExtClient;
use tokio::sync::{OnceCell, Semaphore};

use crate::addresses::Addresses;
use crate::batch::Batches;
use crate::config::Config;
use crate::dial::{Connection, dial, url};
use crate::failure::Failure;
use crate::scheduler::SchedulerClient;

/// Maximum size of a response. The stores have a lower limit.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

/// The stubs of the gRPC services of a store, on one connection.
#[derive(Clone)]
pub struct Stub {
    /// Reads and writes.
    pub(crate) tikv: TikvClient<Connection>,
    /// Administration and backups.
    pub(crate) ext: TinyKvExtClient<Connection>,
    /// The requests that a connection for watches may have in flight.
    pub(crate) slots: Arc<Semaphore>,
    /// See [`Config::unary_max`].
    pub(crate) unary_slots: Arc<Semaphore>,
    /// The batch stream, which starts with the first request. `None` if the settings disable batches.
    batches: Option<OnceLock<Batches>>,
}

impl Stub {
    /// Returns the batch stream, if the settings and the store allow it.
    pub(crate) fn batches(&self) -> Option<&Batches> {
        let stream = self.batches.as_ref()?;
        let batches = stream.get_or_init(|| Batches::start(self.tikv.clone()));
        batches.is_supported().then_some(batches)
    }
}

/// The cache.
pub(crate) struct Stores {
    pub(crate) addresses: Addresses,
    config: Config,
    slots: usize,
    known: Mutex<BTreeMap<StoreId, Arc<OnceCell<Arc<Stub>>>>>,
}

impl Stores {
    pub(crate) fn new(scheduler: SchedulerClient, config: Config) -> Self {
        Stores { addresses: Addresses::new(scheduler), config, slots: 0, known: Mutex::default() }
    }

    /// Returns a cache of connections for unary RPCs, each with this many [`Stub::slots`].
    pub(crate) fn for_watches(scheduler: &SchedulerClient, config: &Config, slots: usize) -> Self {
        let config = Config { batched: false, unary_max: slots, ..config.clone() };
        Stores { slots, ..Stores::new(scheduler.clone(), config) }
    }

    /// Returns the stubs of a store, and connects if necessary. Concurrent callers share one attempt to
    /// connect.
    pub(crate) async fn get(&self, id: StoreId) -> Result<Arc<Stub>, Failure> {
        let cell = Arc::clone(self.known.lock().entry(id).or_default());
        match cell.get() {
            Some(stub) => Ok(Arc::clone(stub)),
            None => self.connect_once(id, cell).await,
        }
    }

    /// This is rare, so it is boxed instead of being a part of every request.
    fn connect_once(
        &self,
        id: StoreId,
        cell: Arc<OnceCell<Arc<Stub>>>,
    ) -> BoxFuture<'_, Result<Arc<Stub>, Failure>> {
        Box::pin(async move { cell.get_or_try_init(|| self.connect(id)).await.cloned() })
    }

    /// Removes the connection to a store that has moved or does not respond.
    pub(crate) fn forget(&self, id: StoreId) {
        let cell = self.known.lock().remove(&id);
        if let Some(stub) = cell.as_deref().and_then(OnceCell::get) {
            // Otherwise each queued request would run into its own timeout.
            stub.slots.close();
            stub.unary_slots.close();
        }
    }

    async fn connect(&self, id: StoreId) -> Result<Arc<Stub>, Failure> {
        let url = url(&self.addresses.get(id).await?)?;
        let channel = dial(&url, &self.config).await?;
        let tikv = TikvClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let ext = TinyKvExtClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let batches = self.config.batched.then(OnceLock::new);
        let slots = Arc::new(Semaphore::new(self.slots));
        let unary_slots = Arc::new(Semaphore::new(self.config.unary_max));
        Ok(Arc::new(Stub { tikv, ext, slots, unary_slots, batches }))
    }
}
