//! The thread that looks for damage while a store is healthy, and waits for its end while the store is damaged.

use std::sync::Arc;
use std::time::Duration;

use engine::Engine;
use raftstore::Router;
use server_common::Failure;
use slog::{Logger, error, info, warn};
use tokio::time::sleep;
use util::clock::{Clock as _, SystemClock};

use super::{Files, StoreDamage};
use crate::cluster::ClusterClient;

/// How often a healthy store looks for damage that a read has recorded.
const CHECK_PERIOD: Duration = Duration::from_millis(250);

/// After each read, the scrub pauses for this multiple of its duration, up to `SCRUB_PAUSE_MAX`. On a busy machine a read
/// mostly waits for the CPU, and a pass must still end.
const SCRUB_PAUSES: u32 = 99;
const SCRUB_PAUSE_MAX: Duration = Duration::from_millis(500);

/// After it has tried its unreadable files, a damaged store pauses for this multiple of the duration, within these limits.
const REREAD_PAUSES: u32 = 9;
const REREAD_PAUSE_MIN: Duration = Duration::from_secs(1);
const REREAD_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The entry for a snapshot that became corrupt after a replica had accepted it. That replica has lost its data.
const CORRUPT_SNAPSHOT: &str = "snapshot";

pub(crate) struct Inspector {
    pub(crate) damage: Arc<StoreDamage>,
    pub(crate) kv: Arc<dyn Engine>,
    pub(crate) router: Router,
    pub(crate) client: Arc<ClusterClient>,
    pub(crate) failure: Arc<Failure>,
    /// The pause between two scrubs. Zero disables them.
    pub(crate) scrub_period: Duration,
    pub(crate) log: Logger,
}

impl Inspector {
    /// Runs until the store stops.
    pub(crate) fn run(self) {
        if let Some(file) = self.damage.at_start.describe() {
            self.log_damage(&file);
        }
        while self.wait_while_damaged().is_some() {
            if self.damage.has_passed() {
                // Engines that were opened with damage run without some of RocksDB's checks, which cannot be turned on later.
                return self.failure.report("its files can be read again");
            }
            if self.scrub_until_damaged().is_none() {
                return;
            }
        }
    }

    /// Returns as soon as no damage is left, or `None` if the store stops first.
    fn wait_while_damaged(&self) -> Option<()> {
        loop {
            // A single read that has failed is forgotten here, before anything has changed because of it.
            let began = SystemClock.now();
            self.confirm(&self.damage.reread());
            if !self.damage.is_damaged() {
                return Some(());
            }
            let pause = SystemClock.now().since(began) * REREAD_PAUSES;
            self.pause(pause.clamp(REREAD_PAUSE_MIN, REREAD_PAUSE_MAX))?;
        }
    }

    /// Makes the store act on this damage. The probes and the heartbeats then report it.
    fn confirm(&self, files: &Files) {
        let description = files.describe();
        let before = std::mem::replace(&mut *self.damage.confirmed.lock(), files.clone());
        if before == *files {
            return;
        }
        match description {
            Some(file) => self.log_damage(&file),
            None => info!(self.log, "all files can be read again"),
        }
        if let Err(error) = self.kv.adjust_to_damage() {
            warn!(self.log, "the compactions cannot be adjusted"; "error" => %error);
        }
    }

    fn log_damage(&self, file: &str) {
        error!(self.log, "the store is damaged; see docs/operate/corruption.md"; "reason" => file);
    }

    /// Returns as soon as an engine has recorded damage, or `None` if the store stops first.
    fn scrub_until_damaged(&self) -> Option<()> {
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
        Some(())
    }

    /// Returns `false` as soon as an engine has recorded damage, and `None` as soon as the store stops.
    fn pause_while_healthy(&self, mut time: Duration) -> Option<bool> {
        loop {
            self.pause(time.min(CHECK_PERIOD))?;
            time = time.saturating_sub(CHECK_PERIOD);
            let is_healthy = self.damage.recorded().is_empty();
            if time.is_zero() || !is_healthy {
                return Some(is_healthy);
            }
        }
    }

    /// Returns `None` if the store stops.
    fn pause(&self, time: Duration) -> Option<()> {
        self.client.run_until_closed(async { sleep(time).await })?;
        // No engine knows the files of snapshots, so this damage is recorded here.
        if self.router.has_corrupt_snapshot() {
            self.damage.kv.add_corrupt(CORRUPT_SNAPSHOT, "an accepted snapshot is corrupt");
        }
        Some(())
    }
}
