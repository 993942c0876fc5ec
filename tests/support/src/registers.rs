//! Each key is a linearizable register.
//!
//! Every write of a key has a unique value, so a read shows which write it has seen. All operations
//! with the same value form a *cluster*. Its *zone* lies between the first end of any of these
//! operations and the last beginning. If the first end is before the last beginning, the zone is
//! *forward*: the key certainly had this value during the whole zone. Otherwise the zone is
//! *backward*: all operations of the cluster may have happened at the same time within it. A
//! history is linearizable if and only if no two forward zones of a key overlap, no backward zone
//! is inside a forward one, and no read returns a value before its write has begun.
//!
//! A write with an unknown result that no client has read may never have happened. If a client has
//! read it, it has happened, and may have ended at any time.
//!
//! The lists are registers too: the value is the last appended element.

use std::collections::BTreeMap;

use crate::property::{Property, Verdict};

static PROPERTY: Property = Property {
    name: "each key is a linearizable register",
    source: "Gibbons and Korach, Testing Shared Memories, 1997",
};

/// A logical time. Each beginning and each end of an operation has its own.
pub type Moment = u64;

/// All operations with the same value.
#[derive(Clone, Copy, Debug, Default)]
struct Cluster {
    /// The beginning of the write.
    begun: Moment,
    /// The acknowledgement of the write, or `None` if the result is unknown.
    ended: Option<Moment>,
    /// Whether the write was rejected. No client may then read the value.
    is_rejected: bool,
    is_read: bool,
    /// The first end of any operation.
    first_end: Option<Moment>,
    /// The last beginning of any operation.
    last_begin: Moment,
}

/// The history of all keys.
#[derive(Debug, Default)]
pub struct Registers {
    keys: BTreeMap<usize, BTreeMap<u64, Cluster>>,
}

impl Registers {
    fn cluster(&mut self, key: usize, value: u64) -> &mut Cluster {
        let values = self.keys.entry(key).or_insert_with(|| {
            // Initially every key has the value zero, which means that it does not exist.
            let nothing = Cluster { ended: Some(0), first_end: Some(0), ..Cluster::default() };
            BTreeMap::from([(0, nothing)])
        });
        values.entry(value).or_default()
    }

    /// Records the beginning of a write.
    pub fn begin(&mut self, key: usize, value: u64, now: Moment) {
        let cluster = self.cluster(key, value);
        cluster.begun = now;
        cluster.last_begin = now;
    }

    /// Records the acknowledgement of a write.
    pub fn written(&mut self, key: usize, value: u64, now: Moment) {
        let cluster = self.cluster(key, value);
        cluster.ended = Some(now);
        cluster.first_end = Some(cluster.first_end.unwrap_or(now));
    }

    /// Records that a write had no effect.
    pub fn rejected(&mut self, key: usize, value: u64) {
        self.cluster(key, value).is_rejected = true;
    }

    /// Checks and records a read that began at `begun` and returns the value `value` at `now`.
    pub fn read(&mut self, key: usize, value: u64, begun: Moment, now: Moment) -> Verdict {
        let cluster = self.cluster(key, value);
        PROPERTY.require(!cluster.is_rejected, || {
            format!("{value} was read from key {key}, but its write was rejected")
        })?;
        PROPERTY.require(value == 0 || cluster.begun > 0, || {
            format!("{value} was read from key {key}, but no client wrote it")
        })?;
        cluster.is_read = true;
        cluster.first_end = Some(cluster.first_end.unwrap_or(now).min(now));
        cluster.last_begin = cluster.last_begin.max(begun);
        Ok(())
    }

    /// Checks the whole history.
    pub fn verify(&self) -> Verdict {
        self.keys.iter().try_for_each(|(key, values)| verify(*key, values))
    }
}

/// The beginning and the end of a zone, and its value.
type Zone = (Moment, Moment, u64);

fn verify(key: usize, values: &BTreeMap<u64, Cluster>) -> Verdict {
    let mut forward = Vec::<Zone>::new();
    let mut backward = Vec::<Zone>::new();
    for (value, cluster) in values {
        PROPERTY.require(!(cluster.is_rejected && cluster.is_read), || {
            format!("{value} was read from key {key}, but its write was rejected")
        })?;
        let Some(first_end) = cluster.first_end else { continue };
        if cluster.is_rejected {
            continue;
        }
        if first_end < cluster.last_begin {
            forward.push((first_end, cluster.last_begin, *value));
        } else {
            backward.push((cluster.last_begin, first_end, *value));
        }
    }
    forward.sort_unstable();
    for pair in forward.windows(2) {
        let [(_, end, one), (start, _, other)] = pair else { unreachable!("windows of two") };
        PROPERTY.require(end < start, || {
            let zones = (values[one], values[other]);
            format!("key {key} had the values {one} and {other} at the same time: {zones:?}")
        })?;
    }
    for (start, end, value) in backward {
        let before = forward.partition_point(|zone| zone.0 < start);
        let Some((_, last, other)) = before.checked_sub(1).map(|idx| forward[idx]) else {
            continue;
        };
        PROPERTY.require(end >= last, || {
            let zones = (values[&value], values[&other]);
            format!("key {key} had the value {value} while it had {other}: {zones:?}")
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result for a history: `w` value begin end, `u` value begin (with an unknown
    /// result), `r` value begin end.
    fn history(events: &[(char, u64, u64, u64)]) -> Verdict {
        let mut registers = Registers::default();
        for (what, value, begin, _) in events {
            if *what != 'r' {
                registers.begin(1, *value, *begin);
            }
        }
        for (what, value, begin, end) in events {
            match what {
                'w' => registers.written(1, *value, *end),
                'r' => registers.read(1, *value, *begin, *end)?,
                _ => {}
            }
        }
        registers.verify()
    }

    #[test]
    fn good_histories_pass_and_bad_ones_do_not() {
        let good: [&[(char, u64, u64, u64)]; 5] = [
            &[('w', 1, 1, 2), ('r', 1, 3, 4), ('w', 2, 5, 6), ('r', 2, 7, 8)],
            &[('w', 1, 1, 9), ('r', 0, 2, 3), ('r', 1, 4, 5)],
            &[('w', 1, 1, 9), ('w', 2, 2, 8), ('r', 2, 10, 11)],
            &[('u', 1, 1, 0), ('r', 0, 2, 3), ('r', 1, 4, 5), ('r', 1, 6, 7)],
            &[('u', 1, 1, 0), ('w', 2, 2, 3), ('r', 2, 4, 5)],
        ];
        for events in good {
            assert!(history(events).is_ok(), "{events:?}: {:?}", history(events));
        }
        let bad: [&[(char, u64, u64, u64)]; 5] = [
            &[('w', 1, 1, 2), ('r', 0, 3, 4)],
            &[('w', 1, 1, 2), ('w', 2, 3, 4), ('r', 1, 5, 6)],
            &[('w', 1, 1, 9), ('r', 1, 2, 3), ('r', 0, 4, 5)],
            &[('w', 1, 1, 2), ('w', 2, 3, 9), ('r', 2, 4, 5), ('r', 1, 6, 7)],
            &[('r', 7, 1, 2)],
        ];
        for events in bad {
            assert!(history(events).is_err(), "{events:?}");
        }
    }
}
