//! The trace of a run: a hash of all events, and a [`Recording`] of them if requested.
//!
//! A run normally computes only the hash. If the run fails, the simulation runs the same seed again
//! and records it. So the recording costs no time in successful runs.

use std::time::Duration;

use super::{Kind, Recording};

/// The trace of a run.
pub struct Trace {
    hash: u64,
    recording: Option<Recording>,
}

impl Trace {
    /// Creates an empty trace.
    pub fn new(is_recorded: bool) -> Self {
        Trace { hash: 0, recording: is_recorded.then(Recording::default) }
    }

    /// Adds an event. `word` is mixed into the hash, and `text` is only called if the run is recorded.
    pub fn event(&mut self, word: u64, text: impl FnOnce() -> String) {
        self.add(word, |recording| recording.text(Kind::Note, text()));
    }

    /// Adds a fault or its repair.
    pub fn fault(&mut self, word: u64, text: impl FnOnce() -> String) {
        self.add(word, |recording| recording.text(Kind::Fault, text()));
    }

    /// Adds a tick, or a step of a thread.
    pub fn work(&mut self, word: u64, text: impl FnOnce() -> String) {
        self.add(word, |recording| recording.text(Kind::Work, text()));
    }

    /// Adds an event of any kind.
    pub fn add(&mut self, word: u64, record: impl FnOnce(&mut Recording)) {
        self.hash = mix(self.hash, word);
        self.record(record);
    }

    /// Returns the recording for changes that are not part of the hash.
    pub fn recording_mut(&mut self) -> Option<&mut Recording> {
        self.recording.as_mut()
    }

    /// Records something that is not part of the hash.
    pub fn record(&mut self, record: impl FnOnce(&mut Recording)) {
        if let Some(recording) = &mut self.recording {
            record(recording);
        }
    }

    /// Sets the time of the next events.
    pub fn set_time(&mut self, now: Duration) {
        self.record(|recording| recording.set_time(now));
    }

    /// Returns the recording, if there is one.
    pub fn recording(&self) -> Option<&Recording> {
        self.recording.as_ref()
    }

    /// Returns the hash, which is the same for two equal runs.
    pub fn hash(&self) -> u64 {
        self.hash
    }
}

/// Returns a hash of two numbers. The order of the numbers matters.
#[inline]
pub fn mix(left: u64, right: u64) -> u64 {
    let word = (left.rotate_left(25) ^ right).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    word ^ (word >> 29)
}
