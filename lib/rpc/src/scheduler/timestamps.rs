//! Gets timestamps for many callers over one stream.
//!
//! A round trip takes much longer than the scheduler needs for a timestamp. So all callers that arrive during
//! a round trip share the next request:
//!
//! ```text
//!   a ──► get 1 ─────────────► 7
//!   b ──────────► wait ──► get 3 ───► 10   8
//!   c ──────────► wait ──┘              └► 9
//!   d ────────────► wait ┘                 10
//! ```
//!
//! Only one request is in flight at a time. So the scheduler issues the timestamps of a caller after the
//! caller has asked, and they are greater than all commit timestamps from before.
//!
//! If the stream breaks, the task opens a new one to the current leader. The callers continue to wait, up to
//! their own timeouts and the limit on attempts.

use std::sync::Arc;

use parking_lot::Mutex;
use proto::schedulerpb::{ExpiryTime, TsoRequest, TsoResponse};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};
use util_core::Rng;

use super::describe;
use super::members::{AttemptError, Leader, Members};
use crate::backoff::{Backoff, Reason};
use crate::error::Cause;
use proto::Timestamp;

/// Maximum number of callers in the queue, and the number of timestamps at which a request is full. No caller asks for
/// more than this, so the request stays small.
const BATCH_MAX: u32 = Timestamp::SMALL_REQUEST_MAX / 2;

/// The last of some consecutive timestamps, and the expiry clock when it was issued.
type Issued = (Timestamp, Option<ExpiryTime>);

struct Caller {
    count: u32,
    sender: oneshot::Sender<Result<Issued, Cause>>,
}

/// The queue of callers. The task ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Timestamps {
    callers: mpsc::Sender<Caller>,
    /// The address and the error of the last failure, for the errors of callers that time out.
    last_error: Arc<Mutex<(String, String)>>,
}

impl Timestamps {
    /// Starts the task that gets the timestamps.
    pub(crate) fn start(members: Arc<Members>, rng: Rng) -> Self {
        let (callers, queue) = mpsc::channel(BATCH_MAX as usize);
        let nothing = ("the scheduler".to_owned(), "no response".to_owned());
        let last_error = Arc::new(Mutex::new(nothing));
        let task = Task {
            members,
            queue,
            stream: None,
            backoff: Backoff::new(rng),
            latest: Timestamp::default(),
            last_error: Arc::clone(&last_error),
        };
        tokio::spawn(task.run());
        Timestamps { callers, last_error }
    }

    /// Returns the last of `count` consecutive timestamps. The caller sets the timeout.
    pub(crate) async fn next(&self, count: u16) -> Result<Issued, Cause> {
        let (sender, receiver) = oneshot::channel();
        let gone = || Cause::Rejected("the source of timestamps has ended".to_owned());
        // If the queue is full, the caller waits.
        self.callers
            .send(Caller { count: count.max(1).into(), sender })
            .await
            .map_err(|_| gone())?;
        receiver.await.map_err(|_| gone())?
    }

    /// Returns the address and the error of the last failure.
    pub(crate) fn last_error(&self) -> (String, String) {
        self.last_error.lock().clone()
    }
}

/// Gets timestamps for the callers in the queue.
struct Task {
    members: Arc<Members>,
    queue: mpsc::Receiver<Caller>,
    stream: Option<Stream>,
    backoff: Backoff,
    latest: Timestamp,
    last_error: Arc<Mutex<(String, String)>>,
}

/// An open stream.
struct Stream {
    leader: Leader,
    requests: mpsc::Sender<TsoRequest>,
    responses: Streaming<TsoResponse>,
}

impl Task {
    async fn run(mut self) {
        while let Some(caller) = self.queue.recv().await {
            self.serve_with_retries(vec![caller]).await;
        }
    }

    /// Each attempt also serves the callers that have arrived since the previous one.
    async fn serve_with_retries(&mut self, mut callers: Vec<Caller>) {
        for attempts_left in (0..self.members.config().attempts_max).rev() {
            let mut count = callers.iter().map(|caller| caller.count).sum();
            while count < BATCH_MAX
                && let Ok(caller) = self.queue.try_recv()
            {
                count += caller.count;
                callers.push(caller);
            }
            self.serve(&mut callers, count).await;
            if !callers.is_empty() && attempts_left > 0 {
                sleep(self.backoff.pause(Reason::Scheduler)).await;
                callers.retain(|caller| !caller.sender.is_closed());
            }
            if callers.is_empty() {
                return;
            }
        }
        fail(&mut callers, &Cause::Exhausted);
    }

    /// Makes one request for all callers, and removes those that got a result from `callers`.
    async fn serve(&mut self, callers: &mut Vec<Caller>, count: u32) {
        match self.ask(count).await {
            Ok((last, time)) => {
                self.backoff.reset();
                // The response has only the last timestamp. Each caller gets the last one of its own share, which
                // is followed by the shares of the callers that are left.
                let mut left = count;
                for caller in callers.drain(..) {
                    left -= caller.count;
                    let own = Timestamp::new(last.get() - u64::from(left));
                    // If the caller is gone, its timestamps remain unused.
                    let _ = caller.sender.send(Ok((own, time)));
                }
            }
            Err(AttemptError::Final(cause)) => fail(callers, &cause),
            Err(AttemptError::Again(target, reason)) => *self.last_error.lock() = (target, reason),
        }
    }

    /// Gets `count` consecutive timestamps, and returns the last one.
    async fn ask(&mut self, count: u32) -> Result<Issued, AttemptError> {
        // The stream is put back only after a success. Otherwise a late response could be taken for the next request's.
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.open().await?,
        };
        let limit = self.members.config().scheduler_timeout;
        let reason = match timeout(limit, stream.exchange(count)).await {
            Ok(Ok((last, time))) => {
                // Transactions rely on increasing timestamps, so the client checks the order itself.
                let first = last.get() - u64::from(count - 1);
                if first > self.latest.get() {
                    self.latest = last;
                    self.stream = Some(stream);
                    return Ok((last, time));
                }
                "the timestamp went backwards".to_owned()
            }
            Ok(Err(status)) => describe(&status),
            Err(_) => "no timestamp in time".to_owned(),
        };
        // Another scheduler may lead by now, so the next attempt looks for the leader again.
        self.members.forget(&stream.leader).await;
        Err(AttemptError::Again(stream.leader.url, reason))
    }

    async fn open(&self) -> Result<Stream, AttemptError> {
        let leader = self.members.leader().await?;
        // Only one request is in flight, so the channel never has more than one.
        let (requests, receiver) = mpsc::channel(1);
        let mut stub = leader.stub.clone();
        let opened = stub.tso(ReceiverStream::new(receiver));
        let reason = match timeout(self.members.config().scheduler_timeout, opened).await {
            Ok(Ok(responses)) => {
                return Ok(Stream { leader, requests, responses: responses.into_inner() });
            }
            Ok(Err(status)) if status.code() == Code::PermissionDenied => {
                return Err(AttemptError::Final(Cause::Rejected(describe(&status))));
            }
            Ok(Err(status)) => describe(&status),
            Err(_) => "opening the stream timed out".to_owned(),
        };
        self.members.forget(&leader).await;
        Err(AttemptError::Again(leader.url, reason))
    }
}

fn fail(callers: &mut Vec<Caller>, cause: &Cause) {
    for caller in callers.drain(..) {
        // The caller may be gone.
        let _ = caller.sender.send(Err(cause.clone()));
    }
}

impl Stream {
    /// Sends a request, and returns the last timestamp of the response.
    async fn exchange(&mut self, count: u32) -> Result<Issued, Status> {
        let request = TsoRequest { header: self.leader.header, count };
        self.requests
            .send(request)
            .await
            .map_err(|_| Status::unavailable("the stream is closed"))?;
        let response = self.responses.message().await?;
        let response = response.ok_or_else(|| Status::unavailable("the stream has ended"))?;
        let Some(last) = last_of(&response, count) else {
            let text = format!("invalid response for {count} timestamps: {response:?}");
            return Err(Status::internal(text));
        };
        Ok((last, response.expiry_time))
    }
}

/// Returns the last timestamp of a response, if the response contains `count` timestamps of one millisecond.
fn last_of(response: &TsoResponse, count: u32) -> Option<Timestamp> {
    if response.count != count {
        return None;
    }
    let timestamp = response.timestamp?;
    let last = Timestamp::compose(timestamp.physical, timestamp.logical)?;
    // The other timestamps are found by counting down, which must not reach the previous millisecond.
    let has_all = last.logical() + 1 >= u64::from(count);
    if has_all { Some(last) } else { None }
}

#[cfg(test)]
mod tests {
    use proto::schedulerpb;

    use super::*;

    #[test]
    fn a_response_must_contain_the_requested_number_of_timestamps() {
        let of = |count, physical, logical| TsoResponse {
            count,
            timestamp: Some(schedulerpb::Timestamp { physical, logical }),
            ..TsoResponse::default()
        };
        let cases = [
            (of(1, 5, 0), Timestamp::compose(5, 0)),
            (of(1, 5, 9), Timestamp::compose(5, 9)),
            (of(2, 5, 1), None),
            (of(1, -5, 1), None),
            (of(1, 5, 1 << 18), None),
            (TsoResponse { count: 1, ..TsoResponse::default() }, None),
        ];
        for (response, expected) in cases {
            assert_eq!(last_of(&response, 1), expected, "{response:?}");
        }
        assert_eq!(last_of(&of(3, 5, 1), 3), None, "the range must fit the millisecond");
        assert_eq!(last_of(&of(3, 5, 2), 3), Timestamp::compose(5, 2));
    }
}
