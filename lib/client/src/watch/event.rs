//! What a watch delivers.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use util_core::memory::Charge;

use proto::Timestamp;

use super::previous::Previous;
use crate::Entry;

/// The memory of a change in addition to its key and value.
pub(super) const CHANGE_BYTES: usize = 256;

/// One transaction, or without changes a *progress notification*.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The commit timestamp. All changes up to it have been delivered, so a new watch can resume here.
    pub at: Timestamp,
    /// The changed keys in order, each with its value, or `None` if it is deleted.
    pub changes: Changes,
}

impl Event {
    /// Returns a progress notification.
    pub fn progress(at: Timestamp) -> Self {
        Event { at, changes: Vec::new().into() }
    }

    /// Returns the approximate memory of the changes.
    pub fn bytes(&self) -> usize {
        self.changes.shared.bytes + self.changes.previous.as_ref().map_or(0, |it| it.bytes)
    }
}

type Change = (Bytes, Option<Bytes>);

/// The changes of an event. Clones share them.
#[derive(Clone)]
pub struct Changes {
    shared: Arc<Shared>,
    previous: Option<Arc<Previous>>,
}

struct Shared {
    changes: Vec<Change>,
    bytes: usize,
    _memory: Option<Charge>,
}

impl Changes {
    /// Takes the memory for the changes out of `memory`.
    pub(super) fn new(changes: Vec<Change>, memory: Option<&mut Charge>) -> Self {
        let size =
            |(key, value): &Change| CHANGE_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len);
        let bytes = changes.iter().map(size).sum();
        let shared = Shared { changes, bytes, _memory: memory.map(|it| it.split_off(bytes)) };
        Changes { shared: Arc::new(shared), previous: None }
    }

    /// Returns the entries that the changes have replaced, in key order. It is empty unless the watch
    /// [asks for them](super::Watch::with_previous).
    pub fn previous(&self) -> &[Entry] {
        self.previous.as_ref().map_or(&[], |previous| &previous.entries)
    }

    pub(super) fn set_previous(&mut self, previous: Previous) {
        self.previous = Some(Arc::new(previous));
    }
}

impl From<Vec<Change>> for Changes {
    fn from(changes: Vec<Change>) -> Self {
        Changes::new(changes, None)
    }
}

impl Deref for Changes {
    type Target = [Change];

    fn deref(&self) -> &[Change] {
        &self.shared.changes
    }
}

impl PartialEq for Changes {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Changes {}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.changes.fmt(f)
    }
}
