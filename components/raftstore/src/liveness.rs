//! Store-level failure detection. Hibernated regions rely on it instead of their own heartbeats.
//!
//! Any message proves that a store is alive, so only idle stores get pings. A store responds to a ping immediately, so
//! the stores need not have the same settings.

use std::collections::{BTreeMap, BTreeSet};

use proto::StoreId;

use crate::config::Config;

/// The failure detector of a store. Its time is the number of ticks since the start.
#[derive(Debug)]
pub(crate) struct Liveness {
    now: u64,
    /// The time of the last message from each watched store.
    last_message_at: BTreeMap<StoreId, u64>,
    /// The stores that have become unresponsive, or have returned.
    changed: BTreeSet<StoreId>,
    ping_ticks: u64,
    timeout_ticks: u64,
}

impl Liveness {
    pub(crate) fn new(config: &Config) -> Self {
        Liveness {
            now: 0,
            last_message_at: BTreeMap::new(),
            changed: BTreeSet::new(),
            ping_ticks: config.heartbeat_ticks.into(),
            timeout_ticks: config.election_ticks.into(),
        }
    }

    pub(crate) fn now(&self) -> u64 {
        self.now
    }

    /// Watches a store. A new one counts as live for an election timeout.
    pub(crate) fn watch(&mut self, store: StoreId) {
        self.last_message_at.entry(store).or_insert(self.now);
    }

    /// Stops watching all other stores.
    pub(crate) fn watch_only(&mut self, stores: &BTreeSet<StoreId>) {
        self.last_message_at.retain(|store, _| stores.contains(store));
    }

    /// Records a message from a store.
    pub(crate) fn on_message(&mut self, store: StoreId) {
        let Some(last_message_at) = self.last_message_at.get_mut(&store) else { return };
        if self.now - std::mem::replace(last_message_at, self.now) >= self.timeout_ticks {
            util::mark!("an unresponsive store returns");
            self.changed.insert(store);
        }
    }

    /// Returns the ticks since the last message from a store, or zero if the store is not watched.
    pub(crate) fn idle_ticks(&self, store: StoreId) -> u64 {
        self.last_message_at.get(&store).map_or(0, |last_message_at| self.now - last_message_at)
    }

    /// Whether a store has sent a message within the last election timeout.
    pub(crate) fn is_live(&self, store: StoreId) -> bool {
        self.idle_ticks(store) < self.timeout_ticks
    }

    /// Counts a tick, and returns the stores that need a ping.
    pub(crate) fn tick(&mut self) -> Vec<StoreId> {
        self.now += 1;
        let mut quiet = Vec::new();
        for (store, last_message_at) in &self.last_message_at {
            let idle_ticks = self.now - last_message_at;
            if idle_ticks == self.timeout_ticks {
                util::mark!("a store becomes unresponsive");
                self.changed.insert(*store);
            }
            if idle_ticks.is_multiple_of(self.ping_ticks) {
                quiet.push(*store);
            }
        }
        quiet
    }

    /// Returns the stores that have become unresponsive or have returned since the last call.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<StoreId> {
        std::mem::take(&mut self.changed)
    }
}
