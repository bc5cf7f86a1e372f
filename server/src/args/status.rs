//! The flags of `grapevine status`.

use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use grapevine_base::flag_values::duration;
use grapevine_client::wait::quorum::Quorum;
use grapevine_control::wire::operation::OperationId;
use shared::ids::Version;

use crate::args::ServerFlags;
use crate::args::values::{DEFAULT_WAIT, version};

/// Arguments of `grapevine status`.
#[derive(Debug, Clone, Args)]
pub struct Status {
    /// File ID, name or `OWNER/NAME`. Several files with that name are listed with their IDs. If there is
    /// none, it may name a service or an operation. If machines deploy the file, their health decides. Defaults to all services and files.
    #[arg(value_name = "FILE", value_parser = NonEmptyStringValueParser::new(), env = "GRAPEVINE_STATUS_FILE")]
    pub file: Option<String>,
    /// Show this service instead. Succeeds if it is started, current and healthy on every machine, and all are online.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new(), env = "GRAPEVINE_STATUS_SERVICE")]
    pub service: Option<String>,
    /// Show this operation instead. Succeeds if it has succeeded.
    #[arg(long, value_name = "ID", env = "GRAPEVINE_STATUS_OPERATION")]
    pub operation: Option<OperationId>,

    /// Succeed if this many of the expected machines are done, such as 95% or 3.
    #[arg(long, value_name = "SHARE", env = "GRAPEVINE_STATUS_MIN")]
    pub min: Option<Quorum>,
    /// Wait for completion, for up to DURATION (5m if omitted). The wait continues through failures, which machines may
    /// retry, and server restarts. With FILE it stays on one version; without, it includes later uploads.
    #[arg(long, value_name = "DURATION", value_parser = duration, num_args = 0..=1, default_missing_value = DEFAULT_WAIT,
        env = "GRAPEVINE_STATUS_WAIT")]
    pub wait: Option<Duration>,
    /// Check only the delivery of this version of FILE.
    #[arg(long, value_name = "N", value_parser = version, env = "GRAPEVINE_STATUS_VERSION")]
    pub version: Option<Version>,
    /// Do not wait for legacy machines, whose peers are too old to report.
    #[arg(long, env = "GRAPEVINE_ACCEPT_LEGACY")]
    pub accept_legacy: bool,
    /// Print JSON: the delivery of FILE, the service, the operation, or an array with the counts of every file.
    #[arg(long, env = "GRAPEVINE_STATUS_JSON")]
    pub json: bool,
    #[command(flatten)]
    pub server: ServerFlags,
}

impl Status {
    pub(crate) fn validation_error(&self) -> Option<String> {
        if [self.file.is_some(), self.service.is_some(), self.operation.is_some()]
            .into_iter()
            .filter(|is_given| *is_given)
            .count()
            > 1
        {
            return Some("give only one of FILE, --service and --operation".to_owned());
        }
        (self.version.is_some() && self.file.is_none()).then(|| "--version requires a FILE".to_owned())
    }
}
