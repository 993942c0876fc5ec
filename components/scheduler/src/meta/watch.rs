//! Watchers: each watcher receives every change of its keys once, in the order of revisions.
//!
//! A *synced* watcher has received all changes, and gets each new revision at once. A watcher is *unsynced* if
//! it starts at an old revision, or if its stream was full. An unsynced watcher gets its events from the log,
//! as soon as its stream has room. A slow client therefore needs no memory here, and costs nothing at a write: only
//! synced watchers are in the index of keys, and a full stream is tried again at the next tick.
//!
//! ```text
//!                     log  2  3  4  5  6  7 | 8 (new)
//! synced                                    | 8 is sent; if the stream is full: unsynced from 8
//! unsynced from 4               4  5  6  7  | sent from 4 on while there is room; then synced
//! ```
//!
//! A message contains whole revisions. If a compaction deletes changes that an unsynced watcher still needs,
//! the watcher is canceled and its client receives the reason.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::WatchResponse;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;

use super::key_range::KeyRange;
use super::space::{Change, KeySpace, Revision};

/// A message to an unsynced watcher gets no more revisions once it has so many events or bytes. A revision is never
/// divided.
const EVENTS_PER_MESSAGE: usize = 1000;
const BYTES_PER_MESSAGE: usize = 1 << 20;

/// The number of the stream, and the id of the watcher on this stream.
pub type WatcherId = (u64, i64);

/// The result of sending a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendResult {
    /// The message was sent.
    Sent,
    /// The stream has no room now.
    Full,
    /// The stream is closed.
    Closed,
}

/// The stream of a watcher. It never blocks.
pub trait Sink: Send {
    /// Sends a message if the stream has room.
    fn send(&self, response: WatchResponse) -> SendResult;

    /// Returns false if the stream certainly has no room, so that no events are collected for it.
    fn may_have_room(&self) -> bool {
        true
    }
}

/// The options of a watch request.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a switch of etcd's request")]
pub struct WatchOptions {
    /// The keys to watch.
    pub range: KeyRange,
    /// The first revision to watch.
    pub from: i64,
    /// Events contain the previous version of the key.
    pub wants_prev: bool,
    /// The watcher does not receive puts.
    pub no_puts: bool,
    /// The watcher does not receive deletions.
    pub no_deletes: bool,
    /// The watcher also receives messages without events, as a sign of progress.
    pub wants_progress: bool,
}

struct Watcher {
    options: WatchOptions,
    sink: Box<dyn Sink>,
    /// The next revision to send, or `None` if the watcher is synced.
    unsynced_from: Option<i64>,
}

/// All watchers.
#[derive(Default)]
pub struct Watchers {
    all: BTreeMap<WatcherId, Watcher>,
    /// The synced watchers of a single key, by key.
    of_key: BTreeMap<Bytes, BTreeSet<WatcherId>>,
    /// The synced watchers of a range.
    of_ranges: BTreeSet<WatcherId>,
    unsynced: BTreeSet<WatcherId>,
    /// The unsynced watchers whose streams may have room.
    untried: BTreeSet<WatcherId>,
}

impl Watchers {
    /// Returns the number of watchers.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns whether there are no watchers.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns whether this watcher exists.
    pub fn contains(&self, id: WatcherId) -> bool {
        self.all.contains_key(&id)
    }

    /// Adds a watcher. It receives past events at the next call of [`sync`](Watchers::sync).
    pub fn insert(
        &mut self,
        id: WatcherId,
        options: WatchOptions,
        sink: Box<dyn Sink>,
        space: &KeySpace,
    ) {
        let unsynced_from = (options.from <= space.revision()).then_some(options.from);
        self.all.insert(id, Watcher { options, sink, unsynced_from });
        if unsynced_from.is_some() {
            self.unsynced.insert(id);
            self.untried.insert(id);
        } else {
            self.add_to_index(id);
        }
    }

    fn add_to_index(&mut self, id: WatcherId) {
        match self.all[&id].options.range.one() {
            Some(key) => self.of_key.entry(key.clone()).or_default().insert(id),
            None => self.of_ranges.insert(id),
        };
    }

    fn remove_from_index(&mut self, id: WatcherId, range: &KeyRange) {
        self.of_ranges.remove(&id);
        if let Some(key) = range.one()
            && let Some(ids) = self.of_key.get_mut(key)
        {
            ids.remove(&id);
            if ids.is_empty() {
                self.of_key.remove(key);
            }
        }
    }

    /// Removes a watcher. Returns whether it existed.
    pub fn remove(&mut self, id: WatcherId) -> bool {
        let Some(watcher) = self.all.remove(&id) else { return false };
        self.unsynced.remove(&id);
        self.untried.remove(&id);
        self.remove_from_index(id, &watcher.options.range);
        true
    }

    /// Removes all watchers of a stream.
    pub fn remove_stream(&mut self, stream: u64) {
        for id in self.of_stream(stream) {
            self.remove(id);
        }
    }

    fn of_stream(&self, stream: u64) -> Vec<WatcherId> {
        self.all.range((stream, i64::MIN)..=(stream, i64::MAX)).map(|(&id, _)| id).collect()
    }

    /// Returns whether all watchers of a stream are synced.
    pub fn is_synced(&self, stream: u64) -> bool {
        self.unsynced.range((stream, i64::MIN)..=(stream, i64::MAX)).next().is_none()
    }

    /// Sends a new revision to the synced watchers of its keys.
    pub fn notify(&mut self, revision: &Revision, space: &KeySpace) {
        let mut interested = self.of_ranges.clone();
        for change in &revision.changes {
            interested.extend(self.of_key.get(&change.kv.key).into_iter().flatten());
        }
        for id in interested {
            let watcher = self.all.get_mut(&id).expect("an index names watchers that exist");
            let events = watcher.events(revision);
            if events.is_empty() {
                continue;
            }
            match watcher.send(id, events, space) {
                SendResult::Sent => {}
                SendResult::Full => {
                    watcher.unsynced_from = Some(revision.number);
                    let range = watcher.options.range.clone();
                    self.remove_from_index(id, &range);
                    self.unsynced.insert(id);
                }
                SendResult::Closed => {
                    self.remove(id);
                }
            }
        }
    }

    /// Sends events from the log to the unsynced watchers, as far as their streams have room.
    pub fn sync(&mut self, space: &KeySpace) {
        self.untried.clone_from(&self.unsynced);
        self.sync_untried(space);
    }

    /// Does the same for the watchers that are new, or that were unsynced at the last tick.
    pub fn sync_untried(&mut self, space: &KeySpace) {
        for id in std::mem::take(&mut self.untried) {
            let watcher = self.all.get_mut(&id).expect("an index names watchers that exist");
            match watcher.sync(id, space) {
                Progress::Synced => {
                    self.unsynced.remove(&id);
                    self.add_to_index(id);
                }
                Progress::Unsynced => {}
                Progress::Ended => {
                    self.remove(id);
                }
            }
        }
    }

    /// Sends the current revision to the synced watchers that want to know their progress.
    pub fn notify_progress(&mut self, space: &KeySpace) {
        for (id, watcher) in &self.all {
            if watcher.options.wants_progress && watcher.unsynced_from.is_none() {
                // A stream without room has other messages, which show the progress.
                let _ = watcher.send(*id, Vec::new(), space);
            }
        }
    }
}

enum Progress {
    Synced,
    Unsynced,
    Ended,
}

impl Watcher {
    fn send(&self, (_, watch_id): WatcherId, events: Vec<Event>, space: &KeySpace) -> SendResult {
        let mut header = space.header();
        // A client resumes after the revision in the header, so the header must not be ahead of the events.
        if let Some(kv) = events.last().and_then(|event| event.kv.as_ref()) {
            header.revision = kv.mod_revision;
        }
        let header = Some(header);
        self.sink.send(WatchResponse { header, watch_id, events, ..WatchResponse::default() })
    }

    fn sync(&mut self, id: WatcherId, space: &KeySpace) -> Progress {
        while let Some(from) = self.unsynced_from {
            if !self.sink.may_have_room() {
                return Progress::Unsynced;
            }
            if from < space.compacted() {
                return self.cancel_compacted(id, space);
            }
            let mut events = Vec::new();
            let mut bytes = 0;
            let mut next = space.revision() + 1;
            for revision in space.since(from) {
                if events.len() >= EVENTS_PER_MESSAGE || bytes >= BYTES_PER_MESSAGE {
                    next = revision.number;
                    break;
                }
                let more = self.events(revision);
                bytes += more.iter().map(Message::encoded_len).sum::<usize>();
                events.extend(more);
            }
            let offer =
                if events.is_empty() { SendResult::Sent } else { self.send(id, events, space) };
            match offer {
                SendResult::Sent => self.unsynced_from = (next <= space.revision()).then_some(next),
                SendResult::Full => return Progress::Unsynced,
                SendResult::Closed => return Progress::Ended,
            }
        }
        Progress::Synced
    }

    fn cancel_compacted(&self, (_, watch_id): WatcherId, space: &KeySpace) -> Progress {
        let response = WatchResponse {
            header: Some(space.header()),
            watch_id,
            canceled: true,
            compact_revision: space.compacted(),
            cancel_reason: super::MetaError::Compacted.to_string(),
            ..WatchResponse::default()
        };
        match self.sink.send(response) {
            SendResult::Sent | SendResult::Closed => Progress::Ended,
            SendResult::Full => Progress::Unsynced,
        }
    }

    fn events(&self, revision: &Revision) -> Vec<Event> {
        if revision.number < self.options.from {
            return Vec::new();
        }
        revision.changes.iter().filter_map(|change| self.event(change)).collect()
    }

    fn event(&self, change: &Change) -> Option<Event> {
        let options = &self.options;
        let is_put = change.kv.version > 0;
        let is_hidden = if is_put { options.no_puts } else { options.no_deletes };
        if is_hidden || !options.range.contains(&change.kv.key) {
            return None;
        }
        let r#type = if is_put { EventType::Put } else { EventType::Delete };
        let prev = change.prev.as_ref().filter(|_| options.wants_prev);
        Some(Event {
            r#type: r#type.into(),
            kv: Some(change.kv.as_ref().clone()),
            prev_kv: prev.map(|kv| kv.as_ref().clone()),
        })
    }
}
