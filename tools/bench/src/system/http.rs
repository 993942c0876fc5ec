//! A client for gets and puts through a gateway, over HTTP/1.1.
//!
//! ```text
//!   client   PUT /v1/raw/key0000000000042      gateway  204
//!            GET /v1/raw/key0000000000042               200, the value; or 404
//! ```

use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::io::{BufStream, Error, ErrorKind};
use tokio::net::TcpStream;
use util::Rng;

use super::outcome::{ConnectError, Done, Failure, check};
use crate::keys::{Values, key};
use crate::workload::Operation;

/// The maximum length of the headers of a response.
const HEADER_BYTES_MAX: u64 = 1 << 16;

/// The address of a gateway, and the values that clients write. Each client opens its own connection.
#[derive(Clone)]
pub struct Address {
    host: String,
    values: Arc<Values>,
}

impl Address {
    pub(super) fn new(host: &str, values: &Arc<Values>) -> Self {
        Address { host: host.trim_end_matches('/').to_owned(), values: Arc::clone(values) }
    }
}

/// A connection to a gateway.
pub struct Http {
    stream: BufStream<TcpStream>,
    address: Address,
}

impl Http {
    pub(super) async fn connect(address: &Address) -> Result<Self, ConnectError> {
        let failed = |error| ConnectError(format!("{}: {error}", address.host));
        let stream = TcpStream::connect(&address.host).await.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        Ok(Http { stream: BufStream::new(stream), address: address.clone() })
    }

    /// Runs an operation.
    pub(crate) async fn perform(
        &mut self,
        operation: Operation,
        rng: &mut Rng,
    ) -> Result<Done, Failure> {
        let lost = |error: Error| Failure::Unknown(error.to_string());
        match operation {
            Operation::Get { key: number, filled } => {
                let found = self.exchange("GET", number, b"").await.map_err(lost)?;
                check(&self.address.values, number, filled, found.as_deref())
            }
            Operation::Put { key: number } => {
                let value = self.address.values.of(number, rng);
                self.exchange("PUT", number, &value).await.map_err(lost)?;
                Ok(Done::rows(0))
            }
            Operation::Scan { .. }
            | Operation::ReadModifyWrite { .. }
            | Operation::Pair { .. }
            | Operation::Transfer { .. }
            | Operation::Timestamp => {
                Err(Failure::Rejected("this client of a gateway only gets and puts".to_owned()))
            }
        }
    }

    async fn exchange(
        &mut self,
        method: &str,
        number: u64,
        body: &[u8],
    ) -> Result<Option<Bytes>, Error> {
        let request = request(method, &self.address.host, &key(number), body);
        self.stream.write_all(&request).await?;
        self.stream.flush().await?;
        response(&mut self.stream).await
    }
}

fn request(method: &str, host: &str, key: &[u8], body: &[u8]) -> BytesMut {
    // The keys of the benchmark need no escapes.
    let mut request = BytesMut::from(format!("{method} /v1/raw/").as_bytes());
    request.put(key);
    let length = body.len();
    request
        .put(format!(" HTTP/1.1\r\nhost: {host}\r\ncontent-length: {length}\r\n\r\n").as_bytes());
    request.put(body);
    request
}

/// Reads one response: a value, or nothing.
async fn response(stream: &mut (impl AsyncBufRead + Unpin)) -> Result<Option<Bytes>, Error> {
    let invalid = |what: &str| Error::new(ErrorKind::InvalidData, what.to_owned());
    let mut status = None;
    let mut length = 0;
    let mut head = (&mut *stream).take(HEADER_BYTES_MAX);
    loop {
        let mut line = String::new();
        head.read_line(&mut line).await?;
        let line = line.strip_suffix("\r\n").ok_or_else(|| invalid("the connection was closed"))?;
        if line.is_empty() {
            break;
        }
        if status.is_none() {
            status = line.split(' ').nth(1).map(str::to_owned);
        } else if let Some((name, value)) = line.split_once(':')
            && name.eq_ignore_ascii_case("content-length")
        {
            length = value.trim().parse().map_err(|_| invalid("the length is not a number"))?;
        }
    }
    if length > Values::BYTES_MAX {
        return Err(invalid("the response is too long"));
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    match status.as_deref() {
        Some("200") => Ok(Some(body.into())),
        Some("204" | "404") => Ok(None),
        Some(_) | None => Err(invalid(&String::from_utf8_lossy(&body))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_the_key_in_its_path() {
        let expected = b"PUT /v1/raw/k HTTP/1.1\r\nhost: h:1\r\ncontent-length: 1\r\n\r\nv";
        assert_eq!(&request("PUT", "h:1", b"k", b"v")[..], expected);
    }

    #[tokio::test]
    async fn responses_are_values_nothing_or_errors() {
        type Expected = Result<Option<&'static str>, &'static str>;
        let cases: [(&[u8], Expected); 5] = [
            (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nab", Ok(Some("ab"))),
            (b"HTTP/1.1 204 No Content\r\n\r\n", Ok(None)),
            (b"HTTP/1.1 404 Not Found\r\ncontent-length: 1\r\n\r\nx", Ok(None)),
            (b"HTTP/1.1 503 Busy\r\ncontent-length: 4\r\n\r\nbusy", Err("busy")),
            (b"", Err("the connection was closed")),
        ];
        for (mut bytes, expected) in cases {
            let found = response(&mut bytes).await.map_err(|error| error.to_string());
            let expected = expected.map(|value| value.map(|value| Bytes::from(value.to_owned())));
            assert_eq!(found, expected.map_err(str::to_owned));
        }
    }
}
