//! Flags of `grapevine serve` that limit HTTP connections, request times and header sizes.

use clap::Args;
use grapevine_base::flag_values::{rate, size_in, whole_seconds};

/// Resource limits for HTTP clients.
#[derive(Debug, Clone, Copy, Args)]
#[command(next_help_heading = "HTTP limits")]
pub struct LimitFlags {
    /// Maximum number of HTTP connections. At the limit, a new connection replaces the longest-idle one; /health and
    /// /ready remain available. Reduced automatically if the open file limit is too low.
    #[arg(long, default_value_t = 1024, value_name = "COUNT", env = "GRAPEVINE_MAX_CONNECTIONS",
        value_parser = clap::value_parser!(u32).range(1..))]
    pub max_connections: u32,
    /// Maximum connections per IPv4 address or IPv6 /64 network. Behind a proxy, all connections come from the proxy's
    /// address.
    #[arg(long, default_value_t = 256, value_name = "COUNT", env = "GRAPEVINE_MAX_CONNECTIONS_PER_ADDRESS",
        value_parser = clap::value_parser!(u32).range(1..))]
    pub max_connections_per_address: u32,
    /// Timeout for receiving the request headers, in seconds or with a unit.
    #[arg(long, default_value_t = 10, value_name = "DURATION", env = "GRAPEVINE_HEAD_TIMEOUT",
        value_parser = whole_seconds)]
    pub head_timeout: u32,
    /// How long an idle keep-alive connection stays open, in seconds or with a unit.
    #[arg(long, default_value_t = 75, value_name = "DURATION", env = "GRAPEVINE_IDLE_TIMEOUT",
        value_parser = whole_seconds)]
    pub idle_timeout: u32,
    /// Timeout for receiving a JSON request body, in seconds or with a unit.
    #[arg(long, default_value_t = 10, value_name = "DURATION", env = "GRAPEVINE_BODY_TIMEOUT",
        value_parser = whole_seconds)]
    pub body_timeout: u32,
    /// Total time to wait for a client that uploads or downloads more slowly than `--min-rate`, in seconds or with a unit.
    #[arg(long, default_value_t = 30, value_name = "DURATION", env = "GRAPEVINE_STALL_TIMEOUT",
        value_parser = whole_seconds)]
    pub stall_timeout: u32,
    /// Transfer rate, in bytes per second, below which `--stall-timeout` applies. With 0, any progress is enough.
    #[arg(long, default_value_t = 512, value_name = "RATE", value_parser = rate, env = "GRAPEVINE_MIN_RATE")]
    pub min_rate: u64,
    /// Maximum size of the request line and headers, e.g. 64KiB.
    #[arg(long, default_value_t = 65_536, value_name = "SIZE", env = "GRAPEVINE_MAX_HEAD_BYTES",
        value_parser = size_in::<u32>(1_024..=1_048_576))]
    pub max_head_bytes: u32,
    /// Maximum number of headers per request.
    #[arg(long, default_value_t = 100, value_name = "COUNT", env = "GRAPEVINE_MAX_HEADERS",
        value_parser = clap::value_parser!(u32).range(16..=1_000))]
    pub max_headers: u32,
}
