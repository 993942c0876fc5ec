//! Tests of the latches: order, fairness and limits, also with random commands.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use util::Rng;

use super::fixture::keys;
use crate::pipeline::latches::{Acquire, LatchGuard, Latches};
use crate::{Error, RegionError};

/// Counts how often a waker was called.
#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

/// Returns the latches if the command has them now.
fn granted(acquire: &mut Acquire, counter: &Arc<WakeCounter>) -> Option<LatchGuard> {
    let waker = Waker::from(Arc::clone(counter));
    match Pin::new(acquire).poll(&mut Context::from_waker(&waker)) {
        Poll::Ready(guard) => Some(guard),
        Poll::Pending => None,
    }
}

fn latches() -> Arc<Latches> {
    Latches::new(100)
}

#[test]
fn a_waiting_command_is_woken_once_when_it_has_all_latches() {
    let latches = latches();
    let wakes = Arc::<WakeCounter>::default();
    let a = latches.try_acquire(keys(&[b"a"])).unwrap();
    let b = latches.try_acquire(keys(&[b"b"])).unwrap();
    let mut both = latches.acquire(keys(&[b"b", b"a", b"b"])).unwrap();
    assert!(granted(&mut both, &wakes).is_none());
    drop(a);
    assert_eq!(wakes.0.load(Ordering::SeqCst), 0, "b is still held");
    drop(b);
    assert_eq!(wakes.0.load(Ordering::SeqCst), 1);
    let both = granted(&mut both, &wakes).unwrap();
    assert!(both.covers(b"a") && both.covers(b"b") && !both.covers(b"c"));
    drop(both);
    assert_eq!(latches.commands(), 0);
}

#[test]
fn a_range_waits_for_earlier_commands_and_rejects_later_ones() {
    let latches = latches();
    let wakes = Arc::<WakeCounter>::default();
    let earlier = latches.try_acquire(keys(&[b"a", b"c"])).unwrap();
    let mut range = latches.acquire_range(&"b".into(), &"d".into());
    assert!(granted(&mut range, &wakes).is_none());
    assert!(latches.acquire(keys(&[b"b"])).is_err());
    assert!(latches.try_acquire(keys(&[b"d"])).is_some());
    drop(earlier);
    drop(granted(&mut range, &wakes).unwrap());
    assert!(latches.try_acquire(keys(&[b"b"])).is_some());
}

#[test]
fn no_command_overtakes_an_earlier_one_with_a_common_key() {
    let latches = latches();
    let wakes = Arc::<WakeCounter>::default();
    let first = latches.try_acquire(keys(&[b"b"])).unwrap();
    let mut wants_both = latches.acquire(keys(&[b"a", b"b"])).unwrap();
    // Key a is free, but an earlier command waits for it.
    let mut late = latches.acquire(keys(&[b"a"])).unwrap();
    assert!(granted(&mut late, &wakes).is_none());
    assert!(latches.try_acquire(keys(&[b"a"])).is_none());
    drop(first);
    let both = granted(&mut wants_both, &wakes).unwrap();
    assert!(granted(&mut late, &wakes).is_none());
    drop(both);
    assert!(granted(&mut late, &wakes).is_some());
}

#[test]
fn commands_with_keys_in_opposite_order_do_not_deadlock() {
    let latches = latches();
    let wakes = Arc::<WakeCounter>::default();
    let mut first = latches.acquire(keys(&[b"a", b"b"])).unwrap();
    let mut second = latches.acquire(keys(&[b"b", b"a"])).unwrap();
    assert!(granted(&mut second, &wakes).is_none());
    drop(granted(&mut first, &wakes).unwrap());
    assert!(granted(&mut second, &wakes).is_some());
}

#[test]
fn a_dropped_command_leaves_its_queues() {
    let latches = latches();
    let wakes = Arc::<WakeCounter>::default();
    let held = latches.try_acquire(keys(&[b"b"])).unwrap();
    let wants_both = latches.acquire(keys(&[b"a", b"b"])).unwrap();
    let mut late = latches.acquire(keys(&[b"a"])).unwrap();
    assert!(granted(&mut late, &wakes).is_none());
    drop(wants_both); // its client went away
    assert_eq!(wakes.0.load(Ordering::SeqCst), 1);
    assert!(granted(&mut late, &wakes).is_some());
    drop(held);
    assert_eq!(latches.commands(), 0);
}

#[test]
fn too_many_waiting_commands_are_rejected_as_busy() {
    let latches = Latches::new(1);
    let _held = latches.try_acquire(keys(&[b"a"])).unwrap();
    let waiting = latches.acquire(keys(&[b"a"])).unwrap();
    let rejected = latches.acquire(keys(&[b"a", b"b"])).unwrap_err();
    let Error::Region(error) = rejected else { panic!("{rejected}") };
    assert!(matches!(*error, RegionError::Busy(_)), "{error}");
    assert_eq!(util::mark::hits("too many commands wait for latches"), 1);
    // A command that does not have to wait is accepted.
    assert!(latches.acquire(keys(&[b"b"])).is_ok());
    drop(waiting);
    assert!(latches.acquire(keys(&[b"a"])).is_ok());
}

/// A command that waits for latches. It is polled only after its waker was called.
struct Waiter {
    keys: Vec<Bytes>,
    acquire: Acquire,
    wakes: Arc<WakeCounter>,
    seen_wakes: usize,
}

impl Waiter {
    fn new(keys: Vec<Bytes>, latches: &Arc<Latches>) -> Self {
        let acquire = latches.acquire(keys.clone()).unwrap();
        // It is polled once without a wake-up.
        let wakes = Arc::new(WakeCounter(AtomicUsize::new(1)));
        Waiter { keys, acquire, wakes, seen_wakes: 0 }
    }

    /// Returns the latches if the command was woken and has them.
    fn granted(&mut self) -> Option<LatchGuard> {
        let count = self.wakes.0.load(Ordering::SeqCst);
        if std::mem::replace(&mut self.seen_wakes, count) == count {
            return None;
        }
        granted(&mut self.acquire, &self.wakes)
    }
}

/// Random commands, some of which are dropped. At most one command holds a key. Every command that
/// is not dropped is woken, and gets its latches. In the end no command is left.
#[test]
fn random_commands_hold_keys_exclusively_and_all_complete() {
    for seed in 0..50 {
        let mut rng = Rng::new(seed);
        let latches = latches();
        let mut waiting: Vec<Waiter> = Vec::new();
        let mut holding: Vec<(Vec<Bytes>, LatchGuard)> = Vec::new();
        for _ in 0..400 {
            match rng.below(4) {
                0 | 1 if waiting.len() < 50 => {
                    let count = rng.range(1..4);
                    let waiter: Vec<Bytes> = (0..count)
                        .map(|_| {
                            Bytes::copy_from_slice(
                                *rng.pick(&[b"a", b"b", b"c", b"d", b"e"]).unwrap(),
                            )
                        })
                        .collect();
                    waiting.push(Waiter::new(waiter, &latches));
                }
                2 if !holding.is_empty() => {
                    rng.shuffle(&mut holding);
                    holding.pop();
                }
                3 if !waiting.is_empty() && rng.chance(1, 4) => {
                    rng.shuffle(&mut waiting);
                    drop(waiting.pop());
                }
                _ => {}
            }
            collect(&mut waiting, &mut holding, seed);
        }
        while !waiting.is_empty() {
            assert!(!holding.is_empty(), "seed {seed}: a deadlock, or a command was not woken");
            holding.clear();
            collect(&mut waiting, &mut holding, seed);
        }
        holding.clear();
        assert_eq!(latches.commands(), 0, "seed {seed}");
    }
}

/// Moves commands that have their latches from `waiting` to `holding`.
fn collect(waiting: &mut Vec<Waiter>, holding: &mut Vec<(Vec<Bytes>, LatchGuard)>, seed: u64) {
    let mut still = Vec::new();
    for mut waiter in waiting.drain(..) {
        match waiter.granted() {
            Some(guard) => holding.push((waiter.keys, guard)),
            None => still.push(waiter),
        }
    }
    *waiting = still;
    let mut holders: BTreeMap<&Bytes, usize> = BTreeMap::new();
    for (index, (waiter, _)) in holding.iter().enumerate() {
        for key in waiter {
            let holder = *holders.entry(key).or_insert(index);
            assert_eq!(holder, index, "seed {seed}: two commands hold {key:?}");
        }
    }
}
