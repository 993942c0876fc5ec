//! Reads the status port of a store.

use std::io::Result;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Requests a page, and returns the response with its headers.
async fn get(host: &str, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(host).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

/// Returns whether the store is ready for requests.
pub(crate) async fn is_ready(host: &str) -> bool {
    get(host, "/readyz").await.is_ok_and(|response| response.starts_with("HTTP/1.1 200 "))
}

/// Reads the metrics of a store.
pub(crate) async fn read(host: &str) -> Result<Metrics> {
    get(host, "/metrics").await.map(Metrics)
}

/// The metrics of a store, in the text format of Prometheus.
pub(crate) struct Metrics(String);

impl Metrics {
    /// Returns the value of a counter, by its name and labels.
    pub(crate) fn of(&self, series: &str) -> Option<u64> {
        let count = |line: &str| line.strip_prefix(series)?.strip_prefix(' ')?.trim().parse().ok();
        self.0.lines().find_map(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_found_by_its_whole_name() {
        let page =
            Metrics("HTTP/1.1 200 OK\r\n\r\n# HELP a\na_total 1\na_total{b=\"c\"} 7\n".into());
        assert_eq!(page.of("a_total"), Some(1));
        assert_eq!(page.of("a_total{b=\"c\"}"), Some(7));
        assert_eq!(page.of("a"), None);
    }
}
