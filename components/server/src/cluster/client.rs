//! The client with which a store reaches the scheduler, and sends requests to other stores.
//!
//! It has an async runtime of its own, with one thread, which the requests of the store's clients cannot delay.

use std::sync::Arc;
use std::time::Duration;

use rpc::SchedulerClient;
use security::Security;
use slog::{Logger, info, warn};
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;
use util::Rng;
use util::clock::{Clock as _, SystemClock};
use util::shutdown::Stopping;

use crate::transport::CutOff;

/// The pause between two attempts to connect to the scheduler.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct ClusterClient {
    runtime: Runtime,
    pub(crate) scheduler: SchedulerClient,
    /// It connects to a store when it needs one.
    pub(crate) stores: tinykv_client::Client,
    /// The switch that simulates a network partition from the scheduler and from other stores.
    pub(crate) cut_off: CutOff,
    config: tinykv_client::Config,
    is_closed: watch::Sender<bool>,
}

impl ClusterClient {
    /// Tries to connect until it succeeds. Returns `None` if the store is asked to stop first.
    pub(crate) fn connect(
        addresses: &str,
        security: &Security,
        stopping: &Stopping,
        log: &Logger,
    ) -> std::io::Result<Option<Arc<Self>>> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("scheduler")
            .enable_all()
            .build()?;
        let addresses: Vec<&str> = addresses.split(',').map(str::trim).collect();
        // The certificate of a store does not permit `BatchCommands`, which could read data.
        let config = tinykv_client::Config {
            batched: false,
            security: security.clone(),
            ..Default::default()
        };
        let scheduler = loop {
            if stopping.is_asked() {
                return Ok(None);
            }
            let rng = Rng::new(SystemClock.seed());
            match runtime.block_on(SchedulerClient::connect(&addresses, config.clone(), rng)) {
                Ok(client) => break client,
                Err(error) => {
                    warn!(log, "the scheduler cannot be reached; trying again"; "error" => %error);
                    // `sleep` needs the timer of the runtime.
                    runtime.block_on(async { tokio::time::sleep(RETRY_PAUSE).await });
                }
            }
        };
        info!(log, "connected to the scheduler"; "cluster" => scheduler.cluster_id());
        let rng = Rng::new(SystemClock.seed());
        let stores = tinykv_client::Client::new(
            scheduler.clone(),
            config.clone(),
            Arc::new(SystemClock),
            rng,
        );
        let cut_off = CutOff::default();
        let is_closed = watch::Sender::new(false);
        Ok(Some(Arc::new(ClusterClient { runtime, scheduler, stores, cut_off, config, is_closed })))
    }

    /// A connection belongs to the runtime that opens it, so the tasks of other runtimes must spawn their requests here.
    pub(crate) fn runtime(&self) -> &Handle {
        self.runtime.handle()
    }

    pub(crate) fn security(&self) -> &Security {
        &self.config.security
    }

    /// Runs `work` on the calling thread. Returns `None` if the client is closed first.
    pub(crate) fn run_until_closed<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut is_closed = self.is_closed.subscribe();
        self.runtime.block_on(async {
            tokio::select! {
                result = work => Some(result),
                _ = is_closed.wait_for(|is_closed| *is_closed) => None,
            }
        })
    }

    /// Runs `work` on the calling thread, also after the client is closed. Returns `None` after the time limit.
    pub(crate) fn run_briefly<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        self.runtime.block_on(async { tokio::time::timeout(limit, work).await.ok() })
    }

    /// Cancels the requests in progress. Without this, a scheduler that is also offline would delay the end of the
    /// process by the timeouts of all requests.
    pub(crate) fn close(&self) {
        self.is_closed.send_replace(true);
    }
}
