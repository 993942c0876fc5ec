//! Stops the threads and tasks of a process, and waits for them.
//!
//! The code that starts threads and tasks keeps a [`Stop`], and gives each of them a [`Stopping`].
//! One call asks all of them to stop: [`Stop::ask`], a [`Trigger`] in a signal handler, or dropping
//! the `Stop`. A thread or task drops its `Stopping` when it has stopped. [`Stop::join`] returns
//! when all are dropped, so no code needs a list of them.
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

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

/// Asks threads and tasks to stop, and waits for them.
#[derive(Debug)]
#[must_use = "dropping it asks everything to stop"]
pub struct Stop {
    asking: TriggerOnDrop,
    /// The original of all `Stopping`s.
    stopping: Stopping,
    /// Closed when the last `Stopping` is dropped.
    gone: mpsc::Receiver<Infallible>,
}

#[derive(Debug)]
struct TriggerOnDrop(Trigger);

impl Drop for TriggerOnDrop {
    fn drop(&mut self) {
        self.0.ask();
    }
}

/// Asks everything to stop, from any thread, and any number of times. Dropping it does nothing.
#[derive(Clone, Debug)]
pub struct Trigger(Arc<TriggerState>);

#[derive(Debug)]
struct TriggerState {
    /// True after the request. Tasks wait for the change.
    flag: watch::Sender<bool>,
    /// Dropped by the request, which disconnects the channels of threads.
    sender: Mutex<Option<Sender<Infallible>>>,
}

/// The part of a thread or task, which drops it when it has stopped.
#[derive(Clone, Debug)]
pub struct Stopping {
    flag: watch::Receiver<bool>,
    channel: Receiver<Infallible>,
    _alive: mpsc::Sender<Infallible>,
}

impl Stop {
    /// Creates a `Stop` for no threads yet.
    pub fn new() -> Self {
        let (flag, watched) = watch::channel(false);
        let (sender, channel) = bounded(0);
        let (alive, gone) = mpsc::channel(1);
        let trigger = Trigger(Arc::new(TriggerState { flag, sender: Mutex::new(Some(sender)) }));
        let stopping = Stopping { flag: watched, channel, _alive: alive };
        Stop { asking: TriggerOnDrop(trigger), stopping, gone }
    }

    /// Returns the part for one more thread or task. If the request was made before, the new part
    /// reports it at once.
    pub fn stopping(&self) -> Stopping {
        self.stopping.clone()
    }

    /// Returns a trigger for a signal handler or an [`Alarm`](crate::worker::Alarm).
    pub fn trigger(&self) -> Trigger {
        self.asking.0.clone()
    }

    /// Asks everything to stop, without waiting.
    pub fn ask(&self) {
        self.asking.0.ask();
    }

    /// Asks everything to stop, and blocks until it has. Not for async tasks.
    pub fn join(self) {
        // Nothing can be sent on this channel; it can only be closed.
        self.ask_and_release().blocking_recv();
    }

    /// Asks everything to stop, and waits until it has.
    pub async fn joined(self) {
        self.ask_and_release().recv().await;
    }

    fn ask_and_release(self) -> mpsc::Receiver<Infallible> {
        let Stop { asking, stopping, gone } = self;
        drop(asking);
        drop(stopping);
        gone
    }
}

impl Default for Stop {
    fn default() -> Self {
        Self::new()
    }
}

impl Trigger {
    /// Asks everything that has a [`Stopping`] to stop.
    pub fn ask(&self) {
        self.0.flag.send_replace(true);
        drop(self.0.sender.lock().take());
    }

    /// Waits for the request. Unlike a [`Stopping`], the caller does not delay [`Stop::join`].
    pub async fn asked(&self) {
        // An error would mean that the sender is dropped, but `self` owns it.
        let _ = self.0.flag.subscribe().wait_for(|asked| *asked).await;
    }
}

impl Stopping {
    /// Returns whether the request was made. It is fast enough for a loop.
    pub fn is_asked(&self) -> bool {
        *self.flag.borrow()
    }

    /// Waits for the request, in the `select!` of a task.
    pub async fn asked(&self) {
        // An error would mean that the sender is dropped, which happens only after the request.
        let _ = self.flag.clone().wait_for(|asked| *asked).await;
    }

    /// Blocks the thread until the request.
    pub fn wait(&self) {
        let _ = self.channel.recv();
    }

    /// Blocks the thread until the request, but at most for `limit`. Returns whether the request
    /// was made. With it, a thread can pause without delaying the shutdown.
    pub fn wait_for(&self, limit: Duration) -> bool {
        match self.channel.recv_timeout(limit) {
            Ok(never) => match never {},
            Err(RecvTimeoutError::Timeout) => false,
            Err(RecvTimeoutError::Disconnected) => true,
        }
    }

    /// Returns a channel without messages that the request disconnects, for the `select!` of a
    /// thread.
    pub fn channel(&self) -> &Receiver<Infallible> {
        &self.channel
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;
    use crate::worker::{Alarm, Thread};

    #[test]
    fn asking_reaches_those_who_were_there_and_those_who_come_late() {
        let stop = Stop::new();
        let early = stop.stopping();
        assert!(!early.is_asked());
        assert!(!early.wait_for(Duration::ZERO));
        stop.trigger().ask();
        stop.trigger().ask();
        for stopping in [early, stop.stopping()] {
            assert!(stopping.is_asked());
            assert!(stopping.wait_for(Duration::MAX));
            stopping.wait();
            assert!(stopping.channel().recv().is_err());
        }
    }

    #[test]
    fn dropping_asks_and_a_trigger_does_not_keep_from_it() {
        let stop = Stop::new();
        let stopping = stop.stopping();
        let trigger = stop.trigger();
        drop(trigger.clone());
        assert!(!stopping.is_asked());
        drop(stop);
        assert!(stopping.is_asked());
    }

    #[test]
    fn a_joined_thread_has_seen_the_request_and_ended() {
        let stop = Stop::new();
        let stopping = stop.stopping();
        let (sender, ended) = bounded(1);
        let thread = Thread::spawn("patient", &Alarm::ignored(), move || {
            stopping.wait();
            sender.send("ended").expect("the test waits");
            drop(stopping);
        });
        stop.join();
        assert_eq!(ended.try_recv(), Ok("ended"));
        assert_eq!(thread.expect("a thread").join(), Ok(()));
    }

    #[test]
    fn a_task_awaits_the_request_and_a_joiner_the_end() {
        let mut context = Context::from_waker(Waker::noop());
        let stop = Stop::new();
        let stopping = stop.stopping();
        let trigger = stop.trigger();
        let mut joined = pin!(stop.joined());
        {
            let mut asked = pin!(stopping.asked());
            assert_eq!(asked.as_mut().poll(&mut context), Poll::Pending);
            trigger.ask();
            assert_eq!(asked.as_mut().poll(&mut context), Poll::Ready(()));
        }
        assert_eq!(joined.as_mut().poll(&mut context), Poll::Pending);
        drop(stopping);
        assert_eq!(joined.as_mut().poll(&mut context), Poll::Ready(()));
    }
}
