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

/// Returns whether operations have succeeded, and the failures, for each row with separate and with batched requests.
fn figures(text: &str) -> Vec<(bool, String)> {
    let rows = text.lines().filter_map(|line| {
        let row = line.strip_prefix("| tinykv")?;
        row.strip_prefix(" batched").unwrap_or(row).strip_prefix(" | **")
    });
    let figure = |row: &str| {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let done: u64 = cells[0].trim_end_matches('*').parse().expect("a figure");
        // One slow sync can outlast the round. The rate does not count what succeeds after its end, but the median
        // does.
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
