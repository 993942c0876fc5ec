//! A timer with a precision of some microseconds. Tokio's timers count milliseconds, which is longer than the latencies
//! to measure.

use std::io;
use std::time::Duration;

/// Tokio sees a timer of the kernel as a pipe on which eight bytes arrive when the time has passed.
#[cfg(target_os = "linux")]
pub(crate) struct Timer(tokio::net::unix::pipe::Receiver);

#[cfg(target_os = "linux")]
impl Timer {
    pub(crate) fn new() -> io::Result<Self> {
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        Ok(Timer(tokio::net::unix::pipe::Receiver::from_owned_fd_unchecked(timer)?))
    }

    pub(crate) async fn wait(&mut self, time: Duration) -> io::Result<()> {
        use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};
        use tokio::io::AsyncReadExt as _;
        let it_value = Timespec::try_from(time).map_err(io::Error::other)?;
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        self.0.read_u64_le().await.map(drop)
    }
}

/// Another thread sleeps, which adds the time to wake two threads.
#[cfg(not(target_os = "linux"))]
pub(crate) struct Timer;

#[cfg(not(target_os = "linux"))]
impl Timer {
    #[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Timer)
    }

    #[expect(clippy::disallowed_methods, reason = "this thread exists to sleep")]
    pub(crate) async fn wait(&mut self, time: Duration) -> io::Result<()> {
        Ok(tokio::task::spawn_blocking(move || std::thread::sleep(time)).await?)
    }
}
