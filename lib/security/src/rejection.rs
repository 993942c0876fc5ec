//! Tells a rejected client the reason, in a protocol that it understands.
//!
//! | the client sent | the server sends | what users see |
//! |---|---|---|
//! | HTTP/2, as gRPC does | GOAWAY with the reason | the reason, in the status of the request |
//! | HTTP/1, as browsers do | a response with status 400 | the reason, as a page |
//! | TLS | a response with status 400 | "the server responded without TLS", as reported by the client's library |

/// The first bytes of HTTP/2.
const HTTP2: &[u8] = b"PRI";

/// An empty SETTINGS frame, which a server must send first, and the header of a GOAWAY frame without its length. The
/// GOAWAY says that no request was processed, so a client may retry all.
const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
const GOAWAY: [u8; 6] = [7, 0, 0, 0, 0, 0];
const NO_REQUEST: [u8; 4] = [0; 4];
const INADEQUATE_SECURITY: [u8; 4] = [0, 0, 0, 12];

/// The bytes that tell a client why it is rejected. `first` are the bytes with which it began.
pub(crate) fn rejection(first: &[u8], reason: &str) -> Vec<u8> {
    if HTTP2.starts_with(first) || first.starts_with(HTTP2) {
        let length = u32::try_from(NO_REQUEST.len() + INADEQUATE_SECURITY.len() + reason.len());
        let length = length.expect("a reason is one sentence").to_be_bytes();
        let parts: [&[u8]; 6] = [
            &SETTINGS,
            &length[1..],
            &GOAWAY,
            &NO_REQUEST,
            &INADEQUATE_SECURITY,
            reason.as_bytes(),
        ];
        return parts.concat();
    }
    let length = reason.len() + 1;
    let response = format!(
        "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\n\
         Connection: close\r\n\r\n{reason}\n"
    );
    response.into_bytes()
}
