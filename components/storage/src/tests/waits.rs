//! Tests of waiting for locks. A request is polled only after its waker was called.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{self, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::RegionId;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::tinykvext::WaitFor;
use util::mark::hits;

use super::fixture::{Builder, put, wait};
use crate::testing::Wrapper;
use crate::txn::{AcquireLocks, Acquired, ReleaseLocks};
use crate::{
    Error, KeyError, Kv, Limits, Pending, Reader, RegionError, Result, Standalone, Storage,
};

struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

struct Request<'a> {
    future: Pending<'a, Vec<Acquired>>,
    wakes: Arc<WakeFlag>,
}

impl Request<'_> {
    fn respond(&mut self) -> Option<Result<Vec<Acquired>>> {
        let waker = Waker::from(Arc::clone(&self.wakes));
        let mut context = task::Context::from_waker(&waker);
        while self.wakes.0.swap(false, Ordering::SeqCst) {
            if let Poll::Ready(response) = self.future.as_mut().poll(&mut context) {
                return Some(response);
            }
        }
        None
    }

    fn waits(&mut self) -> bool {
        self.respond().is_none()
    }

    fn has_locked(&mut self) -> bool {
        matches!(self.respond(), Some(Ok(_)))
    }

    fn key_error(&mut self) -> KeyError {
        self.respond().unwrap().unwrap_err().as_key_error().unwrap().clone()
    }

    fn is_busy(&mut self) -> bool {
        let Some(Err(Error::Region(error))) = self.respond() else { return false };
        matches!(*error, RegionError::Busy(_))
    }
}

/// Returns a key for each letter.
fn letters(keys: &str) -> Vec<Bytes> {
    keys.as_bytes().chunks(1).map(Bytes::copy_from_slice).collect()
}

fn request_for<'a>(kv: &'a Kv, keys: &str, start_ts: u64, timeout: Duration) -> Request<'a> {
    let command = AcquireLocks {
        keys: letters(keys),
        primary: "p".into(),
        start_ts: start_ts.into(),
        for_update_ts: start_ts.into(),
        ttl: 3000,
        read: true,
        force: keys.len() == 1,
        ..AcquireLocks::default()
    };
    let future =
        Box::pin(async move { kv.locker().lock(&Context::default(), command, timeout).await });
    Request { future, wakes: Arc::new(WakeFlag(AtomicBool::new(true))) }
}

fn request<'a>(kv: &'a Kv, keys: &str, start_ts: u64) -> Request<'a> {
    request_for(kv, keys, start_ts, Duration::from_secs(1))
}

fn hold(kv: &Kv, keys: &str, start_ts: u64) {
    assert!(request(kv, keys, start_ts).has_locked());
}

fn waiter<'a>(kv: &'a Kv, keys: &str, start_ts: u64) -> Request<'a> {
    let mut request = request(kv, keys, start_ts);
    assert!(request.waits(), "{start_ts} does not wait for {keys}");
    request
}

fn release(kv: &Kv, keys: &str, start_ts: u64) {
    let release = ReleaseLocks {
        keys: letters(keys),
        start_ts: start_ts.into(),
        for_update_ts: Timestamp::MAX,
    };
    wait(kv.locker().release(&Context::default(), release)).unwrap();
}

/// Lets two ticks pass, and returns the wait-for edges that the store then reports.
fn stalled(kv: &Kv) -> Vec<WaitFor> {
    assert!(kv.tick().is_empty(), "a new holder is not reported");
    kv.tick()
}

#[test]
fn released_lock_goes_to_oldest_waiter() {
    let kv = Builder::new().kv;
    hold(&kv, "k", 50);
    let mut young = waiter(&kv, "k", 30);
    let mut old = waiter(&kv, "k", 20);
    assert_eq!(hits("a request waits for a lock"), 2);
    // The holder retries its request, and does not wait for its own lock.
    hold(&kv, "k", 50);
    assert!(old.waits());
    release(&kv, "k", 50);
    assert!(!young.wakes.0.load(Ordering::SeqCst), "a release wakes one waiter");
    let mut newcomer = waiter(&kv, "k", 40);
    assert!(old.has_locked() && young.waits());
    release(&kv, "k", 20);
    assert!(newcomer.waits() && young.has_locked());
    release(&kv, "k", 30);
    assert!(newcomer.has_locked());
    assert_eq!(kv.locker().waiters(), 0);
}

#[test]
fn waiter_gets_lock_and_new_value_after_commit() {
    let mut store = Builder::new();
    let prewrite = store.prewrite(&[put(b"k", b"new")]);
    let mut commit = store.commit(&[b"k"]);
    commit.start_ts = prewrite.start_ts;
    commit.commit_ts = 200.into();
    assert!(store.conflicts(prewrite).unwrap().is_empty());
    let mut plain = waiter(&store.kv, "kl", 110);
    let mut forced = waiter(&store.kv, "k", 120);
    store.run(commit).unwrap();
    assert!(matches!(plain.key_error(), KeyError::Conflict(_)));
    let acquired = forced.respond().unwrap().unwrap().remove(0);
    assert_eq!((acquired.value, acquired.conflict_ts), (Some("new".into()), Some(200.into())));
}

#[test]
fn leaving_waiter_wakes_the_next() {
    let kv = Builder::new().kv;
    hold(&kv, "kl", 10);
    let gone = waiter(&kv, "k", 20);
    let mut cancelled = waiter(&kv, "k", 30);
    let mut both = waiter(&kv, "kl", 40);
    let mut last = waiter(&kv, "k", 50);
    release(&kv, "k", 30);
    release(&kv, "k", 10);
    drop(gone);
    assert!(cancelled.is_busy() && both.waits() && last.has_locked());
    release(&kv, "k", 50);
    release(&kv, "l", 10);
    assert!(both.has_locked());
}

#[test]
fn wait_timeout_returns_the_blocking_lock() {
    let kv = Builder::new().kv;
    hold(&kv, "k", 10);
    let _first = waiter(&kv, "k", 15);
    for (millis, ticks) in [(0, 0), (1, 2), (1000, 11), (u64::MAX, 31)] {
        let mut request = request_for(&kv, "k", 20, Duration::from_millis(millis));
        for _ in 0..ticks {
            assert!(request.waits());
            kv.tick();
        }
        assert!(
            matches!(request.key_error(), KeyError::PessimisticallyLocked(held) if held.lock.start_ts == 10.into())
        );
    }
    assert_eq!(hits("a wait for a lock times out"), 3);
}

#[test]
fn waiters_per_key_are_limited() {
    let kv = Builder::new().kv;
    hold(&kv, "klm", 1);
    let mut crowd: Vec<_> = (10..10_010).map(|ts| request(&kv, "k", ts)).collect();
    crowd.retain_mut(|request| !request.is_busy());
    assert_eq!((crowd.len(), kv.locker().waiters()), (384, 384));
    assert_eq!(hits("too many requests wait for locks"), 10_000 - 384);
    crowd.extend((20_000..20_384).map(|ts| waiter(&kv, "l", ts)));
    assert!(request(&kv, "m", 5).is_busy(), "the store has a limit too");
    hold(&kv, "n", 5);
    release(&kv, "k", 1);
    assert!(crowd[0].has_locked() && crowd[1].waits());
    drop(crowd);
    assert_eq!(kv.locker().waiters(), 0);
}

/// A region that can begin to reject all requests.
struct Changing(Standalone, Mutex<Option<RegionError>>);

impl Wrapper for Changing {
    fn inner(&self) -> &dyn Storage {
        &self.0
    }

    fn snapshot<'a>(&'a self, context: &'a Context) -> Pending<'a, Arc<dyn Reader>> {
        match self.1.lock().clone() {
            Some(error) => Box::pin(std::future::ready(Err(error.into()))),
            None => self.0.snapshot(context),
        }
    }
}

#[test]
fn region_errors_reach_waiters_within_a_tick() {
    for change in [
        RegionError::EpochNotMatch { regions: Vec::new() },
        RegionError::NotFound { region: RegionId::new(1) },
        RegionError::NotLeader { region: RegionId::new(1), leader: None },
    ] {
        let region = Arc::new(Changing(Standalone::in_memory(), Mutex::default()));
        let kv = Kv::new(Arc::clone(&region) as _, Limits::default());
        hold(&kv, "k", 10);
        let waiters = [20, 30, 40].map(|ts| waiter(&kv, "k", ts));
        *region.1.lock() = Some(change.clone());
        kv.tick();
        for mut waiter in waiters {
            assert_eq!(waiter.respond().unwrap().unwrap_err().to_string(), change.to_string());
        }
    }
}

#[test]
fn a_cycle_over_three_stores_has_one_victim() {
    let stores = [(); 3].map(|()| Builder::new().kv);
    for (kv, holder) in stores.iter().zip([10, 20, 30]) {
        hold(kv, "k", holder);
    }
    // 40 is the youngest, but only waits for the cycle.
    let [mut old, mut middle, mut young, mut outside] =
        [(1, 10), (2, 20), (0, 30), (0, 40)].map(|(store, ts)| waiter(&stores[store], "k", ts));
    let all: Vec<_> = stores.iter().flat_map(stalled).collect();
    stores[0].locker().break_deadlocks(&[WaitFor { waiter: 10, holder: 20 }]);
    assert!(young.waits(), "a chain is no cycle");
    for kv in &stores {
        kv.locker().break_deadlocks(&all);
    }
    assert_eq!(hits("a deadlock is broken"), 1);
    let cycle = [10, 20, 30].map(Timestamp::new).to_vec();
    let deadlock =
        KeyError::Deadlock { start_ts: 30.into(), holder_ts: 10.into(), key: "k".into(), cycle };
    assert_eq!(young.key_error(), deadlock);
    release(&stores[2], "k", 30);
    assert!(middle.has_locked() && old.waits() && outside.waits());
}

#[test]
fn local_deadlock_is_detected_after_lock_changes_holder() {
    let kv = Builder::new().kv;
    hold(&kv, "a", 10);
    hold(&kv, "b", 40);
    let [mut next, mut repeated, mut between, mut last] =
        [20, 20, 30, 40].map(|ts| waiter(&kv, "a", ts));
    assert_eq!(stalled(&kv).len(), 4);
    release(&kv, "a", 10);
    assert!(next.has_locked() && repeated.has_locked() && between.waits());
    let mut closing = waiter(&kv, "b", 20);
    stalled(&kv);
    kv.locker().break_deadlocks(&[]);
    assert!(
        matches!(last.key_error(), KeyError::Deadlock { holder_ts, .. } if holder_ts.get() == 20)
    );
    assert!(closing.waits() && between.waits());
}
