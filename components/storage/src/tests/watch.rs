//! The store's part of a watch.

use std::sync::atomic::Ordering::Relaxed;
use std::task::{self, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::Context;
use util::mark;

use super::clocked::Clocked;
use super::fixture::{put, wait};
use super::one_phase::waiting;
use crate::Kv;
use crate::txn::{
    AllVersions, DeleteRange, Get, Prewrite, PrewriteOptions, ReadValues, ScanChanges,
};
use crate::watch::{AwaitChanges, HistoryLost, WatchPage};

fn prewrite(store: &Clocked, kv: &Kv, key: &'static str, bytes: usize, try_one_pc: bool) {
    let prewrite = Prewrite {
        mutations: vec![put(key.as_bytes(), &vec![7; bytes])],
        primary: key.into(),
        start_ts: store.ts().into(),
        ttl: 3000,
        options: PrewriteOptions { try_one_pc, ..PrewriteOptions::default() },
    };
    assert_eq!(wait(kv.run(&Context::default(), prewrite)).unwrap().into_errors(), []);
}

fn commit(store: &Clocked, kv: &Kv, key: &'static str) {
    prewrite(store, kv, key, 1, true);
}

/// Waits for the range from `b` to `m`, for at most 30 ticks.
async fn await_changes(kv: &Kv, since: u64) -> bool {
    let timeout = Duration::from_secs(3);
    let request = AwaitChanges { start: "b".into(), end: "m".into(), since: since.into(), timeout };
    kv.watches().await_changes(&Context::default(), request).await.unwrap()
}

/// Creates the index, and returns a timestamp after its floor.
fn open(store: &Clocked, kv: &Kv) -> u64 {
    assert!(wait(await_changes(kv, store.ts())), "the store knows nothing about earlier commits");
    store.pass_ms(1001);
    store.ts()
}

fn page(kv: &Kv, since: u64, until: u64) -> WatchPage {
    let scan = ScanChanges {
        start: "b".into(),
        end: "m".into(),
        since: since.into(),
        until: until.into(),
        all_versions: Some(AllVersions { until: until.into(), value_bytes: usize::MAX }),
        resolved: Vec::new(),
    };
    wait(kv.watches().changes(&Context::default(), scan)).unwrap()
}

fn changed(store: &Clocked, kv: &Kv, since: u64) -> Vec<Bytes> {
    page(kv, since, store.ts()).unwrap().changes.into_iter().map(|change| change.key).collect()
}

/// Returns after how many ticks a wait ends, and its response.
fn ticks_until_woken(kv: &Kv, wait: impl Future<Output = bool>) -> (u32, bool) {
    let mut wait = Box::pin(wait);
    let mut context = task::Context::from_waker(Waker::noop());
    for ticks in 0..100 {
        if let Poll::Ready(response) = wait.as_mut().poll(&mut context) {
            return (ticks, response);
        }
        kv.tick();
    }
    panic!("the wait does not end");
}

#[test]
fn a_wait_ends_for_commits_locks_and_leader_changes_in_its_range() {
    type Event = fn(&Clocked, &Kv);
    let cases: [(Event, _); 6] = [
        (|store, kv| commit(store, kv, "b"), (0, true)),
        (|store, kv| commit(store, kv, "a"), (30, false)),
        (|store, kv| commit(store, kv, "m"), (30, false)),
        (|store, kv| prewrite(store, kv, "c", 1, false), (10, true)),
        (|store, kv| prewrite(store, kv, "x", 1, false), (30, false)),
        (|store, _| store.term.store(2, Relaxed), (1, true)),
    ];
    for (number, (event, expected)) in cases.into_iter().enumerate() {
        let (store, kv) = Clocked::start();
        let since = open(&store, &kv);
        let before = waiting(await_changes(&kv, since));
        event(&store, &kv);
        assert_eq!(ticks_until_woken(&kv, before), expected, "case {number}");
        let (ticks, is_changed) = ticks_until_woken(&kv, await_changes(&kv, since));
        assert!(
            ticks <= expected.0 && is_changed == expected.1,
            "case {number}, if the wait comes later"
        );
    }
}

/// After a split or a leader change, only the region's record is left, which may cover the range.
#[test]
fn a_wait_ends_for_a_range_delete_beside_its_range() {
    let (store, kv) = Clocked::start();
    commit(&store, &kv, "x");
    let since = open(&store, &kv);
    let before = waiting(await_changes(&kv, since));
    let range = DeleteRange { start: "x".into(), end: "y".into(), version: store.ts().into() };
    wait(kv.delete_range(&Context::default(), range)).unwrap();
    assert_eq!(ticks_until_woken(&kv, before), (0, true));
}

#[test]
fn the_index_is_used_only_if_it_has_all_commits() {
    let from_index = || mark::hits("a watch reads only the keys of recent commits");
    let (store, kv) = Clocked::start();
    let first = store.ts();
    commit(&store, &kv, "before");
    let since = open(&store, &kv);
    for key in ["a", "d", "c", "d", "m"] {
        commit(&store, &kv, key);
    }
    assert_eq!(changed(&store, &kv, first), ["before", "c", "d", "d"]);
    assert_eq!(from_index(), 0);
    assert_eq!(changed(&store, &kv, since), ["c", "d", "d"]);
    assert_eq!(from_index(), 1);

    // Another store leads for a moment.
    commit(&store, &store.another_kv(), "e");
    store.term.store(3, Relaxed);
    assert_eq!(changed(&store, &kv, since), ["c", "d", "d", "e"]);

    // That read has opened a new index.
    store.pass_ms(1001);
    let since = store.ts();
    commit(&store, &kv, "evicted");
    (0..16_384).for_each(|_| commit(&store, &kv, "z"));
    assert_eq!(changed(&store, &kv, since), ["evicted"]);
}

#[test]
fn the_changes_of_a_hot_key_come_in_several_pages() {
    for (versions, bytes) in [(2500, 1), (7, 100 << 10)] {
        let (store, kv) = Clocked::start();
        let mut since = store.ts();
        (0..versions).for_each(|_| prewrite(&store, &kv, "hot", bytes, true));
        let until = store.ts();
        let mut pages = Vec::new();
        while since < until {
            let found = page(&kv, since, until).unwrap();
            assert!(
                found
                    .changes
                    .iter()
                    .all(|it| (since + 1..=found.until.get()).contains(&it.commit_ts.get()))
            );
            pages.push(found.changes.len());
            since = found.until.get();
        }
        assert_eq!((pages.len(), pages.iter().sum()), (3, versions), "{pages:?}");
    }
}

#[test]
fn a_read_opens_the_index() {
    let (store, kv) = Clocked::start();
    changed(&store, &kv, store.ts());
    assert_eq!(ticks_until_woken(&kv, await_changes(&kv, store.ts())), (30, false));
}

#[test]
fn a_page_defers_values_and_says_whether_later_changes_exist() {
    let (store, kv) = Clocked::start();
    let region = Context::default();
    let since = open(&store, &kv);
    for key in ["a", "b", "c", "d"] {
        prewrite(&store, &kv, key, 600 << 10, true);
    }
    let all_versions = Some(AllVersions { until: store.ts().into(), value_bytes: 1000 });
    let list = || {
        let scan = ScanChanges {
            since: since.into(),
            until: store.ts().into(),
            all_versions,
            ..ScanChanges::default()
        };
        wait(kv.watches().changes(&region, scan)).unwrap().unwrap()
    };
    assert!(!list().has_more);
    commit(&store, &kv, "later");
    let found = list();
    assert!(found.has_more);
    assert_eq!(found.changes.iter().map(|it| it.is_deferred).collect::<Vec<_>>(), [true; 4]);

    let read = ReadValues(found.changes.into_iter().map(|it| (it.key, it.commit_ts)).collect());
    let sizes =
        || wait(kv.read(&region, read.clone())).unwrap().iter().map(Bytes::len).collect::<Vec<_>>();
    assert_eq!(sizes(), [600 << 10; 2]);
    let range = DeleteRange { start: "b".into(), end: "c".into(), version: store.ts().into() };
    wait(kv.delete_range(&region, range)).unwrap();
    assert_eq!(sizes(), [600 << 10]);
}

#[test]
fn a_watch_below_the_safe_point_has_lost_its_history() {
    let (store, kv) = Clocked::start();
    let since = store.ts();
    wait(kv.raise_safe_point((since + 1).into())).unwrap();
    assert_eq!(page(&kv, since, store.ts()), Err(HistoryLost::SafePoint((since + 1).into())));
}

/// Otherwise a scan and a watch from its timestamp would both miss the delete.
#[test]
fn a_read_after_the_timestamp_of_a_range_delete_waits_for_it() {
    let (store, kv) = Clocked::start();
    let region = Context::default();
    commit(&store, &kv, "c");
    store.delays.store(true, Relaxed);
    let range = DeleteRange { start: "b".into(), end: "d".into(), version: store.ts().into() };
    drop(waiting(kv.delete_range(&region, range)));
    wait(kv.read(&region, Get::new("d".into(), store.ts().into()))).unwrap();
    let inside = waiting(kv.read(&region, Get::new("c".into(), store.ts().into())));
    store.finish_write();
    assert_eq!(wait(inside).unwrap(), None);
}
