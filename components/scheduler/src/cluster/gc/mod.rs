//! Garbage collection: the leading scheduler advances the safe point, and the stores delete what lies below it.
//!
//! ```text
//!   now - gc.life-time --+
//!                        +--> target --> round --> service safe points --> safe point --> stores, TinySQL
//!   UpdateGCSafePoint ---+
//! ```
//!
//! A client's safe point is only a request. The effective safe point comes from a *round*, so it passes neither a
//! service safe point nor a live lock. A round has no durable state: the next leader starts its own.
//!
//! A round [sweeps](rpc::locks::sweep) the locks up to its target. The commit record of a primary key determines the outcome
//! of the other locks of its transaction. A store may delete this record once the safe point has reached it. A lock that
//! is still there would then be rolled back, although its transaction is committed.
//!
//! ```text
//!   target 50     a: lock 10, committed at 12    commit the lock
//!                 m: lock 20, expired            roll it back
//!                 x: lock 40, alive              the safe point becomes 39
//! ```
//!
//! One pass is enough, although clients write locks meanwhile. A transaction takes its commit timestamp after its last
//! prewrite, and the target is older than the round. So a transaction whose lock the pass misses commits after the
//! target, and its record stays until a later round has seen the lock. An async commit takes its timestamps before it
//! writes its locks, but a scan waits for such writes.

mod stall;
mod unlocked;

use std::collections::BTreeMap;
use std::time::Duration;

use proto::StoreId;
use proto::Timestamp;
use proto::tinykvext::{GcStats, GcStatusResponse};
use rpc::locks::sweep::Progress;
use serde::{Deserialize, Serialize};
use util::clock::Instant;
use util::units::Period;

use self::stall::Stalls;
pub use self::unlocked::UnlockedReplicas;
use crate::cluster::Cluster;
use crate::time::tso::{Time, ms};

/// Timestamps have jumped if they advance by this much more than the monotonic clock.
const JUMP_MIN: Duration = Duration::from_secs(10);

/// How long the statistics of a store are valid. After that, other stores lead its regions.
const STATS_AGE_MAX: Duration = Duration::from_secs(5);

/// The settings of the garbage collection.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct Config {
    /// Whether the scheduler advances the safe point by itself. `tinykv-ctl gc` works in both cases.
    pub enabled: bool,
    /// How long old versions are kept. Reads at an older timestamp fail, unless a service safe point protects it.
    pub life_time: Period,
    /// How often the scheduler advances the safe point.
    pub period: Period,
}

impl Default for Config {
    fn default() -> Self {
        Config { enabled: true, life_time: Period::secs(600), period: Period::secs(60) }
    }
}

/// Decides when a round begins, and keeps the progress of rounds and stores.
#[derive(Debug, Default)]
pub struct Rounds {
    /// The highest safe point that a client has requested.
    requested: Timestamp,
    /// Whether a request waits for the next round, and whether the running round serves one.
    is_asked: bool,
    is_serving: bool,
    /// When this scheduler became the leader, and when the last periodic round began.
    since: Instant,
    last: Instant,
    /// The physical part of the TSO at the last poll, and the time of its last jump.
    polled: Option<(Instant, u64)>,
    jumped_at: Option<Instant>,
    pub(crate) progress: Progress,
    pub(crate) error: String,
    stalls: Stalls,
    stores: BTreeMap<StoreId, (Instant, GcStats)>,
}

impl Rounds {
    /// Returns the state of a new leader. It serves the request that the previous leader has left pending.
    pub fn new(requested: Timestamp, safe_point: Timestamp, now: Instant) -> Self {
        let is_asked = requested > safe_point;
        Rounds { requested, is_asked, since: now, last: now, ..Rounds::default() }
    }

    /// Asks for a round.
    pub fn request(&mut self, safe_point: Timestamp) {
        self.requested = self.requested.max(safe_point);
        self.is_asked = true;
        self.error.clear();
    }

    /// Returns the target of a round, if one begins now. `physical` is the TSO's physical time.
    pub fn poll(&mut self, config: &Config, now: Instant, physical: u64) -> Option<Timestamp> {
        // After a jump, all transactions look old, and all service safe points look expired.
        if let Some((then, before)) = self.polled.replace((now, physical))
            && physical.saturating_sub(before) > ms(now.since(then) + JUMP_MIN)
        {
            self.jumped_at = Some(now);
        }
        let life_time = config.life_time.get();
        let is_steady = self.jumped_at.is_none_or(|at| now.since(at) >= life_time);
        self.is_serving = std::mem::take(&mut self.is_asked);
        if config.enabled && is_steady && now.since(self.last) >= config.period.get() {
            self.last = now;
            self.stalls.round_began(now);
            let aged = Timestamp::from_physical_ms(physical.saturating_sub(ms(life_time)));
            return Some(aged.max(self.requested));
        }
        if self.is_serving {
            self.stalls.round_began(now);
        }
        self.is_serving.then_some(self.requested)
    }

    /// Records the end of a round.
    pub(crate) fn finished(&mut self, has_advanced: bool) {
        self.error.clear();
        if has_advanced || self.progress.living.is_none() {
            self.stalls.round_succeeded();
        }
    }

    /// Records the statistics of a store.
    pub fn report(&mut self, stats: GcStats, now: Instant) {
        self.stalls.report(self.stats(StoreId::new(stats.store_id), now), &stats, now);
        self.stores.insert(StoreId::new(stats.store_id), (now, stats));
    }

    /// Returns the recent statistics of a store. They are zero while a new leader waits for the first ones.
    fn stats(&self, store_id: StoreId, now: Instant) -> Option<GcStats> {
        let awaited = (self.since, GcStats { store_id: store_id.get(), ..GcStats::default() });
        let (at, stats) = self.stores.get(&store_id).copied().unwrap_or(awaited);
        (now.since(at) <= STATS_AGE_MAX).then_some(stats)
    }
}

impl Cluster {
    /// Returns the safe point for the course's RPCs, which includes a request that no round has served yet.
    pub fn requested_safe_point(&self) -> Timestamp {
        self.gc.requested.max(self.safe_point)
    }

    /// Returns the state of the garbage collection. `physical` is the TSO's physical time.
    pub fn gc_status(&self, config: &Config, time: Time, physical: u64) -> GcStatusResponse {
        let Cluster { gc, safe_point, service_safe_points, .. } = self;
        // A service safe point is to blame only once the safe point has reached it.
        let point = service_safe_points
            .valid(time.wall_ms / 1000)
            .find(|point| point.timestamp <= safe_point.get());
        let held_by = match (point, gc.progress.living) {
            (Some(point), _) => {
                format!("{} (service safe point {})", rpc::lease::purpose(&point.name), point.name)
            }
            _ if !gc.error.is_empty() => "an error; run `tinykv-ctl gc` to see it".to_owned(),
            (None, Some(start)) => format!("a lock of the transaction {start}"),
            (None, None) => String::new(),
        };
        let stores: Vec<GcStats> =
            self.stores.iter().filter_map(|store| gc.stats(store.id(), time.now)).collect();
        let sum = |of: fn(&GcStats) -> u64| stores.iter().map(of).fold(0, u64::saturating_add);
        let age_ms = physical.saturating_sub(safe_point.physical_ms());
        GcStatusResponse {
            header: None,
            safe_point: safe_point.get(),
            age_seconds: if safe_point.is_zero() { 0 } else { age_ms / 1000 },
            held_by,
            is_enabled: config.enabled,
            life_time_ms: ms(config.life_time.get()),
            is_running: gc.is_asked || gc.is_serving,
            scans: gc.progress.scans,
            locks: gc.progress.locks,
            error: gc.error.clone(),
            stuck: self.gc_stall(config, time.now).unwrap_or_default(),
            live_bytes: sum(|stats| stats.live_bytes),
            garbage_bytes: sum(|stats| stats.garbage_bytes),
            stores,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls with timestamps that are `ahead` of the monotonic clock. All numbers are seconds.
    fn poll(rounds: &mut Rounds, now: u64, ahead: u64) -> Option<u64> {
        let instant = Instant::from_start(Duration::from_secs(now));
        let target = rounds.poll(&Config::default(), instant, (now + ahead) * 1000);
        target.map(|target| target.physical_ms() / 1000)
    }

    #[test]
    fn rounds_are_periodic_and_pause_after_a_clock_jump() {
        let mut rounds = Rounds::default();
        let year = 365 * 86_400;
        let targets = [59, 60, 119, 120].map(|now| poll(&mut rounds, now, 1000));
        assert_eq!(targets, [None, Some(460), None, Some(520)]);
        let targets = [180, 779, 780].map(|now| poll(&mut rounds, now, year));
        assert_eq!(targets, [None, None, Some(year + 180)]);
    }

    #[test]
    fn disabled_gc_runs_only_on_request() {
        let off = Config { enabled: false, ..Config::default() };
        let late = Instant::from_start(Duration::from_hours(1));
        let mut rounds = Rounds::new(7.into(), 5.into(), Instant::default());
        assert_eq!([(); 2].map(|()| rounds.poll(&off, late, 1 << 40)), [Some(7.into()), None]);
        rounds.request(9.into());
        assert_eq!([(); 2].map(|()| rounds.poll(&off, late, 1 << 40)), [Some(9.into()), None]);
    }
}
