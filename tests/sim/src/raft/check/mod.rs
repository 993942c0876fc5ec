//! The properties that must always hold. Those that the harnesses of a Raft group share are in [`test_support::rules`]:
//! one leader and one vote in a term, Log Matching, State Machine Safety and Leader Completeness. Each of the others has a
//! file here.
//!
//! | property | file | source |
//! |---|---|---|
//! | votes go to logs that are at least as up to date | `vote_up_to_date` | paper, section 5.4.1 |
//! | a leader has the highest index of its term | `leader_longest` | Leader Append-Only, paper, Figure 3 |
//! | every quorum has a member with all committed entries | `quorum_holds` | paper, section 5.4.3 |
//! | a node confirms, applies and reads only what is on disk | `durable` | paper, section 5.2 and Figure 2 |
//! | all state machines apply the same entries, in order, each once | `applied_sequence` | State Machine Safety, paper, Figure 3 |
//! | reads return everything that was acknowledged before | `register` | thesis, chapter 6 |
//! | a lease ends before another node becomes leader | `lease` | thesis, section 6.4.1 |
//! | the group works again after all faults are repaired | `liveness` | paper, section 5.6 |
//!
//! All checks are incremental: a check compares the changes of one step with data from all earlier
//! steps. Therefore the simulation can check every property after *every* step.

pub(crate) mod applied_sequence;
pub(crate) mod durable;
pub(crate) mod history;
pub(crate) mod leader_longest;
pub(crate) mod lease;
pub(crate) mod liveness;
pub(crate) mod quorum_holds;
pub(crate) mod register;
pub(crate) mod vote_up_to_date;

use raft::Error;
pub(crate) use test_support::property::Verdict;
pub use test_support::property::{Property, Violation};
use test_support::rules::{Entries, Votes};

use super::machine::MACHINES_MAX;

/// The assertions of the core itself, and errors that correct nodes never cause.
pub(crate) static CORE: Property = Property {
    name: "no node violates its own invariants or the protocol",
    source: "the invariants in components/raft",
};

/// Returns `None` for an error that may occur in normal operation, and a violation for any other
/// error.
pub(crate) fn expect_normal<T>(result: raft::Result<T>) -> Verdict<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(
            Error::NotLeader { .. }
            | Error::Transferring { .. }
            | Error::ConfChangePending { .. }
            | Error::Busy { .. },
        ) => Ok(None),
        Err(
            error @ (Error::Malformed(_)
            | Error::ProtocolViolation { .. }
            | Error::Config(_)
            | Error::Storage(_)),
        ) => Err(CORE.violated(error.to_string())),
    }
}

/// The data that the checks keep between steps.
#[derive(Default)]
pub(crate) struct Checks {
    pub(crate) history: history::History,
    pub(crate) votes: [Votes; MACHINES_MAX],
    pub(crate) vote_requests: vote_up_to_date::VoteRequests,
    pub(crate) entries: Entries,
    pub(crate) applied: applied_sequence::Applied,
    pub(crate) client: register::Client,
}
