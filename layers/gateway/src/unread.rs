//! Reads the rest of a body that its handler has not wanted.
//!
//! Most clients read the response only after they have sent the whole body. If the gateway rejected a large `PUT` and closed the
//! connection, such a client would see a broken connection instead of the error, and would not know whether it has written.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::stream::{BoxStream, Stream, StreamExt as _};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How much the gateway discards, and for how long, before it gives the connection up.
const BYTES_MAX: usize = 64 << 20;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the handler of a request, and discards the rest of the body before the response goes out.
pub(crate) async fn discard_unread_body(request: Request, next: Next) -> Response {
    if request.body().is_end_stream() {
        return next.run(request).await;
    }
    let (owner, mut returned) = oneshot::channel();
    let lend = |body: Body| {
        let rest = body.into_data_stream().boxed();
        Body::from_stream(Lent { rest: Some(rest), owner: Some(owner) })
    };
    let response = next.run(request.map(lend)).await;
    if let Ok(rest) = returned.try_recv() {
        let _ = timeout(TIMEOUT, discard(rest)).await;
    }
    response
}

type Chunks = BoxStream<'static, Result<Bytes, axum::Error>>;

async fn discard(mut rest: Chunks) {
    let mut bytes = 0;
    while bytes < BYTES_MAX
        && let Some(Ok(chunk)) = rest.next().await
    {
        bytes += chunk.len();
    }
}

/// A body that returns to its owner if it is dropped before its end.
struct Lent {
    /// `None` after the end.
    rest: Option<Chunks>,
    owner: Option<oneshot::Sender<Chunks>>,
}

impl Stream for Lent {
    type Item = Result<Bytes, axum::Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(rest) = &mut self.rest else { return Poll::Ready(None) };
        let polled = rest.poll_next_unpin(context);
        if matches!(polled, Poll::Ready(None | Some(Err(_)))) {
            self.rest = None;
        }
        polled
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        if let (Some(rest), Some(owner)) = (self.rest.take(), self.owner.take()) {
            // The owner is gone if the connection has ended.
            let _ = owner.send(rest);
        }
    }
}
