//! The workloads: which operations the clients run.
//!
//! | workload | operations out of a hundred | keys |
//! |---|---|---|
//! | put, get, scan | 100 of this kind | uniform |
//! | mixed | 50 gets, 50 puts | uniform |
//! | ycsb-a | 50 gets, 50 puts | zipfian |
//! | ycsb-b | 95 gets, 5 puts | zipfian |
//! | ycsb-c | 100 gets | zipfian |
//! | ycsb-d | 95 gets, 5 inserts | latest |
//! | ycsb-e | 95 scans of 1 to 100 rows, 5 inserts | zipfian |
//! | ycsb-f | 50 gets, 50 read-modify-writes | zipfian |
//! | rmw | 100 read-modify-writes | uniform |
//! | pairs | 100 transactions that write two keys | uniform |
//! | bank | 100 transfers between two accounts; the total is checked after each run | uniform |
//! | timestamps | 100 timestamps | |
//!
//! Without transactions, a read-modify-write is a get and a put, and is not atomic.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use clap::ValueEnum;
use util::Rng;

use crate::keys::{Chooser, Distribution};

/// The longest scan in YCSB's workload E.
const SHORT_SCAN_MAX: u64 = 100;

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Writes.
    Put,
    /// Reads.
    Get,
    /// 50 % reads, 50 % writes.
    Mixed,
    /// Scans.
    Scan,
    /// YCSB A: 50 % reads, 50 % writes.
    YcsbA,
    /// YCSB B: 95 % reads, 5 % writes.
    YcsbB,
    /// YCSB C: reads.
    YcsbC,
    /// YCSB D: 95 % reads, mostly of the latest keys, 5 % inserts.
    YcsbD,
    /// YCSB E: 95 % short scans, 5 % inserts.
    YcsbE,
    /// YCSB F: 50 % reads, 50 % read-modify-writes.
    YcsbF,
    /// Read-modify-writes.
    Rmw,
    /// Transactions that write two keys.
    Pairs,
    /// Transactions that transfer money between two accounts.
    Bank,
    /// Requests for timestamps.
    Timestamps,
}

impl Workload {
    /// Returns the name that the command line uses.
    pub fn name(self) -> String {
        let value = self.to_possible_value().expect("no workload is hidden");
        value.get_name().to_owned()
    }

    /// Returns whether the workload works only with transactions.
    pub(crate) fn needs_transactions(self) -> bool {
        matches!(self, Workload::Pairs | Workload::Bank)
    }

    /// Returns whether the workload needs keys that exist before the run.
    pub(crate) fn needs_keys(self) -> bool {
        !matches!(self, Workload::Put | Workload::Pairs | Workload::Bank | Workload::Timestamps)
    }

    /// Returns the distribution of the keys, and the number of operations of each kind out of a hundred.
    fn definition(self) -> (Distribution, &'static [(u64, Kind)]) {
        use Distribution::{Latest, Uniform, Zipfian};
        match self {
            Workload::Put => (Uniform, &[(100, Kind::Put)]),
            Workload::Get => (Uniform, &[(100, Kind::Get)]),
            Workload::Mixed => (Uniform, &[(50, Kind::Get), (50, Kind::Put)]),
            Workload::Scan => (Uniform, &[(100, Kind::Scan)]),
            Workload::YcsbA => (Zipfian, &[(50, Kind::Get), (50, Kind::Put)]),
            Workload::YcsbB => (Zipfian, &[(95, Kind::Get), (5, Kind::Put)]),
            Workload::YcsbC => (Zipfian, &[(100, Kind::Get)]),
            Workload::YcsbD => (Latest, &[(95, Kind::Get), (5, Kind::Insert)]),
            Workload::YcsbE => (Zipfian, &[(95, Kind::ShortScan), (5, Kind::Insert)]),
            Workload::YcsbF => (Zipfian, &[(50, Kind::Get), (50, Kind::ReadModifyWrite)]),
            Workload::Rmw => (Uniform, &[(100, Kind::ReadModifyWrite)]),
            Workload::Pairs => (Uniform, &[(100, Kind::Pair)]),
            Workload::Bank => (Uniform, &[(100, Kind::Transfer)]),
            Workload::Timestamps => (Uniform, &[(100, Kind::Timestamp)]),
        }
    }

    /// Returns the kinds of operations in the workload.
    pub(crate) fn kinds(self) -> impl Iterator<Item = Kind> {
        let (_, mix) = self.definition();
        mix.iter().map(|(_, kind)| *kind)
    }
}

/// A kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Get,
    Put,
    Insert,
    Scan,
    ShortScan,
    ReadModifyWrite,
    Pair,
    Transfer,
    Timestamp,
}

impl Kind {
    /// Returns the name that the results use.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Get => "get",
            Kind::Put => "put",
            Kind::Insert => "insert",
            Kind::Scan | Kind::ShortScan => "scan",
            Kind::ReadModifyWrite => "read-modify-write",
            Kind::Pair => "pair",
            Kind::Transfer => "transfer",
            Kind::Timestamp => "timestamp",
        }
    }
}

/// The next operation of a client. Keys are numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Read a key, which must exist if its number is less than `filled`.
    Get { key: u64, filled: u64 },
    /// Write a key.
    Put { key: u64 },
    /// Read this number of rows, from a key on.
    Scan { key: u64, rows: usize },
    /// Read a key, then write it.
    ReadModifyWrite { key: u64 },
    /// Write two keys in one transaction.
    Pair { keys: [u64; 2] },
    /// Transfer money from one account to another.
    Transfer { from: u64, to: u64, amount: u64 },
    /// Get a timestamp.
    Timestamp,
}

/// Draws operations. All clients share one generator, so each client also reads the keys that others have inserted.
pub struct Generator {
    mix: &'static [(u64, Kind)],
    chooser: Chooser,
    filled: u64,
    existing: AtomicU64,
    scan_rows: usize,
}

impl Generator {
    /// Creates a generator for a key space that begins with this number of keys; at least two, unless it only puts.
    pub fn new(
        workload: Workload,
        distribution: Option<Distribution>,
        keys: u64,
        scan_rows: usize,
    ) -> Self {
        assert!(keys >= 2 || workload == Workload::Put, "only puts work with a single key");
        let (usual, mix) = workload.definition();
        let chooser = Chooser::new(distribution.unwrap_or(usual), keys);
        Generator { mix, chooser, filled: keys, existing: AtomicU64::new(keys), scan_rows }
    }

    pub fn next(&self, rng: &mut Rng) -> (Kind, Operation) {
        let kind = self.kind(rng);
        let existing = self.existing.load(Relaxed);
        let operation = match kind {
            Kind::Insert => Operation::Put { key: self.existing.fetch_add(1, Relaxed) },
            Kind::Get => {
                Operation::Get { key: self.chooser.choose(rng, existing), filled: self.filled }
            }
            Kind::Put => Operation::Put { key: self.chooser.choose(rng, existing) },
            Kind::Scan => {
                // Start early enough, so that this number of rows follows.
                let starts = self.filled.saturating_sub(self.scan_rows as u64).max(1);
                let key = self.chooser.choose(rng, existing) % starts;
                Operation::Scan { key, rows: self.scan_rows }
            }
            Kind::ShortScan => {
                let rows = usize::try_from(1 + rng.below(SHORT_SCAN_MAX)).expect("a scan is short");
                Operation::Scan { key: self.chooser.choose(rng, existing), rows }
            }
            Kind::ReadModifyWrite => {
                Operation::ReadModifyWrite { key: self.chooser.choose(rng, self.filled) }
            }
            Kind::Pair => Operation::Pair { keys: self.two(rng) },
            Kind::Transfer => {
                let [from, to] = self.two(rng);
                Operation::Transfer { from, to, amount: rng.below(10) }
            }
            Kind::Timestamp => Operation::Timestamp,
        };
        (kind, operation)
    }

    fn kind(&self, rng: &mut Rng) -> Kind {
        if let [(_, only)] = self.mix {
            return *only;
        }
        let mut drawn = rng.below(100);
        for (share, kind) in self.mix {
            if drawn < *share {
                return *kind;
            }
            drawn -= share;
        }
        unreachable!("every mix has a hundred operations")
    }

    /// Returns two different keys.
    fn two(&self, rng: &mut Rng) -> [u64; 2] {
        let first = self.chooser.choose(rng, self.filled);
        let second = self.chooser.choose(rng, self.filled);
        [first, if first == second { (first + 1) % self.filled } else { second }]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mix_has_a_hundred_operations() {
        for workload in Workload::value_variants() {
            let sum: u64 = workload.definition().1.iter().map(|(share, _)| share).sum();
            assert_eq!(sum, 100, "{workload:?}");
        }
    }

    #[test]
    fn operations_are_drawn_as_the_mix_says() {
        let generator = Generator::new(Workload::YcsbB, None, 100, 10);
        let mut rng = Rng::new(5);
        let puts = (0..10_000).filter(|_| generator.next(&mut rng).0 == Kind::Put).count();
        assert!((400..600).contains(&puts), "{puts} puts are about 5 %");
    }

    #[test]
    fn inserted_keys_are_read_later() {
        let generator = Generator::new(Workload::YcsbD, None, 100, 10);
        let mut rng = Rng::new(5);
        let mut inserted = 100;
        let mut newest = 0;
        for _ in 0..2_000 {
            match generator.next(&mut rng) {
                (Kind::Insert, Operation::Put { key }) => {
                    assert_eq!(key, inserted, "inserts use the next number");
                    inserted += 1;
                }
                (_, Operation::Get { key, filled: 100 }) => newest = newest.max(key),
                other => panic!("{other:?} is not in the mix"),
            }
        }
        assert!(inserted > 150, "{inserted}");
        assert!(newest >= 150, "{newest}");
    }

    #[test]
    fn two_keys_differ_also_when_there_are_only_two() {
        let generator = Generator::new(Workload::Bank, None, 2, 10);
        let mut rng = Rng::new(1);
        for _ in 0..100 {
            let (_, operation) = generator.next(&mut rng);
            let Operation::Transfer { from, to, amount } = operation else {
                panic!("{operation:?} is not a transfer");
            };
            assert_ne!(from, to);
            assert!(amount < 10);
        }
    }

    #[test]
    fn a_scan_starts_where_enough_rows_follow() {
        let generator = Generator::new(Workload::Scan, None, 100, 90);
        let mut rng = Rng::new(1);
        for _ in 0..100 {
            let (_, operation) = generator.next(&mut rng);
            let Operation::Scan { key, rows: 90 } = operation else {
                panic!("{operation:?} is not the expected scan");
            };
            assert!(key < 10);
        }
    }
}
