//! A random sample of the requests of a store, which shows the hot regions and their keys.
//!
//! Each snapshot and each write counts as a request. Most requests cost one atomic addition, and regions without
//! requests cost nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use proto::RegionId;
use util::Rng;

/// One request in this many may get into the sample. It is a prime, because clients repeat short series of requests.
const STRIDE: u64 = 31;

/// Maximum number of keys in a sample. Further keys replace random ones.
const KEYS_MAX: usize = 1024;

/// The requests of a period.
#[derive(Debug, Default)]
pub struct Sample {
    /// The approximate number of all requests.
    pub calls: u64,
    /// The region and the first key of some requests. The keys are encoded like region boundaries.
    pub keys: Vec<(RegionId, Vec<u8>)>,
}

/// Collects a [`Sample`].
pub struct Sampler {
    calls: AtomicU64,
    sample: Mutex<(Sample, Rng)>,
}

impl Default for Sampler {
    fn default() -> Self {
        Sampler { calls: AtomicU64::new(0), sample: Mutex::new((Sample::default(), Rng::new(0))) }
    }
}

impl Sampler {
    /// Returns the sample, and begins the next one.
    pub fn take(&self) -> Sample {
        std::mem::take(&mut self.sample.lock().0)
    }

    /// Counts a request, and returns a probe if the key of the request is wanted.
    pub(crate) fn count(self: &Arc<Self>) -> Option<Probe> {
        let is_wanted = self.calls.fetch_add(1, Ordering::Relaxed).is_multiple_of(STRIDE);
        is_wanted.then(|| Probe { sampler: Arc::clone(self), is_used: AtomicBool::new(false) })
    }
}

/// Records the first key of a request.
pub(crate) struct Probe {
    sampler: Arc<Sampler>,
    is_used: AtomicBool,
}

impl Probe {
    pub(crate) fn record(&self, region: RegionId, key: &[u8]) {
        if self.is_used.swap(true, Ordering::Relaxed) {
            return;
        }
        let entry = (region, codec::boundary::shorten(key).to_vec());
        let (sample, rng) = &mut *self.sampler.sample.lock();
        sample.calls += STRIDE;
        if sample.keys.len() < KEYS_MAX {
            sample.keys.push(entry);
        } else if let Ok(place @ ..KEYS_MAX) = usize::try_from(rng.below(sample.calls / STRIDE)) {
            sample.keys[place] = entry;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_is_uniform_over_time() {
        let sampler = Arc::new(Sampler::default());
        for call in 0..310_000 {
            if let Some(probe) = sampler.count() {
                probe.record(RegionId::new(call / 155_000), b"first");
                probe.record(RegionId::new(9), b"second");
            }
        }
        let Sample { calls, keys } = sampler.take();
        assert_eq!((calls, keys.len(), sampler.take().calls), (310_000, KEYS_MAX, 0));
        let early = keys.iter().filter(|(region, _)| *region == RegionId::new(0)).count();
        assert!((450..574).contains(&early), "{early}");
    }
}
