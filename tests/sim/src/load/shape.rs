//! Where in the key space the requests of the clients go. Keys are numbers here.

use std::ops::Range;

use util::Rng;

use super::float;

/// The number of keys.
pub(super) const KEYS: u64 = 1 << 40;

/// A zipfian load has this many hot keys. The rest of its million keys count as uniform.
const HOT_KEYS: u64 = 200;
const HARMONIC_OF_A_MILLION: f64 = 14.4;

/// A kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// All keys of a range get the same load.
    Uniform,
    /// The key of rank `n` gets `1 / n` of the load of the first.
    Zipfian,
    /// Like `Uniform`, but the range changes whenever the cluster has adapted.
    Moving,
    /// Each write has a higher key than all before, so the last region grows and splits.
    Ascending,
    /// One key gets all load.
    OneKey,
}

impl Shape {
    /// All shapes.
    pub const ALL: [Shape; 5] =
        [Shape::Uniform, Shape::Zipfian, Shape::Moving, Shape::Ascending, Shape::OneKey];

    /// Returns whether one region has all load, wherever it is split.
    pub(super) fn is_indivisible(self) -> bool {
        matches!(self, Shape::Ascending | Shape::OneKey)
    }
}

/// The shares of the load, which add up to one.
pub(super) struct Distribution {
    /// Single keys with their shares.
    hot_keys: Vec<(u64, f64)>,
    /// A range, and the share that is spread evenly over it.
    spread: (Range<u64>, f64),
}

impl Distribution {
    pub(super) fn new(shape: Shape, rng: &mut Rng) -> Self {
        // The range has all keys, or a part of them, down to a part of one region.
        let length = KEYS >> (3 * rng.below(5));
        let start = rng.below(KEYS - length + 1);
        let range = start..start + length;
        let hot_keys: Vec<(u64, f64)> = match shape {
            Shape::Uniform | Shape::Moving => Vec::new(),
            Shape::Zipfian => {
                let of_rank = |rank: u64| 1.0 / float(rank) / HARMONIC_OF_A_MILLION;
                (1..=HOT_KEYS).map(|rank| (rng.range(range.clone()), of_rank(rank))).collect()
            }
            Shape::Ascending => vec![(KEYS - 1, 1.0)],
            Shape::OneKey => vec![(start, 1.0)],
        };
        let rest = 1.0 - hot_keys.iter().map(|(_, share)| share).sum::<f64>();
        Distribution { hot_keys, spread: (range, rest) }
    }

    pub(super) fn hottest_key(&self) -> f64 {
        self.hot_keys.first().map_or(0.0, |(_, share)| *share)
    }

    pub(super) fn share(&self, keys: &Range<u64>) -> f64 {
        let hot = self.hot_keys.iter().filter(|(key, _)| keys.contains(key));
        let (range, spread) = &self.spread;
        let common = keys.end.min(range.end).saturating_sub(keys.start.max(range.start));
        let uniform = spread * float(common) / float(range.end - range.start);
        uniform + hot.map(|(_, share)| share).sum::<f64>()
    }

    /// Returns a key with at least a tenth of the load of a range on each side.
    pub(super) fn split_key(&self, keys: &Range<u64>) -> Option<u64> {
        let whole = self.share(keys);
        let left = |key: u64| self.share(&(keys.start..key));
        // A binary search for the key that has the middle of the load.
        let mut low = keys.start;
        let mut high = keys.end;
        while high - low > 1 {
            let middle = low.midpoint(high);
            if left(middle) < whole / 2.0 { low = middle } else { high = middle }
        }
        let error = |key: &u64| (left(*key) / whole - 0.5).abs();
        let best = if error(&low) < error(&high) { low } else { high };
        (error(&best) <= 0.4).then_some(best)
    }
}
