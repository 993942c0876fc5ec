//! Majorities and votes, as pure functions.
//!
//! All guarantees of Raft rely on one fact: any two majorities of the same group share a voter. A
//! voter that has helped to commit an entry is therefore a voter in every later election, and
//! rejects a candidate that does not have the entry.

/// Returns how many of `voters` are a majority. The result for an empty group is one, so an empty
/// group never has a majority.
pub fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the greatest value that a majority has reached, or zero for an empty group. If `values`
/// contains the `match_index` of each voter, the result is the commit index. The function sorts
/// the slice.
///
/// ```
/// // Three of five have 7 or more, and only two have 8.
/// assert_eq!(raft::quorum::quorum_value(&mut [9, 3, 7, 8, 5]), 7);
/// ```
pub fn quorum_value(values: &mut [u64]) -> u64 {
    values.sort_unstable();
    match values.len().checked_sub(majority(values.len())) {
        Some(slot) => values[slot],
        None => 0,
    }
}

/// The result of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteResult {
    /// A majority has granted its vote.
    Won,
    /// The candidate can no longer win, because too many voters have rejected.
    Lost,
    /// More responses are needed.
    Pending,
}

/// Returns the result of an election among `voters`.
pub fn vote_result(voters: usize, granted: usize, rejected: usize) -> VoteResult {
    if granted >= majority(voters) {
        VoteResult::Won
    } else if voters.saturating_sub(rejected) < majority(voters) {
        VoteResult::Lost
    } else {
        VoteResult::Pending
    }
}
