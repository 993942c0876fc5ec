//! Tells the scheduler the load of each region, and splits a region for load when the scheduler asks for it.
//!
//! Only the scheduler knows whether a split would help, because a split relieves nobody until one half moves. But only the
//! store has the keys. So each region heartbeat says whether some key divides the region's load. That key must divide the
//! operations of two periods, which no key does for one hot key, or for ascending keys:
//!
//! ```text
//!                   spread        one key      ascending
//! earlier period    a c | e g     k k k k      a b | c d
//! latest period     b c | f g     k k k k          |     e f g h
//! ```
//!
//! The sample is searched by key, and not by region id. So both halves of a split have their figures at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use codec::boundary;
use engine::{Cf, Engine, KeyRange};
use parking_lot::Mutex;
use proto::metapb::Region;
use proto::region::is_before_end;
use proto::schedulerpb::RegionRates;
use raftstore::{Admin, Command, CommandResult, Header, Router, split_check};
use rpc::SchedulerClient;
use slog::{Logger, info};
use storage::{Access, Replicated, Sample, Sampler};
use tokio::sync::Notify;
use util::clock::{Clock, SystemClock};
use util::reply::Reply;

use crate::config::HotRegions;

/// Minimum number of sampled keys in each period, among which a split key is chosen.
const KEYS_MIN: usize = 16;

type SampledKey = (Vec<u8>, Access);

/// The sample of one period, sorted by key.
#[derive(Default)]
struct Period {
    sample: Sample,
    /// Zero if the store has not run for this long.
    length: Duration,
}

impl Period {
    fn new(mut sample: Sample, length: Duration) -> Self {
        sample.keys.sort_unstable();
        Period { sample, length }
    }

    fn keys_of(&self, region: &Region) -> &[SampledKey] {
        let keys = &self.sample.keys[..];
        let from_start = &keys[count_below(keys, &region.start_key)..];
        &from_start[..from_start.partition_point(|(key, _)| is_before_end(key, &region.end_key))]
    }

    /// Estimates the operations per second of one kind in a region.
    fn rate(&self, region: &Region, access: Access) -> u32 {
        let sampled = self.keys_of(region).iter().filter(|(_, it)| *it == access).count();
        let operations = self.sample.operations * sampled as u64;
        let operations = operations / self.sample.keys.len().max(1) as u64;
        let millis = self.length.as_millis().max(1);
        let rounded = (u128::from(operations) * 1000 + millis / 2) / millis;
        u32::try_from(rounded).unwrap_or(u32::MAX)
    }
}

/// The recent load of a store, which its heartbeats read.
pub(crate) struct Heat {
    config: HotRegions,
    /// The earlier period and the latest.
    periods: Mutex<[Period; 2]>,
    /// The region that the scheduler wants split. It repeats a command that another one has replaced here.
    wanted_split: Mutex<Option<Header>>,
    has_wanted_split: Notify,
    /// The regions that have turned out not to allow their split key, each with its version at that time.
    rejected: Mutex<BTreeMap<u64, u64>>,
}

impl Heat {
    pub(crate) fn new(config: HotRegions) -> Self {
        Heat {
            config,
            periods: Mutex::default(),
            wanted_split: Mutex::default(),
            has_wanted_split: Notify::new(),
            rejected: Mutex::default(),
        }
    }

    fn add_period(&self, period: Period) {
        let mut periods = self.periods.lock();
        periods.rotate_left(1);
        periods[1] = period;
    }

    /// Returns the load of a region, or `None` until the first period has ended.
    pub(crate) fn rates(&self, region: &Region) -> Option<RegionRates> {
        let periods = self.periods.lock();
        let [_, latest] = &*periods;
        if latest.length.is_zero() {
            return None;
        }
        let reads = latest.rate(region, Access::Read);
        let writes = latest.rate(region, Access::Write);
        let threshold = self.config.qps_threshold;
        let may_split = threshold > 0 && u64::from(reads) + u64::from(writes) >= threshold;
        let is_rejected = self.rejected.lock().get(&region.id) == Some(&region.epoch().version);
        let division = division(region, &periods);
        let is_divisible = match division {
            Division::At(middle) if may_split && !is_rejected => {
                boundary_for(region, &periods, middle).is_some()
            }
            Division::At(_) | Division::Unknown | Division::Impossible => false,
        };
        let is_indivisible = matches!(division, Division::Impossible);
        Some(RegionRates { reads, writes, is_divisible, is_indivisible })
    }

    /// Takes the scheduler's command to split a region.
    pub(crate) fn request_split(&self, header: Header) {
        *self.wanted_split.lock() = Some(header);
        self.has_wanted_split.notify_one();
    }
}

/// Fills the [`Heat`] of a store, and executes the splits.
pub(crate) struct HeatWorker {
    sampler: Arc<Sampler>,
    router: Router,
    kv: Arc<dyn Engine>,
    log: Logger,
}

impl HeatWorker {
    pub(crate) fn new(storage: &Replicated, kv: Arc<dyn Engine>, log: Logger) -> Self {
        HeatWorker { sampler: storage.sampler(), router: storage.router().clone(), kv, log }
    }

    /// The future never completes, and may block on the disk.
    pub(crate) async fn run(self, scheduler: &SchedulerClient, heat: &Heat) {
        tokio::join!(self.sample(heat), self.split_on_request(scheduler, heat));
    }

    async fn sample(&self, heat: &Heat) {
        let mut began = SystemClock.now();
        loop {
            tokio::time::sleep(heat.config.period.get()).await;
            let now = SystemClock.now();
            heat.add_period(Period::new(self.sampler.take(), now.since(began)));
            began = now;
        }
    }

    async fn split_on_request(&self, scheduler: &SchedulerClient, heat: &Heat) {
        loop {
            heat.has_wanted_split.notified().await;
            let wanted = heat.wanted_split.lock().take();
            if let Some(header) = wanted {
                self.split(header, scheduler, heat).await;
            }
        }
    }

    /// If the split fails, the scheduler asks again.
    async fn split(&self, header: Header, scheduler: &SchedulerClient, heat: &Heat) {
        let Some(delegate) = self.router.delegate(header.region) else { return };
        let region = &*delegate.region;
        // The scheduler repeats its command, so the region may have been split already.
        if region.epoch() != header.epoch {
            return;
        }
        let Some(key) = split_key(region, &heat.periods.lock()) else { return };
        // Transactional clients cannot decode a raw boundary.
        let is_raw = boundary::user_key(&key).is_none();
        if is_raw && has_transactional_data(region, &*self.kv).unwrap_or(true) {
            heat.rejected.lock().insert(region.id, region.epoch().version);
            return;
        }
        let Ok((new_region, new_peers)) = scheduler.ask_split(region).await else { return };
        info!(self.log, "splitting a hot region"; "region" => region.id);
        let split = Admin::Split { key: key.into(), new_region, new_peers };
        self.router.command(header, Command::Admin(split), Reply::from_fn(|_: CommandResult| ()));
    }
}

fn count_below(keys: &[SampledKey], cut: &[u8]) -> usize {
    keys.partition_point(|(key, _)| key.as_slice() < cut)
}

/// Returns by how many keys the two sides of a cut differ.
fn imbalance(keys: &[SampledKey], cut: &[u8]) -> usize {
    keys.len().abs_diff(2 * count_below(keys, cut))
}

/// What the samples say about the load of a region.
enum Division<'a> {
    /// There are too few operations to tell.
    Unknown,
    /// The load is on one key, or on ascending keys.
    Impossible,
    /// This key divides the load best.
    At(&'a [u8]),
}

fn division<'a>(region: &Region, periods: &'a [Period; 2]) -> Division<'a> {
    let [earlier, latest] = periods.each_ref().map(|period| period.keys_of(region));
    if earlier.len().min(latest.len()) < KEYS_MIN {
        return Division::Unknown;
    }
    match latest.iter().min_by_key(|(key, _)| imbalance(latest, key)) {
        Some((middle, _)) if divides(region, periods, middle) => Division::At(middle),
        Some(_) | None => Division::Impossible,
    }
}

/// Returns whether a cut has at least a tenth of the operations of both periods on each side.
fn divides(region: &Region, periods: &[Period; 2], cut: &[u8]) -> bool {
    let mut samples = periods.iter().map(|period| period.keys_of(region));
    samples.all(|keys| imbalance(keys, cut) <= keys.len() * 4 / 5)
}

/// Returns the key at which a region is split for its load.
fn split_key(region: &Region, periods: &[Period; 2]) -> Option<Vec<u8>> {
    let Division::At(middle) = division(region, periods) else { return None };
    boundary_for(region, periods, middle)
}

/// Returns `middle` if it may be a boundary, or else a fence that such a boundary needs first (see [`split_check`]).
fn boundary_for(region: &Region, periods: &[Period; 2], middle: &[u8]) -> Option<Vec<u8>> {
    let fits = |cut: &[u8]| {
        // A key of the maximum length may be incomplete. It would also be too long for each heartbeat of the region to carry.
        let is_short = cut.len() < Sample::KEY_BYTES_MAX;
        is_short && region.contains_inside(cut) && cut != boundary::at(b"")
    };
    if !fits(middle) {
        return None;
    }
    if boundary::user_key(middle).is_some() {
        return Some(middle.to_vec());
    }
    let fences = split_check::fences(middle, b"").into_iter().filter(|fence| fits(fence));
    let fence = fences.min_by_key(|fence| !divides(region, periods, fence));
    Some(fence.unwrap_or_else(|| middle.to_vec()))
}

fn has_transactional_data(region: &Region, kv: &dyn Engine) -> engine::Result<bool> {
    kv.snapshot()?.has_keys(&Cf::TXN, KeyRange::new(&region.start_key, &region.end_key))
}

#[cfg(test)]
mod tests {
    use engine::{Durability, Layout, MemoryEngine, WriteBatch};
    use proto::RegionId;

    use super::*;

    /// Returns ten seconds with 10,000 operations, of which every fourth reads.
    fn period(key: impl Fn(u8) -> Vec<u8>) -> Period {
        let access = |number| if number % 4 == 0 { Access::Read } else { Access::Write };
        let keys = (0..100).map(|number| (key(number), access(number))).collect();
        Period::new(Sample { operations: 10_000, keys }, Duration::from_secs(10))
    }

    #[test]
    fn each_half_of_a_split_has_its_own_rates() {
        let heat = Heat::new(HotRegions::default());
        let left = Region::new(RegionId::new(1), "", boundary::at(&[20]));
        let right = Region::new(RegionId::new(2), boundary::at(&[20]), "");
        assert_eq!(heat.rates(&left), None, "the load is unknown, and not zero");
        let rates = |reads, writes, is_divisible| {
            Some(RegionRates { reads, writes, is_divisible, is_indivisible: false })
        };

        heat.add_period(period(|number| boundary::at(&[number])));
        assert_eq!(heat.rates(&left), rates(50, 150, false));
        heat.add_period(period(|number| boundary::at(&[number])));
        assert_eq!(heat.rates(&right), rates(200, 600, true));
        heat.add_period(Period::new(Sample::default(), Duration::from_secs(10)));
        assert_eq!(heat.rates(&right), rates(0, 0, false));

        let is_indivisible = [(); 2].map(|()| {
            heat.add_period(period(|_| boundary::at(&[50])));
            heat.rates(&right).unwrap().is_indivisible
        });
        assert_eq!(is_indivisible, [false, true], "one period is too little to know");
    }

    #[test]
    fn split_key_must_divide_the_load() {
        let region = Region::new(RegionId::new(1), "", "");
        let cut = |keys: [fn(u8) -> u8; 2]| {
            split_key(&region, &keys.map(|key| period(|number| boundary::at(&[key(number)]))))
        };
        assert_eq!(cut([|n| n, |n| n]), Some(boundary::at(&[50])));
        assert_eq!(cut([|n| n / 60, |n| n / 60]), Some(boundary::at(&[1])), "two hot keys");
        assert_eq!(cut([|_| 7, |_| 7]), None, "one hot key");
        assert_eq!(cut([|n| n.max(92), |n| n.max(92)]), None, "one hot key among cold ones");
        assert_eq!(cut([|n| n, |n| n + 100]), None, "ascending keys");
    }

    #[test]
    fn a_raw_boundary_needs_fences_and_no_transactional_data() {
        let mut region = Region::new(RegionId::new(1), "", "");
        let periods = [(); 2].map(|()| period(|n| format!("user0000{n:02}").into_bytes()));
        region.start_key = split_key(&region, &periods).unwrap().into();
        region.end_key = split_key(&region, &periods).unwrap().into();
        assert_eq!(region.end_key, boundary::at(b"user0000"));
        assert_eq!(split_key(&region, &periods).unwrap(), b"user000050");

        let kv = MemoryEngine::new(Layout::Kv);
        assert!(!has_transactional_data(&region, &kv).unwrap());
        let mut batch = WriteBatch::new();
        batch.put(Cf::Lock, region.start_key.clone(), "lock");
        kv.write(&batch, Durability::Unsynced).unwrap();
        assert!(has_transactional_data(&region, &kv).unwrap());
    }
}
