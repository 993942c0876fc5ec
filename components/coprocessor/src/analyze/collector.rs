//! Collects the statistics of one column: samples, and sketches of all values.

use bytes::Bytes;
use codec::varint;
use proto::tipb::{self, AnalyzeColumnsReq, SampleCollector};

use super::hash::hash64;
use super::sketch::{CountSketch, DistinctSketch};
use crate::error::{Error, Result};
use crate::memory::PlanMemory;

/// The memory overhead of a sample, in addition to its bytes.
const SAMPLE_BYTES: usize = 32;

/// The flag of a string in the value encoding.
const COMPACT_BYTES: u8 = 0x02;

/// Collects the values of a column, in the value encoding.
#[derive(Debug)]
pub(crate) struct Collector {
    samples: Vec<Vec<u8>>,
    samples_max: u64,
    count: u64,
    total_size: i64,
    distinct: DistinctSketch,
    counts: Option<CountSketch>,
    rng: SampleRng,
    /// A buffer for the second encoding of a value.
    buffer: Vec<u8>,
}

impl Collector {
    pub(super) fn new(request: &AnalyzeColumnsReq, memory: &mut PlanMemory<'_>) -> Result<Self> {
        let depth = request.cmsketch_depth();
        let width = request.cmsketch_width();
        let has_counts = depth > 0 && width > 0;
        let counts = has_counts.then(|| CountSketch::new(depth, width, memory));
        let hashes_max = usize::try_from(request.sketch_size)
            .map_err(|_| Error::invalid("a sketch of a negative size"))?;
        Ok(Collector {
            samples: Vec::new(),
            samples_max: u64::try_from(request.sample_size).unwrap_or_default(),
            count: 0,
            total_size: 0,
            distinct: DistinctSketch::new(hashes_max),
            counts: counts.transpose()?,
            rng: SampleRng(0),
            buffer: Vec::new(),
        })
    }

    /// Adds a value.
    pub(super) fn push(&mut self, value: &[u8], memory: &mut PlanMemory<'_>) -> Result<()> {
        self.count += 1;
        // The flag byte is excluded from the size.
        self.total_size += i64::try_from(value.len()).unwrap_or(i64::MAX) - 1;
        // Clients hash the encoded value as a string.
        self.buffer.clear();
        self.buffer.push(COMPACT_BYTES);
        varint::encode_compact(&mut self.buffer, value);
        self.distinct.insert(hash64(&self.buffer), memory)?;
        if let Some(counts) = &mut self.counts {
            counts.insert(value);
        }
        self.sample(value, memory)
    }

    /// Reservoir sampling: every value is kept with the same probability.
    fn sample(&mut self, value: &[u8], memory: &mut PlanMemory<'_>) -> Result<()> {
        if (self.samples.len() as u64) < self.samples_max {
            memory.take(SAMPLE_BYTES + value.len())?;
            self.samples.push(value.to_vec());
        } else if self.samples_max > 0 && self.rng.below(self.count) < self.samples_max {
            let position = self.rng.below(self.samples_max);
            let position =
                usize::try_from(position).expect("the position is below the sample count");
            let mut sample = self.samples.remove(position);
            memory.release(sample.len());
            memory.take(value.len())?;
            sample.clear();
            sample.extend_from_slice(value);
            self.samples.push(sample);
        }
        Ok(())
    }

    /// Returns the result. NULLs are counted like other values, so their separate number is zero.
    pub(super) fn into_message(self) -> SampleCollector {
        tipb::SampleCollector {
            samples: self.samples.into_iter().map(Bytes::from).collect(),
            null_count: 0,
            count: self.count.cast_signed(),
            fm_sketch: Some(self.distinct.into_message()),
            cm_sketch: self.counts.map(CountSketch::into_message),
            total_size: Some(self.total_size),
        }
    }
}

/// Random numbers that are the same in every run (`SplitMix64`), so that the result depends only on
/// the data.
#[derive(Debug)]
struct SampleRng(u64);

impl SampleRng {
    /// Returns a number below `bound`, which must not be zero. It is not exactly uniform, which
    /// does not matter here.
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut word = self.0;
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (word ^ (word >> 31)) % bound
    }
}

#[cfg(test)]
mod tests {
    use storage::Unlimited;

    use super::*;

    #[test]
    fn samples_are_uniform() {
        let request =
            AnalyzeColumnsReq { sample_size: 1000, sketch_size: 10, ..Default::default() };
        let mut memory = PlanMemory::new(1 << 20, &Unlimited);
        let mut collector = Collector::new(&request, &mut memory).unwrap();
        for value in 0..100_000_u32 {
            collector.push(&value.to_be_bytes(), &mut memory).unwrap();
        }
        let message = collector.into_message();
        assert_eq!((message.samples.len(), message.count), (1000, 100_000));
        for tenth in 0..10 {
            let is_in = |sample: &&Bytes| {
                let value = u32::from_be_bytes(sample[..].try_into().unwrap());
                value / 10_000 == tenth
            };
            let share = message.samples.iter().filter(is_in).count();
            assert!((60..140).contains(&share), "{share} samples of tenth {tenth}");
        }
    }
}
