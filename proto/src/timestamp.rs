//! Timestamps, which order transactions.

use std::fmt;

/// The number of bits of the logical part.
const LOGICAL_BITS: u32 = 18;

/// The largest logical part.
const LOGICAL_MAX: u64 = (1 << LOGICAL_BITS) - 1;

/// A timestamp of the scheduler. Each timestamp is unique in the cluster.
///
/// The upper 46 bits are the physical part: milliseconds since the Unix epoch. The lower 18 bits are the logical part:
/// a counter within the millisecond.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(u64);

impl Timestamp {
    /// Less than all timestamps of the scheduler. On the wire, it stands for "none".
    pub const ZERO: Timestamp = Timestamp(0);

    /// The number of timestamps in a millisecond.
    pub const PER_MS: u64 = 1 << LOGICAL_BITS;

    /// A request for up to this many timestamps gets logical parts below this number. So they fit into the 12 bits that
    /// a revision of etcd's API has for them, and leave one value free.
    pub const SMALL_REQUEST_MAX: u32 = 4095;

    /// How far the timestamp of a request may be ahead of the scheduler's clock. A store rejects a later one.
    pub const AHEAD_MAX_MS: u64 = 1000;

    /// Greater than all commit timestamps, for readers of the latest versions.
    pub const MAX: Timestamp = Timestamp(u64::MAX);

    /// Returns the timestamp with this value.
    pub const fn new(number: u64) -> Self {
        Timestamp(number)
    }

    /// Returns the value.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the timestamp with these parts, or `None` if a part is out of range.
    pub fn compose(physical_ms: i64, logical: i64) -> Option<Self> {
        let physical = u64::try_from(physical_ms).ok()?;
        let logical = u64::try_from(logical).ok().filter(|&logical| logical <= LOGICAL_MAX)?;
        let is_in_range = physical <= u64::MAX >> LOGICAL_BITS;
        is_in_range.then_some(Timestamp((physical << LOGICAL_BITS) | logical))
    }

    /// Returns the first timestamp of a millisecond.
    pub const fn from_physical_ms(physical_ms: u64) -> Self {
        Timestamp(physical_ms.saturating_mul(Self::PER_MS))
    }

    /// Returns the timestamp that is some milliseconds later, or the greatest one.
    #[must_use]
    pub const fn plus_ms(self, ms: u64) -> Self {
        Timestamp(self.0.saturating_add(Self::from_physical_ms(ms).0))
    }

    /// Returns the next timestamp, or the greatest one.
    #[must_use]
    pub const fn next(self) -> Self {
        Timestamp(self.0.saturating_add(1))
    }

    /// Returns the previous timestamp, or zero.
    #[must_use]
    pub const fn prev(self) -> Self {
        Timestamp(self.0.saturating_sub(1))
    }

    /// Returns whether this is [`ZERO`](Self::ZERO).
    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }

    /// Returns the timestamp of a field in which zero stands for "none".
    pub fn non_zero(number: u64) -> Option<Self> {
        (number != 0).then_some(Timestamp(number))
    }

    /// Returns the physical part: milliseconds since the Unix epoch.
    pub const fn physical_ms(self) -> u64 {
        self.0 >> LOGICAL_BITS
    }

    /// Returns the logical part: the counter within the millisecond.
    pub const fn logical(self) -> u64 {
        self.0 & LOGICAL_MAX
    }
}

impl From<u64> for Timestamp {
    fn from(number: u64) -> Self {
        Timestamp(number)
    }
}

impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_has_a_physical_and_a_logical_part() {
        let cases = [
            (0, 0, Some(0)),
            (1, 0, Some(1 << 18)),
            (1, 5, Some((1 << 18) + 5)),
            ((1 << 46) - 1, (1 << 18) - 1, Some(u64::MAX)),
            (1 << 46, 0, None),
            (-1, 0, None),
            (1, -1, None),
            (1, 1 << 18, None),
        ];
        for (physical, logical, expected) in cases {
            let composed = Timestamp::compose(physical, logical);
            assert_eq!(composed.map(Timestamp::get), expected, "{physical} {logical}");
            if let Some(timestamp) = composed {
                assert_eq!(i64::try_from(timestamp.physical_ms()), Ok(physical));
                assert_eq!(i64::try_from(timestamp.logical()), Ok(logical));
            }
        }
    }
}
