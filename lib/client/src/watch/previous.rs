//! Adds to the events of a watch the values that their changes have replaced.
//!
//! One read before the first of several events gives the previous value of each key's first change. Those of later changes
//! are in the events themselves.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rpc::Environment;
use rpc::error::{Cause, Error, Result};
use util_core::memory::Charge;

use super::event::CHANGE_BYTES;
use super::reader::retry;
use super::{Event, NAME};
use crate::{Client, Entry};

/// Maximum number of events that share a read.
const EVENTS_MAX: usize = 128;

/// The number of keys in one read. Each may have a value of the maximum size.
const KEYS_STEP: usize = 32;

/// The previous values of one event.
pub(super) struct Previous {
    pub(super) entries: Vec<Entry>,
    pub(super) bytes: usize,
    _memory: Arc<Charge>,
}

/// The events that a watch has taken from its feed, and not delivered.
#[derive(Default)]
pub(super) struct Backlog {
    events: VecDeque<Event>,
    /// The number of the first events that have their previous values.
    complete: usize,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Adds an event, and returns whether there is room for another one.
    pub(super) fn push(&mut self, event: Event) -> bool {
        self.events.push_back(event);
        self.events.len() < EVENTS_MAX
    }

    /// Returns the first event. The caller may drop the future, and loses none.
    pub(super) async fn pop<E: Environment>(&mut self, client: &Client<E>) -> Result<Event> {
        // With little memory, the first event alone may still fit.
        for count in [self.events.len(), 1] {
            if self.complete == 0 && self.complete_first(client, count).await? {
                self.complete = count;
            }
        }
        if self.complete == 0 {
            return Err(lost("the previous values of a transaction exceed the free memory".into()));
        }
        self.complete -= 1;
        Ok(self.events.pop_front().expect("the backlog is not empty"))
    }

    /// Adds the previous values to the first events. Returns false if they do not fit into the memory quota.
    async fn complete_first<E: Environment>(
        &mut self,
        client: &Client<E>,
        count: usize,
    ) -> Result<bool> {
        let events = &mut self.events.make_contiguous()[..count];
        let Some((mut state, memory)) = read_before(client, events).await? else {
            return Ok(false);
        };
        let memory = Arc::new(memory);
        for event in events {
            let version = event.at;
            let replace = |(key, value): &(Bytes, Option<Bytes>)| match value.clone() {
                Some(value) => {
                    state.insert(key.clone(), Entry { key: key.clone(), value, version })
                }
                None => state.remove(key),
            };
            let entries: Vec<Entry> = event.changes.iter().filter_map(replace).collect();
            let bytes = entries.iter().map(size).sum();
            event.changes.set_previous(Previous { entries, bytes, _memory: Arc::clone(&memory) });
        }
        Ok(true)
    }
}

/// Returns the entries of the changed keys before some events, or `None` if they do not fit into the memory quota.
async fn read_before<E: Environment>(
    client: &Client<E>,
    events: &[Event],
) -> Result<Option<(BTreeMap<Bytes, Entry>, Charge)>> {
    let first_commit = events.iter().find(|event| !event.changes.is_empty());
    let before = client.snapshot(first_commit.map(|event| event.at.prev()).unwrap_or_default());
    let changes = events.iter().flat_map(|event| event.changes.iter());
    let keys = Vec::from_iter(changes.map(|(key, _)| key.clone()).collect::<BTreeSet<_>>());
    let mut state = BTreeMap::new();
    let mut memory = client.watches.memory.charge();
    let mut bytes = 0;
    for step in keys.chunks(KEYS_STEP) {
        let found = retry(&client.requests, || before.batch_get_versioned(step.to_vec())).await;
        let found = found.map_err(below_safe_point)?;
        bytes += found.values().map(size).sum::<usize>();
        if !memory.grow_to(bytes) {
            return Ok(None);
        }
        state.extend(found);
    }
    Ok(Some((state, memory)))
}

fn size(entry: &Entry) -> usize {
    CHANGE_BYTES + entry.key.len() + entry.value.len()
}

/// A store rejects the read of keys that it has reported only if its timestamp is below the safe point.
fn below_safe_point(error: Error) -> Error {
    if let Cause::Rejected(why) = error.cause() { lost(why.clone()) } else { error }
}

fn lost(why: String) -> Error {
    Error::without_attempts(NAME, Cause::HistoryLost(why))
}
