//! A leader has the highest index of its term. Only the leader creates entries of its term, and it
//! never removes one, so no other log can have an entry of this term that the leader does not have
//! (Leader Append-Only, paper, Figure 3).

use raft::{Index, Position};

use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "a leader has the highest index of its term",
    source: "Leader Append-Only, Raft paper, Figure 3",
};

/// Checks a log that ends at `last`. The log of the leader of that term ends at `leader_last`.
pub(crate) fn check(last: Position, leader_last: Index) -> Verdict {
    PROPERTY.require(last.index <= leader_last, || {
        format!("a log ends at {last}, but the log of that term's leader ends at {leader_last}")
    })
}

/// Checks the log of a node that remains leader: it ended at `before`, and now ends at `now`.
pub(crate) fn check_growth(before: Position, now: Position) -> Verdict {
    PROPERTY.require(before.index <= now.index, || {
        format!("a leader's log ended at {before}, and now ends at {now}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_beyond_its_leaders_is_detected() {
        let at = |index| Position { term: 6, index };
        assert!(check(at(9), 9).is_ok());
        assert!(check(at(10), 9).is_err());
        assert!(check_growth(at(10), at(9)).is_err());
    }
}
