//! The model checker finds no violation within the bounds, and finds one if there is a bug.

use sim::check_raft::{SCOPES, Scope, search};

/// Enough states for a significant depth in each scope.
const STATES: usize = 200_000;

fn scope(name: &str) -> Scope {
    let scope = SCOPES.into_iter().find(|scope| scope.name == name);
    scope.expect("there is a scope of this name")
}

#[test]
fn no_run_within_the_bounds_violates_a_property() {
    for scope in SCOPES {
        match search(&scope, STATES, || false) {
            Ok(report) => assert!(report.is_complete || report.depth >= 8, "{scope}: {report}"),
            Err(counterexample) => panic!("{scope}\n{counterexample}"),
        }
    }
}

#[test]
fn a_search_always_has_the_same_result() {
    let scope = scope("members");
    let look = || search(&scope, 20_000, || false).expect("nothing is wrong");
    assert_eq!(look(), look());
}

/// A node whose log has the second membership change must know that the first one is committed.
#[test]
fn stale_commit_index_on_disk_allows_two_quorums() {
    let scope = Scope { writes_old_commit_index: true, ..scope("late-news") };
    let counterexample = search(&scope, 10 * STATES, || false).expect_err("two majorities");
    assert!(counterexample.trace.iter().any(|line| line.contains("crashes")), "{counterexample}");
}
