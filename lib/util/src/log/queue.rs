//! The bounded queue of the thread that writes.
//!
//! If the process logs faster than the thread can write, messages are dropped, so that other
//! threads do not wait. A log line reports the number of dropped messages as soon as the queue has
//! space.

use std::sync::atomic::{AtomicU64, Ordering};

use slog::{BorrowedKV, Drain, Level, Never, OwnedKVList, Record};
use slog_async::{AsyncCore, AsyncError, AsyncGuard};

pub(crate) struct Queue {
    queue: AsyncCore,
    /// The number of dropped messages that are not reported yet.
    dropped: AtomicU64,
}

impl Queue {
    /// Starts the thread of `writer`. Dropping the guard writes the waiting messages, and ends the
    /// thread.
    pub(crate) fn open(
        capacity: usize,
        writer: impl Drain<Ok = (), Err = Never> + Send + 'static,
    ) -> (Queue, AsyncGuard) {
        let builder = AsyncCore::custom(writer).chan_size(capacity.max(1));
        let (queue, guard) = builder.thread_name("log".to_owned()).build_with_guard();
        (Queue { queue, dropped: AtomicU64::new(0) }, guard)
    }

    /// Reports the dropped messages, if there are any and the queue has space.
    pub(crate) fn report(&self) {
        let dropped = self.dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            let message = format_args!("records dropped, the log is slower than the process");
            let values = slog::kv!("count" => dropped);
            let record = slog::record!(Level::Warning, "", &message, BorrowedKV(&values));
            self.push(&record, &slog::o!().into(), dropped);
        }
    }

    /// Adds a message to the queue. If the queue is full, `lost` more messages are dropped.
    fn push(&self, record: &Record<'_>, context: &OwnedKVList, lost: u64) {
        match self.queue.log(record, context) {
            // A fatal error means that the thread has ended, because the log is closed.
            Ok(()) | Err(AsyncError::Fatal(_)) => {}
            Err(AsyncError::Full) => {
                self.dropped.fetch_add(lost, Ordering::Relaxed);
            }
        }
    }
}

impl Drain for Queue {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, context: &OwnedKVList) -> Result<(), Never> {
        self.report();
        self.push(record, context, 1);
        Ok(())
    }
}
