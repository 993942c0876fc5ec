//! Reads and writes of each region in the last hour.
//!
//! ```text
//!   per-region counters of each store ──every 10 s──► delta since the last response ──► the current slot
//! ```
//!
//! - The leader of a region counts the region's requests. After a leader change, the new leader's store continues
//!   with its own counter, so the counters of all stores are summed.
//! - A region that is new in a response started at zero, as the right half of a split does. This is not certain if the
//!   previous response was truncated; then the region is counted from its next response on.
//! - A store that does not respond adds nothing. Its next response counts as an average since its last one.
//! - The memory is limited: [`SLOTS_MAX`] slots with at most [`RANGES_MAX`] ranges, whose keys are cut at [`KEY_MAX`]
//!   bytes. These are 8 MB at most, and a few kilobytes in a small cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::tinykvext::{RegionLoad, StoreLoadResponse};
use proto::{RegionId, StoreId};
use util::clock::Instant;

use super::load::per_second;
use health::user_key;

/// The length of a slot in milliseconds.
pub(super) const SLOT_MILLIS: u64 = 30_000;

/// Maximum number of slots: one hour.
const SLOTS_MAX: u64 = 120;

/// Maximum number of ranges in a slot. The hottest ones are kept.
const RANGES_MAX: usize = 256;

/// The part of a key that is kept, in bytes.
const KEY_MAX: usize = 64;

/// The per-region load of the last hour.
#[derive(Default)]
pub(super) struct Heat {
    /// In the order of time. A slot is missing if no store responded.
    slots: Vec<Slot>,
    /// The last response of each store.
    last: BTreeMap<StoreId, StoreResponse>,
    version: u64,
}

/// The per-region load of 30 seconds.
pub(super) struct Slot {
    /// When the slot begins, in milliseconds since the Unix epoch.
    pub(super) at: u64,
    /// The number of responses from each store.
    measurements: BTreeMap<StoreId, u32>,
    /// The requests that each store counted for a region, by the ids of both. The rates are sums over all measurements.
    ranges: BTreeMap<(RegionId, StoreId), Range>,
}

/// The requests of a region in a slot.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Range {
    /// A prefix of the start key.
    pub(super) start: Vec<u8>,
    /// A prefix of the end key. It is empty at the end of the key space.
    pub(super) end: Vec<u8>,
    /// Reads per second.
    pub(super) reads: f64,
    /// Writes per second.
    pub(super) writes: f64,
}

/// The response of a store.
struct StoreResponse {
    at: Instant,
    regions: BTreeMap<RegionId, Counters>,
    /// Whether all regions with requests are in the response.
    is_complete: bool,
}

/// The requests of a region since its store started.
#[derive(Clone, Copy, Default)]
struct Counters {
    snapshots: u64,
    computed_writes: u64,
    blind_writes: u64,
}

impl From<&RegionLoad> for Counters {
    fn from(load: &RegionLoad) -> Self {
        let RegionLoad { snapshots, computed_writes, blind_writes, .. } = *load;
        Counters { snapshots, computed_writes, blind_writes }
    }
}

impl Counters {
    /// Returns the delta since an earlier response. A counter that has decreased shows that the store has restarted;
    /// then the delta is the whole counter.
    fn since(self, earlier: Counters) -> Counters {
        let difference = || {
            Some(Counters {
                snapshots: self.snapshots.checked_sub(earlier.snapshots)?,
                computed_writes: self.computed_writes.checked_sub(earlier.computed_writes)?,
                blind_writes: self.blind_writes.checked_sub(earlier.blind_writes)?,
            })
        };
        difference().unwrap_or(self)
    }

    /// Returns the requests that only read, and those that wrote.
    fn reads_and_writes(self) -> [u64; 2] {
        // The snapshot of a write may have been counted in the response before.
        let reads = self.snapshots.saturating_sub(self.computed_writes);
        [reads, self.computed_writes.saturating_add(self.blind_writes)]
    }
}

impl StoreResponse {
    fn new(at: Instant, response: &StoreLoadResponse) -> Self {
        let regions =
            response.regions.iter().map(|load| (load.region_id.into(), load.into())).collect();
        StoreResponse { at, regions, is_complete: response.regions_left_out == 0 }
    }

    /// Returns the regions with new requests in the next response, and their reads and writes per second since this
    /// one.
    fn new_requests<'a>(
        &self,
        now: Instant,
        next: &'a StoreLoadResponse,
    ) -> impl Iterator<Item = (&'a RegionLoad, [f64; 2])> {
        let passed = now.since(self.at);
        next.regions.iter().filter_map(move |load| {
            let unlisted = self.is_complete.then(Counters::default);
            let earlier = self.regions.get(&RegionId::new(load.region_id)).copied().or(unlisted)?;
            let new = Counters::from(load).since(earlier).reads_and_writes();
            (new != [0, 0]).then(|| (load, new.map(|requests| per_second(requests, passed))))
        })
    }
}

impl Range {
    /// Returns all requests per second.
    pub(super) fn requests(&self) -> f64 {
        self.reads + self.writes
    }
}

impl Slot {
    /// Returns the regions with requests.
    pub(super) fn ranges(&self) -> Vec<(RegionId, Range)> {
        let mut regions: Vec<(RegionId, Range)> = Vec::new();
        for ((region, store), range) in &self.ranges {
            // Average over the responses, so that a store that misses some is not undercounted.
            let count = f64::from(self.measurements.get(store).copied().unwrap_or(1));
            let reads = range.reads / count;
            let writes = range.writes / count;
            match regions.last_mut().filter(|(last, _)| last == region) {
                // The leader has changed in the meantime.
                Some((_, known)) => {
                    known.reads += reads;
                    known.writes += writes;
                }
                None => regions.push((*region, Range { reads, writes, ..range.clone() })),
            }
        }
        regions
    }

    /// Adds the response of a store: the regions with new requests, and their reads and writes per second.
    fn add<'a>(&mut self, store: StoreId, new: impl Iterator<Item = (&'a RegionLoad, [f64; 2])>) {
        *self.measurements.entry(store).or_default() += 1;
        for (load, [reads, writes]) in new {
            let range = self.ranges.entry((RegionId::new(load.region_id), store)).or_default();
            // A split makes the range of a region smaller.
            range.start = key_prefix(&load.start_key);
            range.end = key_prefix(&load.end_key);
            range.reads += reads;
            range.writes += writes;
        }
        if self.ranges.len() > RANGES_MAX {
            let mut all: Vec<_> = std::mem::take(&mut self.ranges).into_iter().collect();
            all.sort_by(|(_, a), (_, b)| b.requests().total_cmp(&a.requests()));
            all.truncate(RANGES_MAX);
            self.ranges = all.into_iter().collect();
        }
    }
}

impl Heat {
    /// Adds the responses of all stores of the cluster, and when each of them responded, if it did.
    pub(super) fn add(
        &mut self,
        wall: Duration,
        responses: &BTreeMap<StoreId, Option<(Instant, StoreLoadResponse)>>,
    ) {
        self.last.retain(|store, _| responses.contains_key(store));
        for (store, response) in responses {
            let Some((at, response)) = response else { continue };
            // The first response of a store is only a baseline.
            if let Some(before) = self.last.insert(*store, StoreResponse::new(*at, response)) {
                self.slot(wall).add(*store, before.new_requests(*at, response));
            }
        }
        self.version += 1;
    }

    /// Returns a number that changes with each measurement.
    pub(super) fn version(&self) -> u64 {
        self.version
    }

    /// Returns the slots in the order of time.
    pub(super) fn slots(&self) -> &[Slot] {
        &self.slots
    }

    /// Returns the slot at this time, and removes those that are older than an hour.
    fn slot(&mut self, wall: Duration) -> &mut Slot {
        let now = u64::try_from(wall.as_millis()).unwrap_or(u64::MAX);
        let at = now - now % SLOT_MILLIS;
        // If the clock was set back, there are slots in the future, too.
        let hour = SLOT_MILLIS * SLOTS_MAX;
        self.slots.retain(|slot| slot.at <= at && at - slot.at < hour);
        if self.slots.last().is_none_or(|last| last.at != at) {
            self.slots.push(Slot { at, measurements: BTreeMap::new(), ranges: BTreeMap::new() });
        }
        self.slots.last_mut().expect("a slot was added")
    }
}

/// Returns a prefix of a region boundary, as a user key.
fn key_prefix(key: &[u8]) -> Vec<u8> {
    let mut key = user_key(key);
    key.truncate(KEY_MAX);
    key.shrink_to_fit();
    key
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A region with its range, and the reads and writes since its store started.
    type Counted<'a> = (u64, [&'a str; 2], [u64; 2]);

    fn response(regions: &[Counted<'_>]) -> StoreLoadResponse {
        let load = |&(region_id, [start, end], [reads, writes]): &Counted<'_>| RegionLoad {
            region_id,
            start_key: start.as_bytes().to_vec().into(),
            end_key: end.as_bytes().to_vec().into(),
            // Half of the writes are computed from a snapshot.
            snapshots: reads + writes / 2,
            computed_writes: writes / 2,
            blind_writes: writes - writes / 2,
        };
        let regions = regions.iter().map(load).collect();
        StoreLoadResponse { regions, ..StoreLoadResponse::default() }
    }

    /// Adds the responses of the stores 1, 2 and so on.
    fn add_responses(heat: &mut Heat, second: u64, responses: Vec<Option<StoreLoadResponse>>) {
        let now = Duration::from_secs(second);
        let respond = |response: StoreLoadResponse| (Instant::from_start(now), response);
        let timed = responses.into_iter().map(|response| response.map(respond));
        heat.add(now, &(1..).map(StoreId::new).zip(timed).collect());
    }

    pub(in super::super) fn add(heat: &mut Heat, second: u64, stores: &[Option<&[Counted<'_>]>]) {
        let responses = stores.iter().map(|regions| regions.map(response)).collect();
        add_responses(heat, second, responses);
    }

    /// Returns region, reads and writes per second of each range in the last slot.
    fn last(heat: &Heat) -> Vec<(u64, [f64; 2])> {
        let ranges = heat.slots.last().map_or_default(Slot::ranges);
        ranges
            .into_iter()
            .map(|(region, range)| (region.get(), [range.reads, range.writes]))
            .collect()
    }

    const ALL: [&str; 2] = ["", ""];

    #[test]
    fn a_slot_has_the_mean_of_its_measurements() {
        let mut heat = Heat::default();
        add(&mut heat, 30, &[Some(&[(2, ALL, [500, 500])])]);
        assert!(heat.slots.is_empty(), "the first response is only a baseline");
        add(&mut heat, 40, &[Some(&[(2, ALL, [600, 520])])]);
        assert_eq!(last(&heat), [(2, [10.0, 2.0])]);
        add(&mut heat, 50, &[Some(&[(2, ALL, [600, 520])])]);
        assert_eq!(last(&heat), [(2, [5.0, 1.0])]);
        add(&mut heat, 60, &[Some(&[(2, ALL, [600, 520])])]);
        assert_eq!((heat.slots.len(), last(&heat)), (2, vec![]));
    }

    #[test]
    fn both_halves_of_a_split_are_counted() {
        let mut heat = Heat::default();
        add(&mut heat, 30, &[Some(&[(2, ALL, [0, 700])])]);
        add(&mut heat, 40, &[Some(&[(2, ["", "m"], [0, 800]), (7, ["m", ""], [0, 50])])]);
        assert_eq!(last(&heat), [(2, [0.0, 10.0]), (7, [0.0, 5.0])]);
        let ranges = heat.slots[0].ranges();
        assert_eq!((&*ranges[0].1.end, &*ranges[1].1.start), (&b"m"[..], &b"m"[..]));
    }

    #[test]
    fn region_after_truncated_response_starts_a_baseline() {
        let mut heat = Heat::default();
        let left_out = StoreLoadResponse { regions_left_out: 1, ..response(&[(2, ALL, [10, 0])]) };
        add_responses(&mut heat, 30, vec![Some(left_out)]);
        add(&mut heat, 40, &[Some(&[(2, ["", "m"], [20, 0]), (7, ["m", ""], [9000, 0])])]);
        assert_eq!(last(&heat), [(2, [1.0, 0.0])]);
        add(&mut heat, 50, &[Some(&[(2, ["", "m"], [20, 0]), (7, ["m", ""], [9100, 0])])]);
        assert_eq!(last(&heat), [(2, [0.5, 0.0]), (7, [5.0, 0.0])]);
    }

    #[test]
    fn a_store_that_restarts_begins_at_zero() {
        let mut heat = Heat::default();
        add(&mut heat, 30, &[Some(&[(2, ALL, [1000, 1000])])]);
        add(&mut heat, 40, &[Some(&[(2, ALL, [50, 20])])]);
        assert_eq!(last(&heat), [(2, [5.0, 2.0])]);
    }

    #[test]
    fn counters_of_old_and_new_leader_are_summed() {
        let mut heat = Heat::default();
        add(&mut heat, 30, &[Some(&[(2, ALL, [0, 1000])]), Some(&[])]);
        add(&mut heat, 40, &[Some(&[(2, ALL, [0, 1040])]), Some(&[(2, ALL, [0, 60])])]);
        assert_eq!(last(&heat), [(2, [0.0, 10.0])]);
        add(&mut heat, 50, &[Some(&[(2, ALL, [0, 1040])]), Some(&[(2, ALL, [0, 160])])]);
        assert_eq!(last(&heat), [(2, [0.0, 10.0])]);
    }

    #[test]
    fn unresponsive_store_is_averaged_when_it_returns() {
        let mut heat = Heat::default();
        add(&mut heat, 30, &[Some(&[(2, ALL, [0, 0])])]);
        for second in [40, 50, 60, 70, 80] {
            add(&mut heat, second, &[None]);
        }
        assert!(heat.slots.is_empty(), "there is a gap");
        add(&mut heat, 90, &[Some(&[(2, ALL, [600, 0])])]);
        assert_eq!(last(&heat), [(2, [10.0, 0.0])], "the mean of the time without responses");
        add(&mut heat, 100, &[]);
        assert!(heat.last.is_empty(), "a removed store is forgotten");
    }

    #[test]
    fn the_memory_is_limited() {
        let mut heat = Heat::default();
        let key = |number: usize| format!("{number:04}{}", "k".repeat(8000));
        for round in 0..200 {
            let keys: Vec<[String; 2]> =
                (0..RANGES_MAX + 10).map(|number| [key(number), key(number + 1)]).collect();
            let regions: Vec<Counted<'_>> = (1..)
                .zip(&keys)
                .map(|(id, [start, end])| (id, [&**start, &**end], [round * id, 0]))
                .collect();
            add(&mut heat, 30 * round, &[Some(&regions)]);
        }
        let hour = usize::try_from(SLOTS_MAX).unwrap_or_default();
        assert_eq!(heat.slots.len(), hour);
        for slot in &heat.slots {
            assert_eq!(slot.ranges.len(), RANGES_MAX);
            assert!(
                !slot.ranges.contains_key(&(RegionId::new(10), StoreId::new(1))),
                "the coldest regions are missing"
            );
            let keys = slot.ranges.values().flat_map(|range| [&range.start, &range.end]);
            assert!(keys.map(Vec::capacity).max() <= Some(KEY_MAX));
        }
        // A clock that was set back leaves no slots in the future.
        add(&mut heat, 30 * 150, &[Some(&[])]);
        assert_eq!(heat.slots.last().map(|slot| slot.at), Some(SLOT_MILLIS * 150));
    }
}
