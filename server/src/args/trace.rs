//! The flags of `grapevine trace`.

use clap::Args;
use grapevine_client::endpoint::Endpoint;
use shared::ids::UserId;

use crate::args::{CONNECTION, ClientFlags, DEFAULT_URL};

/// Arguments of `grapevine trace`.
#[derive(Debug, Clone, Args)]
pub struct Trace {
    /// File name or ID. If several files share the name, the newest is used. IDs appear in dashboard URLs and in `GET
    /// /files`.
    #[arg(value_name = "FILE", env = "GRAPEVINE_FILE")]
    pub file: String,
    /// Server URL.
    #[arg(value_name = "URL", default_value = DEFAULT_URL, env = "GRAPEVINE_URL", hide_env_values = true)]
    pub url: Endpoint,
    /// User name to send as `X-User-Id`, for servers without accounts.
    #[arg(long, value_name = "NAME", env = "GRAPEVINE_USER", help_heading = CONNECTION)]
    pub user: Option<UserId>,
    #[command(flatten)]
    pub calling: ClientFlags,
}
