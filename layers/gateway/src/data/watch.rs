//! Serves a watch as server-sent events. The id of an event is its timestamp, so a browser resumes by itself.
//!
//! Watches share their events, and each stream encodes them chunk by chunk, as fast as its client reads. So a stream
//! needs little memory of its own, however large a transaction is.

use std::convert::Infallible;
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, Uri};
use axum::response::{IntoResponse as _, Response};
use etcd_layer::STALL_TIMEOUT;
use futures_util::stream::unfold;
use server_common::limiter::Permit;
use tinykv_client::{Event, Watch};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::Api;
use super::list::take_range;
use super::text::{Pair, Parameters};
use crate::problem::Problem;

/// How long the status of the response waits for the first event, which may be an error.
const FIRST_EVENT_TIMEOUT: Duration = Duration::from_secs(3);

/// A stream without events gets a comment this often, so that proxies keep it open.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// The approximate size of a chunk, and of what a stream has waiting for its client.
const CHUNK_BYTES: usize = 64 << 10;

/// The rest of an event's text.
type Pieces = Box<dyn Iterator<Item = Vec<u8>> + Send>;

/// Starts a watch. An error before the first event is the response; a later one is the last event.
pub(crate) async fn get(api: Api, uri: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    let mut parameters = Parameters::read(uri.query())?;
    let (start, end) = take_range(&api.caller, &mut parameters)?;
    let mut since = parameters.take_number("since")?;
    let with_previous = parameters.take_flag("previous")?;
    parameters.finish()?;
    if let Some(id) = headers.get("last-event-id") {
        let id = id.to_str().ok().and_then(|id| id.parse().ok());
        since =
            Some(id.ok_or_else(|| Problem::invalid("Last-Event-ID must be the id of an event"))?);
    }
    let permit = api.caller.admit_stream()?;
    let since = api.timestamp(since).await?;
    let watch = api.client.watch(start..end, since).with_stall_timeout(STALL_TIMEOUT);
    let mut watch = if with_previous { watch.with_previous() } else { watch };
    let first = match timeout(FIRST_EVENT_TIMEOUT, watch.recv()).await {
        Ok(event) => event?,
        // A lock or an election delays the watch. After an error status, a browser would not reconnect.
        Err(_) => Event::progress(since),
    };
    let stream = EventStream {
        watch: Some(watch),
        is_large: first.bytes() > CHUNK_BYTES,
        pieces: Some(pieces(first)),
        encoder: api.encoder,
        unsent: Arc::new(Semaphore::new(CHUNK_BYTES)),
        _permit: permit,
    };
    let chunks = unfold(stream, |mut stream| async {
        Some((Ok::<_, Infallible>(stream.next_chunk().await?), stream))
    });
    let headers = [(CONTENT_TYPE, "text/event-stream"), (CACHE_CONTROL, "no-cache")];
    Ok((headers, Body::from_stream(chunks)).into_response())
}

/// The body of a response.
struct EventStream {
    /// `None` after an error.
    watch: Option<Watch>,
    /// The event that is being sent.
    pieces: Option<Pieces>,
    is_large: bool,
    encoder: Arc<Encoder>,
    /// The bytes that may still wait for the client.
    unsent: Arc<Semaphore>,
    _permit: Permit,
}

impl EventStream {
    async fn next_chunk(&mut self) -> Option<Bytes> {
        // Waits for the client before anything more is encoded.
        drop(self.unsent.acquire().await);
        let pieces = match self.pieces.take() {
            Some(pieces) => pieces,
            None => self.next_event().await?,
        };
        let (text, rest) =
            if self.is_large { self.encoder.chunk(pieces).await } else { chunk(pieces) };
        self.pieces = rest;
        let bytes = u32::try_from(text.len().min(self.unsent.available_permits()))
            .expect("a chunk is small");
        let permit =
            Arc::clone(&self.unsent).try_acquire_many_owned(bytes).expect("they are available");
        Some(Bytes::from_owner(Chunk { text, _permit: permit }))
    }

    async fn next_event(&mut self) -> Option<Pieces> {
        let problem = match timeout(KEEP_ALIVE, self.watch.as_mut()?.recv()).await {
            Ok(Ok(event)) => {
                self.is_large = event.bytes() > CHUNK_BYTES;
                return Some(pieces(event));
            }
            Ok(Err(error)) => Problem::from(error),
            Err(_) => return Some(Box::new(once(b":\n\n".to_vec()))),
        };
        self.watch = None;
        let text = format!("event: problem\ndata: {}\n\n", problem.to_json());
        Some(Box::new(once(text.into_bytes())))
    }
}

/// Text that waits for the client.
struct Chunk {
    text: Vec<u8>,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

/// Encodes the large events of all streams, one chunk at a time and outside the runtime. Otherwise each step of another
/// request would wait for a chunk of every stream.
#[derive(Default)]
pub(super) struct Encoder(Mutex<()>);

impl Encoder {
    async fn chunk(&self, pieces: Pieces) -> (Vec<u8>, Option<Pieces>) {
        let _guard = self.0.lock().await;
        match spawn_blocking(|| chunk(pieces)).await {
            Ok(encoded) => encoded,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is stopping.
            Err(_) => std::future::pending().await,
        }
    }
}

/// Returns the next chunk, and the pieces that may follow it.
fn chunk(mut pieces: Pieces) -> (Vec<u8>, Option<Pieces>) {
    let mut text = Vec::new();
    while text.len() < CHUNK_BYTES / 2 {
        let Some(piece) = pieces.next() else { return (text, None) };
        text.extend(piece);
    }
    (text, Some(pieces))
}

fn pieces(Event { at, changes }: Event) -> Pieces {
    let name = if changes.is_empty() { "progress" } else { "commit" };
    // The timestamp is a string, because JavaScript would round the number.
    let head = format!("event: {name}\nid: {at}\ndata: {{\"at\":\"{at}\",\"changes\":[");
    let count = changes.len();
    let list = (0..count + changes.previous().len()).flat_map(move |index| {
        let (key, value) = changes.get(index).cloned().unwrap_or_else(|| {
            let entry = &changes.previous()[index - count];
            (entry.key.clone(), Some(entry.value.clone()))
        });
        let separator: &[u8] = if index == count { b"],\"previous\":[" } else { b"," };
        let separator = (index > 0).then(|| separator.to_vec());
        separator.into_iter().chain(Pair { key, value }.into_pieces(CHUNK_BYTES))
    });
    Box::new(once(head.into_bytes()).chain(list).chain(once(b"]}\n\n".to_vec())))
}
