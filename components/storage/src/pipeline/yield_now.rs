//! Lets other tasks run.

use std::pin::Pin;
use std::task::{Context, Poll};

/// A future that is pending once. Long work without other waits awaits it regularly, because one
/// thread may serve all connections.
#[derive(Default)]
pub(crate) struct YieldNow {
    is_over: bool,
}

impl Future for YieldNow {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.is_over {
            return Poll::Ready(());
        }
        self.is_over = true;
        context.waker().wake_by_ref();
        Poll::Pending
    }
}
