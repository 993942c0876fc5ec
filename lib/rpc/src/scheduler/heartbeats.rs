//! The stream of region heartbeats.
//!
//! The scheduler's responses do not correspond to individual heartbeats: the scheduler sends the next step of an
//! operator whenever there is one. So a caller puts its heartbeat into a queue, and a handler receives all
//! responses.
//!
//! A heartbeat is soon followed by a newer one, so it may be lost. If the queue is full, the heartbeat is
//! rejected. If the stream breaks, the heartbeats in flight are lost.

use std::sync::Arc;

use proto::schedulerpb::{RegionHeartbeatRequest, RegionHeartbeatResponse};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use util_core::Rng;

use super::describe;
use super::members::{AttemptError, Leader, Members};
use crate::backoff::{Backoff, Reason};
use crate::error::{Attempts, Cause, Error, Result};

/// Size of the queue. Further heartbeats are rejected.
const QUEUE_MAX: usize = 4096;

/// Maximum number of heartbeats between the queue and the transport.
const STREAM_MAX: usize = 64;

const OPERATION: &str = "send region heartbeats";

/// Sends region heartbeats. The stream ends when the last clone is dropped.
#[derive(Clone)]
pub struct RegionHeartbeats {
    reports: mpsc::Sender<RegionHeartbeatRequest>,
}

/// The queue is full, and the heartbeat was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the queue of region heartbeats is full")]
pub struct QueueFull;

impl RegionHeartbeats {
    /// Sends a heartbeat without waiting. The stream sets its header.
    pub fn report(&self, report: RegionHeartbeatRequest) -> Result<(), QueueFull> {
        self.reports.try_send(report).map_err(|_| QueueFull)
    }

    pub(super) fn start<H>(members: Arc<Members>, rng: Rng, handler: H) -> Self
    where
        H: FnMut(Result<RegionHeartbeatResponse>) + Send + 'static,
    {
        let (reports, queue) = mpsc::channel(QUEUE_MAX);
        let task = Task { members, queue, backoff: Backoff::new(rng), handler };
        tokio::spawn(task.run());
        RegionHeartbeats { reports }
    }
}

struct Task<H> {
    members: Arc<Members>,
    queue: mpsc::Receiver<RegionHeartbeatRequest>,
    backoff: Backoff,
    handler: H,
}

/// How a stream ended.
enum End {
    /// All senders are gone.
    Done,
    /// The stream broke. The fields are the scheduler's address and the error.
    Broken(String, String),
}

impl<H: FnMut(Result<RegionHeartbeatResponse>) + Send> Task<H> {
    /// Reopens the stream whenever it breaks, and reports the error to the handler.
    async fn run(mut self) {
        while let End::Broken(target, reason) = self.run_stream().await {
            let mut attempts = Attempts::default();
            attempts.add(target, reason);
            (self.handler)(Err(Error::new(OPERATION, Cause::Exhausted, attempts)));
            sleep(self.backoff.pause(Reason::Scheduler)).await;
            if self.queue.is_closed() && self.queue.is_empty() {
                return;
            }
        }
    }

    async fn run_stream(&mut self) -> End {
        let leader = match self.members.leader().await {
            Ok(leader) => leader,
            Err(AttemptError::Again(target, reason)) => return End::Broken(target, reason),
            Err(AttemptError::Final(cause)) => {
                return End::Broken("the scheduler".to_owned(), cause.to_string());
            }
        };
        let end = self.exchange(&leader).await;
        if let End::Broken(..) = end {
            self.members.forget(&leader).await;
        }
        end
    }

    async fn exchange(&mut self, leader: &Leader) -> End {
        let broken = |reason: String| End::Broken(leader.url.clone(), reason);
        let (sender, receiver) = mpsc::channel(STREAM_MAX);
        let mut stub = leader.stub.clone();
        let opened = stub.region_heartbeat(ReceiverStream::new(receiver));
        let mut responses = match timeout(self.members.config().scheduler_timeout, opened).await {
            Ok(Ok(responses)) => responses.into_inner(),
            Ok(Err(status)) => return broken(describe(&status)),
            Err(_) => return broken("opening the stream timed out".to_owned()),
        };
        loop {
            // A heartbeat leaves the queue only when the stream has room for it.
            let next = async { (sender.reserve().await, self.queue.recv().await) };
            tokio::select! {
                () = self.members.replaced(leader) => return broken("another scheduler leads".to_owned()),
                response = responses.message() => match response {
                    Ok(Some(response)) => {
                        self.backoff.reset();
                        (self.handler)(Ok(response));
                    }
                    Ok(None) => return broken("the stream has ended".to_owned()),
                    Err(status) => return broken(describe(&status)),
                },
                (permit, report) = next => match (permit, report) {
                    (_, None) => return End::Done,
                    (Err(_), Some(_)) => return broken("the stream is closed".to_owned()),
                    (Ok(permit), Some(report)) => {
                        permit.send(RegionHeartbeatRequest { header: leader.header, ..report });
                    }
                },
            }
        }
    }
}
