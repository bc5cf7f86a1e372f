//! Resource limits for HTTP clients. Each has a `grapevine serve` flag.

use std::time::Duration;

use crate::cli::limits as flags;
use crate::http::pace::MinRate;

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
    pub fn of(flags: &flags::LimitFlags) -> Self {
        let count = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
        let seconds = |number: u32| Duration::from_secs(number.into());
        Self {
            connections: count(flags.max_connections),
            connections_per_address: count(flags.max_connections_per_address),
            head_time: seconds(flags.head_timeout),
            idle_time: seconds(flags.idle_timeout),
            body_time: seconds(flags.body_timeout),
            stall_time: seconds(flags.stall_timeout),
            bytes_per_s: flags.min_rate,
            head_bytes: count(flags.max_head_bytes),
            headers: count(flags.max_headers),
        }
    }

    /// Returns a minimum-rate tracker for an upload or response.
    pub fn pace(&self) -> MinRate {
        MinRate::new(self.stall_time, self.bytes_per_s)
    }
}

/// The flags' default values. Those without a comment are estimates.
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
