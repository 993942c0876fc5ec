//! Runs every operation of the tool briefly on a TinyKV cluster. These tests check that the responses are right.

use std::process::Command;

/// Runs the tool, and returns its tables.
fn run(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tinykv-bench"));
    let output = command.args(arguments).output().expect("the tool can be started");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{errors}");
    String::from_utf8(output.stdout).expect("tables are text")
}

/// Runs workloads on a cluster of one store.
fn bench(arguments: &[&str]) -> String {
    let common = ["--playground=1", "--clients=8", "--rounds=1", "--seconds=0.3", "--warm-up=0"];
    run(&[&common[..], &["--keys=200"], arguments].concat())
}

/// The cheapest trial, with the smallest load. This test checks that stores report their number of syncs.
#[test]
fn a_trial_starts_a_cluster_and_compares_a_figure_with_its_target() {
    let text = run(&["trial", "syncs", "--clients=8", "--seconds=1", "--warm-up=0", "--keys=200"]);
    let leaders = text.lines().filter(|line| line.contains(", leader |")).count();
    assert_eq!(leaders, 1, "{text}");
    let row = text.lines().find(|line| line.starts_with("| syncs of the leader's log"));
    let cells: Vec<&str> = row.expect("a figure").split('|').map(str::trim).collect();
    let figure: f64 = cells[2].parse().expect("a figure");
    // Eight puts at a time sometimes share a sync, and no put succeeds without one.
    assert!((0.06..2.0).contains(&figure), "{text}");
    assert_eq!(cells[3..5], ["at most 0.05", "missed"], "{text}");
}

#[test]
fn the_trial_of_aging_runs_only_the_selected_part() {
    let text = run(&["trial", "aging", "--parts=rest", "--puts=1000", "--rest=0"]);
    assert!(text.contains("| queue at rest: regions | 1.00 | at most 2 | reached |"), "{text}");
    assert!(text.contains("| queue, after 1000 keys |") && !text.contains("top rate"), "{text}");
}

#[test]
fn the_trial_of_growth_makes_regions_and_loses_a_zone() {
    let text = run(&["trial", "growth", "--rows=zones", "--keys=12"]);
    let row = text.lines().find(|row| row.starts_with("| of 12 regions, those that stop"));
    assert!(row.is_some_and(|row| row.ends_with("| reached |")), "{text}");
    assert!(!text.contains("timed out") && !text.contains("idle"), "{text}");
}

/// The trial itself fails if the counters have lost an increment.
#[test]
fn the_trial_of_transactions_lets_processes_contend() {
    let line = "trial transactions --clients=4 --processes=3 --rounds=1 --seconds=0.3 --warm-up=0";
    let text = run(&line.split(' ').collect::<Vec<_>>());
    for load in ["| two counters, 3 independent", "| two-key transactions over two regions, 4"] {
        let row = text.lines().find(|row| row.starts_with(load));
        assert!(row.is_some_and(|row| row.ends_with("| 0 |")), "{text}");
    }
    assert!(text.contains("| counters: slowest process / fastest |"), "{text}");
}

/// Returns whether operations have succeeded, and the failures, for each row with separate and with batched requests.
fn figures(text: &str) -> Vec<(bool, String)> {
    let rows = text.lines().filter_map(|line| {
        let row = line.strip_prefix("| tinykv")?;
        row.strip_prefix(" batched").unwrap_or(row).strip_prefix(" | **")
    });
    let figure = |row: &str| {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let done: u64 = cells[0].trim_end_matches('*').parse().expect("a figure");
        // One slow sync can outlast the round. The rate does not count what succeeds after its end, but the median does.
        let median_ms: f64 = cells[3].parse().expect("a figure");
        (done > 0 || median_ms > 250.0, cells[cells.len() - 2].to_owned())
    };
    rows.map(figure).collect()
}

#[test]
fn raw_operations_succeed() {
    let all = "put,get,mixed,scan,rmw,ycsb-a,ycsb-b,ycsb-c,ycsb-d,ycsb-e,ycsb-f,timestamps";
    let text = bench(&["--batched", "--workload", all]);
    let figures = figures(&text);
    assert_eq!(figures.len(), 2 * 12, "{text}");
    for (has_succeeded, failures) in figures {
        assert!(has_succeeded && failures.is_empty(), "{text}");
    }
}

#[test]
fn transactions_succeed_and_the_bank_keeps_its_money() {
    let all = "put,get,scan,rmw,pairs,bank,ycsb-f";
    let text = bench(&["--batched", "--transactions", "--workload", all]);
    let figures = figures(&text);
    assert_eq!(figures.len(), 2 * 7, "{text}");
    for (has_succeeded, failures) in figures {
        // Transactions that lose a race are retried.
        assert!(has_succeeded && !failures.contains("failed"), "{text}");
    }
}
