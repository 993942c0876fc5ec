//! The task that fills a feed.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::select;
use util_core::clock::Instant;

use super::feed::{Feeds, Handle};
use super::pace::Pace;
use super::part::parts;
use super::reader::{Batch, RETRY_PAUSE, ReadError, Reader};
use super::waits::Waits;
use super::{BUFFER_BYTES, Event, NAME, Topic};
use crate::Client;
use proto::Timestamp;
use rpc::Environment;
use rpc::error::{Cause, Error, Result};
use rpc::request::Requests;

/// How often a task looks for room in its feed.
const POLL_PERIOD: Duration = Duration::from_millis(10);

/// Progress notifications are due only at this many instants in each period. So idle feeds share their timestamps and messages.
const INSTANTS_PER_PERIOD: u32 = 40;

struct Task<E> {
    client: Client<E>,
    topic: Topic,
    feed: Handle,
    reader: Reader<E>,
    waits: Waits,
    head: u64,
    pace: Pace,
    /// The pause before the next wait.
    pause: Duration,
    progress_due: Instant,
}

/// Starts the task of a new feed. It ends with the feed.
pub(super) fn spawn<E: Environment>(client: &Client<E>, topic: Topic, feed: Handle) {
    let mut demand = feed.demand.clone();
    let task = Task {
        client: client.clone(),
        reader: Reader::new(client.clone(), topic.clone(), feed.since),
        topic,
        waits: Waits::new(client.watches.wait_memory.charge()),
        head: feed.since,
        feed,
        pace: Pace::new(client.now()),
        pause: Duration::ZERO,
        progress_due: next_progress(&client.requests),
    };
    client.requests.environment.spawn(async move {
        let ended = async { while demand.changed().await.is_ok() {} };
        select(pin!(ended), Box::pin(task.run())).await;
    });
}

/// Returns when the next progress notification is due.
fn next_progress<E>(requests: &Requests<E>) -> Instant {
    let period = requests.config.watch_progress;
    let due = (requests.clock.now() + period).since(Instant::default()).as_nanos();
    let step = (period / INSTANTS_PER_PERIOD).as_nanos().max(1);
    Instant::from_start(Duration::from_nanos_u128(due - due % step))
}

impl<E: Environment> Task<E> {
    async fn run(mut self) {
        loop {
            let head = self.head;
            let is_wanted = self.feed.demand.wait_for(|demand| demand.after >= head).await.is_ok();
            if !is_wanted {
                return;
            }
            while !self.make_room(self.client.watches.buffer_bytes()) {
                self.client.requests.environment.sleep(POLL_PERIOD).await;
            }
            if self.reader.is_up_to_date() {
                self.await_change().await;
            }
            let result = self.read().await.map(|batch| self.advance(batch));
            let has_failed = result.is_err();
            self.with_feeds(|feeds, now| feeds.publish(&self.feed, result, now));
            if has_failed {
                return;
            }
        }
    }

    fn with_feeds<T>(&self, change: impl FnOnce(&mut Feeds, Instant) -> T) -> Option<T> {
        let now = self.client.requests.clock.now();
        self.client.watches.with_feeds(&self.topic, |feeds| change(feeds, now))
    }

    fn make_room(&self, bytes_max: usize) -> bool {
        self.with_feeds(|feeds, now| feeds.make_room(&self.feed, bytes_max, now)).unwrap_or(true)
    }

    /// Waits until the range may have changed, or a progress notification is due.
    async fn await_change(&mut self) {
        let Task {
            client: Client { requests, .. },
            topic,
            feed,
            waits,
            head,
            pause,
            progress_due,
            ..
        } = self;
        if !pause.is_zero() {
            requests.environment.sleep(*pause).await;
        }
        // The next round reports an error that lasts.
        let Ok(parts) = parts(requests, topic.range.clone()).await else { return };
        let changed = pin!(waits.any_change(requests, parts, *head));
        let requested =
            pin!(async { feed.demand.wait_for(|it| it.progress_at > *head).await.is_ok() });
        requests
            .within(progress_due.since(requests.clock.now()), pin!(select(changed, requested)))
            .await;
    }

    /// Returns the next events, and waits for their memory if necessary.
    async fn read(&mut self) -> Result<Batch> {
        loop {
            let Task { client, topic, feed, reader, .. } = self;
            let on_page = || {
                client.watches.with_feeds(topic, |feeds| feeds.on_page(feed, client.now()));
            };
            let bytes = match reader.next(on_page).await {
                Ok(batch) => return Ok(batch),
                Err(ReadError::Failed(error)) => return Err(error),
                Err(ReadError::OutOfMemory { needed }) => needed,
            };
            let capacity = self.client.watches.memory.capacity();
            if bytes > capacity {
                let why =
                    format!("a transaction exceeds the {capacity} bytes of memory for watches");
                return Err(Error::without_attempts(NAME, Cause::HistoryLost(why)));
            }
            // Feeds that kept a part of their transactions would wait for each other. This one starts again with more
            // memory than it is known to need, so that few feeds run at a time, and finish.
            let bytes = (2 * bytes).max(BUFFER_BYTES).min(capacity / 2).max(bytes);
            self.reader = Reader::new(self.client.clone(), self.topic.clone(), self.head);
            loop {
                self.client.requests.environment.sleep(RETRY_PAUSE).await;
                if self.make_room(0) && self.reader.reserve(bytes) {
                    break;
                }
            }
        }
    }

    /// Notes a batch, and adds a progress notification if one is due.
    fn advance(&mut self, mut batch: Batch) -> Batch {
        let requests = &self.client.requests;
        self.pause = self.pace.pause(batch.events.len(), requests.clock.now());
        if batch.events.is_empty()
            && batch.until > self.head
            && requests.clock.now() >= self.progress_due
        {
            batch.events.push(Event::progress(Timestamp::new(batch.until)));
        }
        if !batch.events.is_empty() {
            self.progress_due = next_progress(requests);
        }
        self.head = batch.until;
        batch
    }
}
