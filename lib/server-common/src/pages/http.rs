//! Serves the status pages over HTTP/1.1. Each connection has one request and one response.

use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use security::{Accepted, Acceptor, Identity};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Maximum size of the header of a request, and of its body.
const PART_MAX: usize = 8 << 10;

/// Maximum number of concurrent connections. Further ones wait.
const CONNECTIONS_MAX: usize = 64;

/// How long a connection may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the server waits after it could not accept a connection. The process probably has no free file
/// descriptor.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub(super) struct Request<'a> {
    pub(super) method: &'a str,
    /// The path without the query.
    pub(super) path: &'a str,
    pub(super) body: &'a str,
}

#[derive(Clone, Debug)]
pub(super) struct Response {
    code: u16,
    kind: &'static str,
    body: Cow<'static, str>,
}

impl Response {
    pub(super) fn new(code: u16, kind: &'static str, body: impl Into<Cow<'static, str>>) -> Self {
        Response { code, kind, body: body.into() }
    }

    fn into_http(self) -> hyper::Response<Full<Bytes>> {
        let mut response = hyper::Response::new(Full::new(self.body.into_owned().into()));
        *response.status_mut() = StatusCode::from_u16(self.code).expect("the code is valid");
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(self.kind));
        response
    }
}

/// Serves requests until the future is dropped. `answer` gets each request with the identity of the client.
pub(super) async fn serve<A>(listener: TcpListener, acceptor: Acceptor, answer: A)
where
    A: Fn(&Request<'_>, &Identity) -> Response + Send + Sync + 'static,
{
    let answer = Arc::new(answer);
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() >= CONNECTIONS_MAX {
            // Waits until a connection ends, with or without an error.
            drop(connections.join_next().await);
        }
        let Ok((stream, address)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (answer, stream) = (Arc::clone(&answer), acceptor.accept(stream, address));
        connections.spawn(async move {
            // A client that is too slow gets no response.
            let _ = tokio::time::timeout(REQUEST_TIMEOUT, exchange(stream, &*answer)).await;
        });
    }
}

async fn exchange(
    stream: Accepted,
    answer: &(impl Fn(&Request<'_>, &Identity) -> Response + Sync),
) -> hyper::Result<()> {
    let peer = stream.peer().clone();
    let service = service_fn(|request| {
        let identity = peer.identity().expect("it is known once a byte was read");
        async move { Ok::<_, Infallible>(respond(request, identity, answer).await.into_http()) }
    });
    let mut server = http1::Builder::new();
    server.keep_alive(false).max_buf_size(PART_MAX);
    server.serve_connection(TokioIo::new(stream), service).await
}

async fn respond(
    request: hyper::Request<Incoming>,
    identity: &Identity,
    answer: &(impl Fn(&Request<'_>, &Identity) -> Response + Sync),
) -> Response {
    let (head, body) = request.into_parts();
    let Ok(body) = Limited::new(body, PART_MAX).collect().await else {
        return Response::new(413, super::TEXT, "the body is too long\n");
    };
    let body = body.to_bytes();
    let Ok(body) = str::from_utf8(&body) else {
        return Response::new(400, super::TEXT, "the body is no text\n");
    };
    answer(&Request { method: head.method.as_str(), path: head.uri.path(), body }, identity)
}

#[cfg(test)]
mod tests {
    use security::Security;
    use slog::{Discard, Logger, o};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn valid_requests_are_answered_and_others_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let acceptor = Security::default().acceptor_of_pages(Logger::root(Discard, o!()));
        let mut serving = JoinSet::new();
        serving.spawn(serve(listener, acceptor, |Request { method, path, body }, _| {
            Response::new(200, super::super::TEXT, format!("{method} {path} {body}"))
        }));
        let put = |body: &[u8]| {
            let head =
                format!("PUT /log-level?now HTTP/1.1\r\ncontent-LENGTH: {}\r\n\r\n", body.len());
            [head.as_bytes(), body].concat()
        };
        for (request, start, end) in [
            (put(b"debug"), "HTTP/1.1 200 OK\r\n", "\r\n\r\nPUT /log-level debug"),
            (put(b"\xff"), "HTTP/1.1 400 ", "is no text\n"),
            (put(&[b'x'; PART_MAX + 1]), "HTTP/1.1 413 ", "too long\n"),
            (b"hello\r\n\r\n".to_vec(), "HTTP/1.1 400 ", "\r\n\r\n"),
        ] {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(&request).await.unwrap();
            let mut response = String::new();
            stream.read_to_string(&mut response).await.unwrap();
            assert!(response.starts_with(start) && response.ends_with(end), "{response}");
        }
    }
}
