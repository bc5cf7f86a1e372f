//! The flags of `grapevine watch`.

use clap::Args;
use grapevine_client::endpoint::Endpoint;

use crate::args::{ClientFlags, DEFAULT_URL};

/// Arguments of `grapevine watch`.
#[derive(Debug, Clone, Args)]
pub struct Watch {
    /// Server URL.
    #[arg(value_name = "URL", default_value = DEFAULT_URL, env = "GRAPEVINE_URL", hide_env_values = true)]
    pub url: Endpoint,
    /// Print one JSON object per line: a snapshot, then each event.
    #[arg(long, env = "GRAPEVINE_WATCH_JSON")]
    pub json: bool,
    /// Include machine and rollout events in `--json` output (stream format 9). Text output always includes them.
    #[arg(long, env = "GRAPEVINE_WATCH_FLEET")]
    pub fleet: bool,
    #[command(flatten)]
    pub calling: ClientFlags,
}
