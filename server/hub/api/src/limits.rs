//! Resource limits for HTTP clients. Each has a `grapevine serve` flag.

use std::time::Duration;

use crate::min_rate::MinRate;

/// Connection caps, timeouts and header limits of the HTTP listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum open connections. Beyond this, the longest-idle one is closed.
    pub connections: usize,
    /// Maximum connections per IPv4 address or IPv6 /64.
    pub connections_per_address: usize,
    /// Timeout for reading request headers.
    pub head_time: Duration,
    /// Keep-alive timeout between requests.
    pub idle_time: Duration,
    /// Timeout for reading a JSON body.
    pub body_time: Duration,
    /// Timeout for an upload or response that makes no progress.
    pub stall_time: Duration,
    /// Minimum transfer rate. Slower clients eventually time out.
    pub bytes_per_s: u64,
    /// Maximum size of the request line and headers.
    pub head_bytes: usize,
    /// Maximum number of request headers.
    pub headers: usize,
}

impl Limits {
    /// Builds the HTTP limits from command-line flags.
    pub fn of(flags: impl Into<Self>) -> Self {
        flags.into()
    }

    /// Returns a minimum-rate tracker for an upload or response.
    pub(crate) fn pace(&self) -> MinRate {
        MinRate::new(self.stall_time, self.bytes_per_s)
    }
}

/// Default HTTP limits. Values without a comment are estimates.
impl Default for Limits {
    fn default() -> Self {
        Self {
            // About 40 MB if every connection buffers headers of the maximum size.
            connections: 1024,
            connections_per_address: 256,
            // Allows for TCP retransmissions.
            head_time: Duration::from_secs(10),
            // Longer than nginx's upstream keep-alive (60 s), so nginx never reuses a closed connection.
            idle_time: Duration::from_secs(75),
            body_time: Duration::from_secs(10),
            stall_time: Duration::from_secs(30),
            // About a sixth of a dial-up modem's rate.
            bytes_per_s: 512,
            head_bytes: 64 * 1024,
            headers: 100,
        }
    }
}
