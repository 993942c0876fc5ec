//! Ids of stores, regions and peers. They come from one sequence, and no id repeats.
//!
//! The scheduler saves the end of a batch before it issues ids from the batch, as it does for timestamps. The
//! next leader continues at the saved end, and the remaining ids of the batch are not used.
//!
//! If the metadata was restored from an old copy, the saved end may be too low. So the scheduler also skips the ids
//! that stores and regions report.

use proto::PeerId;

/// Number of ids that are reserved at a time.
pub const BATCH: u64 = 1000;

/// Maximum number of ids to skip for an id in a heartbeat. A wrong heartbeat must not use up all ids.
const SKIPPED_MAX: u64 = 1 << 32;

/// Issues ids from the reserved batch.
///
/// **Unique ids:** every id is greater than all earlier ids, and less than the saved end.
#[derive(Debug, Default)]
pub struct Ids {
    next: u64,
    end: u64,
}

impl Ids {
    /// Continues after `saved`, which is the end of the last batch on disk, or 0. The first id is issued after
    /// [`extended`](Ids::extended).
    pub fn after(saved: u64) -> Self {
        let next = saved.max(1); // 0 is not a valid id
        Ids { next, end: next }
    }

    /// Records that an id is in use. Later ids are greater.
    pub fn seen(&mut self, id: u64) {
        if id >= self.next && id - self.next < SKIPPED_MAX {
            self.next = id + 1;
            self.end = self.end.max(self.next);
        }
    }

    /// Returns the next id, or `None` if the batch is used up.
    pub fn take(&mut self) -> Option<u64> {
        if self.next >= self.end {
            return None;
        }
        let id = self.next;
        self.next += 1;
        Some(id)
    }

    /// Returns an id for a new peer.
    pub fn take_peer_id(&mut self) -> Option<PeerId> {
        self.take().map(PeerId::new)
    }

    /// Returns `count` ids, or `None` if the batch has fewer.
    pub fn take_all(&mut self, count: usize) -> Option<Vec<u64>> {
        let left = usize::try_from(self.end - self.next).unwrap_or(usize::MAX);
        if count > left {
            return None;
        }
        let first = self.next;
        self.next += count as u64;
        Some((first..self.next).collect())
    }

    /// Returns the end of the next batch, if fewer than `wanted` ids are left.
    pub fn next_batch(&self, wanted: u64) -> Option<u64> {
        // The next batch is saved when half a batch is left, so that requests seldom wait for the disk.
        let left = self.end - self.next;
        if left >= wanted.max(BATCH / 2) {
            return None;
        }
        Some(self.end + wanted.max(BATCH))
    }

    /// Extends the batch, after its new end was saved.
    pub fn extended(&mut self, end: u64) {
        self.end = self.end.max(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_start_at_one_and_come_only_from_a_saved_batch() {
        let mut ids = Ids::after(0);
        assert_eq!(ids.take(), None);
        let end = ids.next_batch(1).unwrap();
        assert_eq!(end, 1 + BATCH);
        ids.extended(end);
        assert_eq!((ids.take(), ids.take_all(3)), (Some(1), Some(vec![2, 3, 4])));
        assert_eq!(ids.next_batch(1), None);
        assert_eq!(ids.take_all(2000), None);
        assert_eq!(ids.next_batch(2000), Some(end + 2000));
    }

    #[test]
    fn reported_ids_are_skipped_after_metadata_loss() {
        let mut ids = Ids::after(0);
        ids.extended(1 + BATCH);
        ids.seen(7);
        ids.seen(3);
        assert_eq!(ids.take(), Some(8));
        let wanted = ids.next_batch(BATCH).unwrap();
        let in_use = 5 * BATCH;
        ids.seen(in_use);
        ids.extended(wanted);
        assert_eq!(ids.take(), None, "the saved end is too low");
        let end = ids.next_batch(1).unwrap();
        ids.extended(end);
        assert_eq!((ids.take(), end), (Some(in_use + 1), in_use + 1 + BATCH));
        ids.seen(u64::MAX);
        assert_eq!(ids.take(), Some(in_use + 2), "an implausible id is ignored");
    }

    #[test]
    fn a_new_leader_skips_ids_that_its_predecessor_may_have_issued() {
        let mut ids = Ids::after(1 + BATCH);
        assert_eq!(ids.take(), None);
        ids.extended(ids.next_batch(1).unwrap());
        assert_eq!(ids.take(), Some(1 + BATCH));
    }
}
