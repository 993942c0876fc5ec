//! Raw keys with a time to live.

use std::sync::atomic::Ordering::Relaxed;

use std::num::NonZeroU32;

use bytes::Bytes;
use engine::Cf;
use proto::kvrpcpb::Context;

use super::clocked::Clocked;
use super::fixture::{keys, wait};
use super::one_phase::waiting;
use crate::Kv;
use crate::raw::RawBatchGet;
use crate::raw::{RawPut, RawScan};

fn expiring(key: &'static str, ttl_secs: u64) -> RawPut {
    RawPut { key: key.into(), value: "v".into(), ttl_secs }
}

fn put(kv: &Kv, key: &'static str, ttl_secs: u64) {
    wait(kv.raw().put(&Context::default(), "", expiring(key, ttl_secs))).unwrap();
}

fn ttl(kv: &Kv, key: &'static str) -> Option<u64> {
    wait(kv.raw().get(&Context::default(), "", key.into())).unwrap().map(|(_, ttl)| ttl)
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
        pairs.into_iter().flat_map(|(key, value)| [key, value].concat()).collect()
    };
    let found = wait(kv.raw().batch_get(
        &region,
        "",
        RawBatchGet { keys: keys(&[b"a", b"b", b"d"]), page_bytes: None },
    ));
    assert_eq!(shown(found.unwrap()), b"bvdv");
    // An expired pair must not fill the page, or the client would take the short response for the end.
    let get = RawBatchGet { keys: keys(&[b"a", b"b", b"d"]), page_bytes: NonZeroU32::new(2) };
    assert_eq!(shown(wait(kv.raw().batch_get(&region, "", get)).unwrap()), b"bv");
    for (reverse, key_only, expected) in [(false, false, "bvdv"), (true, true, "db")] {
        let scan = RawScan {
            ranges: vec![Default::default()],
            limit: 2,
            reverse,
            key_only,
            ..RawScan::default()
        };
        let rows = wait(kv.raw().batch_scan(&region, "", scan)).unwrap();
        assert_eq!(shown(rows), expected.as_bytes(), "expired keys must not shorten a page");
    }
    let swap = |key: &'static str, expected| {
        wait(kv.raw().compare_and_swap(
            &region,
            "",
            RawPut::new(key.into(), "new".into()),
            expected,
        ))
        .unwrap()
    };
    assert_eq!(
        [swap("a", Some("v".into())), swap("a", None), swap("d", None)],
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
    drop(waiting(kv.raw().compare_and_swap(&region, "", expiring("lease", 9), Some("v".into()))));
    store.pass_ms(1000);
    let read = waiting(kv.raw().get(&region, "", "lease".into()));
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
    drop(waiting(kv.raw().compare_and_swap(&region, "", expiring("lease", 9), Some("v".into()))));
    store.pass_ms(1000);
    let scan = RawScan { ranges: vec![Default::default()], limit: 1, ..RawScan::default() };
    let rows = waiting(kv.raw().batch_scan(&region, "", scan));
    let batch = waiting(kv.raw().batch_get(
        &region,
        "",
        RawBatchGet { keys: keys(&[b"lease"]), page_bytes: None },
    ));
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
    wait(kv.raw().delete_if_expired(&Context::default(), all.map(Bytes::from).into())).unwrap();
    let has = |cf| all.map(|key| store.engine.get(cf, key.as_bytes()).unwrap().is_some());
    assert_eq!((has(Cf::Raw), has(Cf::Expiry)), ([false, true, true], [false, true, false]));
}
