//! A client for gets and puts in Redis's own protocol.
//!
//! ```text
//!   client  *3 $3 SET $16 key0000000000042 $100 ...       each argument follows a line with its length
//!   redis   +OK                                           or -ERR and the reason
//!   client  *2 $3 GET $16 key0000000000042
//!   redis   $100 ...                                      or $-1 if the key does not exist
//! ```

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::io::{BufStream, Error, ErrorKind};
use tokio::net::TcpStream;
use util::Rng;

use super::address::Address;
use super::outcome::{ConnectError, Done, Failure, check};
use crate::keys::{Values, key};
use crate::workload::Operation;

/// The maximum length of a line in a response.
const LINE_MAX: u64 = 1 << 16;

/// A connection.
pub(crate) struct Redis {
    stream: BufStream<TcpStream>,
    values: Arc<Values>,
}

impl Redis {
    pub(super) async fn connect(address: &Address) -> Result<Self, ConnectError> {
        Ok(Redis { stream: address.connect().await?, values: Arc::clone(&address.values) })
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
                let found = self.exchange(&[b"GET", &key(number)]).await.map_err(lost)?;
                check(&self.values, number, filled, found.as_deref())
            }
            Operation::Put { key: number } => {
                let value = self.values.of(number, rng);
                self.exchange(&[b"SET", &key(number), &value]).await.map_err(lost)?;
                Ok(Done::rows(0))
            }
            Operation::Scan { .. }
            | Operation::ReadModifyWrite { .. }
            | Operation::Pair { .. }
            | Operation::Transfer { .. }
            | Operation::Timestamp => {
                Err(Failure::Rejected("redis does not support this operation".to_owned()))
            }
        }
    }

    async fn exchange(&mut self, parts: &[&[u8]]) -> Result<Option<Bytes>, Error> {
        self.stream.write_all(&request(parts)).await?;
        self.stream.flush().await?;
        response(&mut self.stream).await
    }
}

fn request(parts: &[&[u8]]) -> BytesMut {
    let mut request = BytesMut::from(format!("*{}\r\n", parts.len()).as_bytes());
    for part in parts {
        request.extend_from_slice(format!("${}\r\n", part.len()).as_bytes());
        request.extend_from_slice(part);
        request.extend_from_slice(b"\r\n");
    }
    request
}

/// Reads one response: a value, or nothing.
async fn response(stream: &mut (impl AsyncBufRead + Unpin)) -> Result<Option<Bytes>, Error> {
    let invalid = |what: &str| Error::new(ErrorKind::InvalidData, what.to_owned());
    let mut line = String::new();
    (&mut *stream).take(LINE_MAX).read_line(&mut line).await?;
    let line = line.strip_suffix("\r\n").ok_or_else(|| invalid("the connection was closed"))?;
    let rest = line.get(1..).unwrap_or_default();
    match line.as_bytes().first() {
        Some(b'+') => Ok(None),
        Some(b'$') if rest == "-1" => Ok(None),
        Some(b'$') => {
            let length = rest.parse().ok().filter(|length| *length <= Values::BYTES_MAX);
            let length: usize = length.ok_or_else(|| invalid("the value is too long"))?;
            let mut value = vec![0; length + 2];
            stream.read_exact(&mut value).await?;
            value.truncate(length);
            Ok(Some(value.into()))
        }
        Some(_) | None => Err(invalid(line)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_a_length_before_each_argument() {
        assert_eq!(&request(&[b"GET", b"k"])[..], b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
    }

    #[tokio::test]
    async fn responses_are_values_nothing_or_errors() {
        type Expected = Result<Option<&'static str>, &'static str>;
        let cases: [(&[u8], Expected); 7] = [
            (b"+OK\r\n", Ok(None)),
            (b"$-1\r\n", Ok(None)),
            (b"$5\r\na\r\nbc\r\n", Ok(Some("a\r\nbc"))),
            (b"-ERR no memory\r\n", Err("-ERR no memory")),
            (b"", Err("the connection was closed")),
            (b"$99999999999\r\n", Err("the value is too long")),
            (b"\r\n", Err("")),
        ];
        for (mut bytes, expected) in cases {
            let found = response(&mut bytes).await.map_err(|error| error.to_string());
            let expected = expected.map(|value| value.map(|value| Bytes::from(value.to_owned())));
            assert_eq!(found, expected.map_err(str::to_owned));
        }
    }
}
