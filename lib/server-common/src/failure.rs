//! Stops the process after an internal error: a failed disk, a panic, a lost leadership.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use util::fatal::Fatal;
use util::shutdown::Trigger;

/// Stops the process, and keeps the first reason.
#[derive(Debug)]
pub struct Failure {
    reason: OnceLock<Fatal>,
    is_dismissed: AtomicBool,
    trigger: Trigger,
}

impl Failure {
    /// Returns a `Failure` that stops the process with this trigger.
    pub fn new(trigger: Trigger) -> Self {
        Failure { reason: OnceLock::new(), is_dismissed: AtomicBool::new(false), trigger }
    }

    /// Stops the process for this reason.
    pub fn report(&self, reason: impl Into<Fatal>) {
        let _ = self.reason.set(reason.into());
        self.trigger.ask();
    }

    /// Stops a process that has been removed from the cluster.
    pub fn dismiss(&self, reason: &str) {
        self.is_dismissed.store(true, Ordering::Relaxed);
        self.report(reason);
    }

    /// Returns whether the process has been removed from the cluster, so that a restart is pointless.
    pub fn is_dismissed(&self) -> bool {
        self.is_dismissed.load(Ordering::Relaxed)
    }

    /// Returns the reason, if the process has to stop.
    pub fn reason(&self) -> Option<&Fatal> {
        self.reason.get()
    }
}
