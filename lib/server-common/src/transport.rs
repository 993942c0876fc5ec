//! The HTTP/2 settings of a gRPC server.

use std::time::Duration;

use tonic::transport::Server;

/// Maximum size of the headers of a request.
const HEADERS_BYTES_MAX: u32 = 8 << 10;

/// How long a connection may be idle before the server sends a ping.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The server closes a connection whose client has not responded to a ping for this long. The time includes the server's
/// own delays in sending the ping and reading the response, which are seconds under overload. This is gRPC's default.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The transport charges this many bytes for a small frame. It closes a connection whose small frames exceed half of its
/// window.
const SMALL_FRAME_BYTES: u32 = 256;

/// The settings in which the servers differ.
#[derive(Clone, Copy, Debug)]
pub struct Transport {
    /// Maximum number of requests in progress on one connection. Further requests wait in the client.
    pub streams: u32,
    /// The flow-control window of a stream. Unread bytes count against no limit. A server stops reading a stream while its
    /// client does not read the responses, so the limit on streams also bounds them.
    pub stream_window: u32,
    /// The number of small frames that a connection may have unread, which must be at least one for each stream.
    pub small_frames: u32,
}

impl Transport {
    /// Returns a server without services.
    pub fn server(self) -> Server {
        // It has room for two streams, and for the small frames.
        let window = self.stream_window.max(SMALL_FRAME_BYTES * self.small_frames) * 2;
        Server::builder()
            .max_concurrent_streams(self.streams)
            .initial_stream_window_size(self.stream_window)
            .initial_connection_window_size(window)
            .http2_max_header_list_size(HEADERS_BYTES_MAX)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
    }
}
