//! Reads the status port of a store.

use std::io::Result;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Requests a page, and returns the response with its headers.
pub async fn get(host: &str, path: &str) -> Result<String> {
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
