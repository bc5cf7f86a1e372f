//! The flags of `grapevine watch`.

use clap::Args;

use crate::cli::Calling;
use crate::site::Site;

/// Arguments of `grapevine watch`.
#[derive(Debug, Args)]
pub struct Watch {
    /// Server URL.
    #[arg(value_name = "URL", default_value = "http://127.0.0.1:8000", env = "GRAPEVINE_URL")]
    pub url: Site,
    /// Print one JSON object per line: a snapshot, then each event.
    #[arg(long, env = "GRAPEVINE_WATCH_JSON")]
    pub json: bool,
    #[command(flatten)]
    pub calling: Calling,
}
