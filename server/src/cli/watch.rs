//! The flags of `grapevine watch`.

use clap::Args;
use grapevine_client::endpoint::Endpoint;

use crate::cli::ClientFlags;

/// Arguments of `grapevine watch`.
#[derive(Debug, Args)]
pub struct Watch {
    /// Server URL.
    #[arg(value_name = "URL", default_value = "http://127.0.0.1:8000", env = "GRAPEVINE_URL")]
    pub url: Endpoint,
    /// Print one JSON object per line: a snapshot, then each event.
    #[arg(long, env = "GRAPEVINE_WATCH_JSON")]
    pub json: bool,
    #[command(flatten)]
    pub calling: ClientFlags,
}
