//! The flags of `grapevine restart`.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use grapevine_client::wait::quorum::Quorum;

use crate::args::ServerFlags;
use crate::args::names::{OperationFlags, WAITING};

/// Arguments of `grapevine restart`.
#[derive(Debug, Clone, Args)]
pub struct Restart {
    /// The `name` of a `[[peer.service]]` table. You must be allowed to publish one of its artifacts on every machine.
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new(), env = "GRAPEVINE_RESTART_SERVICE")]
    pub service: String,
    /// Restart all machines at once, whatever `max-parallel` allows. Hurries an unfinished restart.
    #[arg(long, env = "GRAPEVINE_RESTART_NOW")]
    pub now: bool,
    #[command(flatten)]
    pub waiting: OperationFlags,

    /// Succeed as soon as this many of the machines have restarted, such as 95% or 3.
    #[arg(long, value_name = "SHARE", env = "GRAPEVINE_MIN", help_heading = WAITING)]
    pub min: Option<Quorum>,
    /// Print the service as JSON.
    #[arg(long, env = "GRAPEVINE_JSON")]
    pub json: bool,
    #[command(flatten)]
    pub server: ServerFlags,
}

impl Restart {
    pub(crate) fn validation_error(&self) -> Option<String> {
        self.waiting.validation_error(self.min)
    }
}
