//! Checks a history of transactions for snapshot isolation, from what the clients have seen alone.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use test_support::property::{Property, Verdict};

use super::KEYS;

static SNAPSHOT: Property = Property {
    name: "a transaction reads what was committed before its start",
    source: "snapshot isolation",
};
static FIRST_WINS: Property = Property {
    name: "of two concurrent transactions that write the same key, at most one commits",
    source: "snapshot isolation",
};

/// The value of an account. An account without a value has the default, and so has one that was deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Balance {
    pub(super) amount: i64,
    /// The start timestamp of the transaction that has written it.
    pub(super) writer: u64,
}

impl Balance {
    pub(super) fn encode(self) -> Bytes {
        format!("{} {}", self.amount, self.writer).into()
    }

    pub(super) fn decode(value: &[u8]) -> Self {
        let parse = || {
            let (amount, writer) = str::from_utf8(value).ok()?.split_once(' ')?;
            Some(Balance { amount: amount.parse().ok()?, writer: writer.parse().ok()? })
        };
        parse().unwrap_or_else(|| panic!("A read returns a written value, and not {value:?}."))
    }
}

impl fmt::Display for Balance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from transaction {}", self.amount, self.writer)
    }
}

/// A transaction, as its client has seen it.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub(super) start_ts: u64,
    /// `None` if it has written nothing, or is rolled back.
    pub(super) commit_ts: Option<u64>,
    pub(super) reads: Vec<(usize, Balance)>,
    pub(super) writes: Vec<(usize, Balance)>,
}

impl Transaction {
    /// Writes the two accounts that it has read, and so moves money from the first to the second.
    pub(super) fn move_money(&mut self) {
        for (&(account, before), change) in self.reads.iter().zip([-1, 1]) {
            let after = Balance { amount: before.amount + change, writer: self.start_ts };
            // An empty account is deleted.
            self.writes.push((account, if after.amount == 0 { Balance::default() } else { after }));
        }
    }
}

/// Returns the number of commits.
pub(super) fn check(history: &[Transaction]) -> Verdict<usize> {
    // For each account, the values by their commit timestamps.
    let mut versions = KEYS.map(|_| BTreeMap::from([(0, Balance::default())]));
    for transaction in history {
        let Some(commit_ts) = transaction.commit_ts else { continue };
        for &(account, balance) in &transaction.writes {
            versions[account].insert(commit_ts, balance);
        }
    }
    for &Transaction { start_ts, commit_ts, ref reads, ref writes } in history {
        for &(account, found) in reads {
            let (_, expected) =
                versions[account].range(..=start_ts).next_back().expect("one is at 0");
            SNAPSHOT.require(found == *expected, || {
                format!("Transaction {start_ts} must read {expected} in account {}, but has read {found}.", KEYS[account])
            })?;
        }
        let Some(commit_ts) = commit_ts else { continue };
        for &(account, _) in writes {
            if let Some((ts, other)) = versions[account].range(start_ts..commit_ts).next() {
                return Err(FIRST_WINS.violated(format!(
                    "Transaction {start_ts} has committed account {} at {commit_ts}, and lost the update to {other} at {ts}.",
                    KEYS[account]
                )));
            }
        }
    }
    Ok(history.iter().filter(|it| it.commit_ts.is_some()).count())
}
