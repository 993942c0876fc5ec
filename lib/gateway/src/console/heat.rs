//! Reads and writes of each region in the last hour.
//!
//! ```text
//!   calls of the regions since each store started ──every 10 s──► what is new since the last response ──► the present slot
//! ```
//!
//! - The leader of a region counts the region's calls. When the leader changes, the next store goes on with its own count,
//!   so the calls of all stores are added up.
//! - A region that is new in a response began at zero, as the right part of a split does. This is not certain if the response
//!   before left regions out; then the region counts from its next response on.
//! - A store that does not answer adds nothing. Its next response counts as an average since its last one.
//! - The memory is limited: [`SLOTS_MAX`] slots with at most [`RANGES_MAX`] ranges, whose keys are cut at [`KEY_MAX`] bytes.
//!   These are 8 MB at most, and a few kilobytes in a small cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::tinykvext::{RegionLoad, StoreLoadResponse};
use util::clock::Instant;

use super::observer::user_key;

/// The length of a slot in milliseconds.
pub(super) const SLOT_MILLIS: u64 = 30_000;

/// Maximum number of slots: those of an hour.
const SLOTS_MAX: u64 = 120;

/// Maximum number of ranges in a slot. The hottest ones are kept.
const RANGES_MAX: usize = 256;

/// The part of a key that is kept, in bytes.
const KEY_MAX: usize = 64;

/// The heat of the last hour.
#[derive(Default)]
pub(super) struct Heat {
    /// In the order of time. A slot is missing if no store answered.
    slots: Vec<Slot>,
    /// The last response of each store.
    last: BTreeMap<u64, StoreResponse>,
    version: u64,
}

/// The heat of half a minute.
pub(super) struct Slot {
    /// When the slot begins, in milliseconds since the beginning of 1970.
    pub(super) at: u64,
    /// How often each store answered.
    measurements: BTreeMap<u64, u32>,
    /// The calls that each store counted for a region, by the ids of both. The rates are sums over all measurements.
    ranges: BTreeMap<(u64, u64), Range>,
}

/// The calls of a region in a slot.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Range {
    /// The beginning of the first key.
    pub(super) start: Vec<u8>,
    /// The beginning of the key after the last one. It is empty at the end of the key space.
    pub(super) end: Vec<u8>,
    /// Reads per second.
    pub(super) reads: f64,
    /// Writes per second.
    pub(super) writes: f64,
}

/// The response of a store.
struct StoreResponse {
    at: Instant,
    regions: BTreeMap<u64, Calls>,
    /// Whether all regions with calls are in the response.
    is_complete: bool,
}

/// The calls of a region since its store started.
#[derive(Clone, Copy, Default)]
struct Calls {
    snapshots: u64,
    computed_writes: u64,
    blind_writes: u64,
}

impl From<&RegionLoad> for Calls {
    fn from(load: &RegionLoad) -> Self {
        let RegionLoad { snapshots, computed_writes, blind_writes, .. } = *load;
        Calls { snapshots, computed_writes, blind_writes }
    }
}

impl Calls {
    /// Returns what is new since an earlier answer. A count that has decreased shows that the store has restarted; then
    /// everything is new.
    fn since(self, earlier: Calls) -> Calls {
        let difference = || {
            Some(Calls {
                snapshots: self.snapshots.checked_sub(earlier.snapshots)?,
                computed_writes: self.computed_writes.checked_sub(earlier.computed_writes)?,
                blind_writes: self.blind_writes.checked_sub(earlier.blind_writes)?,
            })
        };
        difference().unwrap_or(self)
    }

    /// Returns the calls that only read, and those that wrote.
    fn reads_and_writes(self) -> [u64; 2] {
        // The snapshot of a write may have been counted in the response before.
        let reads = self.snapshots.saturating_sub(self.computed_writes);
        [reads, self.computed_writes.saturating_add(self.blind_writes)]
    }
}

impl StoreResponse {
    fn new(at: Instant, response: &StoreLoadResponse) -> Self {
        let regions = response.regions.iter().map(|load| (load.region_id, load.into())).collect();
        StoreResponse { at, regions, is_complete: response.regions_left_out == 0 }
    }

    /// Returns the regions with new calls in the next response, and their reads and writes per second since this one.
    fn new_calls<'a>(
        &self,
        now: Instant,
        next: &'a StoreLoadResponse,
    ) -> impl Iterator<Item = (&'a RegionLoad, [f64; 2])> {
        let passed = now.since(self.at);
        next.regions.iter().filter_map(move |load| {
            let unlisted = self.is_complete.then(Calls::default);
            let earlier = self.regions.get(&load.region_id).copied().or(unlisted)?;
            let new = Calls::from(load).since(earlier).reads_and_writes();
            (new != [0, 0]).then(|| (load, new.map(|calls| per_second(calls, passed))))
        })
    }
}

impl Range {
    /// Returns all calls per second.
    pub(super) fn calls(&self) -> f64 {
        self.reads + self.writes
    }
}

impl Slot {
    /// Returns the regions with calls.
    pub(super) fn ranges(&self) -> Vec<(u64, Range)> {
        let mut regions: Vec<(u64, Range)> = Vec::new();
        for ((region, store), range) in &self.ranges {
            // A store that is too busy to answer each time has no fewer calls.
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

    /// Adds the response of a store: the regions with new calls, and their reads and writes per second.
    fn add<'a>(&mut self, store: u64, new: impl Iterator<Item = (&'a RegionLoad, [f64; 2])>) {
        *self.measurements.entry(store).or_default() += 1;
        for (load, [reads, writes]) in new {
            let range = self.ranges.entry((load.region_id, store)).or_default();
            // A split makes the range of a region smaller.
            range.start = beginning(&load.start_key);
            range.end = beginning(&load.end_key);
            range.reads += reads;
            range.writes += writes;
        }
        if self.ranges.len() > RANGES_MAX {
            let mut all: Vec<_> = std::mem::take(&mut self.ranges).into_iter().collect();
            all.sort_by(|(_, a), (_, b)| b.calls().total_cmp(&a.calls()));
            all.truncate(RANGES_MAX);
            self.ranges = all.into_iter().collect();
        }
    }
}

impl Heat {
    /// Adds the responses of all stores of the cluster, and when each of them answered, if it did.
    pub(super) fn add(
        &mut self,
        wall: Duration,
        responses: &BTreeMap<u64, Option<(Instant, StoreLoadResponse)>>,
    ) {
        self.last.retain(|store, _| responses.contains_key(store));
        for (store, answer) in responses {
            let Some((at, response)) = answer else { continue };
            // The first response of a store says nothing about the time in which it had these calls.
            if let Some(before) = self.last.insert(*store, StoreResponse::new(*at, response)) {
                self.slot(wall).add(*store, before.new_calls(*at, response));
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

#[expect(clippy::cast_precision_loss, reason = "nobody makes 2^53 calls in a period")]
fn per_second(calls: u64, passed: Duration) -> f64 {
    calls as f64 / passed.as_secs_f64().max(1.0)
}

/// Returns the beginning of a boundary of a region, as the user's key.
fn beginning(key: &[u8]) -> Vec<u8> {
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
        let answers = responses.into_iter().map(|response| response.map(respond));
        heat.add(now, &(1..).zip(answers).collect());
    }

    pub(in super::super) fn add(heat: &mut Heat, second: u64, stores: &[Option<&[Counted<'_>]>]) {
        let responses = stores.iter().map(|regions| regions.map(response)).collect();
        add_responses(heat, second, responses);
    }

    /// Returns region, reads and writes per second of each range in the last slot.
    fn last(heat: &Heat) -> Vec<(u64, [f64; 2])> {
        let ranges = heat.slots.last().map(Slot::ranges).unwrap_or_default();
        ranges.into_iter().map(|(region, range)| (region, [range.reads, range.writes])).collect()
    }

    const ALL: [&str; 2] = ["", ""];

    #[test]
    fn a_slot_has_the_mean_of_its_measurements() {
        let mut heat = Heat::default();
        add(&mut heat, 30, &[Some(&[(2, ALL, [500, 500])])]);
        assert!(heat.slots.is_empty(), "nobody knows in which time the store had these calls");
        add(&mut heat, 40, &[Some(&[(2, ALL, [600, 520])])]);
        assert_eq!(last(&heat), [(2, [10.0, 2.0])]);
        add(&mut heat, 50, &[Some(&[(2, ALL, [600, 520])])]);
        assert_eq!(last(&heat), [(2, [5.0, 1.0])]);
        add(&mut heat, 60, &[Some(&[(2, ALL, [600, 520])])]);
        assert_eq!((heat.slots.len(), last(&heat)), (2, vec![]));
    }

    #[test]
    fn both_parts_of_a_split_go_on() {
        let mut heat = Heat::default();
        add(&mut heat, 30, &[Some(&[(2, ALL, [0, 700])])]);
        add(&mut heat, 40, &[Some(&[(2, ["", "m"], [0, 800]), (7, ["m", ""], [0, 50])])]);
        assert_eq!(last(&heat), [(2, [0.0, 10.0]), (7, [0.0, 5.0])]);
        let ranges = heat.slots[0].ranges();
        assert_eq!((&*ranges[0].1.end, &*ranges[1].1.start), (&b"m"[..], &b"m"[..]));
    }

    #[test]
    fn a_region_may_have_had_calls_before_it_is_listed() {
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
    fn a_new_leader_goes_on_with_its_own_count() {
        let mut heat = Heat::default();
        add(&mut heat, 30, &[Some(&[(2, ALL, [0, 1000])]), Some(&[])]);
        add(&mut heat, 40, &[Some(&[(2, ALL, [0, 1040])]), Some(&[(2, ALL, [0, 60])])]);
        assert_eq!(last(&heat), [(2, [0.0, 10.0])]);
        add(&mut heat, 50, &[Some(&[(2, ALL, [0, 1040])]), Some(&[(2, ALL, [0, 160])])]);
        assert_eq!(last(&heat), [(2, [0.0, 10.0])]);
    }

    #[test]
    fn a_silent_store_counts_when_it_is_back() {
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
            assert!(!slot.ranges.contains_key(&(10, 1)), "the coldest regions are missing");
            let keys = slot.ranges.values().flat_map(|range| [&range.start, &range.end]);
            assert!(keys.map(Vec::capacity).max() <= Some(KEY_MAX));
        }
        // A clock that was set back leaves no slots in the future.
        add(&mut heat, 30 * 150, &[Some(&[])]);
        assert_eq!(heat.slots.last().map(|slot| slot.at), Some(SLOT_MILLIS * 150));
    }
}
