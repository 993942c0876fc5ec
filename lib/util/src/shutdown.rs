//! Asks the tasks of a process to stop.
//!
//! The code that starts tasks keeps a [`Stop`], and gives each of them a [`Stopping`]. One call asks all of them to
//! stop: [`Stop::ask`], a [`Trigger`] in a signal handler, or dropping the `Stop`.
//!
//! A process stops in this order, so that nothing is closed that is still in use:
//!
//! 1. *Ask.* Listeners accept no more connections, and periodic work completes its current round.
//! 2. *From the outside in*, drop the senders: first the services, then the router, then the
//!    workers. Accepted requests still get their responses, because a worker processes its queue to
//!    the end.
//! 3. *From the inside out*, join: first the workers, because the loops may need their last
//!    results; then the loops; then the listeners.
//! 4. Close the engines when no code uses them any more. Close the log last, because all of the
//!    above may write to it.

use tokio_util::sync::CancellationToken;

/// Asks tasks to stop, at the latest when it is dropped.
#[derive(Debug, Default)]
#[must_use = "dropping it asks everything to stop"]
pub struct Stop(CancellationToken);

/// Asks everything to stop, from any thread, and any number of times. Dropping it does nothing.
#[derive(Clone, Debug)]
pub struct Trigger(CancellationToken);

/// Tells a task when to stop.
#[derive(Clone, Debug)]
pub struct Stopping(CancellationToken);

impl Stop {
    /// Creates a `Stop` that has not been triggered.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the handle for one more task.
    pub fn stopping(&self) -> Stopping {
        Stopping(self.0.clone())
    }

    /// Returns a trigger for a signal handler or an [`Alarm`](crate::worker::Alarm).
    pub fn trigger(&self) -> Trigger {
        Trigger(self.0.clone())
    }

    /// Asks everything to stop, without waiting.
    pub fn ask(&self) {
        self.0.cancel();
    }
}

impl Drop for Stop {
    fn drop(&mut self) {
        self.ask();
    }
}

impl Trigger {
    /// Asks everything that has a [`Stopping`] to stop.
    pub fn ask(&self) {
        self.0.cancel();
    }

    /// Waits for the request.
    pub async fn asked(&self) {
        self.0.cancelled().await;
    }
}

impl Stopping {
    /// Returns whether the request was made.
    pub fn is_asked(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Waits for the request.
    pub async fn asked(&self) {
        self.0.cancelled().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dropping_stop_requests_shutdown() {
        let stop = Stop::new();
        let stopping = stop.stopping();
        drop(stop.trigger());
        assert!(!stopping.is_asked());
        drop(stop);
        assert!(stopping.is_asked());
    }
}
