//! The log of a run.

use std::cell::RefCell;
use std::collections::BTreeSet;

use util::clock::{Clock, Instant, SystemClock};

/// The cases that a set of runs must cover. A command counts only if it succeeds.
pub(crate) const CASES: &[&str] = &[
    "split",
    "add-peer",
    "remove-peer",
    "move-peer",
    "store forget",
    "gc",
    "gc: a store is stopped",
    "merge",
    "merge: the stores differ",
    "delete-range",
    "a client dies after its commit point",
    "a boundary is a raw key",
    "a store returns",
    "backup: at a timestamp",
    "backup: rejects lost history",
    "backup: incremental",
    "backup: killed",
    "backup: resumed",
    "backup: resumed after a loss",
    "backup: during writes",
    "backup: after corruption",
    "backup: deletes others",
    "restore: killed",
    "restore: rejects corruption",
    "revert: to a time",
    "revert: to a backup",
    "revert: rejects lost history",
    "revert: rejects corruption",
    "recover: killed",
    "recover: a key is older",
    "recover: a key has no replica",
    "recover: an old replica surrounds a newer one",
    "recover: an entry is not committed",
];

/// The same for the runs that revert many keys.
pub(crate) const REVERT_CASES: &[&str] = &[
    "revert: to a time",
    "revert: to a backup",
    "revert: to an incremental backup",
    "revert: killed half way",
    "revert: skips a key",
    "revert: during a split",
    "revert: a store is killed",
    "revert: undone",
];

/// The lines for the report of a failure, and the cases that the run has reached.
pub(crate) struct History {
    start: Instant,
    lines: RefCell<Vec<String>>,
    cases: RefCell<BTreeSet<&'static str>>,
}

impl History {
    pub(crate) fn new() -> Self {
        History { start: SystemClock.now(), lines: RefCell::default(), cases: RefCell::default() }
    }

    pub(crate) fn note(&self, line: &str) {
        let seconds = SystemClock.now().since(self.start).as_secs_f64();
        self.lines.borrow_mut().push(format!("{seconds:6.2} {line}"));
    }

    pub(crate) fn count(&self, case: &'static str, is_reached: bool) {
        assert!(CASES.contains(&case) || REVERT_CASES.contains(&case), "add {case:?} to the cases");
        if is_reached {
            self.cases.borrow_mut().insert(case);
        }
    }

    pub(crate) fn text(&self) -> String {
        self.lines.borrow().join("\n")
    }

    pub(crate) fn into_cases(self) -> BTreeSet<&'static str> {
        self.cases.into_inner()
    }
}
