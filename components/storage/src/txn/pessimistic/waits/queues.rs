//! A queue of waiters for each contended key, with the oldest transaction first.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use proto::Timestamp;
use proto::tinykvext::WaitFor;

use super::WAIT_TICK;
use super::deadlock::Graph;
use crate::error::{Error, KeyError, RegionError, Result};
use crate::phases::RequestPhase;

const IN_QUEUE: &str = "a waiter must be in the queue of its key";

/// The requests of a store that wait for locks.
pub(crate) struct LockWaits {
    state: Mutex<State>,
    waiters_max: usize,
}

/// **Queued once:** a waiter is in the queue of its key and in no other one, and no queue is empty.
#[derive(Default)]
struct State {
    queues: BTreeMap<Bytes, Queue>,
    waiters: BTreeMap<QueuePosition, Waiter>,
    /// The sum of all ticks.
    now: Duration,
    last_request: u64,
    /// The tasks to wake when the mutex is unlocked.
    woken: Vec<Waker>,
}

/// The order in a queue. A client that retries its request keeps its position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct QueuePosition {
    start_ts: Timestamp,
    request: u64,
}

#[derive(Default)]
struct Queue {
    positions: BTreeSet<QueuePosition>,
    /// The holder of the lock that blocked the latest attempt, and since when it has been the holder.
    holder: Option<(Timestamp, Duration)>,
}

struct Waiter {
    key: Bytes,
    deadline: Duration,
    is_woken: bool,
    /// Ends the request without another attempt.
    error: Option<Error>,
    waker: Option<Waker>,
}

impl LockWaits {
    pub(crate) fn new(waiters_max: usize) -> Self {
        LockWaits { state: Mutex::default(), waiters_max }
    }

    /// Wakes the first waiter of each key. The caller has the latches, and may have released locks.
    pub(crate) fn wake(&self, keys: impl FnOnce() -> Vec<Bytes>) {
        self.change(|state| {
            // Usually nobody waits, and then the list of the keys is not even built.
            if !state.queues.is_empty() {
                for key in keys() {
                    state.wake_first(&key);
                }
            }
        });
    }

    /// Wakes all waiters of a key that was found free.
    pub(crate) fn wake_all(&self, key: &Bytes) {
        self.change(|state| {
            let Some(queue) = state.queues.get(key) else { return };
            for position in &queue.positions {
                let waiter = state.waiters.get_mut(position).expect(IN_QUEUE);
                state.woken.extend(waiter.wake());
            }
        });
    }

    /// Cancels the waiters of a transaction that releases locks. Otherwise a request whose caller has gone
    /// would get a lock that nobody releases. A client that still waits retries its request.
    pub(crate) fn cancel(&self, start_ts: Timestamp) {
        self.change(|state| {
            let first = QueuePosition { start_ts, request: 0 };
            let last = QueuePosition { start_ts, request: u64::MAX };
            for (_, waiter) in state.waiters.range_mut(first..=last) {
                let busy = RegionError::Busy("the transaction has released locks while it waited");
                waiter.error = Some(busy.into());
                state.woken.extend(waiter.wake());
            }
        });
    }

    pub(crate) fn ticket(&self, start_ts: Timestamp, timeout: Duration) -> Ticket<'_> {
        let mut state = self.lock();
        state.last_request += 1;
        let position = QueuePosition { start_ts, request: state.last_request };
        // The next tick may come immediately.
        Ticket { waits: self, position, deadline: state.now + WAIT_TICK + timeout }
    }

    pub(crate) fn tick(&self) -> Vec<WaitFor> {
        self.change(|state| {
            state.now += WAIT_TICK;
            for (position, waiter) in &mut state.waiters {
                // Region changes are not announced, so the first waiter retries to detect them.
                let is_first = state.queues[&waiter.key].positions.first() == Some(position);
                if is_first || waiter.deadline <= state.now {
                    state.woken.extend(waiter.wake());
                }
            }
            state.stalled().into_values().collect()
        })
    }

    pub(crate) fn break_deadlocks(&self, others: &[WaitFor]) {
        let own = self.lock().stalled();
        let graph = Graph::new(own.values().chain(others).copied());
        for (position, wait) in own {
            let Some(cycle) = graph.cycle(wait) else { continue };
            self.change(|state| {
                // The mutex was unlocked during the search, so the waiter may have left.
                let Some(waiter) = state.waiters.get_mut(&position) else { return };
                util::mark!("a deadlock is broken");
                let start_ts = Timestamp::new(wait.waiter);
                let holder_ts = Timestamp::new(wait.holder);
                let cycle = cycle.into_iter().map(Timestamp::new).collect();
                let key = waiter.key.clone();
                waiter.error = Some(KeyError::Deadlock { start_ts, holder_ts, key, cycle }.into());
                state.woken.extend(waiter.wake());
            });
        }
    }

    pub(crate) fn waiters(&self) -> usize {
        self.lock().waiters.len()
    }

    /// Changes the state, and wakes tasks only after it has unlocked the mutex, which each of them needs at once.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state);
        let woken = std::mem::take(&mut state.woken);
        drop(state);
        woken.into_iter().for_each(Waker::wake);
        result
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn wake_first(&mut self, key: &Bytes) {
        if let Some(first) = self.queues.get(key).and_then(|queue| queue.positions.first()) {
            self.woken.extend(self.waiters.get_mut(first).expect(IN_QUEUE).wake());
        }
    }

    /// Removes a waiter. The next one finds the key free, or learns the new holder.
    fn leave(&mut self, position: QueuePosition) -> Option<Waiter> {
        let waiter = self.waiters.remove(&position)?;
        let positions = &mut self.queues.get_mut(&waiter.key).expect(IN_QUEUE).positions;
        positions.remove(&position);
        if positions.is_empty() {
            self.queues.remove(&waiter.key);
        }
        self.wake_first(&waiter.key);
        Some(waiter)
    }

    /// Returns the wait-for edges of locks that have had one holder for a whole tick. A queue that advances
    /// is not deadlocked, and its edges would be stale before other stores see them.
    fn stalled(&self) -> BTreeMap<QueuePosition, WaitFor> {
        let mut waits = BTreeMap::new();
        for (position, waiter) in &self.waiters {
            let Some((holder, since)) = self.queues[&waiter.key].holder else { continue };
            let is_stalled = since + WAIT_TICK < self.now;
            // Another request of the waiter's own transaction may have got the lock, which is no deadlock.
            if is_stalled && holder != position.start_ts {
                let wait = WaitFor { waiter: position.start_ts.get(), holder: holder.get() };
                waits.insert(*position, wait);
            }
        }
        waits
    }
}

impl Waiter {
    fn wake(&mut self) -> Option<Waker> {
        self.is_woken = true;
        self.waker.take()
    }
}

/// The queue position of a request, which it keeps across attempts until the ticket is dropped.
pub(crate) struct Ticket<'a> {
    waits: &'a LockWaits,
    position: QueuePosition,
    deadline: Duration,
}

impl Ticket<'_> {
    /// Returns whether an older transaction waits for `key`.
    pub(crate) fn is_behind(&self, key: &Bytes) -> bool {
        let state = self.waits.lock();
        let first = state.queues.get(key).and_then(|queue| queue.positions.first());
        first.is_some_and(|first| first.start_ts < self.position.start_ts)
    }

    /// Enters the queue of `key`, or stays in it. `holder` has the lock that blocks the request.
    pub(crate) fn enter(&self, key: &Bytes, holder: Option<Timestamp>) -> Result<()> {
        self.waits.change(|state| {
            // A request for several keys may be blocked by another key than at its last attempt.
            let waiter = state.waiters.get(&self.position);
            let is_in_queue = waiter.is_some_and(|waiter| waiter.key == *key);
            if !is_in_queue {
                self.move_to(state, key)?;
            }
            let queue = state.queues.get_mut(key).expect(IN_QUEUE);
            // The time restarts only for a new holder, or the retry at each tick would hide that the queue has stalled.
            if let Some(holder) = holder
                && queue.holder.is_none_or(|(known, _)| known != holder)
            {
                queue.holder = Some((holder, state.now));
            }
            Ok(())
        })
    }

    fn move_to(&self, state: &mut State, key: &Bytes) -> Result<()> {
        // The request may have been cancelled or chosen as a victim during its attempt. A new queue must not undo that.
        if let Some(Waiter { error: Some(error), .. }) = state.leave(self.position) {
            return Err(error);
        }
        let queued = state.queues.get(key).map_or(0, |queue| queue.positions.len());
        let is_store_full = state.waiters.len() >= self.waits.waiters_max;
        // One key gets only half of the places, so that a hot key leaves room for the waiters of other keys.
        let is_queue_full = 2 * queued >= self.waits.waiters_max;
        if is_store_full || is_queue_full {
            util::mark!("too many requests wait for locks");
            return Err(RegionError::Busy("too many requests wait for locks").into());
        }
        // A copy, because the queue may outlive the message that contains the key.
        let key = Bytes::copy_from_slice(key);
        state.queues.entry(key.clone()).or_default().positions.insert(self.position);
        let waiter =
            Waiter { key, deadline: self.deadline, is_woken: false, error: None, waker: None };
        state.waiters.insert(self.position, waiter);
        Ok(())
    }

    /// Waits in the queue until the next attempt is due. Returns whether there is time left after it.
    pub(crate) async fn woken(&self) -> Result<bool> {
        RequestPhase::Locks.begin();
        poll_fn(|context| {
            let mut state = self.waits.lock();
            let waiter = state.waiters.get_mut(&self.position).expect(IN_QUEUE);
            if !std::mem::take(&mut waiter.is_woken) {
                waiter.waker = Some(context.waker().clone());
                return Poll::Pending;
            }
            if let Some(error) = waiter.error.take() {
                return Poll::Ready(Err(error));
            }
            if self.deadline <= state.now {
                util::mark!("a wait for a lock times out");
                return Poll::Ready(Ok(false));
            }
            Poll::Ready(Ok(true))
        })
        .await
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.waits.change(|state| state.leave(self.position));
    }
}
