//! A response that is sent exactly once.
//!
//! A [`Reply`] moves with the work: from the client's request into a queue, into the list of
//! proposals, to the apply thread. The code that responds consumes it. So it cannot respond twice,
//! because [`respond`](Reply::respond) takes the reply by value. And it cannot forget to respond,
//! because dropping the reply sends [`Abandoned::abandoned`]. So a client always gets a response,
//! even if a queue is full, a peer is destroyed or a thread panics.
//!
//! For a command, *abandoned* must mean that the outcome is unknown: the command may have been
//! executed before its reply was lost.
//!
//! There are three ways to receive the response. [`Reply::new`] returns a [`ResponseFuture`], for waiting
//! or polling. [`Delivery::reply`] returns one for a task of an async runtime, if a thread responds to
//! many tasks. [`Reply::from_fn`] calls a function on the thread that responds. The receiver
//! implements deadlines: it may stop waiting at any time.

mod delivery;

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;

pub use delivery::Delivery;

/// Responses that have a value for a dropped reply.
pub trait Abandoned {
    /// Returns the response that is sent when a reply is dropped.
    fn abandoned() -> Self;
}

/// The obligation to respond once.
#[must_use = "a reply that is dropped responds with `abandoned`"]
pub struct Reply<T: Abandoned>(Option<Receiver<T>>);

enum Receiver<T: Abandoned> {
    Waiter(oneshot::Sender<T>),
    Through(Delivery<T>, oneshot::Sender<T>),
    Function(Box<dyn FnOnce(T) + Send>),
}

impl<T: Abandoned> Reply<T> {
    /// Creates a reply, and the response that the receiver waits for.
    pub fn new() -> (Reply<T>, ResponseFuture<T>) {
        let (sender, receiver) = oneshot::channel();
        (Reply(Some(Receiver::Waiter(sender))), ResponseFuture(receiver))
    }

    /// Creates a reply that calls `receive` on the thread that responds.
    ///
    /// This can be any thread, also one that is panicking. So the function only passes the response
    /// on, and does not block, compute or panic.
    pub fn from_fn(receive: impl FnOnce(T) + Send + 'static) -> Reply<T> {
        Reply(Some(Receiver::Function(Box::new(receive))))
    }

    /// Sends the response. If the receiver has gone, this does nothing.
    pub fn respond(mut self, response: T) {
        self.deliver(response);
    }

    fn deliver(&mut self, response: T) {
        match self.0.take() {
            // An error means that the receiver has gone, which it may do.
            Some(Receiver::Waiter(sender)) => drop(sender.send(response)),
            Some(Receiver::Through(delivery, sender)) => {
                delivery.pass(Reply(Some(Receiver::Waiter(sender))), response);
            }
            Some(Receiver::Function(receive)) => receive(response),
            None => {}
        }
    }
}

impl<T: Abandoned> Drop for Reply<T> {
    fn drop(&mut self) {
        if self.0.is_some() {
            self.deliver(T::abandoned());
        }
    }
}

impl<T: Abandoned> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reply(..)")
    }
}

/// The receiving side of a reply: `.await` it, [`wait`](ResponseFuture::wait) for it, or
/// [`try_take`](ResponseFuture::try_take) it.
#[derive(Debug)]
pub struct ResponseFuture<T>(oneshot::Receiver<T>);

impl<T> ResponseFuture<T> {
    /// Returns the response if it has arrived and was not taken yet. Never blocks.
    pub fn try_take(&mut self) -> Option<T> {
        self.0.try_recv().ok()
    }

    /// Blocks the thread until the response arrives. Async tasks `.await` it instead.
    pub fn wait(self) -> T {
        self.0.blocking_recv().expect(ALWAYS_RESPONDS)
    }
}

impl<T> Future for ResponseFuture<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let response = ready!(Pin::new(&mut self.0).poll(context));
        Poll::Ready(response.expect(ALWAYS_RESPONDS))
    }
}

/// Why the response always arrives.
const ALWAYS_RESPONDS: &str =
    "a reply responds before it is dropped, and the response is taken only once";

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::task::Waker;

    use super::*;

    #[derive(Debug, PartialEq)]
    pub(super) enum Outcome {
        Done(u32),
        Unknown,
    }

    impl Abandoned for Outcome {
        fn abandoned() -> Self {
            Outcome::Unknown
        }
    }

    #[test]
    fn response_is_delivered_once() {
        let (reply, response) = Reply::new();
        reply.respond(Outcome::Done(1));
        assert_eq!(response.wait(), Outcome::Done(1));

        let (reply, mut response) = Reply::new();
        assert_eq!(response.try_take(), None, "no response was sent yet");
        reply.respond(Outcome::Done(2));
        assert_eq!(response.try_take(), Some(Outcome::Done(2)));
        assert_eq!(response.try_take(), None, "already taken");
    }

    #[test]
    fn dropped_reply_is_abandoned_even_on_panic() {
        let (reply, response) = Reply::<Outcome>::new();
        drop(reply);
        assert_eq!(response.wait(), Outcome::Unknown);

        let (reply, response) = Reply::<Outcome>::new();
        let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(move || {
            let _held = reply;
            std::panic::resume_unwind(Box::new("a worker broke"));
        }));
        assert!(panicked.is_err());
        assert_eq!(response.wait(), Outcome::Unknown);
    }

    #[test]
    fn response_wakes_awaiting_task() {
        let (reply, mut response) = Reply::new();
        let mut context = Context::from_waker(Waker::noop());
        assert_eq!(Pin::new(&mut response).poll(&mut context), Poll::Pending);
        reply.respond(Outcome::Done(3));
        assert_eq!(Pin::new(&mut response).poll(&mut context), Poll::Ready(Outcome::Done(3)));
    }

    #[test]
    fn callback_runs_exactly_once() {
        let (sender, receiver) = mpsc::sync_channel(4);
        let collect = |sender: &mpsc::SyncSender<_>| {
            let sender = sender.clone();
            Reply::from_fn(move |response| sender.send(response).expect("room for four"))
        };
        collect(&sender).respond(Outcome::Done(4));
        drop(collect(&sender));
        drop(sender);
        assert_eq!(receiver.iter().collect::<Vec<_>>(), [Outcome::Done(4), Outcome::Unknown]);
    }

    #[test]
    fn responding_to_a_dropped_receiver_does_not_panic() {
        let (reply, response) = Reply::<Outcome>::new();
        drop(response);
        reply.respond(Outcome::Done(5));
    }
}
