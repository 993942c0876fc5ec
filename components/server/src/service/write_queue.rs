//! Rejects new data that would have to wait for seconds.
//!
//! A fixed limit on requests cannot do that, because what one store finishes in 50 ms takes another ten seconds. If clients
//! time out there, the store works for requests that nobody waits for, and then for the status checks and the retries. So the
//! limit follows the speed of the store: by Little's law, a write waits for about a second if the queue is as long as the
//! number of writes that the store finishes in a second.
//!
//! A full queue still admits the writes of a region that has less than an equal share of it. Otherwise one region that is
//! stuck would fill the queue, and stop the others.
//!
//! A large write takes several places in the queue, because it costs as much as several small ones.
//!
//! Commits, rollbacks and deletes are not limited, because they finish work that has begun, or make room.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use parking_lot::Mutex;
use proto::RegionId;
use util::clock::Instant;

/// The queue may always be this long. Otherwise an idle store would reject a burst.
const LENGTH_MIN: u64 = 256;

/// A write takes one more place for each so many bytes.
const BYTES_PER_PLACE: u64 = 32 << 10;

const SECOND: Duration = Duration::from_secs(1);

/// The writes of new data that are in progress.
#[derive(Default)]
pub(super) struct WriteQueue(Mutex<Counts>);

/// All of these count places.
#[derive(Default)]
struct Counts {
    in_progress: u64,
    in_regions: BTreeMap<RegionId, u64>,
    second_began: Instant,
    finished_this_second: u64,
    finished_last_second: u64,
}

/// The places of a write in the queue. Dropping it ends the write.
pub(super) struct Admitted<'a> {
    queue: &'a WriteQueue,
    region: RegionId,
    places: u64,
}

impl WriteQueue {
    /// Returns `None` if the queue is full.
    pub(super) fn admit(
        &self,
        region: RegionId,
        bytes: usize,
        now: Instant,
    ) -> Option<Admitted<'_>> {
        let counts = &mut *self.0.lock();
        let elapsed = now.since(counts.second_began);
        if elapsed >= SECOND {
            // After a pause, the writes have finished over several seconds.
            let finished = std::mem::take(&mut counts.finished_this_second);
            counts.finished_last_second = finished / elapsed.as_secs();
            counts.second_began = now;
        }
        let per_second = counts.finished_last_second.max(counts.finished_this_second);
        let length_max = LENGTH_MIN.max(per_second);
        let in_region = counts.in_regions.get(&region).copied().unwrap_or(0);
        let share = length_max.div_ceil(counts.in_regions.len().max(1) as u64);
        if counts.in_progress >= length_max && in_region >= share {
            return None;
        }
        let places = 1 + bytes as u64 / BYTES_PER_PLACE;
        *counts.in_regions.entry(region).or_default() += places;
        counts.in_progress += places;
        Some(Admitted { queue: self, region, places })
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut counts = self.queue.0.lock();
        counts.in_progress -= self.places;
        counts.finished_this_second += self.places;
        if let Entry::Occupied(mut in_region) = counts.in_regions.entry(self.region) {
            *in_region.get_mut() -= self.places;
            if *in_region.get() == 0 {
                in_region.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGION: RegionId = RegionId::new(1);

    fn burst(queue: &WriteQueue, region: RegionId, now: Instant) -> Vec<Admitted<'_>> {
        std::iter::from_fn(|| queue.admit(region, 100, now)).collect()
    }

    #[test]
    fn the_queue_is_as_long_as_the_store_can_finish_in_a_second() {
        let queue = WriteQueue::default();
        let mut now = Instant::default();
        assert_eq!(burst(&queue, REGION, now).len(), 256, "an idle store");

        now = now + SECOND;
        (0..5000).for_each(|_| drop(queue.admit(REGION, 100, now).unwrap()));
        now = now + SECOND;
        assert_eq!(burst(&queue, REGION, now).len(), 5000, "a fast store");
        let later = now + 10 * SECOND;
        assert_eq!(burst(&queue, REGION, later).len(), 500, "these have taken ten seconds");
    }

    #[test]
    fn fewer_large_writes_fill_the_queue() {
        let queue = WriteQueue::default();
        let large = std::iter::from_fn(|| queue.admit(REGION, 1 << 20, Instant::default()));
        let admitted: Vec<_> = large.collect();
        assert_eq!(admitted.len(), 8);
    }

    #[test]
    fn a_stuck_region_does_not_stop_the_others() {
        let queue = WriteQueue::default();
        let stuck = burst(&queue, REGION, Instant::default());
        assert_eq!(burst(&queue, RegionId::new(2), Instant::default()).len(), 128);
        drop(stuck);
        assert!(queue.0.lock().in_regions.is_empty());
    }

    #[test]
    fn hundreds_of_busy_regions_share_the_queue() {
        let queue = WriteQueue::default();
        let regions = (1..=300).map(RegionId::new).cycle().take(10_000);
        let admitted: Vec<_> =
            regions.filter_map(|region| queue.admit(region, 100, Instant::default())).collect();
        assert_eq!(admitted.len(), 300);
    }
}
