//! Latches: only one command at a time may change a key.
//!
//! A command reads the state of its keys, makes a decision, and writes. Two commands with a common
//! key must not do this at the same time. For example, a commit and a rollback that both find the
//! same lock would both write. Therefore a command takes the *latch* of every key that it may
//! write, before it reads.
//!
//! Each latched key has a queue of commands. A command runs when it is the first in all its queues:
//!
//! ```text
//!   key a:  [1] [3]          1 runs: it is first everywhere.
//!   key b:  [1] [2] [3]      2 waits for b; 4 waits for c.
//!   key c:  [2] [4]          When 1 is done, 2 runs, though 3 has waited for a as long.
//! ```
//!
//! - *Fair*: no command overtakes an earlier one that needs the same key.
//! - *No deadlock*: a command enters all its queues in one step, so two commands have the same order
//!   in every queue that contains both.
//! - *Asynchronous*: a waiting command is a [`Future`], which blocks no thread. If it is dropped, the
//!   command leaves its queues.
//! - *Limited*: if too many commands wait, the next one is rejected as busy.
//!
//! Latches are only in memory, and are not part of the data. They do not protect against other
//! stores; the [`TermEpoch`](crate::TermEpoch) of a write (the term and the epoch of its snapshot) does that.

mod absorb;
mod blind;
mod published;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use engine::KeyRange;
use parking_lot::{Mutex, MutexGuard};

pub(crate) use self::absorb::CommandId;
use self::blind::BlindWrites;
pub use self::published::Keys;
use self::published::Published;
use crate::error::{RegionError, Result};
use crate::phases::RequestPhase;

/// The latches of a storage.
#[derive(Debug)]
pub struct Latches {
    queues: Mutex<Queues>,
    waiting_max: usize,
}

/// The commands that hold latches or wait for them.
///
/// - **Queued once:** a command is in the queue of each of its keys once, and in no other queue.
/// - **First runs:** a command runs if and only if it is the first in all its queues; `missing` is the number of
///   queues in which it is not.
/// - **No empty queues:** a key without a latch has no queue, and no queue is empty.
#[derive(Debug, Default)]
struct Queues {
    by_key: BTreeMap<Bytes, VecDeque<u64>>,
    commands: BTreeMap<u64, Waiting>,
    /// The start and the end of each command that latches a range.
    ranges: BTreeMap<u64, (Bytes, Bytes)>,
    /// The commands for which readers wait.
    published: BTreeMap<u64, Published>,
    /// The raw writes in flight that hold no latch.
    blind: BTreeMap<Bytes, BlindWrites>,
    last: u64,
    /// The number of waiting commands.
    waiting: usize,
}

#[derive(Debug)]
struct Waiting {
    keys: BTreeSet<Bytes>,
    /// The number of queues in which the command is not the first.
    missing: usize,
    waker: Option<Waker>,
}

impl Latches {
    /// Creates the latches of a storage. At most `waiting_max` commands wait at a time.
    pub fn new(waiting_max: usize) -> Arc<Self> {
        Arc::new(Latches { queues: Mutex::default(), waiting_max })
    }

    /// Enters the queues of `keys`. The returned future completes when the command has all latches.
    pub fn acquire(self: &Arc<Self>, keys: impl IntoIterator<Item = Bytes>) -> Result<Acquire> {
        RequestPhase::Locks.begin();
        let keys: BTreeSet<Bytes> = keys.into_iter().collect();
        let mut queues = self.lock();
        if queues.is_in_range(keys.iter()) {
            return Err(RegionError::Busy("the range of a key is being deleted").into());
        }
        // A command with free keys does not wait, so a backlog on other keys must not reject it.
        if queues.waiting >= self.waiting_max && queues.is_contended(&keys) {
            util::mark!("too many commands wait for latches");
            return Err(RegionError::Busy("too many commands wait for the same keys").into());
        }
        let command = queues.enter(keys);
        drop(queues);
        Ok(Acquire(Some(LatchGuard { latches: Arc::clone(self), command, blind: None })))
    }

    /// Waits for the commands with keys in a range. Later ones are rejected as busy. Ranges may overlap each other.
    pub fn acquire_range(self: &Arc<Self>, start: &Bytes, end: &Bytes) -> Acquire {
        RequestPhase::Locks.begin();
        let mut queues = self.lock();
        let range = KeyRange::new(start, end);
        let keys = queues.by_key.keys().filter(|key| range.contains(key)).cloned().collect();
        let command = queues.enter(keys);
        queues.ranges.insert(command, (start.clone(), end.clone()));
        drop(queues);
        Acquire(Some(LatchGuard { latches: Arc::clone(self), command, blind: None }))
    }

    /// Returns the latches of `keys` if no other command holds or needs any of them.
    pub fn try_acquire(
        self: &Arc<Self>,
        keys: impl IntoIterator<Item = Bytes>,
    ) -> Option<LatchGuard> {
        let keys: BTreeSet<Bytes> = keys.into_iter().collect();
        let mut queues = self.lock();
        if queues.is_contended(&keys) || queues.is_in_range(keys.iter()) {
            return None;
        }
        let command = queues.enter(keys);
        drop(queues);
        Some(LatchGuard { latches: Arc::clone(self), command, blind: None })
    }

    /// Returns the number of commands that hold latches or wait for them.
    pub fn commands(&self) -> usize {
        self.lock().commands.len()
    }

    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock()
    }
}

impl Queues {
    fn is_contended(&self, keys: &BTreeSet<Bytes>) -> bool {
        keys.iter().any(|key| self.by_key.contains_key(key))
    }

    fn is_in_range<'a>(&self, mut keys: impl Iterator<Item = &'a Bytes>) -> bool {
        let ranges = || self.ranges.values().map(|(start, end)| KeyRange::new(start, end));
        keys.any(|key| ranges().any(|range| range.contains(key)))
    }

    fn enter(&mut self, keys: BTreeSet<Bytes>) -> u64 {
        self.last += 1;
        let mut missing = 0;
        for key in &keys {
            let queue = self.by_key.entry(key.clone()).or_default();
            if !queue.is_empty() {
                missing += 1;
            }
            queue.push_back(self.last);
        }
        if missing > 0 {
            self.waiting += 1;
        }
        self.commands.insert(self.last, Waiting { keys, missing, waker: None });
        self.last
    }

    fn is_granted(&self, command: u64) -> bool {
        self.commands[&command].missing == 0
    }

    /// Removes a command from all its queues. Returns the wakers of the commands that can run now.
    fn leave(&mut self, command: u64) -> Vec<Waker> {
        let left = self.commands.remove(&command).expect("a guard has its command");
        self.ranges.remove(&command);
        if left.missing > 0 {
            // The command was dropped while it was still waiting.
            self.waiting -= 1;
        }
        let mut wakers = Vec::new();
        if let Some(published) = self.published.remove(&command) {
            wakers.extend(published.into_readers());
        }
        for key in &left.keys {
            wakers.extend(self.leave_queue(command, key));
        }
        wakers
    }

    /// Removes a command from one queue. Returns the waker of the next command if it can run now.
    fn leave_queue(&mut self, command: u64, key: &Bytes) -> Option<Waker> {
        let queue = self.by_key.get_mut(key).expect("a command is in the queues of its keys");
        let position = queue.iter().position(|waiting| *waiting == command);
        let position = position.expect("a command is in the queues of its keys");
        queue.remove(position);
        let next = queue.front().copied();
        if next.is_none() {
            self.by_key.remove(key);
        }
        if position > 0 {
            return None; // the first command stays the same
        }
        let next = self.commands.get_mut(&next?).expect("a command in a queue is in `commands`");
        assert!(next.missing > 0, "a command that was not first must be waiting");
        next.missing -= 1;
        if next.missing > 0 {
            return None;
        }
        self.waiting -= 1;
        next.waker.take()
    }
}

/// A command that waits for its latches. Dropping it removes the command from the queues.
#[must_use = "latches that are not awaited are given back"]
#[derive(Debug)]
pub struct Acquire(Option<LatchGuard>);

impl Future for Acquire {
    type Output = LatchGuard;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<LatchGuard> {
        let guard = self.0.as_ref().expect("a future is not polled after it is ready");
        let mut queues = guard.latches.lock();
        if !queues.is_granted(guard.command) {
            let waiting = queues.commands.get_mut(&guard.command);
            waiting.expect("a guard has its command").waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        drop(queues);
        Poll::Ready(self.0.take().expect("checked above"))
    }
}

/// The latches of a command. Dropping it releases them.
pub struct LatchGuard {
    latches: Arc<Latches>,
    command: u64,
    /// The key of a blind write, which is not queued as a command.
    blind: Option<Bytes>,
}

impl LatchGuard {
    /// Returns whether the command holds the latch of `key`.
    pub fn covers(&self, key: &[u8]) -> bool {
        if let Some(own) = &self.blind {
            return own == key;
        }
        let queues = self.latches.lock();
        let range = queues.ranges.get(&self.command);
        queues.commands[&self.command].keys.contains(key)
            || range.is_some_and(|(start, end)| KeyRange::new(start, end).contains(key))
    }

    /// Releases some of the latches. Keys without a latch of this command are ignored.
    pub fn release(&self, keys: impl IntoIterator<Item = Bytes>) {
        let mut queues = self.latches.lock();
        let mut wakers = Vec::new();
        for key in keys {
            let held = queues.commands.get_mut(&self.command);
            if held.expect("a guard has its command").keys.remove(&key) {
                wakers.extend(queues.leave_queue(self.command, &key));
            }
        }
        drop(queues);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Drop for LatchGuard {
    fn drop(&mut self) {
        if let Some(key) = self.blind.take() {
            return self.latches.end_blind_write(key);
        }
        let wakers = self.latches.lock().leave(self.command);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl fmt::Debug for LatchGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LatchGuard({})", self.command)
    }
}
