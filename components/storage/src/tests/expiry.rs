//! Raw keys with a time to live.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use engine::Cf;
use proto::kvrpcpb::Context;

use super::clocked::Clocked;
use super::fixture::{keys, wait};
use super::one_phase::waiting;
use crate::expiry::{plain, stored_form};
use crate::{Kv, RawScan};

fn value(kv: &Kv, value: &'static str, ttl: u64) -> Bytes {
    stored_form(value.into(), ttl, wait(kv.expiry_time()).unwrap())
}

fn put(kv: &Kv, key: &'static str, ttl: u64) {
    let puts = vec![(key.into(), Some(value(kv, "v", ttl)))];
    wait(kv.raw_batch_write(&Context::default(), "", puts)).unwrap();
}

fn ttl(kv: &Kv, key: &'static str) -> Option<u64> {
    wait(kv.live_get(&Context::default(), "", key.into())).unwrap().map(|(_, ttl)| ttl)
}

#[test]
fn an_expired_key_is_invisible_to_every_read() {
    let (store, kv) = Clocked::start();
    let region = Context::default();
    for (key, ttl) in [("a", 1), ("b", 0), ("c", 1), ("d", 2), ("e", 1)] {
        put(&kv, key, ttl);
    }
    store.pass_ms(999);
    assert_eq!(["a", "b", "d"].map(|key| ttl(&kv, key)), [Some(1), Some(0), Some(2)]);
    store.pass_ms(1);
    assert_eq!(["a", "b", "d"].map(|key| ttl(&kv, key)), [None, Some(0), Some(1)]);

    let shown = |pairs: Vec<(Bytes, Bytes)>| -> Vec<u8> {
        pairs.into_iter().flat_map(|(key, stored)| [key, plain(stored)].concat()).collect()
    };
    let found = wait(kv.live_batch_get((&region).into(), "", keys(&[b"a", b"b", b"d"])));
    assert_eq!(shown(found.unwrap()), b"bvdv");
    for (reverse, key_only, expected) in [(false, false, "bvdv"), (true, true, "db")] {
        let scan =
            RawScan { ranges: vec![Default::default()], limit: 2, reverse, key_only, now_ms: 0 };
        let rows = wait(kv.raw_batch_scan(&region, "", scan.clone())).unwrap();
        let rows = wait(kv.live_rows((&region).into(), "", scan, rows)).unwrap();
        assert_eq!(shown(rows), expected.as_bytes(), "expired keys must not shorten a page");
    }
    let swap = |key: &'static str, expected| {
        wait(kv.raw_compare_and_swap(&region, "", (key.into(), "new".into()), expected)).unwrap()
    };
    assert_eq!(
        [swap("a", Some(b"v")), swap("a", None), swap("d", None)],
        [None, None, Some("v".into())]
    );
    assert_eq!(ttl(&kv, "a"), Some(0), "the second swap has written the key");
}

#[test]
fn a_read_waits_for_a_swap_that_renews_its_key() {
    let (store, kv) = Clocked::start();
    let region = Context::default();
    put(&kv, "lease", 1);
    store.delays.store(true, Relaxed);
    let renewal = ("lease".into(), value(&kv, "v", 9));
    drop(waiting(kv.raw_compare_and_swap(&region, "", renewal, Some(b"v"))));
    store.pass_ms(1000);
    let read = waiting(kv.live_get(&region, "", "lease".into()));
    store.finish_write();
    assert_eq!(wait(read).unwrap(), Some(("v".into(), 8)));
}

#[test]
fn a_scan_waits_for_a_swap_behind_its_first_page() {
    let (store, kv) = Clocked::start();
    let region = Context::default();
    for (key, ttl) in [("expired", 1), ("lease", 1), ("permanent", 0)] {
        put(&kv, key, ttl);
    }
    store.delays.store(true, Relaxed);
    let renewal = ("lease".into(), value(&kv, "v", 9));
    drop(waiting(kv.raw_compare_and_swap(&region, "", renewal, Some(b"v"))));
    store.pass_ms(1000);
    let scan = RawScan { ranges: vec![Default::default()], limit: 1, ..RawScan::default() };
    let rows = wait(kv.raw_batch_scan(&region, "", scan.clone())).unwrap();
    let rows = waiting(kv.live_rows((&region).into(), "", scan, rows));
    let batch = waiting(kv.live_batch_get((&region).into(), "", keys(&[b"lease"])));
    store.finish_write();
    assert_eq!(wait(rows).unwrap()[0].0, "lease");
    assert_eq!(wait(batch).unwrap().len(), 1);
}

#[test]
fn only_expired_values_are_removed() {
    let (store, kv) = Clocked::start();
    let all = ["expired", "renewed", "permanent"];
    for key in all {
        put(&kv, key, 1);
    }
    put(&kv, "renewed", 5);
    put(&kv, "permanent", 0);
    store.pass_ms(1000);
    wait(kv.delete_if_expired(&Context::default(), all.map(Bytes::from).into())).unwrap();
    let has = |cf| all.map(|key| store.engine.get(cf, key.as_bytes()).unwrap().is_some());
    assert_eq!((has(Cf::Raw), has(Cf::Expiry)), ([false, true, true], [false, true, false]));
}
