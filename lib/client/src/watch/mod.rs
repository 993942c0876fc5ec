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

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::select;
use futures_util::stream::{Stream, try_unfold};
use parking_lot::Mutex;
use proto::region::is_before_end;
use util_core::memory::MemoryQuota;

pub use self::event::{Changes, Event};
use self::feed::{Cursor, Feeds, Next};
use self::previous::Backlog;
pub use self::progress::ProgressRequests;
use crate::{Client, KeyRange};
use proto::Timestamp;
use rpc::error::{Cause, Error, Result};
use rpc::{Environment, Network};

/// The name of the operation in errors.
const NAME: &str = "watch";

/// The size of a window, and of the events that a feed keeps. A single transaction may be larger.
const BUFFER_BYTES: usize = 8 << 20;

/// The same while more than half of the memory quota is in use.
const SMALL_BUFFER_BYTES: usize = 256 << 10;

/// The first user key, and the exclusive end, which is empty for no end.
type Range = (Bytes, Bytes);

/// The watches of a client and its clones.
pub(crate) struct Watches {
    memory: Arc<MemoryQuota>,
    ranges: Mutex<BTreeMap<Range, Feeds>>,
}

impl Watches {
    pub(crate) fn new(memory: Arc<MemoryQuota>) -> Arc<Self> {
        Arc::new(Watches { memory, ranges: Mutex::default() })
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
    range: Range,
    cursor: Cursor,
    has_started: bool,
    /// Only a watch with previous values has one.
    backlog: Option<Backlog>,
    /// The timestamp of the last event that the feeds have returned.
    last_event: Timestamp,
    progress_requests: ProgressRequests,
}

impl<E: Environment> Client<E> {
    /// Watches the transactional keys of a range. The watch has the changes after `since`, which is typically the
    /// timestamp of a scan or of an event.
    pub fn watch(&self, range: impl Into<KeyRange>, since: Timestamp) -> Watch<E> {
        let KeyRange { start, end } = range.into();
        let range = (start, end);
        let cursor = self.watches.ranges.lock().entry(range.clone()).or_default().open(since.get());
        Watch {
            client: self.clone(),
            range,
            cursor,
            has_started: false,
            backlog: None,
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
    /// Lets the events have their [previous](Changes::previous) values. This costs a read for each batch of events, which
    /// watches do not share.
    #[must_use]
    pub fn with_previous(mut self) -> Self {
        self.backlog.get_or_insert_default();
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
    /// After [`Cause::HistoryLost`], scan the range again.
    pub async fn recv(&mut self) -> Result<Event> {
        if self.backlog.as_ref().is_none_or(Backlog::is_empty) {
            let mut event = self.next_event().await?;
            loop {
                let Some(backlog) = &mut self.backlog else { return Ok(event) };
                // An error comes again at the next call.
                let next = backlog.push(event).then(|| self.next_event().now_or_never()?.ok());
                let Some(next) = next.flatten() else { break };
                event = next;
            }
        }
        let backlog = self.backlog.as_mut().expect("a watch without one has returned");
        Box::pin(backlog.pop(&self.client)).await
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
            let next = {
                let mut ranges = self.client.watches.ranges.lock();
                ranges.get_mut(&self.range).expect("the range has a cursor").next(&mut self.cursor)
            };
            match next {
                Next::Ready(result) => return result.inspect(|event| self.last_event = event.at),
                Next::Start(feed) => task::spawn(&self.client, self.range.clone(), feed),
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
        if !is_before_end(&self.range.0, &self.range.1) {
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
        let mut ranges = self.client.watches.ranges.lock();
        let feeds = ranges.get_mut(&self.range).expect("the range has a cursor");
        feeds.close(&mut self.cursor);
        if feeds.is_unused() {
            ranges.remove(&self.range);
        }
    }
}
