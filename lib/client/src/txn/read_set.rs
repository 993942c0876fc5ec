//! The keys and ranges that a serializable transaction has read.

use std::collections::BTreeMap;

use bytes::Bytes;
use proto::region::{ends_within, is_before_end};
use rpc::error::Cause;
use rpc::keys::after;

use crate::KeyRange;

/// Maximum number of ranges. A key is a range, too.
const RANGES_MAX: usize = 10_000;

/// Maximum size of their boundaries.
const BYTES_MAX: usize = 1 << 20;

/// Ranges that neither overlap nor touch.
#[derive(Debug, Default)]
pub(super) struct ReadSet {
    /// The end of each range, by its start. An empty end is unbounded.
    ends: BTreeMap<Bytes, Bytes>,
    bytes: usize,
    /// Whether reads are missing. That matters only if the transaction writes.
    has_overflowed: bool,
}

impl ReadSet {
    pub(super) fn add(&mut self, mut start: Bytes, mut end: Bytes) {
        if self.has_overflowed || !is_before_end(&start, &end) {
            return;
        }
        if let Some((before, its_end)) = self.ends.range(..=start.clone()).next_back()
            && (its_end.is_empty() || start <= *its_end)
        {
            start = before.clone();
        }
        while let Some((next, _)) = self.ends.range(start.clone()..).next()
            && (end.is_empty() || *next <= end)
        {
            let (next, its_end) = self.ends.remove_entry(&next.clone()).expect("it was just found");
            self.bytes -= next.len() + its_end.len();
            if ends_within(&end, &its_end) {
                end = its_end;
            }
        }
        self.bytes += start.len() + end.len();
        self.ends.insert(start, end);
        self.has_overflowed = self.ends.len() > RANGES_MAX || self.bytes > BYTES_MAX;
    }

    /// Returns the ranges in order, without the single keys that are checked in another way.
    pub(super) fn into_ranges(
        self,
        is_checked: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<KeyRange>, Cause> {
        if self.has_overflowed {
            return Err(Cause::Invalid(format!(
                "a serializable transaction that writes may read {RANGES_MAX} keys and ranges, \
                 with {BYTES_MAX} bytes of boundaries; read fewer keys, or scan their range"
            )));
        }
        let ranges = self.ends.into_iter().map(|(start, end)| KeyRange { start, end });
        Ok(ranges.filter(|it| !(is_checked(&it.start) && it.end == after(&it.start))).collect())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_covers_exactly_what_was_read(reads in prop::collection::vec((0..9_u8, 0..9_u8), 0..6)) {
            let boundary = |at: u8| if at == 0 { Vec::new() } else { vec![at] };
            let mut set = ReadSet::default();
            for (start, end) in &reads {
                set.add(boundary(*start).into(), boundary(*end).into());
            }
            let ranges = set.into_ranges(|_| false).unwrap();
            for key in 0..10 {
                let was_read = reads.iter().any(|(start, end)| *start <= key && (*end == 0 || key < *end));
                let covers = |it: &&KeyRange| *it.start <= [key][..] && is_before_end(&[key], &it.end);
                prop_assert_eq!(ranges.iter().filter(covers).count(), usize::from(was_read));
            }
        }
    }
}
