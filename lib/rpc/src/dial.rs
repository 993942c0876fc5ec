//! Connects to schedulers and stores. Stores also use it to connect to other stores.
//!
//! The scheduler has its own code for an external etcd (`scheduler::endpoints`), because etcd closes
//! connections that send keepalive pings without an RPC in flight.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use security::{Bearer, Security};
use tonic::transport::{Channel, Endpoint};

use crate::config::Config;

/// The name of this library in the header `user-agent`, by which stores recognise it.
pub const PRODUCT: &str = "tinykv-client";

/// The client sends a ping on an idle connection, and closes the connection if the server does not respond. A
/// machine that lost its power does not close its connections.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The HTTP/2 flow control window of a stream and of a connection.
const WINDOW_BYTES: u32 = 8 << 20;

/// Maximum number of addresses in a list.
const ADDRESSES_MAX: usize = 64;

/// Why there is no connection.
#[derive(Clone, Debug, thiserror::Error)]
pub enum DialError {
    /// An address cannot be used. The fields are the address and the reason.
    #[error("{0}: {1}")]
    Address(String, String),
    /// The list of addresses is empty.
    #[error("there is no address")]
    NoAddress,
    /// The list of addresses is too long.
    #[error("there are {0} addresses, the limit is {ADDRESSES_MAX}")]
    TooManyAddresses(usize),
    /// The server did not respond in time.
    #[error("no connection within {0:?}")]
    Timeout(Duration),
    /// The transport failed. The text includes the sources of its error.
    #[error("{0}")]
    Transport(String),
    /// The two sides of the TLS handshake do not accept each other, for example because a certificate has expired.
    #[error("{0}")]
    Handshake(String),
}

impl DialError {
    /// Returns the error for one of the transport.
    pub(crate) fn of_transport(error: &(dyn std::error::Error + 'static)) -> Self {
        let text = with_sources(error);
        if security::is_rejected_handshake(error) {
            DialError::Handshake(text)
        } else {
            DialError::Transport(text)
        }
    }
}

/// Returns the addresses of a list as URLs. An item may contain several addresses, separated by commas. An address
/// with `https` is rejected if the client `encrypts` no connections.
pub(crate) fn urls<'a>(
    list: impl IntoIterator<Item = &'a str>,
    encrypts: bool,
) -> Result<Vec<String>, DialError> {
    let parts = list.into_iter().flat_map(|item| item.split(',')).map(str::trim);
    let mut urls = Vec::new();
    for part in parts.filter(|part| !part.is_empty()) {
        if part.starts_with("https://") && !encrypts {
            let reason = "TLS needs a CA, a certificate and a key";
            return Err(DialError::Address(part.to_owned(), reason.to_owned()));
        }
        let url = url(part)?;
        if !urls.contains(&url) {
            urls.push(url);
        }
    }
    if urls.is_empty() {
        return Err(DialError::NoAddress);
    }
    if urls.len() > ADDRESSES_MAX {
        return Err(DialError::TooManyAddresses(urls.len()));
    }
    Ok(urls)
}

/// Returns an address as a URL. The scheme is optional and has no effect: the settings decide about encryption.
pub(crate) fn url(address: &str) -> Result<String, DialError> {
    let address = address.trim_end_matches('/');
    let invalid = |reason: String| DialError::Address(address.to_owned(), reason);
    let host = match address.split_once("://") {
        None => address,
        Some(("http" | "https", host)) => host,
        Some((scheme, _)) => return Err(invalid(format!("{scheme} is not http"))),
    };
    let url = format!("http://{host}");
    match Endpoint::from_shared(url.clone()) {
        Ok(endpoint) if endpoint.uri().port().is_some() => Ok(url),
        Ok(_) => Err(invalid(format!("the port is missing, as in {host}:2379"))),
        Err(error) => Err(invalid(error.to_string())),
    }
}

/// Returns a URL without its scheme. An address stays as it is.
pub fn address(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

/// Returns the host of a URL or an address, without the brackets of IPv6.
pub fn host(url: &str) -> &str {
    let address = address(url);
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Returns the machine of a URL or an address. All loopback addresses are `localhost`.
pub fn machine(url: &str) -> &str {
    let host = host(url);
    if host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) { "localhost" } else { host }
}

/// Returns whether only its own machine can reach a URL or an address.
pub fn is_loopback(url: &str) -> bool {
    machine(url) == "localhost"
}

/// Joins a host and a port.
pub fn with_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// A connection to a scheduler or a store.
pub type Connection = Bearer<Channel>;

/// Connects with the given settings. If the connection breaks later, the next request reconnects.
pub(crate) async fn dial(url: &str, config: &Config) -> Result<Connection, DialError> {
    connect(url, config.connect, KEEPALIVE_INTERVAL, &config.security).await
}

/// Connects within `timeout`. After `keepalive_interval` without data, the client sends a ping.
pub fn connect<'a>(
    url: &'a str,
    timeout: Duration,
    keepalive_interval: Duration,
    security: &'a Security,
) -> BoxFuture<'a, Result<Connection, DialError>> {
    // With a boxed future, the code of the transport is compiled only in this crate.
    Box::pin(open(url, timeout, keepalive_interval, security))
}

async fn open(
    url: &str,
    timeout: Duration,
    keepalive_interval: Duration,
    security: &Security,
) -> Result<Connection, DialError> {
    let user_agent = format!("{PRODUCT}/{}", env!("CARGO_PKG_VERSION"));
    let endpoint = Endpoint::from_shared(url.to_owned())
        .and_then(|endpoint| endpoint.user_agent(user_agent))
        .map_err(|error| DialError::Transport(error.to_string()))?
        .connect_timeout(timeout)
        .http2_keep_alive_interval(keepalive_interval)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES);
    // The timeout of the endpoint covers only the TCP connection. The server might not speak HTTP/2.
    let connected =
        tokio::time::timeout(timeout, endpoint.connect_with_connector(security.connector())).await;
    let connected = connected.map_err(|_| DialError::Timeout(timeout))?;
    let channel = connected.map_err(|error| DialError::of_transport(&error))?;
    Ok(Bearer::new(channel, security))
}

/// Returns an error message that includes the sources of the error.
pub fn with_sources(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let next = error.to_string();
        if !text.ends_with(&next) {
            text = format!("{text}: {next}");
        }
        source = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_may_have_a_scheme_and_be_lists() {
        let cases = [
            (&["127.0.0.1:2379"][..], Ok(vec!["http://127.0.0.1:2379"])),
            (&["http://localhost:2379/"], Ok(vec!["http://localhost:2379"])),
            (&["a:1,b:2", " a:1 "], Ok(vec!["http://a:1", "http://b:2"])),
            (&["[::1]:2379"], Ok(vec!["http://[::1]:2379"])),
            (&["https://a:1"], Err("https://a:1: TLS needs a CA, a certificate and a key")),
            (&["ftp://a:1"], Err("ftp://a:1: ftp is not http")),
            (&["localhost"], Err("localhost: the port is missing, as in localhost:2379")),
            (&["", ","], Err("there is no address")),
        ];
        for (list, expected) in cases {
            let urls = urls(list.iter().copied(), false).map_err(|error| error.to_string());
            let expected = expected
                .map(|urls| urls.into_iter().map(str::to_owned).collect::<Vec<_>>())
                .map_err(str::to_owned);
            assert_eq!(urls, expected, "{list:?}");
        }
        assert!(urls(["a b:1"], false).is_err());
        assert_eq!(urls(["https://a:1"], true).unwrap(), ["http://a:1"]);
    }
}
