//! Decides whether a cursor steps or seeks.
//!
//! A seek takes as long as several steps, but the number of records of a key is not known in
//! advance. Keys of a table are similar: if one has many records, the next one probably has many as
//! well. So after a key that needed a seek, the cursor seeks immediately for the next keys. Then it
//! tries steps again, to detect whether the number of records per key has changed.

/// The number of records that are stepped over before a seek. In measurements on files, a seek took
/// as long as five to six steps.
pub(super) const STEPS_BEFORE_SEEK: usize = 6;

/// The number of keys with an immediate seek, after a key that needed one.
const KEYS_SOUGHT: u32 = 31;

/// The average number of records per key at which the values count as far apart. Then a point read
/// is as fast as stepping over this many values.
const FAR_APART: u64 = 4;

/// Statistics of the last keys of a scan, and its state within the current key.
#[derive(Default)]
pub(super) struct Pace {
    /// Whether the scan tries steps in this key, and how many are left.
    is_stepping: bool,
    steps_left: usize,
    /// The number of keys that still get an immediate seek.
    sought: u32,
    /// The number of records that were read. A seek counts as the steps that it replaces.
    records: u64,
    /// The number of keys.
    keys: u64,
}

impl Pace {
    /// Starts the next key.
    pub(super) fn begin_key(&mut self) {
        self.keys += 1;
        self.is_stepping = self.sought == 0;
        self.steps_left = if self.is_stepping { STEPS_BEFORE_SEEK } else { 0 };
        self.sought = self.sought.saturating_sub(1);
    }

    /// Returns whether the cursor may step over one more record instead of seeking.
    pub(super) fn may_step(&mut self) -> bool {
        if self.steps_left == 0 {
            return false;
        }
        self.steps_left -= 1;
        self.must_step();
        true
    }

    /// Counts a step.
    pub(super) fn must_step(&mut self) {
        self.records += 1;
    }

    /// Counts a seek.
    pub(super) fn seek(&mut self) {
        self.records += STEPS_BEFORE_SEEK as u64;
        if self.is_stepping {
            self.sought = KEYS_SOUGHT;
        }
    }

    /// Returns the number of records that were passed since the last [`take`](Self::take).
    pub(super) fn steps(&self) -> u64 {
        self.records
    }

    /// Returns the work since the last call in records, and whether the keys had many records.
    pub(super) fn take(&mut self) -> (u64, bool) {
        let records = std::mem::take(&mut self.records);
        let keys = std::mem::take(&mut self.keys);
        (records + keys, records > keys.saturating_mul(FAR_APART))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a key with this number of records. Returns whether it needed a seek.
    fn pass(pace: &mut Pace, records: usize) -> bool {
        pace.begin_key();
        for _ in 0..records {
            if !pace.may_step() {
                pace.seek();
                return true;
            }
        }
        false
    }

    #[test]
    fn seeks_over_many_versions_and_steps_over_few() {
        let mut pace = Pace::default();
        assert!((0..100).all(|_| !pass(&mut pace, STEPS_BEFORE_SEEK)), "few versions need no seek");
        assert_eq!(pace.take(), (100 * 7, true));
        assert!((0..100).all(|_| !pass(&mut pace, 1)));
        assert_eq!(pace.take(), (200, false), "one version each is not far apart");
        assert!(
            (0..100).all(|_| pass(&mut pace, STEPS_BEFORE_SEEK + 1)),
            "many versions need a seek"
        );
        let tried = 100_u64.div_ceil(u64::from(KEYS_SOUGHT) + 1) * STEPS_BEFORE_SEEK as u64;
        assert_eq!(pace.take(), (100 * 7 + tried, true), "most keys must get an immediate seek");
        let sought = (0..100).filter(|_| pass(&mut pace, 1)).count();
        assert!(sought <= KEYS_SOUGHT as usize, "the scan must return to stepping: {sought}");
    }
}
