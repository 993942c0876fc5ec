//! Runs a future without a runtime.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

/// How often a future is polled before the test fails.
const POLLS_MAX: usize = 1_000_000;

/// Waits for a future that does not depend on other threads. It may yield during long work.
pub fn wait<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..POLLS_MAX {
        if let Poll::Ready(value) = future.as_mut().poll(&mut context) {
            return value;
        }
    }
    panic!("a call waits forever");
}
