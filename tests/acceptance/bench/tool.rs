//! Tests the binary from outside: its tables, its files and its errors.

use std::path::Path;
use std::process::{Command, Output};

use test_support::cluster::Process;

fn tool(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tinykv-bench"));
    command.args(arguments).output().expect("the binary can be started")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn file(directory: &Path, name: &str) -> String {
    directory.join(name).display().to_string()
}

/// Uses the server that stores nothing, so that no other binary must exist.
#[test]
fn a_benchmark_prints_tables_and_writes_files_that_can_be_compared() {
    let directory = tempfile::tempdir().unwrap();
    let [json, csv, html] = ["a.json", "a.csv", "a.html"].map(|name| file(directory.path(), name));
    let nowhere = file(directory.path(), "nowhere");
    let output = tool(&[
        "--peer=bare,etcd",
        "--workload=mixed,timestamps",
        "--clients=1,8",
        "--rate=500",
        "--rounds=3",
        "--seconds=0.2",
        "--warm-up=0.1",
        "--keys=100",
        "--value-bytes=64",
        &format!("--debian={nowhere}"),
        &format!("--json={json}"),
        &format!("--csv={csv}"),
        &format!("--html={html}"),
    ]);
    let errors = text(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let table = text(&output.stdout);
    assert!(table.contains("\nmixed, 500/s planned, 8 clients\n"), "{table}");
    assert!(table.contains("- skipped: etcd: "), "{table}");
    assert!(table.contains("- skipped: bare under timestamps: "), "{table}");
    let rows = std::fs::read_to_string(&csv).unwrap();
    assert_eq!(rows.lines().count(), 1 + 2 * 3, "{rows}");
    for row in rows.lines().skip(1) {
        let cells: Vec<&str> = row.split(',').collect();
        assert!(cells[6].parse::<u64>().unwrap() > 0, "no operation finished: {row}");
        assert_eq!(cells[18..20], ["0", "0"], "operations failed: {row}");
    }
    assert_eq!(std::fs::read_to_string(&html).unwrap().matches("<svg").count(), 4);

    let compared = text(&tool(&["compare", &json, &json]).stdout);
    assert_eq!(
        compared.matches("**1.00** | 1.00 | 1.00 | no clear difference").count(),
        2,
        "{compared}"
    );
}

#[test]
fn an_impossible_request_is_an_error() {
    let cases: [(&[&str], &str); 5] = [
        (&["--workload=put"], "name a system"),
        (&["--peer=bare", "--workload=bank"], "the workload bank needs --transactions"),
        (&["--peer=bare", "--workload=timestamps"], "supports these workloads"),
        (&["--system=a=etcd://127.0.0.1:1"], "cannot connect to 127.0.0.1:1"),
        (&["compare", "no such file", "neither"], "no such file: "),
    ];
    for (arguments, expected) in cases {
        let output = tool(arguments);
        assert!(!output.status.success(), "{arguments:?}");
        assert!(text(&output.stderr).contains(expected), "{}", text(&output.stderr));
    }
}

/// Returns the child processes of a process. The parent is the second field after the name.
fn children(parent: u32) -> Vec<u32> {
    let stats = std::fs::read_dir("/proc").expect("Linux has it").filter_map(|entry| {
        let stat = std::fs::read_to_string(entry.ok()?.path().join("stat")).ok()?;
        let id = stat.split(' ').next()?.parse().ok()?;
        let found: u32 = stat.rsplit(") ").next()?.split(' ').nth(1)?.parse().ok()?;
        (found == parent).then_some(id)
    });
    stats.collect()
}

#[test]
fn a_signal_also_stops_the_started_systems() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tinykv-bench"));
    command.args(["--peer=bare", "--workload=get", "--keys=100", "--seconds=600"]);
    let mut process = Process::start(&mut command);
    process.wait_for("writing 100 keys to bare");
    let servers = children(process.id());
    assert_eq!(servers.len(), 1, "the server that stores nothing");
    process.terminate();
    let (status, log) = process.finish();
    assert!(!status.success());
    assert!(log.iter().any(|line| line.contains("interrupted")), "{log:?}");
    assert!(!Path::new(&format!("/proc/{}", servers[0])).exists(), "the server has ended");
}
