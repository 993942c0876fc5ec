//! Responses that a thread passes to the tasks of an async runtime in batches.
//!
//! If a thread responds to a task directly, it wakes the runtime with a system call. The runtime then
//! sends the response in a packet of its own, before the next response arrives. Therefore the
//! thread puts responses into a queue, and only the first one wakes the runtime. A task of the
//! runtime delivers some of them. Then the waiting tasks run one after the other, and after them
//! the connection sends all their responses together.

use std::future::poll_fn;
use std::task::Poll;

use tokio::sync::{mpsc, oneshot};

use super::{Abandoned, Receiver, Reply, ResponseFuture};

/// The sending side of the queue.
pub struct Delivery<T: Abandoned>(mpsc::Sender<(Reply<T>, T)>);

/// The number of responses that are delivered together. It is enough for one packet, and small
/// enough that the first client does not wait long for the others.
const BATCH_MAX: usize = 32;

impl<T: Abandoned + Send> Delivery<T> {
    /// Creates the queue, and the task that the runtime must spawn. If `waiting_max` responses are
    /// already in the queue, or if the task has ended, the thread delivers the response itself.
    pub fn new(waiting_max: usize) -> (Self, impl Future<Output = ()> + Send) {
        let (sender, mut receiver) = mpsc::channel::<(Reply<T>, T)>(waiting_max);
        let giving = async move {
            let mut gathered = Vec::with_capacity(BATCH_MAX);
            while receiver.recv_many(&mut gathered, BATCH_MAX).await > 0 {
                for (reply, response) in gathered.drain(..) {
                    reply.respond(response);
                }
                yield_once().await;
            }
        };
        (Delivery(sender), giving)
    }
}

impl<T: Abandoned> Delivery<T> {
    /// Creates a reply whose response goes through the queue, and the response that the receiver
    /// waits for.
    pub fn reply(&self) -> (Reply<T>, ResponseFuture<T>) {
        let (sender, receiver) = oneshot::channel();
        (Reply(Some(Receiver::Through(self.clone(), sender))), ResponseFuture(receiver))
    }

    pub(super) fn pass(&self, reply: Reply<T>, response: T) {
        if let Err(rejected) = self.0.try_send((reply, response)) {
            let (reply, response) = rejected.into_inner();
            reply.respond(response);
        }
    }
}

impl<T: Abandoned> Clone for Delivery<T> {
    fn clone(&self) -> Self {
        Delivery(self.0.clone())
    }
}

/// Lets the tasks run that are ready now, before this one continues.
async fn yield_once() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if has_yielded {
            return Poll::Ready(());
        }
        has_yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Waker};

    use super::super::tests::Outcome;
    use super::*;

    /// Polls once.
    fn step(task: Pin<&mut impl Future<Output = ()>>) {
        assert_eq!(task.poll(&mut Context::from_waker(Waker::noop())), Poll::Pending);
    }

    #[test]
    fn responses_are_delivered_in_batches() {
        let (delivery, giving) = Delivery::new(BATCH_MAX + 1);
        let mut giving = Box::pin(giving);
        let (replies, mut responses): (Vec<_>, Vec<_>) =
            (0..=BATCH_MAX).map(|_| delivery.reply()).unzip();
        for reply in replies {
            reply.respond(Outcome::Done(1));
        }
        let mut given = || responses.iter_mut().filter_map(ResponseFuture::try_take).count();
        assert_eq!(given(), 0, "the responding thread wakes no waiter");
        step(giving.as_mut());
        assert_eq!(given(), BATCH_MAX, "one step must deliver one batch");
        step(giving.as_mut());
        assert_eq!(given(), 1);
    }

    #[test]
    fn full_queue_delivers_directly() {
        let (delivery, giving) = Delivery::new(1);
        let (first, mut waits) = delivery.reply();
        let (second, mut direct) = delivery.reply();
        first.respond(Outcome::Done(1));
        second.respond(Outcome::Done(2));
        assert_eq!((waits.try_take(), direct.try_take()), (None, Some(Outcome::Done(2))));
        drop(giving);
        assert_eq!(
            waits.try_take(),
            Some(Outcome::Unknown),
            "a queued reply is abandoned with its queue"
        );
        let (late, mut direct) = delivery.reply();
        late.respond(Outcome::Done(3));
        assert_eq!(
            direct.try_take(),
            Some(Outcome::Done(3)),
            "delivery must work without the task"
        );
    }

    #[test]
    fn dropped_reply_is_delivered_as_abandoned() {
        let (delivery, giving) = Delivery::<Outcome>::new(1);
        let (reply, mut response) = delivery.reply();
        drop(reply);
        step(Box::pin(giving).as_mut());
        assert_eq!(response.try_take(), Some(Outcome::Unknown));
    }
}
