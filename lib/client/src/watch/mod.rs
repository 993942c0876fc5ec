//! Watches a range of transactional keys. `docs/watch.md` explains why this is correct.
//!
//! ```text
//!   ┌─► wait until a leader reports a change, or a progress mark is due
//!   │   get a timestamp b
//!   │   read the changes in (a, b] from all regions of the range, and resolve their locks
//!   └── deliver them in the order of their timestamps; a = b
//! ```
//!
//! Only the timestamp `a` carries over from one round to the next. So a round does not care what has happened to
//! the regions since the last one.

mod window;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use proto::region::is_before_end;
use proto::tinykvext::{AwaitChangesRequest, ScanChangesRequest};
use util::clock::Instant;

use self::window::Window;
use crate::Client;
use crate::environment::{Environment, Network};
use crate::error::{Cause, Error, Result};
use crate::into_bytes::{IntoBytes, prefix_end};
use crate::region_cache::Route;
use crate::request::{Operation, Requests};
use crate::timestamp::Timestamp;
use crate::txn::{encode, first_key};

/// Maximum number of regions that a round reads at a time.
const READS_MAX: usize = 64;

/// The pause after a round with several transactions. The next round then gets more for the same cost.
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// The pause after a round without changes, so that wrong hints cannot cause a busy loop.
const EMPTY_PAUSE: Duration = Duration::from_millis(10);

/// The pause after a failed round or wait. If stores reject all waits, the watch polls at this rate.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// One transaction, or without changes a *progress mark*.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The commit timestamp. All changes up to it have been delivered, so a new watch can resume here.
    pub at: Timestamp,
    /// The changed keys in order, each with its value, or `None` if it is deleted.
    pub changes: Vec<(Bytes, Option<Bytes>)>,
}

/// The part of the range in one region.
#[derive(Clone, PartialEq)]
struct Part {
    route: Route,
    start: Bytes,
    end: Bytes,
}

/// A request that ends when its part may have changed.
type Wait = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Sets the memory of a watch to this many bytes, and returns whether its limit allows that.
type Reserve<'a> = dyn Fn(usize) -> bool + Sync + 'a;

/// How a round has ended.
enum Round {
    Done,
    OutOfMemory,
}

/// The changes of a range, from [`Client::watch`]. It does nothing between the calls of [`Watch::next`].
pub struct Watch<E = Network> {
    requests: Arc<Requests<E>>,
    start: Bytes,
    end: Bytes,
    /// All changes up to this timestamp are delivered, or in `window`.
    since: u64,
    window: Window,
    /// Whether the next round begins without a wait.
    is_behind: bool,
    /// Limits the timestamps that the next round covers, while the watch catches up.
    span: u64,
    /// The pause before the next wait.
    pause: Duration,
    mark_due: Instant,
    waits: Vec<(Part, Wait)>,
}

impl<E: Environment> Client<E> {
    /// Watches the transactional keys from `start` to `end`, exclusive. An empty `end` stands for the end of the key
    /// space. The watch has the changes after `since`, which is typically the timestamp of a scan or of an event.
    pub fn watch(&self, start: impl IntoBytes, end: impl IntoBytes, since: Timestamp) -> Watch<E> {
        Watch {
            requests: Arc::clone(&self.requests),
            start: start.into_bytes(),
            end: end.into_bytes(),
            since: since.get(),
            window: Window::default(),
            is_behind: true,
            span: u64::MAX,
            pause: Duration::ZERO,
            mark_due: Instant::default(),
            waits: Vec::new(),
        }
    }

    /// Watches the keys that start with `prefix`.
    pub fn watch_prefix(&self, prefix: impl IntoBytes, since: Timestamp) -> Watch<E> {
        let start = prefix.into_bytes();
        let end = prefix_end(&start);
        self.watch(start, end, since)
    }
}

impl<E: Environment> Watch<E> {
    /// Returns the next event. The first one comes at once, and then at least one for each
    /// [`watch_progress`](crate::Config::watch_progress).
    ///
    /// While a part of the range is unavailable, this keeps trying. The caller may drop the future, and loses no event.
    /// After [`Cause::HistoryLost`], scan the range again.
    pub async fn next(&mut self) -> Result<Event> {
        Ok(self.next_within(&|_| true).await?.expect("there is no limit"))
    }

    /// Like [`next`](Self::next), for a server with a memory limit. While the watch reads, it passes the size of its
    /// buffer to `reserve`. If that fails, it drops the buffer and returns `None`, and may be called again.
    pub async fn next_within(&mut self, reserve: &Reserve<'_>) -> Result<Option<Event>> {
        let event = loop {
            if let Some(event) = self.window.pop() {
                break event;
            }
            match self.round(reserve).await {
                Ok(Round::OutOfMemory) => return Ok(None),
                Ok(Round::Done)
                    if self.window.len() == 0 && self.requests.clock.now() >= self.mark_due =>
                {
                    break Event { at: Timestamp::new(self.since), changes: Vec::new() };
                }
                Ok(Round::Done) => {}
                Err(error) if error.is_retryable() => {
                    self.requests.environment.sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        };
        self.mark_due = self.requests.clock.now() + self.requests.config.watch_progress;
        Ok(Some(event))
    }

    /// Returns the memory of the events that are read, and not delivered yet.
    pub fn buffered_bytes(&self) -> usize {
        self.window.bytes()
    }

    async fn round(&mut self, reserve: &Reserve<'_>) -> Result<Round> {
        if !is_before_end(&self.start, &self.end) {
            let why = "the start of the range must be before its end".to_owned();
            return Err(Error::without_attempts("watch", Cause::Invalid(why)));
        }
        if !self.is_behind {
            self.wait().await?;
            self.is_behind = true;
        }
        let now = self.requests.environment.timestamp().await?.get();
        if now < self.since {
            let why = format!("the timestamp {} is in the future", self.since);
            return Err(Error::without_attempts("watch", Cause::Invalid(why)));
        }
        let until = now.min(self.since.saturating_add(self.span));
        let window = read(&self.requests, self.parts().await?, self.since, until, reserve).await?;
        let Some(window) = window else { return Ok(Round::OutOfMemory) };
        self.window = window;
        let reached = self.window.until();
        self.is_behind = reached < now;
        // What exceeds the window is read in vain, so a watch that is far behind advances in steps.
        self.span =
            if self.is_behind { (reached - self.since).saturating_mul(2) } else { u64::MAX };
        self.since = reached;
        let transactions = self.window.len();
        self.pause = match transactions {
            0 => EMPTY_PAUSE,
            1 => Duration::ZERO,
            2.. => BUSY_PAUSE,
        };
        Ok(Round::Done)
    }

    /// Waits until the range may have changed, or a progress mark is due.
    async fn wait(&mut self) -> Result<()> {
        if !self.pause.is_zero() {
            self.requests.environment.sleep(self.pause).await;
            self.pause = Duration::ZERO;
        }
        // A wait stays in flight over many rounds, unless its region has changed.
        let parts = self.parts().await?;
        let mut earlier = std::mem::take(&mut self.waits).into_iter().peekable();
        for part in parts {
            while earlier.next_if(|(old, _)| old.start < part.start).is_some() {}
            let new = || {
                Box::pin(await_change(Arc::clone(&self.requests), part.clone(), self.since)) as Wait
            };
            let wait = earlier.next_if(|(old, _)| *old == part).map_or_else(new, |(_, wait)| wait);
            self.waits.push((part, wait));
        }
        let waits = &mut self.waits;
        let any_ends = poll_fn(|context| {
            let before = waits.len();
            waits.retain_mut(|(_, wait)| wait.as_mut().poll(context).is_pending());
            if waits.len() < before { Poll::Ready(()) } else { Poll::Pending }
        });
        let left = self.mark_due.since(self.requests.clock.now());
        self.requests.within(left, pin!(any_ends)).await;
        Ok(())
    }

    /// Divides the range among the regions that the client knows.
    fn parts(&self) -> impl Future<Output = Result<Vec<Part>>> + use<E> {
        let requests = Arc::clone(&self.requests);
        let range = (self.start.clone(), self.end.clone());
        async move {
            let divide =
                async |operation: &mut Operation| divide(&requests, operation, range).await;
            requests.run("watch", divide).await
        }
    }
}

async fn divide<E: Environment>(
    requests: &Requests<E>,
    operation: &mut Operation,
    (mut start, end): (Bytes, Bytes),
) -> Result<Vec<Part>, Cause> {
    let mut parts = Vec::new();
    while is_before_end(&start, &end) {
        let route = requests.locate(operation, &encode(&start)).await?;
        let next = first_key(&route.region.end_key);
        if next.is_empty() || !is_before_end(&next, &end) {
            parts.push(Part { route, start, end });
            break;
        }
        parts.push(Part { route, start, end: next.clone() });
        start = next;
    }
    Ok(parts)
}

/// Reads the changes after `since`. The window may end before `until`. Returns `None` if it gets no memory.
async fn read<E: Environment>(
    requests: &Requests<E>,
    parts: Vec<Part>,
    since: u64,
    until: u64,
    reserve: &Reserve<'_>,
) -> Result<Option<Window>> {
    let mut window = Window::new(until);
    let mut ranges: Vec<_> = parts.into_iter().map(|part| (part.start, part.end)).collect();
    let mut reads = FuturesUnordered::new();
    loop {
        while reads.len() < READS_MAX
            && let Some((start_key, end_key)) = ranges.pop()
        {
            let end = end_key.clone();
            let version = window.until();
            let request = ScanChangesRequest {
                context: None,
                start_key,
                end_key,
                since,
                version,
                all_versions: true,
            };
            reads.push(async move { (requests.scan_changes(request).await, end) });
        }
        let Some((page, end)) = reads.next().await else { return Ok(Some(window)) };
        let (response, next) = page?;
        window.add(response.changes, response.complete_until);
        if !reserve(window.bytes()) {
            return Ok(None);
        }
        ranges.extend(next.map(|start| (start, end)));
    }
}

/// Ends when a part may have changed after `since`. After a failure that is unknown, so it ends too.
async fn await_change<E: Environment>(requests: Arc<Requests<E>>, part: Part, since: u64) {
    let timeout = requests.config.watch_progress * 3;
    let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    let Part { route, start: start_key, end: end_key } = part;
    let request = AwaitChangesRequest { context: None, start_key, end_key, since, timeout_ms };
    loop {
        match requests.attempt(&route, &request, &[]).await {
            Ok(response) if response.may_have_changed => return,
            Ok(response) if response.error.is_empty() => continue,
            Ok(_) => {}
            Err(failure) => requests.update_caches(&route, &failure),
        }
        return requests.environment.sleep(RETRY_PAUSE).await;
    }
}
