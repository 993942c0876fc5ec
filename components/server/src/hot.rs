//! Reports the hot regions of a store to the scheduler, and splits a region that has most of the store's requests.
//!
//! A split helps only because the scheduler can then give a part to another store. A store whose requests are already
//! spread over several regions splits none: more regions would only make the batches smaller.
//!
//! The split key must divide the requests of two periods. No key does so for one hot key, or for ascending keys:
//!
//! ```text
//!                 spread        one key      ascending
//! last period     a c | e g     k k k k      a b | c d
//! this period     b c | f g     k k k k          |     e f g h
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use codec::boundary;
use engine::{Cf, Engine, KeyRange};
use proto::RegionId;
use proto::metapb::Region;
use proto::schedulerpb::HotRegion;
use raftstore::{Admin, Command, CommandResult, Header, ReadDelegate, Router, split_check};
use rpc::SchedulerClient;
use slog::{Logger, info};
use storage::{Replicated, Sample, Sampler};
use util::clock::{Clock, SystemClock};
use util::reply::Reply;

use crate::cluster::Description;
use crate::config::{Config, HotRegions};

/// Minimum number of sampled keys of a hot region. This also limits the number of hot regions in a heartbeat.
const KEYS_MIN: usize = 16;

/// Maximum length of a split key, because each heartbeat of the region carries its boundaries.
const BOUNDARY_BYTES_MAX: usize = 1024;

/// Monitors the request rate of a store.
pub(crate) struct Watcher {
    config: HotRegions,
    sampler: Arc<Sampler>,
    router: Router,
    kv: Arc<dyn Engine>,
    log: Logger,
}

impl Watcher {
    pub(crate) fn new(
        config: &Config,
        storage: &Replicated,
        kv: Arc<dyn Engine>,
        log: Logger,
    ) -> Self {
        let sampler = storage.sampler();
        let router = storage.router().clone();
        Watcher { config: config.hot_regions.clone(), sampler, router, kv, log }
    }

    /// Evaluates the sample of each period. The future never completes, and may block on the disk.
    pub(crate) async fn run(self, scheduler: &SchedulerClient, description: &Description) {
        let mut last = Sample::default();
        let mut began = SystemClock.now();
        loop {
            tokio::time::sleep(self.config.period.get()).await;
            let sample = self.sampler.take();
            let now = SystemClock.now();
            let millis = u64::try_from(now.since(began).as_millis()).unwrap_or(u64::MAX);
            let calls = sample.calls * 1000 / millis.max(1);
            let hot = hot_regions(&sample, calls, self.config.qps_threshold);
            description.set_heat(calls, hot.clone());
            // Both halves of a split are below this share.
            let threshold = self.config.qps_threshold.max(calls / 3 * 2);
            if let Some(hottest) = hot.iter().find(|region| region.calls >= threshold)
                && let Some(delegate) = self.router.delegate(RegionId::new(hottest.region_id))
                && delegate.leader == Some(delegate.peer)
                && let Some(key) = split_key(&delegate.region, [&last, &sample], &*self.kv)
            {
                self.split(&delegate, key, scheduler).await;
            }
            last = sample;
            began = now;
        }
    }

    /// If the split fails, the next period tries again.
    async fn split(&self, delegate: &ReadDelegate, key: Vec<u8>, scheduler: &SchedulerClient) {
        let Ok((id, new_peers)) = scheduler.ask_split(&delegate.region).await else {
            return;
        };
        info!(self.log, "splitting a hot region"; "region" => delegate.region.id);
        let region = delegate.region.region_id();
        let epoch = delegate.region.epoch();
        let header = Header { region, peer: Some(delegate.peer), epoch, term: 0 };
        let split = Admin::Split { key: key.into(), new_region: id, new_peers };
        self.router.command(header, Command::Admin(split), Reply::from_fn(|_: CommandResult| ()));
    }
}

/// Returns the regions with at least a quarter of the split threshold. The scheduler merges only other regions, so a
/// merge never leads to a split.
fn hot_regions(sample: &Sample, calls: u64, split_calls: u64) -> Vec<HotRegion> {
    let mut counts: BTreeMap<RegionId, usize> = BTreeMap::new();
    for (region, _) in &sample.keys {
        *counts.entry(*region).or_default() += 1;
    }
    counts.retain(|_, count| *count >= KEYS_MIN);
    let regions = counts.into_iter().map(|(region_id, count)| HotRegion {
        region_id: region_id.get(),
        calls: calls * count as u64 / sample.keys.len() as u64,
    });
    regions.filter(|region| split_calls > 0 && region.calls >= split_calls / 4).collect()
}

/// Returns a boundary with at least a quarter of the requests of both periods on each side, or else a fence for such a
/// boundary (see [`split_check`]).
fn split_key(region: &Region, periods: [&Sample; 2], kv: &dyn Engine) -> Option<Vec<u8>> {
    let periods = periods.map(|sample| {
        let keys = sample.keys.iter().map(|(_, key)| key.as_slice());
        let mut keys: Vec<&[u8]> = keys.filter(|key| region.contains(key)).collect();
        keys.sort_unstable();
        keys
    });
    let imbalance = |keys: &[&[u8]], cut: &[u8]| {
        keys.len().abs_diff(2 * keys.partition_point(|key| *key < cut))
    };
    let divides = |cut: &[u8]| {
        periods.iter().all(|keys| keys.len() >= KEYS_MIN && imbalance(keys, cut) <= keys.len() / 2)
    };
    let fits = |cut: &[u8]| {
        region.contains_inside(cut) && cut.len() <= BOUNDARY_BYTES_MAX && cut != boundary::at(b"")
    };
    let middle = periods[1].iter().copied().min_by_key(|key| imbalance(&periods[1], key))?;
    if !divides(middle) || !fits(middle) {
        return None;
    }
    if boundary::user_key(middle).is_some() {
        return Some(middle.to_vec());
    }
    let fences = split_check::fences(middle, b"").into_iter().filter(|fence| fits(fence));
    if let Some(fence) = fences.min_by_key(|fence| !divides(fence)) {
        return Some(fence);
    }
    let snapshot = kv.snapshot().ok()?;
    let range = KeyRange::new(&region.start_key, &region.end_key);
    for cf in Cf::TXN {
        if snapshot.cursor(cf, range).ok()?.seek_to_first().ok()? {
            return None;
        }
    }
    Some(middle.to_vec())
}

#[cfg(test)]
mod tests {
    use engine::{Durability, Layout, Memory, WriteBatch};

    use super::*;

    fn sample(key: impl Fn(u8) -> Vec<u8>) -> Sample {
        Sample {
            calls: 100,
            keys: (0..100).map(|number| (RegionId::new(1), key(number))).collect(),
        }
    }

    #[test]
    fn split_key_must_divide_the_load() {
        let region = Region::new(RegionId::new(1), "", "");
        let kv = Memory::new(Layout::Kv);
        let cut = |keys: [fn(u8) -> u8; 2]| {
            let [last, this] = keys.map(|key| sample(|number| boundary::at(&[key(number)])));
            split_key(&region, [&last, &this], &kv)
        };
        assert_eq!(cut([|n| n, |n| n]), Some(boundary::at(&[50])));
        assert_eq!(cut([|n| n / 60, |n| n / 60]), Some(boundary::at(&[1])), "two hot keys");
        assert_eq!(cut([|_| 7, |_| 7]), None, "one hot key");
        assert_eq!(cut([|n| n.max(80), |n| n.max(80)]), None, "one hot key among cold ones");
        assert_eq!(cut([|n| n, |n| n + 100]), None, "ascending keys");
    }

    #[test]
    fn a_raw_boundary_needs_fences_and_no_transactional_data() {
        let mut region = Region::new(RegionId::new(1), "", "");
        let kv = Memory::new(Layout::Kv);
        let keys = sample(|number| format!("user0000{number:02}").into_bytes());
        let cut = |region: &Region| split_key(region, [&keys, &keys], &kv);
        region.start_key = cut(&region).unwrap().into();
        region.end_key = cut(&region).unwrap().into();
        assert_eq!(region.end_key, boundary::at(b"user0000"));
        assert_eq!(cut(&region).unwrap(), b"user000050");
        let mut batch = WriteBatch::new();
        batch.put(Cf::Lock, region.start_key.clone(), "lock");
        kv.write(&batch, Durability::Unsynced).unwrap();
        assert_eq!(cut(&region), None);
    }
}
