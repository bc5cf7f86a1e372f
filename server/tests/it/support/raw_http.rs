//! A raw HTTP client for malformed, partial and slow requests.

use std::net::SocketAddr;
use std::time::Duration;

use grapevine_testbed::wait::TIMEOUT;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub(crate) struct RawClient(pub(crate) TcpStream);

#[derive(Debug)]
pub(crate) struct RawResponse {
    pub(crate) status: u16,
    /// The status line and headers, in lower case.
    pub(crate) head: String,
    pub(crate) body: Vec<u8>,
}

impl RawClient {
    pub(crate) async fn connect(addr: SocketAddr) -> Self {
        Self(TcpStream::connect(addr).await.unwrap())
    }

    pub(crate) async fn write(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.write_all(bytes.as_ref()).await.unwrap();
    }

    /// Reads one response, using `Content-Length` to find its end.
    pub(crate) async fn response(&mut self) -> RawResponse {
        timeout(TIMEOUT, self.read_response())
            .await
            .expect("no response")
            .expect("the connection closed without a response")
    }

    async fn read_response(&mut self) -> Option<RawResponse> {
        let mut bytes = Vec::new();
        let end = loop {
            if let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
                break end + 4;
            }
            if self.0.read_buf(&mut bytes).await.ok()? == 0 {
                return None;
            }
        };
        let head = String::from_utf8(bytes[..end].to_vec()).unwrap().to_lowercase();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        let length =
            head.lines().find_map(|line| line.strip_prefix("content-length: ")).map_or(0, |n| n.parse().unwrap());
        let mut body = bytes.split_off(end);
        while body.len() < length {
            if self.0.read_buf(&mut body).await.ok()? == 0 {
                return None;
            }
        }
        Some(RawResponse { status, head, body })
    }

    /// Waits up to `limit` for the server to close the connection and returns the bytes received.
    pub(crate) async fn wait_for_close(&mut self, limit: Duration) -> Vec<u8> {
        let mut rest = Vec::new();
        let read = async { while !matches!(self.0.read_buf(&mut rest).await, Ok(0) | Err(_)) {} };
        timeout(limit, read).await.expect("the connection is still open");
        rest
    }
}

impl RawResponse {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// Returns the problem type without its URN prefix.
    pub(crate) fn problem(&self) -> String {
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{self:?}");
        let problem: Value = serde_json::from_slice(&self.body).unwrap();
        problem["type"].as_str().unwrap().strip_prefix("urn:grapevine:problem:").unwrap().to_owned()
    }
}
