//! The simulated time for futures, with sleeps and timeouts.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use util::clock::Instant;

/// The current time, and the wakers of sleeping tasks.
#[derive(Default)]
pub struct Time(AssertUnwindSafe<Mutex<Clock>>);

#[derive(Default)]
struct Clock {
    now: Duration,
    sequence: u64,
    timers: BTreeMap<(Duration, u64), Waker>,
}

impl Time {
    fn clock(&self) -> MutexGuard<'_, Clock> {
        self.0.lock()
    }

    /// Returns the current time.
    pub fn now(&self) -> Duration {
        self.clock().now
    }

    /// Advances the time to `now`, and wakes the tasks that slept until then.
    pub fn pass_to(&self, now: Duration) {
        let mut clock = self.clock();
        clock.now = now;
        while let Some(timer) = clock.timers.first_entry().filter(|timer| timer.key().0 <= now) {
            timer.remove().wake();
        }
    }

    /// Returns the time at which the next task wakes up.
    pub fn next_timer(&self) -> Option<Duration> {
        self.clock().timers.first_key_value().map(|((at, _), _)| *at)
    }

    /// Returns a future that is ready after `length`.
    pub fn sleep(self: &Arc<Self>, length: Duration) -> Sleep {
        self.sleep_until(self.now() + length)
    }

    /// Returns a future that is ready at the time `until`.
    pub fn sleep_until(self: &Arc<Self>, until: Duration) -> Sleep {
        Sleep { time: Arc::clone(self), until, timer: None }
    }

    /// Returns the result of `future`, or `None` if it takes longer than `limit`.
    pub fn within<F: Future>(self: &Arc<Self>, limit: Duration, future: F) -> Within<F> {
        Within { future: Box::pin(future), end: self.sleep(limit) }
    }
}

impl util::clock::Clock for Time {
    fn now(&self) -> Instant {
        Instant::from_start(self.clock().now)
    }

    fn wall(&self) -> Duration {
        self.clock().now
    }
}

/// The future of [`Time::sleep`].
pub struct Sleep {
    time: Arc<Time>,
    until: Duration,
    timer: Option<u64>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let time = Arc::clone(&self.time);
        let mut clock = time.clock();
        if clock.now >= self.until {
            return Poll::Ready(());
        }
        clock.sequence += 1;
        let timer = *self.timer.get_or_insert(clock.sequence);
        clock.timers.insert((self.until, timer), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(timer) = self.timer {
            self.time.clock().timers.remove(&(self.until, timer));
        }
    }
}

/// The future of [`Time::within`].
pub struct Within<F> {
    future: Pin<Box<F>>,
    end: Sleep,
}

impl<F: Future> Future for Within<F> {
    type Output = Option<F::Output>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(context) {
            return Poll::Ready(Some(output));
        }
        Pin::new(&mut self.end).poll(context).map(|()| None)
    }
}
