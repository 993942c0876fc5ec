//! The cost of idle and nearly idle regions.

use std::collections::BTreeSet;

use proto::PeerId;
use util::units::Period;

use super::cluster::{Cluster, FIRST, quiet, short_logs};
use crate::config::Config;
use crate::message::Admin;

fn deferring() -> Cluster {
    let mut cluster = Cluster::new(3, &[1, 2, 3], Config { defer_commit: true, ..quiet() });
    cluster.lead(FIRST, 1);
    cluster.converge(FIRST);
    cluster
}

#[test]
fn commit_is_deferred_for_writes_but_not_splits() {
    let mut cluster = deferring();
    for key in ["a", "b"] {
        cluster.net.sent();
        cluster.put(key, "1");
        assert_eq!(cluster.net.sent().len(), 4, "two appends, and their responses");
    }
    cluster.tick(2);
    assert_eq!(cluster.applied(2, FIRST), cluster.applied(1, FIRST));
    cluster.put("c", "1");
    let split = Admin::Split {
        key: "m".into(),
        new_region: 2.into(),
        new_peers: vec![PeerId::new(21), PeerId::new(22), PeerId::new(23)],
    };
    drop(cluster.admin(1, FIRST, split));
    assert_eq!(cluster.region(2, FIRST).end_key, "m");
}

#[test]
fn settled_peer_has_applied_all_acknowledged_entries() {
    let mut cluster = deferring();
    let router = cluster.process(2).unwrap().router.clone();
    let is_settled = || router.read_settled(&router.delegate(FIRST).unwrap()).is_some();
    assert!(is_settled());
    let old = router.delegate(FIRST).unwrap();
    cluster.put("a", "1");
    assert!(!is_settled());
    cluster.tick(2);
    assert!(is_settled());
    assert!(router.read_settled(&old).is_none());
}

#[test]
fn hibernated_leaders_stagger_reports_and_resend_after_loss() {
    let hibernate_after = Period::secs(1);
    let region_heartbeat_period = Period::millis(100);
    let mut cluster =
        Cluster::new(1, &[1], Config { hibernate_after, region_heartbeat_period, ..quiet() });
    cluster.put("a", "1");
    for id in (2..=40).rev() {
        cluster.split(FIRST, &format!("{id:02}"), id);
    }
    cluster.tick(40);
    let router = cluster.process(1).unwrap().router.clone();
    let mut count_reports = |ticks| {
        cluster.scheduler.heartbeats();
        cluster.tick(ticks);
        let reports = cluster.scheduler.heartbeats();
        assert!(reports.iter().all(|report| report.is_hibernated));
        reports.iter().map(|report| report.region.id).collect::<BTreeSet<_>>().len()
    };
    assert_eq!([1, 3].map(&mut count_reports), [16, 40]);
    router.resend_heartbeats();
    assert_eq!([1, 1, 1].map(count_reports), [40, 40, 16]);
}

#[test]
fn lost_heartbeats_are_resent_before_their_period_ends() {
    let region_heartbeat_period = Period::secs(100);
    let mut cluster = Cluster::new(1, &[1], Config { region_heartbeat_period, ..quiet() });
    cluster.put("a", "1");
    cluster.split(FIRST, "m", 2);
    cluster.tick(3);
    cluster.scheduler.heartbeats();
    cluster.process(1).unwrap().router.resend_heartbeats();
    cluster.tick(1);
    assert_eq!(cluster.scheduler.heartbeats().len(), 2);
}

#[test]
fn log_of_hibernated_region_is_compacted() {
    let hibernate_after = Period::secs(1);
    let log_gc_period = Period::secs(10);
    let mut cluster =
        Cluster::new(3, &[1, 2, 3], Config { hibernate_after, log_gc_period, ..short_logs() });
    cluster.lead(FIRST, 1);
    for key in ["a", "b", "c", "d"] {
        cluster.put(key, "1");
    }
    let last = cluster.status(1, FIRST).unwrap().last_index;
    cluster.tick(150);
    assert!(cluster.process(2).unwrap().raft.peers[FIRST].storage().truncated().index >= last);
}
