//! The network between the stores of a test. The test delivers, delays and drops the messages.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use proto::eraftpb::MessageType;
use proto::raft_serverpb::RaftMessage;

use crate::ports::{Transport, Unsent};

/// Whether a message is lost.
type Filter = Box<dyn Fn(&RaftMessage) -> bool + Send>;

/// The messages in transit, and the faults of the network. All clones are the same network.
#[derive(Clone, Default)]
pub(crate) struct Net(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    on_the_way: VecDeque<RaftMessage>,
    cut: BTreeSet<(u64, u64)>,
    filters: Vec<Filter>,
    is_down: bool,
    log: Vec<RaftMessage>,
    /// The bytes of entries that were sent since no message was in transit, and the largest such number.
    burst: usize,
    largest_burst: usize,
}

impl Net {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Cuts the connections between a store and all others.
    pub(crate) fn isolate(&self, store: u64, others: impl IntoIterator<Item = u64>) {
        for other in others.into_iter().filter(|other| *other != store) {
            self.state().cut.extend([(store, other), (other, store)]);
        }
    }

    /// Cuts the connection from one store to another, in this direction only.
    pub(crate) fn cut(&self, from: u64, to: u64) {
        self.state().cut.insert((from, to));
    }

    /// Drops all messages for which `is_lost` returns `true`.
    pub(crate) fn lose(&self, is_lost: impl Fn(&RaftMessage) -> bool + Send + 'static) {
        self.state().filters.push(Box::new(is_lost));
    }

    /// Lets the transport reject all messages, or accept them again.
    pub(crate) fn set_down(&self, is_down: bool) {
        self.state().is_down = is_down;
    }

    /// Repairs all connections, and drops no more messages.
    pub(crate) fn heal(&self) {
        let mut state = self.state();
        state.cut.clear();
        state.filters.clear();
    }

    /// Returns the next message that arrives.
    pub(crate) fn take(&self) -> Option<RaftMessage> {
        let mut state = self.state();
        while let Some(message) = state.on_the_way.pop_front() {
            let is_cut = state.cut.contains(&(from_store(&message), to_store(&message)));
            if !is_cut && !state.filters.iter().any(|filter| filter(&message)) {
                return Some(message);
            }
        }
        state.burst = 0;
        None
    }

    /// Returns the largest number of bytes of entries that were in transit at a time since the last call.
    pub(crate) fn largest_burst(&self) -> usize {
        std::mem::take(&mut self.state().largest_burst)
    }

    /// Drops all messages from and to a store that has crashed.
    pub(crate) fn forget(&self, store: u64) {
        let is_other =
            |message: &RaftMessage| from_store(message) != store && to_store(message) != store;
        self.state().on_the_way.retain(is_other);
    }

    /// Returns all messages that were sent since the last call.
    pub(crate) fn sent(&self) -> Vec<RaftMessage> {
        std::mem::take(&mut self.state().log)
    }
}

impl Transport for Net {
    fn send(&self, message: RaftMessage) -> Result<(), Unsent> {
        let mut state = self.state();
        if state.is_down {
            return Err(Unsent { why: "the network is down" });
        }
        let entries = message.message.iter().flat_map(|inner| &inner.entries);
        state.burst += entries.map(|entry| entry.data.len()).sum::<usize>();
        state.largest_burst = state.largest_burst.max(state.burst);
        state.log.push(message.clone());
        state.on_the_way.push_back(message);
        Ok(())
    }
}

pub(crate) fn from_store(message: &RaftMessage) -> u64 {
    message.from_peer.unwrap_or_default().store_id
}

pub(crate) fn to_store(message: &RaftMessage) -> u64 {
    message.to_peer.unwrap_or_default().store_id
}

/// Returns the type of the Raft message in an envelope, if there is one.
pub(crate) fn kind(message: &RaftMessage) -> Option<MessageType> {
    MessageType::try_from(message.message.as_ref()?.msg_type).ok()
}
