//! A lease ends before another node becomes leader (thesis, section 6.4.1).
//!
//! The driver uses the same rule as a store. A lease starts when the leader *sends* the round, and
//! the leader's own clock measures it. It lasts at most four fifths of the shortest time in which a
//! follower can count an election timeout. That time is two ticks shorter than the number of ticks
//! suggests, because a tick may be due immediately after the response, and the next one immediately
//! after a late tick.

use raft::{NodeId, Term};

use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "a lease ends before another node becomes leader",
    source: "Raft thesis, section 6.4.1",
};

/// A lease, as the driver tracks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DriverLease {
    /// The term in which the lease is valid.
    pub(crate) term: Term,
    /// The time at which the round was sent, in thousandths of a tick.
    pub(crate) sent: u64,
}

impl DriverLease {
    /// Returns whether the lease is still valid at `now`. The clock ticks every `period`
    /// thousandths.
    pub(crate) fn is_running(&self, now: u64, period: u64, election_ticks: u32) -> bool {
        let shortest = u64::from(election_ticks) - 2;
        (now - self.sent) * 10 < 8 * shortest * period
    }
}

/// Checks a valid lease of node `id`. `last_term` is the latest term that had a leader.
pub(crate) fn check(id: NodeId, current: &DriverLease, last_term: Term) -> Verdict {
    PROPERTY.require(last_term <= current.term, || {
        format!("node {id} has a lease in term {}, but term {last_term} has a leader", current.term)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_ends_well_before_an_election_timeout() {
        let current = DriverLease { term: 6, sent: 1000 };
        assert!(current.is_running(1000 + 6399, 1000, 10));
        assert!(!current.is_running(1000 + 6400, 1000, 10), "four fifths of eight ticks");
        assert!(check(1, &current, 6).is_ok());
        assert!(check(1, &current, 7).is_err());
    }
}
