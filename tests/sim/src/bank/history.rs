//! The history of all transactions: what the clients have read, written and received.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

use bytes::Bytes;
use storage::txn::Mutation;

use crate::store::{Property, Violation};

/// The result of a transaction that its client has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    CommittedAt(u64),
    RolledBack,
}

/// A transaction, as its client has seen it.
#[derive(Clone, Debug, Default)]
pub(super) struct Transaction {
    pub(super) start_ts: u64,
    pub(super) reads: BTreeMap<Bytes, Option<Bytes>>,
    pub(super) writes: Vec<Mutation>,
    pub(super) reported: Option<Outcome>,
}

/// The history of a run.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) transactions: Vec<Transaction>,
    pub(super) counts: Counts,
    /// The first violation that a client has observed.
    pub(super) violation: Option<Violation>,
}

pub(super) static STABLE: Property = Property {
    name: "a transaction always reads the same value",
    source: "snapshot isolation: reads at the same timestamp return the same value",
};

impl History {
    /// Records a read, and checks that earlier reads of the same transaction returned the same
    /// value.
    pub(super) fn read(&mut self, id: usize, key: &Bytes, value: Option<&Bytes>) {
        let transaction = &mut self.transactions[id];
        let before = transaction.reads.insert(key.clone(), value.cloned());
        if let Some(before) = before.filter(|before| before.as_ref() != value) {
            let at = transaction.start_ts;
            self.report_violation(
                &STABLE,
                format!("{key:?} at {at} was {before:?} and is {value:?}"),
            );
        }
    }

    /// Records a violation.
    pub(super) fn report_violation(&mut self, property: &'static Property, detail: String) {
        self.violation.get_or_insert_with(|| property.violated(detail));
    }
}

/// The counts of one or more runs. A run in which an event hardly occurs proves too little, and
/// fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of runs.
    pub seeds: u64,
    /// Committed transactions.
    pub committed: u64,
    /// Transactions with writes that were not committed.
    pub rolled_back: u64,
    /// Audits with the correct sum, during the phase with faults.
    pub audits: u64,
    /// Clients that have crashed.
    pub deaths: u64,
    /// Waits for a lock whose transaction was still running.
    pub waited: u64,
    /// Transactions that another client has rolled back because their time to live had expired.
    pub expired: u64,
    /// Checks of the status of a transaction that had not prewritten its primary key yet.
    pub never_seen: u64,
    /// Locks that another client has committed.
    pub resolved: u64,
    /// Commits of a primary key whose result was unknown.
    pub unknown: u64,
    /// Region errors: another leader, another epoch, or a key outside the region.
    pub refusals: u64,
    /// Requests without a response.
    pub lost: u64,
    /// Transactions that have written in several regions.
    pub wide: u64,
    /// Rounds that have raised the safe point, during the phase with faults.
    pub safe_points: u64,
    /// Records that collectors have deleted in this phase.
    pub collected: u64,
    /// Range deletes in this phase.
    pub range_deletes: u64,
    /// Requests that a store has refused because of its safe point.
    pub too_old: u64,
    /// Regions that were merged into others.
    pub merges: u64,
}

impl Counts {
    fn all(&self) -> [(u64, &'static str); 18] {
        [
            (self.seeds, "seeds"),
            (self.committed, "commits"),
            (self.rolled_back, "rollbacks"),
            (self.audits, "audits"),
            (self.deaths, "crashed clients"),
            (self.waited, "waits for a lock"),
            (self.expired, "expired transactions"),
            (self.never_seen, "status checks before the prewrite"),
            (self.resolved, "locks committed by other clients"),
            (self.unknown, "unknown commits"),
            (self.refusals, "region errors"),
            (self.lost, "lost responses"),
            (self.wide, "transactions over several regions"),
            (self.safe_points, "safe points"),
            (self.collected, "records collected"),
            (self.range_deletes, "range deletes"),
            (self.too_old, "requests below the safe point"),
            (self.merges, "merges"),
        ]
    }

    /// Returns the events that occurred less than once in two seeds. The limit is once in ten seeds for events
    /// that need several working regions or transactions at the same time, which is rare in the hard world.
    pub fn missing(&self) -> Vec<&'static str> {
        let seldom = ["waits for a lock", "range deletes", "merges"];
        let wanted = |name| self.seeds / if seldom.contains(&name) { 10 } else { 2 };
        let rare = self.all().into_iter().filter(|(count, name)| *count < wanted(*name));
        rare.map(|(_, name)| name).collect()
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.committed += other.committed;
        self.rolled_back += other.rolled_back;
        self.audits += other.audits;
        self.deaths += other.deaths;
        self.waited += other.waited;
        self.expired += other.expired;
        self.never_seen += other.never_seen;
        self.resolved += other.resolved;
        self.unknown += other.unknown;
        self.refusals += other.refusals;
        self.lost += other.lost;
        self.wide += other.wide;
        self.safe_points += other.safe_points;
        self.collected += other.collected;
        self.range_deletes += other.range_deletes;
        self.too_old += other.too_old;
        self.merges += other.merges;
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.all().map(|(count, name)| format!("{count} {name}"));
        f.write_str(&all.join(", "))
    }
}
