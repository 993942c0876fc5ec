//! Watches a range of transactional keys. `docs/use/watch.md` explains why this is correct.
//!
//! ```text
//!   Watch ─┐                       ┌─ waits    until a leader reports a change
//!   Watch ─┼─ feed ◄── its task ───┤
//!   Watch ─┘  recent events        └─ reader   lists the changes into a window, and reads their values
//! ```
//!
//! A watch is only a timestamp. It takes its next event from any feed of its range that covers this timestamp, and
//! starts a feed if none does.

mod event;
mod feed;
mod pace;
mod part;
mod previous;
mod progress;
mod reader;
mod task;
mod waits;
mod window;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use futures_util::stream::{Stream, try_unfold};
use parking_lot::Mutex;
use proto::region::is_before_end;
use tokio::sync::{Semaphore, SemaphorePermit, TryAcquireError};
use util_core::clock::Instant;
use util_core::memory::MemoryQuota;

pub use self::event::{Changes, Event};
use self::feed::{Cursor, Feeds, Next};
pub use self::progress::ProgressRequests;
use crate::{Budget, Client, KeyRange};
use proto::Timestamp;
use rpc::error::{Cause, Error, Result};
use rpc::{Environment, Network};

/// The name of the operation in errors.
const NAME: &str = "watch";

/// The size of a window, and of the events that a feed keeps. A single transaction may be larger.
const BUFFER_BYTES: usize = 8 << 20;

/// The same while more than half of the memory quota is in use.
const SMALL_BUFFER_BYTES: usize = 256 << 10;

/// Each feed may always have one read in flight. This is the number of further reads that all feeds share. Thousands of feeds can
/// wake up for the same commit, and each read takes a few KiB before it has a result that could be charged.
const SHARED_READS_MAX: usize = 1024;

/// The first user key, and the exclusive end, which is empty for no end.
type Range = (Bytes, Bytes);

/// What watches must have in common to share their feeds.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Topic {
    range: Range,
    with_previous: bool,
}

/// The watches of a client and its clones.
pub(crate) struct Watches {
    memory: Arc<MemoryQuota>,
    /// Idle feeds never release their waits, so these must not take memory for which events wait.
    wait_memory: Arc<MemoryQuota>,
    shared_reads: Semaphore,
    topics: Mutex<BTreeMap<Topic, Feeds>>,
}

impl Watches {
    pub(crate) fn new(memory: Arc<MemoryQuota>) -> Arc<Self> {
        let wait_memory = MemoryQuota::new(memory.capacity() / 2, None);
        let shared_reads = Semaphore::new(SHARED_READS_MAX);
        Arc::new(Watches { memory, wait_memory, shared_reads, topics: Mutex::default() })
    }

    /// Admits another read of a feed that has some `in_flight` already. The read must keep the result until it ends.
    fn admit_read(&self, in_flight: usize) -> Result<Option<SemaphorePermit<'_>>, TryAcquireError> {
        if in_flight == 0 {
            return Ok(None);
        }
        self.shared_reads.try_acquire().map(Some)
    }

    fn open(&self, topic: &Topic, since: u64) -> Cursor {
        self.topics.lock().entry(topic.clone()).or_default().open(since)
    }

    fn close(&self, topic: &Topic, cursor: &mut Cursor) {
        let mut topics = self.topics.lock();
        let feeds = topics.get_mut(topic).expect("the topic has a cursor");
        feeds.close(cursor);
        if feeds.is_unused() {
            topics.remove(topic);
        }
    }

    /// Calls a function with the feeds of a topic, unless that has no watch any more.
    fn with_feeds<T>(&self, topic: &Topic, change: impl FnOnce(&mut Feeds) -> T) -> Option<T> {
        self.topics.lock().get_mut(topic).map(change)
    }

    fn buffer_bytes(&self) -> usize {
        let capacity = self.memory.capacity();
        let is_scarce = self.memory.used() > capacity / 2;
        (capacity / 8).min(if is_scarce { SMALL_BUFFER_BYTES } else { BUFFER_BYTES })
    }
}

/// The changes of a range, from [`Client::watch`]. All watches of one client and range share their reads and events.
pub struct Watch<E = Network> {
    client: Client<E>,
    topic: Topic,
    cursor: Cursor,
    has_started: bool,
    stall_timeout: Option<Duration>,
    /// When the application began to wait for the next event.
    waiting_since: Option<Instant>,
    /// The timestamp of the last event that the feeds have returned.
    last_event: Timestamp,
    progress_requests: ProgressRequests,
}

impl<E: Environment> Client<E> {
    /// Watches the transactional keys of a range. The watch has the changes after `since`, which is typically the
    /// timestamp of a scan or of an event.
    ///
    /// ```
    /// # example_cluster::run(async |client| {
    /// let mut watch = client.watch("a".."z", client.timestamp().await?);
    /// let version = client.put("apple", "red").await?;
    ///
    /// // An event without changes only reports progress.
    /// let mut event = watch.recv().await?;
    /// while event.changes.is_empty() {
    ///     event = watch.recv().await?;
    /// }
    /// assert_eq!(event.at, version);
    /// # Ok(())
    /// # });
    /// ```
    pub fn watch(&self, range: impl Into<KeyRange>, since: Timestamp) -> Watch<E> {
        let KeyRange { start, end } = range.into();
        let topic = Topic { range: (start, end), with_previous: false };
        Watch {
            // The feed that this watch starts may serve other watches after this one has ended.
            client: self.clone().with_budget(Budget::default()),
            cursor: self.watches.open(&topic, since.get()),
            topic,
            has_started: false,
            stall_timeout: None,
            waiting_since: None,
            last_event: since,
            progress_requests: ProgressRequests::default(),
        }
    }

    /// Returns a client whose watches together stay within a quota. An event counts until its last clone is dropped.
    /// Watches wait for memory, and end with [`Cause::HistoryLost`] at a transaction that exceeds the whole quota.
    #[must_use]
    pub fn with_watch_memory(self, quota: Arc<MemoryQuota>) -> Self {
        Client { watches: Watches::new(quota), ..self }
    }
}

impl<E: Environment> Watch<E> {
    /// Lets the events have their [previous](Changes::previous) values. This costs a read for each changed key.
    #[must_use]
    pub fn with_previous(mut self) -> Self {
        self.client.watches.close(&self.topic, &mut self.cursor);
        self.topic.with_previous = true;
        self.cursor = self.client.watches.open(&self.topic, self.cursor.since());
        self
    }

    /// Lets [`recv`](Self::recv) fail with [`Cause::Unavailable`] if the watch makes no progress for this long, which must be
    /// longer than [`watch_progress`](crate::Config::watch_progress). Each page of a long scan counts as progress.
    #[must_use]
    pub fn with_stall_timeout(mut self, timeout: Duration) -> Self {
        self.stall_timeout = Some(timeout);
        self
    }

    /// Lets the application ask for a progress notification, instead of waiting for the next regular one.
    #[must_use]
    pub fn with_progress_requests(mut self, requests: ProgressRequests) -> Self {
        self.progress_requests = requests;
        self
    }

    /// Returns the next event. The first one comes at once, and then about one for each
    /// [`watch_progress`](crate::Config::watch_progress), or more.
    ///
    /// While a part of the range is unavailable, this keeps trying. The caller may drop the future, and loses no event.
    ///
    /// # Errors
    ///
    /// Fails with [`Cause::Invalid`] if the range is empty or the watch starts in the future. [`Cause::HistoryLost`]
    /// means that changes are gone before the watch has delivered them, so you have to scan the range again.
    pub async fn recv(&mut self) -> Result<Event> {
        let Some(timeout) = self.stall_timeout else { return self.next_event().await };
        let requests = Arc::clone(&self.client.requests);
        let mut deadline = *self.waiting_since.get_or_insert(requests.clock.now()) + timeout;
        loop {
            let result = requests.until(deadline, pin!(self.next_event())).await;
            if let Some(result) = result {
                self.waiting_since = None;
                return result;
            }
            let last_page = |feeds: &mut Feeds| feeds.last_page(&self.cursor);
            let last_page = self.client.watches.with_feeds(&self.topic, last_page).flatten();
            let extended = last_page.map(|at| at + timeout).filter(|later| *later > deadline);
            deadline = extended.ok_or_else(|| stalled(timeout))?;
        }
    }

    async fn next_event(&mut self) -> Result<Event> {
        if !self.has_started {
            Box::pin(self.start()).await?;
        }
        loop {
            let (requested, next_request) = self.progress_requests.newest();
            if requested > self.last_event {
                self.cursor.request_progress(requested.get());
            }
            let next = |feeds: &mut Feeds| feeds.next(&mut self.cursor);
            let next = self.client.watches.with_feeds(&self.topic, next);
            match next.expect("the topic has a cursor") {
                Next::Ready(result) => return result.inspect(|event| self.last_event = event.at),
                Next::Start(feed) => task::spawn(&self.client, self.topic.clone(), feed),
                Next::Wait(changed) => {
                    select(pin!(changed), pin!(next_request)).await;
                }
            }
        }
    }

    /// Returns the events of [`recv`](Self::recv) as a stream, which ends after an error.
    pub fn into_stream(self) -> impl Stream<Item = Result<Event>> + Send + Unpin {
        Box::pin(try_unfold(self, async |mut watch| Ok(Some((watch.recv().await?, watch)))))
    }

    async fn start(&mut self) -> Result<()> {
        let invalid = |why| Err(Error::without_attempts(NAME, Cause::Invalid(why)));
        let (start, end) = &self.topic.range;
        if !is_before_end(start, end) {
            return invalid("the start of the range must be before its end".to_owned());
        }
        let now = reader::timestamp(&self.client.requests).await?;
        if now < self.cursor.since() {
            return invalid(format!("the timestamp {} is in the future", self.cursor.since()));
        }
        self.cursor.request_progress(now);
        self.has_started = true;
        Ok(())
    }
}

impl<E> Drop for Watch<E> {
    fn drop(&mut self) {
        self.client.watches.close(&self.topic, &mut self.cursor);
    }
}

fn stalled(timeout: Duration) -> Error {
    let why = format!("no progress for {timeout:?}; a region or the scheduler is unreachable");
    Error::without_attempts(NAME, Cause::Unavailable(why))
}
