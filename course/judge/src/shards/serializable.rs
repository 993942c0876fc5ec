//! Checks that the transactions of a run are strictly serializable, from their results alone.
//!
//! A value lists its last writers, so the results show the order of the writes of each key. That order, the reads, and the
//! real time each say of some transactions that one comes before the other. The run is serializable unless these form a cycle.

use std::collections::{BTreeMap, VecDeque};

use test_support::property::{Property, Verdict};

use super::service::{Id, Transaction};
use crate::service::{Key, Value};

static SERIALIZABLE: Property = Property {
    name: "each transaction takes effect at one instant, between its beginning and its return",
    source: "Papadimitriou, 1979",
};
static ONCE: Property = Property {
    name: "a transaction writes each of its keys once, and reads only what others have written",
    source: "stage 7C",
};

/// The id of a transaction.
type Number = u64;

struct Record {
    transaction: Transaction,
    client: Id,
    /// The positions of the events in which it began and returned.
    began_at: usize,
    returned_at: Option<usize>,
    /// For each key that it has returned, the number of writes that the value includes.
    seen: BTreeMap<Key, usize>,
    /// Whether it has returned, or a value has shown it.
    is_committed: bool,
}

#[derive(Default)]
pub(super) struct Serializable {
    records: BTreeMap<Number, Record>,
    /// The writers of each key in their order, as far as some result has shown them.
    orders: BTreeMap<Key, Vec<Number>>,
}

impl Serializable {
    /// Returns the number of transactions that have begun.
    pub(super) fn count(&self) -> u64 {
        self.records.len() as u64
    }

    /// Returns the transaction that a client has begun, unless it has returned.
    pub(super) fn pending(&self, client: Id) -> Option<&Transaction> {
        let last = self.records.values().rfind(|record| record.client == client)?;
        last.returned_at.is_none().then_some(&last.transaction)
    }

    pub(super) fn begin(&mut self, client: Id, transaction: Transaction, position: usize) {
        let id = transaction.id;
        let record = Record {
            transaction,
            client,
            began_at: position,
            returned_at: None,
            seen: BTreeMap::new(),
            is_committed: false,
        };
        self.records.insert(id, record);
    }

    /// Checks a transaction that returns. The client must have one in progress.
    pub(super) fn end(&mut self, client: Id, values: &[Value], position: usize) -> Verdict {
        let transaction = self.pending(client).expect("the transaction has begun").clone();
        let Transaction { id, ref keys, ref writes } = transaction;
        ONCE.require(values.len() == keys.len(), || {
            format!("T{id} has the keys {keys:?}, but returns the values {values:?}.")
        })?;
        for (&key, &value) in keys.iter().zip(values) {
            let seen = self.note_value(id, key, value)?;
            if writes.contains(&key) {
                self.note_write(key, seen, id)?;
            }
            self.record(id).seen.insert(key, seen);
        }
        let record = self.record(id);
        record.returned_at = Some(position);
        record.is_committed = true;

        // The order among the other transactions that have returned was known before.
        let others =
            self.records.iter().filter(|(_, it)| it.is_committed && it.returned_at.is_none());
        let mut starts = std::iter::once(id).chain(others.map(|(id, _)| *id));
        let Some(reasons) = starts.find_map(|start| self.cycle_through(start)) else {
            return Ok(());
        };
        Err(SERIALIZABLE.violated(format!("No order fits this cycle:\n{}", reasons.join("\n"))))
    }

    fn record(&mut self, id: Number) -> &mut Record {
        self.records.get_mut(&id).expect("it has begun")
    }

    /// Learns from a value that `reader` has read, and returns the number of writes that it includes.
    fn note_value(&mut self, reader: Number, key: Key, value: Value) -> Verdict<usize> {
        let writers = writers_of(value);
        let has_written =
            |id| self.records.get(id).is_some_and(|it| it.transaction.writes.contains(&key));
        let unknown = || {
            ONCE.violated(format!(
                "T{reader} has read {value} from key {key}, which no order of its writers gives."
            ))
        };
        if !writers.iter().all(has_written) {
            return Err(unknown());
        }
        ONCE.require(!writers.contains(&reader), || {
            format!("T{reader} has read {value} from key {key}, which it has written itself.")
        })?;
        let first = if writers.len() < Transaction::WRITERS_MAX as usize {
            0
        } else {
            let order = self.orders.entry(key).or_default();
            order.iter().position(|id| *id == writers[0]).ok_or_else(unknown)?
        };
        for (position, writer) in (first..).zip(&writers) {
            self.note_write(key, position, *writer)?;
        }
        Ok(first + writers.len())
    }

    /// Learns that a transaction has written a key after `position` others.
    fn note_write(&mut self, key: Key, position: usize, writer: Number) -> Verdict {
        self.record(writer).is_committed = true;
        let order = self.orders.entry(key).or_default();
        if position == order.len() {
            ONCE.require(!order.contains(&writer), || {
                format!("T{writer} has written key {key} twice.")
            })?;
            order.push(writer);
        }
        let other = order[position];
        SERIALIZABLE.require(other == writer, || {
            let old = position.checked_sub(1).map_or("the first value".to_owned(), |it| format!("the value of T{}", order[it]));
            format!(
                "No order fits this cycle:\n\
                 T{other} comes before T{writer}, because it has replaced {old} in key {key}, without the write of T{writer}.\n\
                 T{writer} comes before T{other}, because it has replaced the same value."
            )
        })
    }

    /// Returns the reasons for each step of a shortest cycle through a transaction.
    fn cycle_through(&self, start: Number) -> Option<Vec<String>> {
        let mut paths = BTreeMap::from([(start, Vec::new())]);
        let mut unvisited = VecDeque::from([start]);
        while let Some(earlier) = unvisited.pop_front() {
            for (&later, record) in self.records.iter().filter(|(_, it)| it.is_committed) {
                if later == earlier || (later != start && paths.contains_key(&later)) {
                    continue;
                }
                let Some(reason) = self.why_before(&self.records[&earlier], record) else {
                    continue;
                };
                let mut path = paths[&earlier].clone();
                path.push(format!("T{earlier} comes before T{later}, because {reason}."));
                if later == start {
                    return Some(path);
                }
                paths.insert(later, path);
                unvisited.push_back(later);
            }
        }
        None
    }

    /// Says why one committed transaction must come before another.
    fn why_before(&self, earlier: &Record, later: &Record) -> Option<String> {
        let later_id = later.transaction.id;
        let shared =
            earlier.transaction.keys.iter().filter(|key| later.transaction.keys.contains(key));
        for key in shared {
            let [first, second] = [earlier, later].map(|record| self.position(record, *key));
            if first.zip(later.seen.get(key)).is_some_and(|(written, seen)| written < *seen) {
                return Some(format!("T{later_id} has read its write of key {key}"));
            }
            if earlier.seen.get(key).zip(second).is_some_and(|(seen, written)| *seen <= written) {
                return Some(format!("it has read key {key} without the write of T{later_id}"));
            }
            if first.zip(second).is_some_and(|(first, second)| first < second) {
                return Some(format!("it has written key {key} first"));
            }
        }
        let has_returned = earlier.returned_at.is_some_and(|at| at < later.began_at);
        has_returned.then(|| format!("it has returned before T{later_id} began"))
    }

    /// Returns the number of writes of a key before that of a committed transaction, if the transaction writes the key.
    /// A write that no result has shown yet comes after all that some result has.
    fn position(&self, record: &Record, key: Key) -> Option<usize> {
        let Transaction { id, writes, .. } = &record.transaction;
        let order = self.orders.get(&key).map_or(&[][..], Vec::as_slice);
        writes.contains(&key).then(|| order.iter().position(|it| it == id).unwrap_or(order.len()))
    }
}

/// Returns the writers that a value lists, the earliest first.
fn writers_of(mut value: Value) -> Vec<Number> {
    let mut writers = Vec::new();
    while value > 0 {
        writers.insert(0, value % Transaction::BASE);
        value /= Transaction::BASE;
    }
    writers
}

#[cfg(test)]
mod tests {
    use util_core::Rng;

    use super::*;

    /// A transaction that begins, or the values with which the transaction of a client returns.
    enum Step {
        Begin(Id, &'static [Key], &'static [Key]),
        End(Id, &'static [Value]),
    }
    use Step::{Begin, End};

    fn verdict(steps: &[Step]) -> String {
        let mut check = Serializable::default();
        let outcome = steps.iter().enumerate().try_for_each(|(position, step)| match *step {
            Begin(client, keys, writes) => {
                let transaction =
                    Transaction { id: check.count() + 1, keys: keys.into(), writes: writes.into() };
                check.begin(client, transaction, position);
                Ok(())
            }
            End(client, values) => check.end(client, values, position),
        });
        outcome.err().map_or_default(|violation| violation.to_string())
    }

    #[test]
    fn write_skew_is_told_as_its_cycle() {
        let told = verdict(&[
            Begin(21, &[0, 1], &[0]),
            Begin(22, &[0, 1], &[1]),
            End(21, &[0, 0]),
            End(22, &[0, 0]),
        ]);
        let cycle = "T2 comes before T1, because it has read key 0 without the write of T1.\n\
                     T1 comes before T2, because it has read key 1 without the write of T2.";
        assert!(told.ends_with(cycle), "{told}");
    }

    #[test]
    fn each_anomaly_is_found() {
        let both = || Begin(21, &[0, 1], &[0, 1]);
        let cases: [(&[Step], &str); 6] = [
            (
                &[both(), Begin(22, &[0], &[0]), End(21, &[0, 0]), End(22, &[0])],
                "has replaced the same value",
            ),
            (&[both(), Begin(22, &[0, 1], &[]), End(22, &[1, 0])], "has read its write of key 0"),
            (
                &[both(), End(21, &[0, 0]), Begin(22, &[1], &[]), End(22, &[0])],
                "has returned before T2 began",
            ),
            (&[both(), Begin(22, &[0], &[]), End(22, &[101])], "has written key 0 twice"),
            (&[both(), End(21, &[1, 1])], "has written itself"),
            (&[both(), End(21, &[7, 0])], "no order of its writers"),
        ];
        for (steps, expected) in cases {
            assert!(verdict(steps).contains(expected), "{}", verdict(steps));
        }
    }

    /// Each transaction takes effect at a random instant before it returns, and some clients never return.
    #[test]
    fn no_run_of_a_single_store_is_rejected() {
        for seed in 0..20 {
            let mut rng = Rng::new(seed);
            let mut check = Serializable::default();
            let mut store = [0; 3];
            let mut reads: BTreeMap<Id, Vec<Value>> = BTreeMap::new();
            for position in 0..290 {
                let client = rng.below(6);
                if let Some(values) = reads.get(&client) {
                    if client > 1 || position < 100 {
                        check.end(client, values, position).unwrap();
                        reads.remove(&client);
                    }
                } else if let Some(transaction) = check.pending(client) {
                    reads.insert(
                        client,
                        transaction.keys.iter().map(|key| store[usize::from(*key)]).collect(),
                    );
                    for key in transaction.writes.iter().copied().map(usize::from) {
                        store[key] = transaction.write(store[key]);
                    }
                } else if check.count() < 99 {
                    let keys: Vec<Key> = (0..3).filter(|_| rng.chance(2, 3)).collect();
                    let writes = keys.iter().copied().filter(|_| rng.chance(2, 3)).collect();
                    check.begin(
                        client,
                        Transaction { id: check.count() + 1, keys, writes },
                        position,
                    );
                }
            }
        }
    }
}
