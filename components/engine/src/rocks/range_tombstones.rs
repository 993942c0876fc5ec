//! Keeps the cost of overlapping range deletes linear.
//!
//! The first read after a range delete splits all range tombstones of the memtable into disjoint fragments, and each
//! fragment lists every tombstone that covers it. So n overlapping tombstones cost n² in memory and in time. That is the
//! usual case: a queue, or a Raft log, is trimmed by deleting from its start again and again.
//!
//! Two rules bound the overlap. RocksDB flushes a memtable after a few range tombstones (`options.rs`), which drops the
//! covered ones. It checks this only between two batches, so the tombstones within a batch are made disjoint here.

use std::collections::BTreeMap;

use super::explicit_end;
use crate::{Cf, KeyRange, Op};

/// The start and the explicit end of a range.
type Range<'a> = (&'a [u8], &'a [u8]);

/// Returns for each range delete, in order, the parts that no later range delete covers. The later one removes whatever
/// the omitted parts would have removed.
pub(super) fn disjoint(ops: &[Op]) -> Vec<Vec<Range<'_>>> {
    let mut covered: BTreeMap<Cf, RangeSet<'_>> = BTreeMap::new();
    let mut tombstones = Vec::new();
    for op in ops.iter().rev() {
        if let Op::DeleteRange { cf, start, end } = op {
            tombstones.push(covered.entry(*cf).or_default().insert(KeyRange::new(start, end)));
        }
    }
    tombstones.reverse();
    tombstones
}

/// Disjoint ranges.
#[derive(Default)]
struct RangeSet<'a> {
    start_by_end: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> RangeSet<'a> {
    /// Adds a range, and returns its parts that were not in the set.
    fn insert(&mut self, range: KeyRange<'a>) -> Vec<Range<'a>> {
        if range.is_empty() {
            return Vec::new();
        }
        let end = explicit_end(range);
        let mut union = (range.start, end);
        let mut uncovered_from = range.start;
        let mut gaps = Vec::new();
        while let Some((&known_end, &known_start)) = self.start_by_end.range(range.start..).next()
            && known_start <= end
        {
            self.start_by_end.remove(known_end);
            gaps.push((uncovered_from, known_start));
            uncovered_from = known_end;
            union = (union.0.min(known_start), union.1.max(known_end));
        }
        self.start_by_end.insert(union.1, union.0);
        gaps.push((uncovered_from, end));
        gaps.retain(|(start, end)| start < end);
        gaps
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::WriteBatch;

    proptest! {
        #[test]
        fn each_key_is_covered_only_by_its_last_range_delete(
            ranges in prop::collection::vec((0..2usize, 0..12u8, 0..12u8), 0..10)
        ) {
            let mut batch = WriteBatch::new();
            for &(cf, start, end) in &ranges {
                batch.delete_range(Cf::DATA[cf], vec![start], vec![end]);
            }
            let tombstones = disjoint(batch.ops());
            for (index, &(cf, start, end)) in ranges.iter().enumerate() {
                for key in 0..12 {
                    let deletes_key = |later: &(usize, u8, u8)| later.0 == cf && (later.1..later.2).contains(&key);
                    let is_last = (start..end).contains(&key) && !ranges[index + 1..].iter().any(deletes_key);
                    let covering = tombstones[index].iter().filter(|part| (part.0[0]..part.1[0]).contains(&key));
                    prop_assert_eq!(covering.count(), usize::from(is_last));
                }
            }
        }
    }
}
