//! The part of a repair that runs while the store serves: the scrub, and the removal of unreadable replicas.

use std::sync::Arc;
use std::time::Duration;

use engine::{Damage, Engine};
use proto::metapb::Region;
use raftstore::{Router, hash, state};
use slog::{Logger, warn};
use util::clock::{Clock as _, SystemClock};

use super::purge_order::has_predecessor;
use super::verify::Verifier;
use super::{Blocked, Event, Phase, kv_path};
use crate::config::Config;
use crate::error::NodeError;
use crate::member::give_up_leadership;
use crate::scheduler_adapter::SchedulerAdapter;

/// How often a healthy store looks for damage that a read has recorded.
const CHECK_PERIOD: Duration = Duration::from_millis(250);

/// After each read, the scrub pauses for this multiple of its duration, up to `SCRUB_PAUSE_MAX`. On a busy machine a read
/// mostly waits for the CPU, and a pass must still end.
const SCRUB_PAUSES: u32 = 99;
const SCRUB_PAUSE_MAX: Duration = Duration::from_millis(500);

/// The shortest and the longest pause between two attempts to remove the unreadable replicas.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// How long a store serves before it repeats a purge that has failed, unless it finds the cause.
const PURGE_RETRY: Duration = Duration::from_mins(10);

/// How long a purge waits for that of another store, whose repair may be blocked.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) struct Healer {
    kv: Arc<dyn Engine>,
    damage: Damage,
    router: Router,
    scheduler: Arc<SchedulerAdapter>,
    scrub_period: Duration,
    log: Logger,
}

impl Healer {
    pub(crate) fn new(
        config: &Config,
        kv: &Arc<dyn Engine>,
        router: &Router,
        scheduler: &Arc<SchedulerAdapter>,
        log: &Logger,
    ) -> Self {
        Healer {
            kv: Arc::clone(kv),
            damage: Damage::of(&kv_path(config)),
            router: router.clone(),
            scheduler: Arc::clone(scheduler),
            scrub_period: config.scrub_period.get(),
            log: log.clone(),
        }
    }

    /// Runs until the store stops, or has to restart.
    pub(crate) fn run(self) {
        let reason = if self.scheduler.repair.phase() == Phase::Healthy {
            self.scrub_until_damaged();
            format!("corrupt files were found: {:?}", self.damage.entries())
        } else {
            match self.remove_unreadable() {
                Ok(()) => "all remaining replicas are readable".to_owned(),
                Err(error) => error.to_string(),
            }
        };
        if !self.scheduler.is_closed() {
            self.scheduler.failure.report(&reason);
        }
    }

    /// Returns `false` if the store stops.
    fn pause(&self, time: Duration) -> bool {
        self.scheduler.run_until_closed(async { tokio::time::sleep(time).await }).is_some()
    }

    /// Returns `false` as soon as the store stops, or is damaged.
    fn pause_while_healthy(&self, mut time: Duration) -> bool {
        while self.pause(time.min(CHECK_PERIOD)) && self.damage.is_empty() {
            time = time.saturating_sub(CHECK_PERIOD);
            if time.is_zero() {
                return true;
            }
        }
        false
    }

    fn scrub_until_damaged(&self) {
        let period = if self.scrub_period.is_zero() { Duration::MAX } else { self.scrub_period };
        while self.pause_while_healthy(period) {
            let mut resumed = SystemClock.now();
            let mut pace = || {
                let pause = SystemClock.now().since(resumed) * SCRUB_PAUSES;
                let continues = self.pause_while_healthy(pause.min(SCRUB_PAUSE_MAX));
                resumed = SystemClock.now();
                continues
            };
            if let Err(error) = self.kv.scrub(&mut pace) {
                warn!(self.log, "the scrub has failed"; "error" => %error);
            }
        }
    }

    /// Returns when all replicas are readable, or the store stops.
    fn remove_unreadable(&self) -> Result<(), NodeError> {
        let repair = &self.scheduler.repair;
        let mut delay =
            if repair.phase() == Phase::Postponed { PURGE_RETRY } else { Duration::ZERO };
        let mut retry = RETRY_MIN;
        let mut readable = Vec::new();
        loop {
            let unreadable = self.find_unreadable(&mut readable)?;
            if unreadable.is_empty() {
                break;
            }
            delay = Duration::ZERO;
            let mut blocked = None;
            let mut verifier = Verifier::new(self.scheduler.new_admin(), self.router.store());
            for region in &unreadable {
                let Some(removed) =
                    self.scheduler.run_until_closed(verifier.remove(region, &self.log))
                else {
                    return Ok(());
                };
                blocked = removed.err().or(blocked);
            }
            retry = if blocked.is_none() { RETRY_MIN } else { (2 * retry).min(RETRY_MAX) };
            match blocked {
                None | Some(Blocked::Changing(_)) => repair.unblock(),
                Some(reason) => repair.block(&reason, &self.log),
            }
            self.pause(retry);
        }
        if self.damage.has_unknown_file() {
            self.kv.scrub(&mut || !self.scheduler.is_closed())?;
        }
        if self.pause(delay) && self.await_other_stores()? {
            repair.advance(Event::Done)?;
        }
        Ok(())
    }

    /// Waits until the other stores can serve without this one. Returns `false` if the store stops.
    fn await_other_stores(&self) -> Result<bool, NodeError> {
        let deadline = SystemClock.now() + PREDECESSOR_TIMEOUT;
        loop {
            let regions = state::live_regions(&*self.kv)?;
            let check = has_predecessor(&self.scheduler, self.router.store(), &regions);
            match self.scheduler.run_until_closed(check) {
                None => return Ok(false),
                Some(Ok(true)) if SystemClock.now() < deadline => {
                    self.scheduler.repair.unblock();
                }
                Some(Ok(_)) => return Ok(!self.scheduler.is_closed()),
                Some(Err(reason)) => self.scheduler.repair.block(&reason, &self.log),
            }
            self.pause(4 * RETRY_MIN);
        }
    }

    /// Reads the replicas that are not known to be `readable`. Returns the unreadable ones, which give up their
    /// leadership at once, so that reads succeed elsewhere.
    fn find_unreadable(&self, readable: &mut Vec<Region>) -> Result<Vec<Region>, NodeError> {
        let mut unreadable = Vec::new();
        for region in state::live_regions(&*self.kv)? {
            if self.scheduler.is_closed() || readable.contains(&region) {
                continue;
            }
            match hash::of(
                &*self.kv.snapshot()?,
                &region,
                &util::progress::ProgressTracker::default(),
            ) {
                Ok(_) => readable.push(region),
                Err(raftstore::Error::Engine(error)) if error.is_corrupt() => {
                    warn!(self.log, "a replica is damaged"; "region" => region.id, "error" => %error);
                    give_up_leadership(&self.router, region.region_id());
                    unreadable.push(region);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(unreadable)
    }
}
