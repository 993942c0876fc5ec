//! Transactions that several callers share, because all of them change the same key.
//!
//! Only one transaction at a time can change a key, and each needs two writes to a majority of the stores. So callers
//! that [wait](super::key_queues) for the same key do not wait for a transaction each. A task begins one for all of them.
//! Each caller in turn runs its function with this transaction, and sees the writes of those before it. Then the task
//! commits all writes together:
//!
//! ```text
//!   a   work ──► conflict ──► wait ──► work ─┐
//!   b   work ──► conflict ──► wait ─────────►└ work ─┐
//!   c   work ──► conflict ──► wait ─────────────────►└ work ─► commit ──► a, b and c have their results
//! ```
//!
//! For each caller, this is the same as a transaction of its own right after the one before it:
//!
//! - H1: the transaction begins after all its callers have called. So each sees what was committed before its call.
//! - H2: nobody gets a result before the commit, not even an error of its own function, because the function may have
//!   read writes that are never committed.
//! - H3: if a caller leaves, fails or times out, its writes are discarded. Other callers are not affected.
//! - H4: a caller that sees the writes of others must not read older data beside them. Between the start and the commit,
//!   other transactions change keys, but none of those that this one writes. So a caller that has read any other key from
//!   the snapshot is left out, and runs alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Transaction;
use super::buffer::Buffer;
use super::key_queues::QUEUE_TIMEOUT;
use crate::error::Result;
use crate::request::Requests;

/// How long a function may run within a shared transaction. A slower one runs alone.
const PART_TIMEOUT: Duration = Duration::from_secs(1);

/// The time after which no further caller joins, so that the first ones do not wait too long for the commit.
const JOIN_TIMEOUT: Duration = Duration::from_millis(50);

/// The size of the writes at which no further caller joins.
const JOIN_BYTES_MAX: usize = 1 << 20;

/// The callers that wait for a shared transaction, by the key that they change. A key has a list as long as a task
/// serves its callers.
#[derive(Default)]
pub(crate) struct Callers {
    waiting: Mutex<BTreeMap<Bytes, Vec<Caller>>>,
}

type Caller = oneshot::Sender<Turn>;

/// The turn of a caller.
pub(crate) struct Turn {
    /// The transaction, with the writes of the callers before.
    pub(crate) txn: Transaction,
    done: oneshot::Sender<Done>,
}

struct Done {
    buffer: Buffer,
    committed: oneshot::Sender<Result<()>>,
}

/// What a function has read from the snapshot.
#[derive(Default)]
pub(crate) struct Reads {
    keys: BTreeSet<Bytes>,
    has_ranges: bool,
}

impl Reads {
    pub(crate) fn add(&mut self, key: &Bytes) {
        self.keys.insert(key.clone());
    }

    pub(crate) fn add_range(&mut self) {
        self.has_ranges = true;
    }

    /// Whether nobody can change what was read until these writes are committed.
    fn are_protected_by(&self, writes: &Buffer) -> bool {
        !self.has_ranges && self.keys.iter().all(|key| writes.get(key).is_some())
    }
}

impl Callers {
    fn waiting(&self) -> MutexGuard<'_, BTreeMap<Bytes, Vec<Caller>>> {
        self.waiting.lock()
    }

    /// Adds a caller. Returns whether no task serves this key yet.
    fn add(&self, key: &Bytes, caller: Caller) -> bool {
        let mut waiting = self.waiting();
        let is_first = !waiting.contains_key(key);
        waiting.entry(key.clone()).or_default().push(caller);
        is_first
    }

    /// Takes all callers of a key.
    fn take(&self, key: &Bytes) -> Vec<Caller> {
        self.waiting().get_mut(key).map(std::mem::take).unwrap_or_default()
    }

    /// Puts callers before those that have come since.
    fn put_back(&self, key: &Bytes, callers: impl Iterator<Item = Caller>) {
        self.waiting().entry(key.clone()).or_default().splice(0..0, callers);
    }

    /// Returns whether nobody waits any more. Then the task must end, because the next caller starts a new one.
    fn is_done(&self, key: &Bytes) -> bool {
        let mut waiting = self.waiting();
        let is_done = waiting.get(key).is_none_or(Vec::is_empty);
        if is_done {
            waiting.remove(key);
        }
        is_done
    }
}

/// Waits for a turn in a transaction of all that change this key. Returns `None` if it does not come in time.
pub(crate) async fn join(requests: &Arc<Requests>, key: &Bytes) -> Option<Turn> {
    let (caller, turn) = oneshot::channel();
    if requests.callers.add(key, caller) {
        tokio::spawn(serve(Arc::clone(requests), key.clone()));
    }
    timeout(QUEUE_TIMEOUT, turn).await.ok()?.ok()
}

/// Runs one shared transaction after the other, as long as there are callers.
async fn serve(requests: Arc<Requests>, key: Bytes) {
    let keys = BTreeSet::from([key.clone()]);
    let mut service = Service { callers: &requests.callers, key: &key, is_over: false };
    while !service.callers.is_done(&key) {
        // Transactions that write several such keys wait for the same queue.
        let _tickets = requests.key_queues.wait(&keys, QUEUE_TIMEOUT).await;
        let mut callers = service.callers.take(&key).into_iter();
        run(&requests, &mut callers).await;
        service.callers.put_back(&key, callers);
    }
    service.is_over = true;
}

/// A running `serve`. If it ends early, with its runtime or by a panic, its callers continue alone.
struct Service<'a> {
    callers: &'a Callers,
    key: &'a Bytes,
    is_over: bool,
}

impl Drop for Service<'_> {
    fn drop(&mut self) {
        if !self.is_over {
            self.callers.waiting().remove(self.key);
        }
    }
}

/// Gives each caller its turn, and commits. If the transaction cannot begin, the callers see that their channels are
/// closed, and continue alone.
async fn run(requests: &Arc<Requests>, callers: &mut impl Iterator<Item = Caller>) {
    let Ok(start) = requests.scheduler.timestamp().await else {
        return callers.for_each(drop);
    };
    let mut txn = Transaction::new(Arc::clone(requests), start);
    let mut committed = Vec::new();
    while txn.age() < JOIN_TIMEOUT
        && txn.buffer.bytes() < JOIN_BYTES_MAX
        && let Some(caller) = callers.next()
    {
        let (done, mut returned) = oneshot::channel();
        if caller.send(Turn { txn: txn.copy(), done }).is_err() {
            continue;
        }
        let in_time = timeout(PART_TIMEOUT, &mut returned).await;
        // A caller that has returned the transaction at the last moment relies on the commit.
        let done = in_time.map_or_else(
            |_| {
                returned.close();
                returned.try_recv().ok()
            },
            Result::ok,
        );
        if let Some(done) = done {
            txn.buffer = done.buffer;
            committed.push(done.committed);
        }
    }
    let result = txn.commit().await.map(drop);
    for caller in committed {
        // An error means that the caller has stopped waiting.
        drop(caller.send(result.clone()));
    }
}

impl Turn {
    /// Runs a function with the transaction. Returns its result, and the keys that it has written. Returns `None` if it
    /// must run alone.
    pub(crate) async fn run<T>(
        &mut self,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T>,
    ) -> Option<(Result<T>, Vec<Bytes>)> {
        let (start, before) = (self.txn.start(), self.txn.buffer.clone());
        let sees_others = !before.is_empty();
        self.txn.reads = sees_others.then(Mutex::default);
        let result = work(&mut self.txn).await;
        if self.txn.start() != start {
            // The function has put another transaction in its place.
            return None;
        }
        let written = if result.is_ok() {
            self.txn.buffer.changed_since(&before).cloned().collect()
        } else {
            self.txn.buffer = before;
            Vec::new()
        };
        let reads = self.txn.reads.take().map(Mutex::into_inner);
        let is_consistent = reads.is_none_or(|reads| reads.are_protected_by(&self.txn.buffer));
        is_consistent.then_some((result, written))
    }

    /// Returns the transaction with the writes of this caller, and waits for the commit. Returns `None` if the turn was
    /// over: then the writes are not committed.
    pub(crate) async fn commit(self) -> Option<Result<()>> {
        let (committed, result) = oneshot::channel();
        self.done.send(Done { buffer: self.txn.buffer, committed }).ok()?;
        Some(result.await.unwrap_or_else(|_| Err(Transaction::unknown_outcome())))
    }
}
