//! The history of all transactions: what the clients have read, written and received.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use storage::txn::Mutation;

use super::counts::Counts;
use crate::store::{Property, Violation};

/// The result of a transaction that its client has received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The transaction is committed at one of these timestamps.
    Committed(RangeInclusive<u64>),
    /// The transaction is not committed, or a range delete at timestamp `deleted` has removed its commit record.
    RolledBack { deleted: u64 },
}

/// A value that a key must have had at one of these timestamps.
#[derive(Clone, Debug)]
pub(super) struct Read {
    pub(super) key: Bytes,
    pub(super) value: Option<Bytes>,
    pub(super) at: RangeInclusive<u64>,
}

/// A transaction whose client has requested the commit.
#[derive(Clone, Debug, Default)]
pub(super) struct Transaction {
    /// The newest timestamp when the client began to commit.
    pub(super) asked_at: u64,
    /// The reads that must still be true at the commit.
    pub(super) reads: Vec<Read>,
    pub(super) writes: Vec<Mutation>,
    pub(super) reported: Option<Outcome>,
    /// What the search for cycles needs.
    pub(super) observed: Option<Observed>,
}

/// All reads of an operation, and the timestamps before its call and after its successful return.
#[derive(Clone, Debug)]
pub(super) struct Observed {
    pub(super) began: u64,
    pub(super) ended: Option<u64>,
    pub(super) reads: Vec<Read>,
}

/// The transactions that a watch of all accounts has delivered for the timestamps after `since`.
#[derive(Debug)]
pub(super) struct Watched {
    pub(super) since: u64,
    pub(super) until: u64,
    pub(super) events: Vec<tinykv_client::Event>,
}

/// The history of a run.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The transactions by their start timestamps.
    pub(super) transactions: BTreeMap<u64, Transaction>,
    /// The atomic operations by their tags.
    pub(super) atomics: BTreeMap<u64, Transaction>,
    /// The operations that have succeeded without a write.
    pub(super) read_only: Vec<Observed>,
    /// All reads, also those of transactions that have failed.
    pub(super) reads: Vec<Read>,
    pub(super) watched: Vec<Watched>,
    /// What the clients of the etcd layer have seen.
    pub(super) claims: Vec<super::gateway::Claim>,
    pub(super) counts: Counts,
    /// The first violation that a client has observed.
    pub(super) violation: Option<Violation>,
}

impl History {
    /// Records a read.
    pub(super) fn read(
        &mut self,
        key: &Bytes,
        value: Option<Bytes>,
        at: RangeInclusive<u64>,
    ) -> Read {
        let read = Read { key: key.clone(), value, at };
        self.reads.push(read.clone());
        read
    }

    /// Records the result of a transaction, if its client has requested the commit.
    pub(super) fn report(&mut self, start_ts: u64, outcome: Outcome) {
        if let Some(transaction) = self.transactions.get_mut(&start_ts) {
            transaction.reported = Some(outcome);
        }
    }

    /// Records a violation.
    pub(super) fn report_violation(&mut self, property: &'static Property, detail: String) {
        self.violation.get_or_insert_with(|| property.violated(detail));
    }
}
