//! The Raft messages that wait for one store. They enter one by one, and leave in batches.

use std::collections::VecDeque;

use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use proto::raft_serverpb::RaftMessage;
use raftstore::Unsent;
use tokio::sync::Notify;

use crate::config::MESSAGE_BYTES_MAX;

/// Maximum number of messages in the queue. Further messages are dropped.
pub(super) const QUEUE_MESSAGES: usize = 8192;

/// Maximum number of bytes in the queue. Further messages are dropped.
pub(super) const QUEUE_BYTES: usize = 64 << 20;

/// Maximum size of a batch of several messages. A cached entry may keep its whole batch in the receiver's memory.
const BATCH_BYTES: usize = 32 << 10;

/// Maximum number of bytes that a batch adds to a message: its tag and its length.
const FRAMING_BYTES: usize = 5;

/// A bounded queue with one reader.
#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    flushed: Notify,
}

#[derive(Default)]
struct Waiting {
    /// Each message with its size.
    messages: VecDeque<(RaftMessage, usize)>,
    bytes: usize,
}

impl Queue {
    /// Adds a message. This wakes the reader only if the queue might fill before the next flush.
    pub(super) fn push(&self, message: RaftMessage) -> Result<(), Unsent> {
        let bytes = message.encoded_len() + FRAMING_BYTES;
        if bytes > MESSAGE_BYTES_MAX {
            // The receiver would end the stream, which also has the messages of other regions.
            return Err(Unsent { why: "the message exceeds the size limit" });
        }
        let mut waiting = self.waiting();
        if waiting.messages.len() >= QUEUE_MESSAGES || waiting.bytes + bytes > QUEUE_BYTES {
            return Err(Unsent { why: "too many messages wait for the store" });
        }
        waiting.bytes += bytes;
        waiting.messages.push_back((message, bytes));
        if waiting.messages.len() == QUEUE_MESSAGES / 8 {
            self.flushed.notify_one();
        }
        Ok(())
    }

    /// Wakes the reader, if there are messages.
    pub(super) fn flush(&self) {
        if self.waiting().bytes > 0 {
            self.flushed.notify_one();
        }
    }

    /// Returns the oldest messages. If there are none, it waits for a flush.
    pub(super) async fn next_batch(&self) -> Vec<RaftMessage> {
        while self.waiting().bytes == 0 {
            self.flushed.notified().await;
        }
        let mut waiting = self.waiting();
        let mut count = 0;
        let mut total = 0;
        for (_, bytes) in &waiting.messages {
            if count > 0 && total + bytes > BATCH_BYTES {
                break;
            }
            count += 1;
            total += bytes;
        }
        waiting.bytes -= total;
        waiting.messages.drain(..count).map(|(message, _)| message).collect()
    }

    /// Empties the queue.
    pub(super) fn take_all(&self) -> impl Iterator<Item = RaftMessage> {
        std::mem::take(&mut *self.waiting()).messages.into_iter().map(|(message, _)| message)
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock()
    }
}
