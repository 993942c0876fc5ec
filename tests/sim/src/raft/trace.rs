//! The trace of a run: a hash of all events, and a [`Recording`] of them if requested.
//!
//! A run normally computes only the hash. If the run fails, the simulation runs the same seed again
//! and records it. So the recording costs no time in successful runs.

use std::time::Duration;

use test_support::trace::{Kind, Recording};

use super::state::mix;

/// The trace of a run.
pub(crate) struct Trace {
    hash: u64,
    recording: Option<Recording>,
}

impl Trace {
    pub(crate) fn new(is_recorded: bool) -> Self {
        Trace { hash: 0, recording: is_recorded.then(Recording::default) }
    }

    /// Adds an event. The hash contains `word`, and `tell` returns the text.
    pub(crate) fn event(&mut self, word: u64, tell: impl FnOnce() -> String) {
        self.add(word, |recording| recording.text(Kind::Note, tell()));
    }

    /// Adds a fault or its repair.
    pub(crate) fn fault(&mut self, word: u64, tell: impl FnOnce() -> String) {
        self.add(word, |recording| recording.text(Kind::Fault, tell()));
    }

    /// Adds a tick, or a step of a thread.
    pub(crate) fn work(&mut self, word: u64, tell: impl FnOnce() -> String) {
        self.add(word, |recording| recording.text(Kind::Work, tell()));
    }

    /// Adds an event of any kind.
    pub(crate) fn add(&mut self, word: u64, record: impl FnOnce(&mut Recording)) {
        self.hash = mix(self.hash, word);
        self.record(record);
    }

    /// Records something that is not part of the hash.
    pub(crate) fn record(&mut self, record: impl FnOnce(&mut Recording)) {
        if let Some(recording) = &mut self.recording {
            record(recording);
        }
    }

    /// Sets the time of the next events.
    pub(crate) fn set_time(&mut self, now: Duration) {
        self.record(|recording| recording.set_time(now));
    }

    /// Returns the recording, if there is one.
    pub(crate) fn recording(&self) -> Option<&Recording> {
        self.recording.as_ref()
    }

    /// Returns the hash, which is the same for two equal runs.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }
}
