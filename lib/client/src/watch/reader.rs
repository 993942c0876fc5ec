//! Reads the changes of a range in the order of their timestamps.
//!
//! Stores find changes in *key* order. So a *round* first lists them from all regions into a [`Window`], without their
//! large values, which are read only when their turn comes. If the window overflows, further rounds continue up to the
//! same target timestamp, and visit only the pages of keys that have changes left.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use proto::region::is_before_end;
use proto::tinykvext::{ReadValuesRequest, ScanChangesRequest};
use rpc::keys::{encode, first_key};
use util_core::memory::Charge;

use super::part::parts;
use super::previous::{self, add_previous};
use super::window::Window;
use super::{Event, NAME, Range, Topic};
use crate::Client;
use rpc::Environment;
use rpc::error::{Cause, Error, Result};
use rpc::request::{Operation, Requests, check_error};

/// Maximum number of regions that a round reads at a time.
const READS_MAX: usize = 64;

/// The same while the reader is catching up. All such readers of a client share a queue for each store.
const CATCH_UP_READS_MAX: usize = 4;

/// The pause after a failed read or wait. If stores reject all waits, a feed polls at this rate.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// All events since the last batch, up to a timestamp.
pub(super) struct Batch {
    pub(super) events: Vec<Event>,
    pub(super) until: u64,
}

/// Why a reader cannot continue.
pub(super) enum ReadError {
    Failed(Error),
    /// The next transaction has at least this many bytes.
    OutOfMemory {
        needed: usize,
    },
}

impl From<Error> for ReadError {
    fn from(error: Error) -> Self {
        ReadError::Failed(error)
    }
}

/// See the [module](self).
pub(super) struct Reader<E> {
    client: Client<E>,
    topic: Topic,
    /// All changes up to its end are in it, or delivered.
    window: Window,
    memory: Charge,
    /// The timestamp at which the rounds read.
    target: u64,
    /// The keys that may have changes after the window, up to `target`.
    backlog: Vec<Range>,
    /// Limits the timestamps that the next round covers, because what exceeds the window is listed in vain.
    span: u64,
    /// Whether the next round is the first, or has a backlog.
    is_catching_up: bool,
    /// Whether memory has run out, so that the next batch has only one transaction.
    lacks_memory: bool,
}

impl<E: Environment> Reader<E> {
    pub(super) fn new(client: Client<E>, topic: Topic, since: u64) -> Self {
        Reader {
            memory: client.watches.memory.charge(),
            client,
            topic,
            window: Window::new(since),
            target: since,
            backlog: Vec::new(),
            span: u64::MAX,
            is_catching_up: true,
            lacks_memory: false,
        }
    }

    /// Whether all changes up to the last target are delivered.
    pub(super) fn is_up_to_date(&self) -> bool {
        !self.is_catching_up && self.window.is_empty()
    }

    /// Acquires memory for the next transaction, if the quota allows it.
    pub(super) fn reserve(&mut self, bytes: usize) -> bool {
        self.lacks_memory = true;
        self.memory.grow_to(bytes)
    }

    fn window_bytes(&self) -> usize {
        if self.lacks_memory { 0 } else { self.client.watches.buffer_bytes() }
    }

    /// Returns the next events, which may be none. A round may take long, so it calls `on_page` for each of its pages.
    pub(super) async fn next(&mut self, on_page: impl Fn()) -> Result<Batch, ReadError> {
        if self.window.is_empty() {
            self.round(on_page).await?;
        }
        while let Some(key) = self.window.first_deferred() {
            self.read_values(key).await?;
        }
        let events_max = if self.topic.with_previous { previous::EVENTS_MAX } else { usize::MAX };
        let events = std::iter::from_fn(|| self.window.pop(&mut self.memory));
        let mut events: Vec<Event> = events.take(events_max).collect();
        if self.topic.with_previous {
            let in_use = self.window.bytes();
            Box::pin(add_previous(&self.client, &mut events, &mut self.memory, in_use)).await?;
        }
        self.memory.shrink_to(self.window.bytes());
        self.lacks_memory = false;
        Ok(Batch { events, until: self.window.delivered_until() })
    }

    /// Lists the changes after the last window into a new one.
    async fn round(&mut self, on_page: impl Fn()) -> Result<(), ReadError> {
        let requests = &*self.client.requests;
        if self.backlog.is_empty() {
            self.target = timestamp(requests).await?;
            self.span = u64::MAX;
            let parts = retry(requests, || parts(requests, self.topic.range.clone())).await?;
            self.backlog = parts.into_iter().map(|part| (part.start, part.end)).collect();
        }
        let since = self.window.until();
        self.window = Window::new(self.target.min(since.saturating_add(self.span)));
        let reads_max = if self.is_catching_up { CATCH_UP_READS_MAX } else { READS_MAX };
        let mut reads = FuturesUnordered::new();
        // Each with an upper bound for the timestamp of its last change.
        let mut pages = Vec::new();
        loop {
            while reads.len() < reads_max
                && let Ok(admission) = self.client.watches.admit_read(reads.len())
                && let Some(range) = self.backlog.pop()
            {
                let request = self.request(range.clone(), since);
                reads.push(async move {
                    let _admission = admission;
                    let scan = || crate::txn::scan_changes(requests, request.clone());
                    (retry(requests, scan).await, range)
                });
            }
            let Some((result, (start, end))) = reads.next().await else { break };
            let (page, next) = result?;
            on_page();
            let last_listed = page.changes.iter().map(|it| it.commit_ts).max().unwrap_or(0);
            let last_change = if page.has_more { self.target } else { last_listed };
            pages.push(((start, next.clone().unwrap_or_else(|| end.clone())), last_change));
            self.backlog.extend(next.map(|next| (next, end)));
            self.window.add(page.changes, page.complete_until, self.window_bytes());
            charge(&mut self.memory, &self.window)?;
        }
        let reached = self.window.until();
        pages.retain(|(_, last_change)| *last_change > reached);
        self.backlog = pages.into_iter().map(|(range, _)| range).collect();
        self.is_catching_up = !self.backlog.is_empty();
        self.span = reached.saturating_sub(since).saturating_mul(2);
        Ok(())
    }

    fn request(&self, (start_key, end_key): Range, since: u64) -> ScanChangesRequest {
        ScanChangesRequest {
            context: None,
            start_key,
            end_key,
            since,
            version: self.target,
            all_versions: true,
            list_until: self.window.until(),
            is_catching_up: self.is_catching_up,
        }
    }

    /// Reads the first deferred values in the region of a key.
    async fn read_values(&mut self, key: Bytes) -> Result<(), ReadError> {
        let requests = &*self.client.requests;
        let reads_ahead = self.window.bytes() < 2 * self.window_bytes();
        let (request, values) =
            retry(requests, || read_values(requests, &self.window, &key, reads_ahead)).await?;
        for (change, value) in request.changes.iter().zip(values) {
            self.window.set_value(change, value);
        }
        charge(&mut self.memory, &self.window)
    }
}

fn charge(memory: &mut Charge, window: &Window) -> Result<(), ReadError> {
    if memory.grow_to(window.bytes()) {
        return Ok(());
    }
    Err(ReadError::OutOfMemory { needed: window.oldest_bytes() })
}

async fn read_values<E: Environment>(
    requests: &Requests<E>,
    window: &Window,
    key: &Bytes,
    reads_ahead: bool,
) -> Result<(ReadValuesRequest, Vec<Bytes>)> {
    let read = async |operation: &mut Operation| loop {
        let route = requests.locate(operation, &encode(key)).await?;
        let start = first_key(&route.region.start_key);
        let end = first_key(&route.region.end_key);
        let changes = window.deferred(reads_ahead, |key| start <= key && is_before_end(key, &end));
        let request = ReadValuesRequest { context: None, changes };
        let Some(response) = requests.try_send(operation, &route, &request).await? else {
            continue;
        };
        check_error(response.error)?;
        if response.values.is_empty() {
            return Err(Cause::HistoryLost("GC or a range delete has removed a value".to_owned()));
        }
        return Ok((request, response.values));
    };
    requests.run(NAME, read).await
}

/// Returns a new timestamp, however long the scheduler is unavailable.
pub(super) async fn timestamp<E: Environment>(requests: &Requests<E>) -> Result<u64> {
    Ok(retry(requests, || requests.timestamp()).await?.get())
}

pub(super) async fn retry<E: Environment, T, F: Future<Output = Result<T>>>(
    requests: &Requests<E>,
    attempt: impl Fn() -> F,
) -> Result<T> {
    loop {
        match attempt().await {
            Err(error) if error.is_retryable() => {}
            result => return result,
        }
        requests.environment.sleep(RETRY_PAUSE).await;
    }
}
