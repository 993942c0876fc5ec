//! The key ranges whose replicas are known to differ.
//!
//! They are ranges and not regions, because a region that differs may still split. Each part then counts as different
//! until it has been compared itself.

use proto::metapb::Region;
use proto::region::{ends_within, is_before_end};
use proto::tinykvext::Comparison;

use super::Cluster;

/// Maximum number of ranges, which bounds the record. The last range grows to cover any further ones.
const RANGES_MAX: usize = 16;

impl Cluster {
    /// Returns whether the replicas of a region may differ.
    pub fn differs(&self, region: &Region) -> bool {
        region.overlaps_any(&self.comparisons.different)
    }
}

/// Returns the ranges that differ after a new comparison, which replaces what was known about its range.
pub(crate) fn after(known: &[Comparison], new: Comparison) -> Vec<Comparison> {
    let mut ranges = Vec::new();
    for old in known {
        let overlaps = is_before_end(&old.start_key, &new.end_key)
            && is_before_end(&new.start_key, &old.end_key);
        if !overlaps {
            ranges.push(old.clone());
            continue;
        }
        if old.start_key < new.start_key {
            ranges.push(Comparison { end_key: new.start_key.clone(), ..old.clone() });
        }
        if !ends_within(&old.end_key, &new.end_key) {
            ranges.push(Comparison { start_key: new.end_key.clone(), ..old.clone() });
        }
    }
    if !new.difference.is_empty() {
        ranges.push(new);
    }
    ranges.sort_by(|a, b| a.start_key.cmp(&b.start_key));
    if let Some([last_kept, .., last]) = ranges.get_mut(RANGES_MAX - 1..) {
        last_kept.end_key = last.end_key.clone();
    }
    ranges.truncate(RANGES_MAX);
    ranges
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    const KEYS: u8 = 100;

    fn comparison(start: u8, end: u8, differs: bool) -> Comparison {
        let key = |key: u8| if key == 0 || key >= KEYS { Bytes::new() } else { vec![key].into() };
        Comparison {
            start_key: key(start),
            end_key: key(end),
            difference: "x".repeat(differs.into()),
        }
    }

    proptest! {
        #[test]
        fn a_difference_is_kept_until_its_keys_are_found_equal(steps in vec((0..KEYS, 1..6_u8, any::<bool>()), 0..80)) {
            let mut model = [false; KEYS as usize];
            let mut ranges = Vec::new();
            for (start, length, differs) in steps {
                let end = KEYS.min(start + length);
                model[start.into()..end.into()].fill(differs);
                ranges = after(&ranges, comparison(start, end, differs));
                prop_assert!(ranges.len() <= RANGES_MAX);
            }
            for (key, differs) in (0..KEYS).zip(model) {
                let covers = |it: &Comparison| it.start_key[..] <= [key][..] && is_before_end(&[key], &it.end_key);
                prop_assert!(!differs || ranges.iter().any(covers));
                ranges = after(&ranges, comparison(key, key + 1, false));
            }
            prop_assert_eq!(ranges, []);
        }
    }
}
