//! A minimal HTTP client: each request has a connection of its own.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::Value;

use super::Fixture;

/// A response.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: Vec<u8>,
}

impl Response {
    /// Returns the value of a header.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    pub(crate) fn text(&self) -> &str {
        str::from_utf8(&self.body).expect("the body is text")
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("the body is JSON")
    }

    /// Returns the tag of the value.
    pub(crate) fn tag(&self) -> &str {
        self.header("etag").expect("the response has a tag")
    }

    /// Returns the pairs of a page, without their versions.
    pub(crate) fn pairs(&self) -> Vec<Value> {
        let mut pairs = self.json()["pairs"].as_array().expect("a page has pairs").clone();
        for pair in &mut pairs {
            pair.as_object_mut().expect("a pair is an object").remove("version");
        }
        pairs
    }

    /// Checks the status and the code of an error.
    pub(crate) fn expect_problem(&self, status: u16, code: &str) {
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{self:?}");
        let problem = self.json();
        assert_eq!((self.status, problem["code"].as_str()), (status, Some(code)), "{problem}");
        assert_eq!(problem["status"], status);
        let outcome = match (status, code) {
            (504, _) => "unknown",
            (_, "transaction-ended") => "done",
            (_, _) => "not-done",
        };
        assert_eq!(problem["outcome"], outcome);
    }
}

impl Fixture {
    /// Sends a request. `headers` are lines such as `If-Match: *`.
    pub(crate) fn send(
        &self,
        method: &str,
        target: &str,
        headers: &[&str],
        body: &[u8],
    ) -> Response {
        let mut stream = TcpStream::connect(&self.address).expect("the gateway serves");
        let first = format!("{method} {target} HTTP/1.1");
        let host = format!("Host: {}", self.address);
        let length = format!("Content-Length: {}", body.len());
        let mut lines = vec![&first, "Connection: close", &length];
        lines.extend(headers);
        if !headers.iter().any(|line| line.starts_with("Host: ")) {
            lines.push(&host);
        }
        let head = lines.join("\r\n") + "\r\n\r\n";
        stream.write_all(&[head.as_bytes(), body].concat()).expect("the gateway reads");
        let mut received = Vec::new();
        stream.read_to_end(&mut received).expect("the gateway responds");
        let end = received.windows(4).position(|end| end == b"\r\n\r\n").expect("a whole header");
        let body = received.split_off(end + 4);
        let head = String::from_utf8(received).expect("the header is text");
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
        Response { status: status.expect("a status"), head, body }
    }

    pub(crate) fn get(&self, target: &str) -> Response {
        self.send("GET", target, &[], b"")
    }

    /// Writes a key, and returns the response if it succeeds.
    pub(crate) fn put(&self, target: &str, value: &str) -> Response {
        let response = self.send("PUT", target, &[], value.as_bytes());
        assert_eq!(response.status, 204, "{target}: {response:?}");
        response
    }
}
