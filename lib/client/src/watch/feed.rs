//! The events that the watches of one range share.
//!
//! A *feed* has all events after its floor, up to its head. Usually a range has one. A watch that has fallen behind the
//! floor starts another one, and returns when it has caught up:
//!
//! ```text
//!   timestamps ─────────(floor ── head]───────────────(floor ────── head]──►
//!   cursors                  c                                 a      b
//! ```
//!
//! A feed reads only while a cursor waits at its head, and ends with its last cursor.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, watch};
use util_core::clock::Instant;

use super::Event;
use super::reader::Batch;
use proto::Timestamp;
use rpc::error::{Error, Result};

/// A cursor waits for a feed whose head is at most this far behind it. That of an idle feed advances every ten seconds.
const LAG_MAX_MS: u64 = 15_000;

/// A full feed keeps an event this long for a slow cursor, which would otherwise read everything again.
const GRACE: Duration = Duration::from_secs(1);

/// The position of a watch.
pub(super) struct Cursor {
    /// All changes up to this timestamp are delivered.
    since: u64,
    /// If set, the watch wants an event as soon as its feed has reached this timestamp.
    progress_at: Option<u64>,
    feed: Option<u64>,
}

impl Cursor {
    pub(super) fn since(&self) -> u64 {
        self.since
    }

    pub(super) fn request_progress(&mut self, now: u64) {
        self.progress_at = self.progress_at.max(Some(now));
    }
}

/// What the cursors ask of a feed's task.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Demand {
    /// A cursor waits for an event after this timestamp.
    pub(super) after: u64,
    /// A cursor waits until the head reaches this timestamp, even without changes.
    pub(super) progress_at: u64,
}

/// A feed, as its task knows it.
pub(super) struct Handle {
    id: u64,
    pub(super) since: u64,
    /// Closes when the feed ends.
    pub(super) demand: watch::Receiver<Demand>,
}

/// What a watch does next.
pub(super) enum Next {
    Ready(Result<Event>),
    Start(Handle),
    Wait(OwnedNotified),
}

struct Feed {
    floor: u64,
    head: u64,
    has_published: bool,
    /// When the task last got a page of changes from a store.
    last_page: Option<Instant>,
    /// Each with the time of its arrival.
    events: VecDeque<(Event, Instant)>,
    bytes: usize,
    /// Why the feed cannot pass its head.
    error: Option<Error>,
    cursors: usize,
    demand: watch::Sender<Demand>,
}

impl Feed {
    fn serves(&self, since: u64, is_attached: bool) -> bool {
        let ms = |ts| Timestamp::new(ts).physical_ms();
        let will_reach = match self.error {
            Some(_) => is_attached && since <= self.head,
            None => ms(since) <= ms(self.head) + LAG_MAX_MS,
        };
        self.floor <= since && will_reach
    }

    /// Cursors prefer the feed that is furthest ahead. Among new feeds, the earliest one reads for all.
    fn rank(&self) -> (bool, u64) {
        (self.has_published, if self.has_published { self.head } else { u64::MAX - self.head })
    }

    fn event_after(&self, since: u64) -> Option<Event> {
        let index = self.events.partition_point(|(event, _)| event.at.get() <= since);
        self.events.get(index).map(|(event, _)| event.clone())
    }

    fn evict_until(&mut self, ts: u64) {
        while let Some((event, _)) = self.events.pop_front_if(|(event, _)| event.at.get() <= ts) {
            self.floor = event.at.get();
            self.bytes -= size(&event);
        }
    }
}

/// Progress notifications count too, or a stalled watch would let them pile up.
fn size(event: &Event) -> usize {
    event.bytes() + size_of::<(Event, Instant)>()
}

/// The feeds and cursors of one range.
#[derive(Default)]
pub(super) struct Feeds {
    by_id: BTreeMap<u64, Feed>,
    last_id: u64,
    /// The number of cursors at each timestamp.
    positions: BTreeMap<u64, usize>,
    changed: Arc<Notify>,
}

/// The side of the watches.
impl Feeds {
    pub(super) fn open(&mut self, since: u64) -> Cursor {
        *self.positions.entry(since).or_default() += 1;
        Cursor { since, progress_at: None, feed: None }
    }

    pub(super) fn close(&mut self, cursor: &mut Cursor) {
        self.attach(cursor, None);
        self.leave(cursor.since);
    }

    pub(super) fn is_unused(&self) -> bool {
        self.positions.is_empty()
    }

    pub(super) fn last_page(&self, cursor: &Cursor) -> Option<Instant> {
        self.by_id[&cursor.feed?].last_page
    }

    pub(super) fn next(&mut self, cursor: &mut Cursor) -> Next {
        // All cursors prefer the same feed, so feeds that overlap become one.
        let usable =
            self.by_id.iter().filter(|(id, it)| it.serves(cursor.since, cursor.feed == Some(**id)));
        let Some((&id, _)) = usable.max_by_key(|(id, it)| (it.rank(), Reverse(**id))) else {
            return Next::Start(self.start(cursor));
        };
        self.attach(cursor, Some(id));
        let feed = &self.by_id[&id];
        let has_progress = cursor.progress_at.is_some_and(|at| at <= feed.head);
        let progress = || has_progress.then(|| Event::progress(Timestamp::new(feed.head)));
        if let Some(event) = feed.event_after(cursor.since).or_else(progress) {
            cursor.progress_at = None;
            self.advance(cursor, event.at.get());
            return Next::Ready(Ok(event));
        }
        if let Some(error) = feed.error.clone() {
            self.attach(cursor, None);
            return Next::Ready(Err(error));
        }
        feed.demand.send_if_modified(|demand| {
            let progress_at = demand.progress_at.max(cursor.progress_at.unwrap_or(0));
            let new = Demand { after: feed.head, progress_at };
            std::mem::replace(demand, new) != new
        });
        self.advance(cursor, cursor.since.max(feed.head));
        Next::Wait(Arc::clone(&self.changed).notified_owned())
    }

    fn start(&mut self, cursor: &mut Cursor) -> Handle {
        self.last_id += 1;
        let id = self.last_id;
        let since = cursor.since;
        let (demand, receiver) = watch::channel(Demand::default());
        let events = VecDeque::new();
        let feed = Feed {
            floor: since,
            head: since,
            has_published: false,
            last_page: None,
            events,
            bytes: 0,
            error: None,
            cursors: 0,
            demand,
        };
        self.by_id.insert(id, feed);
        self.attach(cursor, Some(id));
        self.changed.notify_waiters();
        Handle { id, since, demand: receiver }
    }

    fn attach(&mut self, cursor: &mut Cursor, id: Option<u64>) {
        if let Some(feed) = id.and_then(|id| self.by_id.get_mut(&id)) {
            feed.cursors += 1;
        }
        let Some(old) = std::mem::replace(&mut cursor.feed, id) else { return };
        let feed = self.by_id.get_mut(&old).expect("a feed outlives its cursors");
        feed.cursors -= 1;
        if feed.cursors == 0 {
            self.by_id.remove(&old);
        }
    }

    fn advance(&mut self, cursor: &mut Cursor, to: u64) {
        *self.positions.entry(to).or_default() += 1;
        self.leave(std::mem::replace(&mut cursor.since, to));
    }

    /// Removes a cursor from a timestamp, and evicts the events that all cursors have passed.
    fn leave(&mut self, since: u64) {
        let cursors = self.positions.get_mut(&since).expect("each cursor has a position");
        *cursors -= 1;
        if *cursors == 0 {
            self.positions.remove(&since);
            let oldest = self.positions.keys().next().copied().unwrap_or(u64::MAX);
            self.by_id.values_mut().for_each(|feed| feed.evict_until(oldest));
        }
    }
}

/// The side of the tasks.
impl Feeds {
    pub(super) fn publish(&mut self, handle: &Handle, result: Result<Batch>, now: Instant) {
        let Some(feed) = find(&mut self.by_id, handle) else { return };
        match result {
            Ok(Batch { events, until }) => {
                feed.head = until;
                feed.has_published = true;
                feed.bytes += events.iter().map(size).sum::<usize>();
                feed.events.extend(events.into_iter().map(|event| (event, now)));
            }
            Err(error) => feed.error = Some(error),
        }
        self.changed.notify_waiters();
    }

    pub(super) fn on_page(&mut self, handle: &Handle, now: Instant) {
        if let Some(feed) = find(&mut self.by_id, handle) {
            feed.last_page = Some(now);
        }
    }

    /// Evicts the oldest events beyond `bytes_max`. Returns false if the task has to wait for a slow cursor.
    pub(super) fn make_room(&mut self, handle: &Handle, bytes_max: usize, now: Instant) -> bool {
        let Some(feed) = find(&mut self.by_id, handle) else { return true };
        while feed.bytes > bytes_max
            && let Some((oldest, arrival)) = feed.events.front()
        {
            let at = oldest.at.get();
            if now.since(*arrival) < GRACE && self.positions.range(feed.floor..at).next().is_some()
            {
                return false;
            }
            feed.evict_until(at);
        }
        true
    }
}

/// Returns the feed of a task, unless it has ended. Its id may be in use again if the range had no watch meanwhile.
fn find<'a>(feeds: &'a mut BTreeMap<u64, Feed>, handle: &Handle) -> Option<&'a mut Feed> {
    feeds.get_mut(&handle.id).filter(|_| handle.demand.has_changed().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rpc::error::Cause;

    fn start(feeds: &mut Feeds, cursor: &mut Cursor) -> Handle {
        let Next::Start(handle) = feeds.next(cursor) else { panic!("a feed covers the cursor") };
        handle
    }

    fn publish(feeds: &mut Feeds, handle: &Handle, timestamps: &[u64], until: u64) {
        let events = timestamps.iter().map(|&at| Event::progress(Timestamp::new(at))).collect();
        feeds.publish(handle, Ok(Batch { events, until }), Instant::default());
    }

    fn drain(feeds: &mut Feeds, cursor: &mut Cursor) -> Vec<u64> {
        let next = || match feeds.next(cursor) {
            Next::Ready(event) => Some(event.unwrap().at.get()),
            Next::Wait(_) => None,
            Next::Start(_) => panic!("no feed covers the cursor"),
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn a_slow_cursor_gets_a_feed_of_its_own_until_it_has_caught_up() {
        let mut feeds = Feeds::default();
        let mut fast = feeds.open(10);
        let mut slow = feeds.open(10);
        let live = start(&mut feeds, &mut fast);
        publish(&mut feeds, &live, &[20, 30], 35);
        assert_eq!(drain(&mut feeds, &mut fast), [20, 30]);
        assert!(!feeds.make_room(&live, 0, Instant::default()));
        assert!(feeds.make_room(&live, 0, Instant::default() + GRACE));
        publish(&mut feeds, &live, &[40], 45);

        let own = start(&mut feeds, &mut slow);
        publish(&mut feeds, &own, &[20, 30], 32);
        assert_eq!(drain(&mut feeds, &mut slow), [20, 30, 40]);
        assert!(own.demand.has_changed().is_err(), "the second feed has ended");
    }

    #[test]
    fn cursors_that_resume_together_share_the_earliest_feed() {
        let mut feeds = Feeds::default();
        let mut late = feeds.open(50);
        let mut early = feeds.open(10);
        let abandoned = start(&mut feeds, &mut late);
        start(&mut feeds, &mut early);
        assert!(drain(&mut feeds, &mut late).is_empty() && abandoned.demand.has_changed().is_err());
    }

    #[test]
    fn an_error_does_not_reach_a_later_cursor() {
        let mut feeds = Feeds::default();
        let mut early = feeds.open(10);
        let mut late = feeds.open(50);
        let handle = start(&mut feeds, &mut early);
        assert_eq!(drain(&mut feeds, &mut late), [0_u64; 0]);
        let lost = Error::without_attempts("watch", Cause::HistoryLost(String::new()));
        feeds.publish(&handle, Err(lost), Instant::default());
        assert_eq!(start(&mut feeds, &mut late).since, 50);
        assert!(matches!(feeds.next(&mut early), Next::Ready(Err(_))));
    }
}
