//! A random sample of the operations of a store, which shows where in the key space its load is.
//!
//! Each snapshot counts as a read, and each written key as a write. Most operations cost one atomic addition, and regions
//! without requests cost nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use util::Rng;

/// One operation in this many may get into the sample. It is a prime, because clients repeat short series of requests.
const STRIDE: usize = 13;

/// Maximum number of keys in a sample. Further keys replace random ones. With much fewer keys, the scheduler would take the
/// random errors for an imbalance, and a large cluster would never come to rest.
const KEYS_MAX: usize = 8192;

/// What an operation does with its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// It takes a snapshot, and begins to read at the key.
    Read,
    /// It writes the key.
    Write,
}

/// The operations of a period.
#[derive(Debug, Default)]
pub struct Sample {
    /// The approximate number of all operations.
    pub operations: u64,
    /// The keys of some operations, encoded like region boundaries.
    pub keys: Vec<(Vec<u8>, Access)>,
}

impl Sample {
    /// Longer keys are cut to this length, which bounds the memory of a sample.
    pub const KEY_BYTES_MAX: usize = 1024;
}

/// Collects a [`Sample`].
pub struct Sampler {
    operations: AtomicUsize,
    sample: Mutex<(Sample, Rng)>,
}

impl Default for Sampler {
    fn default() -> Self {
        let sample = Mutex::new((Sample::default(), Rng::new(0)));
        Sampler { operations: AtomicUsize::new(0), sample }
    }
}

impl Sampler {
    /// Returns the sample, and begins the next one.
    pub fn take(&self) -> Sample {
        std::mem::take(&mut self.sample.lock().0)
    }

    /// Counts a read, and returns a probe if its key is wanted. The key is not known yet when the snapshot is taken.
    pub(crate) fn count_read(self: &Arc<Self>) -> Option<Probe> {
        let is_wanted = self.operations.fetch_add(1, Ordering::Relaxed).is_multiple_of(STRIDE);
        is_wanted.then(|| Probe { sampler: Arc::clone(self), is_used: AtomicBool::new(false) })
    }

    /// Counts the keys of a write.
    pub(crate) fn count_writes<'a>(&self, keys: impl Iterator<Item = &'a [u8]> + Clone) {
        let earlier = self.operations.fetch_add(keys.clone().count(), Ordering::Relaxed);
        let first_wanted = (STRIDE - earlier % STRIDE) % STRIDE;
        for key in keys.skip(first_wanted).step_by(STRIDE) {
            self.record(key, Access::Write);
        }
    }

    /// Reservoir sampling: all keys of a period have the same chance to be in the sample at its end.
    fn record(&self, key: &[u8], access: Access) {
        let key = codec::boundary::shorten(key);
        let entry = || (key[..key.len().min(Sample::KEY_BYTES_MAX)].to_vec(), access);
        let (sample, rng) = &mut *self.sample.lock();
        sample.operations += STRIDE as u64;
        let offered = sample.operations / STRIDE as u64;
        if sample.keys.len() < KEYS_MAX {
            sample.keys.push(entry());
        } else if let Ok(place @ ..KEYS_MAX) = usize::try_from(rng.below(offered)) {
            sample.keys[place] = entry();
        }
    }
}

/// Records the first key of a read.
pub(crate) struct Probe {
    sampler: Arc<Sampler>,
    is_used: AtomicBool,
}

impl Probe {
    pub(crate) fn record(&self, key: &[u8]) {
        if !self.is_used.swap(true, Ordering::Relaxed) {
            self.sampler.record(key, Access::Read);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_uniform_over_time() {
        let sampler = Arc::new(Sampler::default());
        for read in 0..130_000 {
            if let Some(probe) = sampler.count_read() {
                probe.record(if read < 65_000 { b"early" } else { b"later" });
                probe.record(b"second key");
            }
        }
        let Sample { operations, keys } = sampler.take();
        assert_eq!((operations, keys.len(), sampler.take().operations), (130_000, KEYS_MAX, 0));
        let early = keys.iter().filter(|(key, _)| key == b"early").count();
        assert!((4000..4192).contains(&early), "{early}");
    }

    #[test]
    fn all_keys_of_a_write_are_counted_and_sampled() {
        let sampler = Sampler::default();
        let group: Vec<[u8; 1]> = (0..100).map(|key| [key]).collect();
        for _ in 0..STRIDE {
            sampler.count_writes(group.iter().map(|key| &key[..]));
        }
        let Sample { operations, mut keys } = sampler.take();
        keys.sort();
        assert_eq!(operations, 1300);
        assert!(keys.iter().map(|(key, _)| key[0]).eq(0..100), "{keys:?}");
    }
}
