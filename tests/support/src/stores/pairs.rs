//! Pairs of a fault and an activity on the same store.
//!
//! If a fault never occurs during some activity, the simulation has a gap that no count of faults
//! shows. Therefore each fault is counted together with everything that its store was doing, and
//! the simulation prints the pairs that have never occurred.

use std::ops::AddAssign;

use raftstore::snapshot::Stage;
use raftstore::worker::raft::RaftWorker;

use super::machine::Running;

/// A fault that interrupts a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interruption {
    Crash,
    Failure,
    Stop,
    Pause,
}

const INTERRUPTIONS: [&str; 4] = ["a crash", "a disk failure", "an orderly stop", "a pause"];

/// The activities of a store. The first ones are workers that are stalled after some writes of one
/// step.
const STATES: [&str; 21] = [
    "the raft thread is stalled",
    "a write of the log is in progress",
    "a write of the log is not reported to the peers yet",
    "the apply worker is stalled before its write",
    "the apply worker is stalled after its write",
    "the apply worker is stalled after its second write",
    "the region worker is stalled before its first write",
    "the region worker is stalled after one write",
    "the region worker is stalled after two writes",
    "the region worker is stalled after three writes",
    "the region worker is stalled after four writes",
    "a call to the scheduler is in progress",
    "applied entries are not reported to the peers yet",
    "a completed region task is not reported to the peers yet",
    "a snapshot is being built or waits to be sent",
    "a snapshot arrives",
    "a snapshot waits to be installed",
    "a snapshot is being installed",
    "a lease is valid",
    "a committed entry is not applied yet",
    "a peer has no data yet",
];

/// The first activity of each worker in the list, and the maximum number of writes that are
/// distinguished.
const STEPS: [(usize, usize); 3] = [(0, 0), (3, 2), (6, 4)];

/// The number of times that each pair has occurred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pairs([[u32; STATES.len()]; INTERRUPTIONS.len()]);

impl AddAssign for Pairs {
    fn add_assign(&mut self, other: Self) {
        for (sum, more) in self.0.iter_mut().flatten().zip(other.0.iter().flatten()) {
            *sum += more;
        }
    }
}

impl Pairs {
    /// Counts a fault together with all activities of the store.
    pub(crate) fn note(&mut self, interruption: Interruption, running: &Running) {
        for (count, is_so) in self.0[interruption as usize].iter_mut().zip(states(running)) {
            *count += u32::from(is_so);
        }
    }

    /// Returns the pairs that have never occurred, and the number of all pairs.
    pub fn missing(&self) -> (Vec<String>, usize) {
        let mut missing = Vec::new();
        for (interruption, counts) in INTERRUPTIONS.iter().zip(&self.0) {
            let states = STATES.iter().zip(counts).filter(|(_, count)| **count == 0);
            missing.extend(states.map(|(state, _)| format!("{interruption} while {state}")));
        }
        (missing, INTERRUPTIONS.len() * STATES.len())
    }
}

fn states(running: &Running) -> [bool; STATES.len()] {
    let mut states = [false; STATES.len()];
    let Running { raft, apply, region, scheduler, router, snapshots, .. } = running;
    let written = [raft.written(), apply.written(), region.written()];
    for ((first, most), written) in STEPS.into_iter().zip(written) {
        if let Some(written) = written {
            states[first + written.min(most)] = true;
        }
    }
    states[1] = running.write.is_some();
    states[2] = running.write.is_none() && raft.idle().is_some_and(RaftWorker::is_writing);
    let mut others = vec![scheduler.is_stalled(), apply.has_reports(), region.has_reports()];
    let files: Vec<Stage> = snapshots.list().into_iter().map(|(_, stage)| stage).collect();
    let has = |wanted: &[Stage]| files.iter().any(|stage| wanted.contains(stage));
    others.push(has(&[Stage::Building, Stage::Built, Stage::Sending]));
    others.extend([has(&[Stage::Receiving]), has(&[Stage::Received]), has(&[Stage::Installing])]);
    let delegates = router.delegates();
    others.push(delegates.iter().any(|delegate| delegate.lease_until.is_some()));
    let statuses = raft.idle().map_or_default(RaftWorker::statuses);
    others.push(statuses.iter().any(|(_, _, status)| status.applied < status.committed));
    others.push(delegates.iter().any(|delegate| delegate.region.is_uninitialized()));
    let first = STATES.len() - others.len();
    states[first..].copy_from_slice(&others);
    states
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_that_never_occurred_are_listed() {
        let mut pairs = Pairs::default();
        assert_eq!(pairs.missing().0.len(), pairs.missing().1);
        pairs.0[Interruption::Stop as usize][18] = 1;
        let (missing, all) = pairs.missing();
        assert_eq!(missing.len(), all - 1);
        assert!(missing.contains(&"a crash while a lease is valid".to_owned()));
        assert!(!missing.contains(&"an orderly stop while a lease is valid".to_owned()));
    }
}
