//! Adds to the events of a feed the values that their changes have replaced.
//!
//! A snapshot before the first of several events has the previous value of each key's first change. Those of later changes
//! are in the events themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, TryStreamExt as _};
use rpc::Environment;
use rpc::error::{Cause, Error, Result};
use util_core::memory::Charge;

use super::event::CHANGE_BYTES;
use super::reader::{ReadError, retry};
use super::{Event, NAME};
use crate::{Client, Entry, Snapshot};

/// Maximum number of events that share a snapshot.
pub(super) const EVENTS_MAX: usize = 128;

/// The number of concurrent reads. Each has one key, because a batch get of large values would arrive before it is charged.
const READS_MAX: usize = 64;

/// The previous values of one event.
pub(super) struct Previous {
    pub(super) entries: Vec<Entry>,
    pub(super) bytes: usize,
    _memory: Arc<Charge>,
}

/// Adds the previous values to consecutive events. They take their memory from `memory`, beyond the bytes that are `in_use`.
pub(super) async fn add_previous<E: Environment>(
    client: &Client<E>,
    events: &mut [Event],
    memory: &mut Charge,
    in_use: usize,
) -> Result<(), ReadError> {
    let Some(first) = events.first() else { return Ok(()) };
    let before = client.snapshot(first.at.prev());
    let changes = events.iter().flat_map(|event| event.changes.iter());
    let mut keys = changes.map(|(key, _)| key.clone()).collect::<BTreeSet<_>>().into_iter();
    let mut reads = FuturesUnordered::new();
    let mut state = BTreeMap::new();
    let mut bytes = 0;
    loop {
        while reads.len() < READS_MAX
            && let Ok(admission) = client.watches.admit_read(reads.len())
            && let Some(key) = keys.next()
        {
            let before = &before;
            reads.push(async move {
                let _admission = admission;
                read(before, key).await
            });
        }
        let Some(found) = reads.try_next().await? else { break };
        bytes += found.as_ref().map_or(0, size);
        if !memory.grow_to(in_use + bytes) {
            // The first event alone may need much less than all of them.
            let needed = first.bytes() + if events.len() == 1 { bytes } else { 0 };
            return Err(ReadError::OutOfMemory { needed });
        }
        state.extend(found.map(|entry| (entry.key.clone(), entry)));
    }
    let memory = Arc::new(memory.split_off(bytes));
    for event in events {
        let version = event.at;
        let replace = |(key, value): &(Bytes, Option<Bytes>)| match value.clone() {
            Some(value) => state.insert(key.clone(), Entry { key: key.clone(), value, version }),
            None => state.remove(key),
        };
        let entries: Vec<Entry> = event.changes.iter().filter_map(replace).collect();
        let bytes = entries.iter().map(size).sum();
        event.changes.set_previous(Previous { entries, bytes, _memory: Arc::clone(&memory) });
    }
    Ok(())
}

async fn read<E: Environment>(snapshot: &Snapshot<E>, key: Bytes) -> Result<Option<Entry>> {
    let found = retry(&snapshot.requests, || snapshot.get_versioned(key.clone())).await;
    found.map_err(below_safe_point)
}

fn size(entry: &Entry) -> usize {
    CHANGE_BYTES + entry.key.len() + entry.value.len()
}

/// A store rejects the read of keys that it has reported only if its timestamp is below the safe point.
fn below_safe_point(error: Error) -> Error {
    let Cause::Rejected(why) = error.cause() else { return error };
    Error::without_attempts(NAME, Cause::HistoryLost(why.clone()))
}
