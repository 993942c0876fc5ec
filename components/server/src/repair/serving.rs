//! The part of a repair that runs beside the peers: a healthy store looks for damage, and a damaged one waits until the
//! other stores can do without it.

use std::sync::Arc;
use std::time::Duration;

use engine::Engine;
use parking_lot::Mutex;
use proto::StoreId;
use raftstore::Router;
use server_common::Failure;
use slog::{Logger, warn};
use tokio::time::sleep;
use util::clock::{Clock as _, SystemClock};

use super::verify::{RETRY_PAUSE, Verifier};
use super::{LEAVING, Repair};
use crate::cluster::ClusterClient;

/// How often a healthy store looks for damage that a read has recorded.
const CHECK_PERIOD: Duration = Duration::from_millis(250);

/// After each read, the scrub pauses for this multiple of its duration, up to `SCRUB_PAUSE_MAX`. On a busy machine a read
/// mostly waits for the CPU, and a pass must still end.
const SCRUB_PAUSES: u32 = 99;
const SCRUB_PAUSE_MAX: Duration = Duration::from_millis(500);

/// The flag for a snapshot that became corrupt after a replica had accepted it. That replica has lost its data.
const CORRUPT_SNAPSHOT: &str = "snapshot";

pub(crate) struct Inspector {
    pub(crate) repair: Arc<Repair>,
    pub(crate) kv: Arc<dyn Engine>,
    pub(crate) router: Router,
    pub(crate) client: Arc<ClusterClient>,
    pub(crate) failure: Arc<Failure>,
    /// The pause between two scrubs. Zero disables them.
    pub(crate) scrub_period: Duration,
    pub(crate) log: Logger,
}

impl Inspector {
    /// Runs until the store stops, or has to restart.
    pub(crate) fn run(self) {
        let reason = if self.repair.is_damaged() {
            self.client.run_until_closed(self.await_verification(self.router.store()))
        } else {
            self.scrub_until_damaged()
        };
        if let Some(reason) = reason {
            self.failure.report(&reason);
        }
    }

    /// Returns the reason for the restart, or `None` if the store stops.
    fn scrub_until_damaged(&self) -> Option<String> {
        let period = if self.scrub_period.is_zero() { Duration::MAX } else { self.scrub_period };
        while self.pause_while_healthy(period)? {
            let mut resumed = SystemClock.now();
            let mut pace = || {
                let pause = SystemClock.now().since(resumed) * SCRUB_PAUSES;
                let is_healthy = self.pause_while_healthy(pause.min(SCRUB_PAUSE_MAX));
                resumed = SystemClock.now();
                is_healthy == Some(true)
            };
            if let Err(error) = self.kv.scrub(&mut pace) {
                warn!(self.log, "the scrub has failed"; "error" => %error);
            }
        }
        Some(format!("corrupt files were found: {:?}", self.repair.damage()))
    }

    /// Returns `false` as soon as the store is damaged, and `None` as soon as it stops.
    fn pause_while_healthy(&self, mut time: Duration) -> Option<bool> {
        loop {
            self.client.run_until_closed(async { sleep(time.min(CHECK_PERIOD)).await })?;
            if self.router.has_corrupt_snapshot() {
                // If this fails, the next iteration tries again.
                let _ = self.repair.kv.set_flag(CORRUPT_SNAPSHOT);
            }
            time = time.saturating_sub(CHECK_PERIOD);
            let is_healthy = self.repair.damage().is_empty();
            if time.is_zero() || !is_healthy {
                return Some(is_healthy);
            }
        }
    }

    /// Returns the reason for the restart.
    async fn await_verification(&self, own: StoreId) -> String {
        let verify = async || {
            let verifier = Verifier::new(&self.client, own, &self.log).await?;
            self.repair.unblock();
            verifier.verify().await
        };
        let mut pause = RETRY_PAUSE;
        loop {
            sleep(pause).await;
            let began = SystemClock.now();
            if self.repair.is_blocked() && self.repair.has_passed() {
                return "its files can be read again".to_owned();
            }
            let Err(reason) = Box::pin(verify()).await else { break };
            self.repair.block(&reason, &self.log);
            // An attempt may read whole stores, which must not go on all the time.
            pause = SystemClock.now().since(began).max(RETRY_PAUSE);
        }
        match self.repair.kv.set_flag(LEAVING) {
            Ok(()) => "the other stores have verified all its regions".to_owned(),
            Err(error) => format!("the state of the repair cannot be saved: {error}"),
        }
    }
}

/// Scrubs this store at the request of a damaged one.
pub(crate) struct Scrubber {
    /// The lock admits one scrub at a time.
    kv: Mutex<Arc<dyn Engine>>,
    repair: Arc<Repair>,
}

impl Scrubber {
    pub(crate) fn new(kv: &Arc<dyn Engine>, repair: &Arc<Repair>) -> Arc<Self> {
        Arc::new(Scrubber { kv: Mutex::new(Arc::clone(kv)), repair: Arc::clone(repair) })
    }

    /// Blocks until all files are read. Fails if this store is damaged too.
    pub(crate) fn run(&self, mut is_running: impl FnMut() -> bool) -> engine::Result<()> {
        self.kv.lock().scrub(&mut is_running)?;
        if let Some(file) = self.repair.damage().pop_first() {
            let reason = "the store is damaged".to_owned();
            return Err(engine::Error::Corrupt { path: file.into(), reason });
        }
        if !is_running() {
            return Err(engine::Error::Invalid { reason: "the store stops".to_owned() });
        }
        Ok(())
    }
}
