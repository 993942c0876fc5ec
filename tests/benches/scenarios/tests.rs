//! Runs some scenarios with a tiny load, and the unit tests of their modules.

#[expect(dead_code, reason = "the harness replaces `main`")]
#[path = "main.rs"]
mod scenarios;

use scenarios::report_of;

/// The cheapest scenario, with the smallest load. This test checks that stores report their number of syncs.
#[tokio::test]
async fn syncs_compares_a_figure_with_its_target() {
    let text = report_of("syncs --clients=8 --seconds=1 --warm-up=0 --keys=200").await;
    let leaders = text.lines().filter(|line| line.contains(", leader |")).count();
    assert_eq!(leaders, 1, "{text}");
    let row = text.lines().find(|line| line.starts_with("| syncs of the leader's log"));
    let cells: Vec<&str> = row.expect("a figure").split('|').map(str::trim).collect();
    let figure: f64 = cells[2].parse().expect("a figure");
    // Eight puts at a time sometimes share a sync, and no put succeeds without one.
    assert!((0.06..2.0).contains(&figure), "{text}");
    assert_eq!(cells[3..5], ["at most 0.05", "missed"], "{text}");
}

#[tokio::test]
async fn sharded_compares_gets_with_a_baseline() {
    let server = launcher::binary("tinykv-server").expect("Cargo has built it");
    let baseline = server.parent().expect("it is in a directory").display();
    let sizes = "--uncached-mib=1 --clients=4";
    let times = "--rounds=1 --seconds=0.2 --warm-up=0.1 --watch=0.1";
    let line = format!("sharded --sharded=gets {sizes} {times} --baseline={baseline}");
    let text = report_of(&line).await;
    assert!(text.contains("| gets/s of 1 MiB on disk / the baseline's |"), "{text}");
}

#[tokio::test]
async fn aging_measures_a_queue() {
    let text = report_of("aging --rounds=1 --puts=1000 --rest=0").await;
    assert!(text.contains("| queue at rest: regions | 1.00 | at most 2 | reached |"), "{text}");
    assert!(text.contains("| queue, after 1000 keys |"), "{text}");
}

#[tokio::test]
async fn growth_splits_regions_and_loses_a_zone() {
    let text = report_of("growth --rows=zones --keys=12").await;
    let row = text.lines().find(|row| row.starts_with("| of 12 regions, those that stop"));
    assert!(row.is_some_and(|row| row.ends_with("| reached |")), "{text}");
    assert!(!text.contains("timed out") && !text.contains("idle"), "{text}");
}

/// The scenario itself fails if the counters have lost an increment.
#[tokio::test]
async fn transactions_runs_contending_processes() {
    let line = "transactions --clients=4 --processes=3 --rounds=1 --seconds=0.3 --warm-up=0";
    let text = report_of(line).await;
    for load in ["| two counters, 3 independent", "| two-key transactions over two regions, 4"] {
        let row = text.lines().find(|row| row.starts_with(load));
        assert!(row.is_some_and(|row| row.ends_with("| 0 |")), "{text}");
    }
    assert!(text.contains("| counters: slowest process / fastest |"), "{text}");
}

#[tokio::test]
async fn watches_receive_events_beside_etcd() {
    let line = "watches --clients=2 --puts=2000 --rounds=1 --seconds=0.2 --warm-up=0 --watch=0.2";
    let etcd = test_support::etcd::binary("etcd");
    // The scenario needs `DIR/usr/bin/etcd`. Systems other than Debian have their etcd on the `PATH`.
    let Some(debian) = etcd.ancestors().nth(3) else { return };
    let text = report_of(&format!("{line} --debian={}", debian.display())).await;
    assert!(text.contains("| latency / etcd's"), "{text}");
}

#[tokio::test]
async fn bytes_counts_the_writes_of_both_engines() {
    let text = report_of("bytes --clients=2 --load-mib=1 --value-sizes=16384").await;
    let row = text.lines().find(|row| row.starts_with("| 16384 |")).expect("a row");
    let cells: Vec<f64> = row.split('|').filter_map(|cell| cell.trim().parse().ok()).collect();
    let [_, _, raft_wal, _, _, kv_wal, ..] = cells[..] else { panic!("{text}") };
    assert!((1.0..1.5).contains(&raft_wal) && (1.0..1.5).contains(&kv_wal), "{text}");
}
