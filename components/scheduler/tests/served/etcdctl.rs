//! Debian's etcdctl as a client of the scheduler.

use std::path::Path;
use std::process::Command;

use crate::fixture::Fixture;
use test_support::etcd::binary;

/// Runs a command, checks that it succeeds, and returns its output.
fn run(program: &Path, url: &str, arguments: &[&str]) -> String {
    let output = Command::new(program)
        .env("ETCDCTL_API", "3")
        .arg(format!("--endpoints={url}"))
        .args(arguments)
        .output()
        .expect("it can be started");
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{arguments:?}: {error}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_reads_writes_and_lists_members() {
    let etcdctl = binary("etcdctl");
    let fixture = Fixture::new().await;
    let url = fixture.url.trim_start_matches("http://");
    let ctl = |arguments: &[&str]| run(&etcdctl, url, arguments);
    assert_eq!(ctl(&["put", "/tidb/a", "1"]), "OK\n");
    assert_eq!(ctl(&["put", "/tidb/a", "2", "--prev-kv"]), "OK\n/tidb/a\n1\n");
    assert_eq!(ctl(&["put", "/tidb/b", "3"]), "OK\n");
    assert_eq!(ctl(&["get", "/tidb/a"]), "/tidb/a\n2\n");
    assert_eq!(ctl(&["get", "/tidb/", "--prefix", "--keys-only"]), "/tidb/a\n\n/tidb/b\n\n");
    assert_eq!(ctl(&["del", "/tidb/b"]), "1\n");
    let members = ctl(&["member", "list"]);
    assert!(members.contains("started, tinyscheduler, , ") && members.contains(&fixture.url));
    let status = ctl(&["endpoint", "status"]);
    assert!(status.starts_with(&format!("{url}, ")), "{status}");
    assert!(status.contains("3.4.3") && status.contains("true"), "{status}");
    // etcdctl prints the result to the standard error, and fails if the endpoint is not healthy.
    assert_eq!(ctl(&["endpoint", "health"]), "");
}
