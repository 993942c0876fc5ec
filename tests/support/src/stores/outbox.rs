//! The transport of a store. It keeps the messages of one event until the simulation takes them.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use proto::raft_serverpb::RaftMessage;
use raftstore::{Transport, Unsent};

/// The outgoing messages of a store.
#[derive(Default)]
pub(crate) struct Outbox(Mutex<State>);

#[derive(Default)]
struct State {
    messages: Vec<RaftMessage>,
    /// Whether the store has lost its network and has noticed the loss, so that sending fails.
    is_broken: bool,
}

impl Outbox {
    pub(crate) fn new() -> Arc<Self> {
        Arc::default()
    }

    pub(crate) fn take(&self) -> Vec<RaftMessage> {
        std::mem::take(&mut self.state().messages)
    }

    pub(crate) fn set_broken(&self, is_broken: bool) {
        self.state().is_broken = is_broken;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Transport for Outbox {
    fn send(&self, message: RaftMessage) -> Result<(), Unsent> {
        let mut state = self.state();
        if state.is_broken {
            return Err(Unsent { why: "the network is down" });
        }
        state.messages.push(message);
        Ok(())
    }
}
