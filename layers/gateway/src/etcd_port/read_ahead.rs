//! Reads the requests of a stream as they arrive, so that those which have to wait count against the limit on memory.
//!
//! Suppose that a client sends requests, and does not read their responses. The handler then takes no further requests. If they
//! stayed in the transport, each of thousands of such streams would fill its whole window, which no limit counts.

use std::sync::Arc;

use futures_util::stream::{BoxStream, StreamExt as _, once, poll_fn};
use prost::Message;
use server_common::limiter::Permit;
use tokio::sync::{mpsc, oneshot};
use tonic::{Status, Streaming};
use util::memory::{Charge, MemoryQuota};

use super::status::too_much;

/// Maximum number of waiting requests. The memory usually runs out before.
const QUEUE_MAX: usize = 1 << 20;

/// The memory of a waiting request beyond its length.
const OVERHEAD_BYTES: usize = 64;

struct Waiting {
    /// A decoded request could keep a much larger buffer in memory.
    encoded: Vec<u8>,
    _memory: Charge,
}

/// Returns the requests of a stream, and a second stream that has the error if a request cannot be read or finds no memory. The
/// handler must merge that into its responses, or the client would wait for ever.
pub(super) fn read_ahead<Q: Message + Default + 'static, T: Send + 'static>(
    requests: Streaming<Q>,
    permit: &Permit,
) -> (BoxStream<'static, Q>, BoxStream<'static, Result<T, Status>>) {
    let (sender, mut queue) = mpsc::channel(QUEUE_MAX);
    let (report, failure) = oneshot::channel();
    let memory = permit.response_quota();
    tokio::spawn(async move {
        tokio::select! {
            () = sender.closed() => {}
            result = fill(&sender, requests, &memory) => {
                // An error means that the responses have ended anyway.
                let _ = report.send(result);
            }
        }
    });
    let decode = |it: Waiting| Q::decode(&it.encoded[..]).expect("this process has encoded it");
    let requests = poll_fn(move |context| queue.poll_recv(context)).map(decode);
    let failure = once(failure).filter_map(async |result| match result {
        Ok(Err(status)) => Some(Err(status)),
        Ok(Ok(())) | Err(_) => None,
    });
    (requests.boxed(), failure.boxed())
}

async fn fill<Q: Message>(
    queue: &mpsc::Sender<Waiting>,
    mut requests: Streaming<Q>,
    quota: &Arc<MemoryQuota>,
) -> Result<(), Status> {
    while let Some(request) = requests.message().await? {
        let encoded = request.encode_to_vec();
        let mut memory = quota.charge();
        // A client that waits for each response gets through even if others have taken all memory.
        let is_first = queue.capacity() == QUEUE_MAX;
        if !memory.grow_to(OVERHEAD_BYTES + encoded.len()) && !is_first {
            return Err(too_much());
        }
        queue.try_send(Waiting { encoded, _memory: memory }).map_err(|_| too_much())?;
    }
    Ok(())
}
