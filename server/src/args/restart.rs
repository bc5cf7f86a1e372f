//! The flags of `grapevine restart`.

use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use grapevine_base::flag_values::duration;
use grapevine_client::wait::quorum::Quorum;

use crate::args::ServerFlags;
use crate::args::values::DEFAULT_WAIT;

/// Arguments of `grapevine restart`.
#[derive(Debug, Clone, Args)]
pub struct Restart {
    /// The `name` of a `[[peer.service]]` table. You must be allowed to publish one of its artifacts on every machine.
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new(), env = "GRAPEVINE_RESTART_SERVICE")]
    pub service: String,
    /// Restart all machines at once, whatever `max-parallel` allows. Hurries an unfinished restart.
    #[arg(long, env = "GRAPEVINE_RESTART_NOW")]
    pub now: bool,
    /// Wait until every machine has restarted and is healthy, for up to DURATION (5m if omitted).
    #[arg(long, value_name = "DURATION", value_parser = duration, num_args = 0..=1, default_missing_value = DEFAULT_WAIT,
        env = "GRAPEVINE_WAIT")]
    pub wait: Option<Duration>,
    /// Succeed as soon as this many of the machines have restarted, such as 95% or 3.
    #[arg(long, value_name = "SHARE", env = "GRAPEVINE_MIN")]
    pub min: Option<Quorum>,
    /// Print the service as JSON.
    #[arg(long, env = "GRAPEVINE_JSON")]
    pub json: bool,
    #[command(flatten)]
    pub server: ServerFlags,
}

impl Restart {
    pub(crate) fn validation_error(&self) -> Option<String> {
        (self.min.is_some() && self.wait.is_none()).then(|| "--min requires --wait".to_owned())
    }
}
