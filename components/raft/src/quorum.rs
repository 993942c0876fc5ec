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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_value_examples() {
        let table: &[(&[u64], u64)] = &[
            (&[], 0),
            (&[4], 4),
            (&[4, 5], 4),
            (&[4, 5, 6], 5),
            (&[9, 0, 0], 0),
            (&[1, 2, 3, 4], 2),
            (&[9, 3, 7, 8, 5], 7),
        ];
        for (values, want) in table {
            assert_eq!(quorum_value(&mut values.to_vec()), *want, "{values:?}");
        }
    }

    #[test]
    fn quorum_value_is_the_highest_majority_value() {
        let mut rng = util_core::Rng::new(7);
        for _ in 0..1000 {
            let voters = usize::try_from(rng.range(1..8)).unwrap();
            let values: Vec<u64> = (0..voters).map(|_| rng.below(6)).collect();
            let index = quorum_value(&mut values.clone());
            let holders = |index| values.iter().filter(|value| **value >= index).count();
            assert!(holders(index) >= majority(voters));
            assert!(holders(index + 1) < majority(voters));
        }
    }

    #[test]
    fn an_election_ends_as_soon_as_its_result_is_certain() {
        use VoteResult::{Lost, Pending, Won};
        let table = [
            ((1, 1, 0), Won),
            ((2, 1, 0), Pending),
            ((2, 1, 1), Lost),
            ((3, 2, 0), Won),
            ((3, 1, 1), Pending),
            ((3, 1, 2), Lost),
            ((4, 2, 2), Lost),
            ((5, 3, 2), Won),
            ((5, 2, 2), Pending),
            ((0, 0, 0), Lost),
        ];
        for ((voters, granted, rejected), want) in table {
            assert_eq!(
                vote_result(voters, granted, rejected),
                want,
                "{voters} {granted} {rejected}"
            );
        }
    }
}
