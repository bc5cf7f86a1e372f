//! The commands and flags that compare and describe releases: `diff`, `promote`, and some of `push` and `ls`. Internal.

use clap::Args;
use grapevine_base::names::Name;
use shared::ids::Version;
use shared::wire::releases::{self, MessageTooLong};

use crate::cli::names::{NameFlags, WaitFlags};
use crate::cli::values::version;

/// Arguments of `grapevine diff`.
#[derive(Debug, Args)]
pub struct DiffFlags {
    /// Name whose versions to compare or, for an admin, `OWNER/NAME`.
    #[arg(value_name = "NAME", env = "GRAPEVINE_DIFF_NAME")]
    pub name: Name,
    /// The old version. Defaults to the one before TO.
    #[arg(value_name = "FROM", value_parser = version, allow_negative_numbers = true, env = "GRAPEVINE_DIFF_FROM")]
    pub from: Option<Version>,
    /// The new version. Defaults to the candidate of an open or aborted staged rollout, or else the latest version.
    #[arg(value_name = "TO", value_parser = version, allow_negative_numbers = true, env = "GRAPEVINE_DIFF_TO")]
    pub to: Option<Version>,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Arguments of `grapevine promote`.
#[derive(Debug, Args)]
pub struct PromoteFlags {
    /// Name whose content to publish or, for an admin, `OWNER/NAME`.
    #[arg(value_name = "SOURCE", env = "GRAPEVINE_PROMOTE_SOURCE")]
    pub source: Name,
    /// Name to publish it under or, for an admin, `OWNER/NAME`.
    #[arg(value_name = "TARGET", env = "GRAPEVINE_PROMOTE_TARGET")]
    pub target: Name,
    /// Version of SOURCE to publish. Defaults to the latest.
    #[arg(long, value_name = "N", value_parser = version, env = "GRAPEVINE_PROMOTE_VERSION")]
    pub version: Option<Version>,
    /// Message for the history, of at most 1,000 bytes. Defaults to that of the version.
    #[arg(short, long, value_name = "TEXT", value_parser = message, allow_hyphen_values = true, env = "GRAPEVINE_MESSAGE")]
    pub message: Option<String>,
    #[command(flatten)]
    pub waiting: WaitFlags,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Further flags of `grapevine push`.
#[derive(Debug, Default, Args)]
pub struct ReleaseFlags {
    /// Message for the history, of at most 1,000 bytes.
    #[arg(short, long, value_name = "TEXT", value_parser = message, allow_hyphen_values = true, env = "GRAPEVINE_MESSAGE")]
    pub message: Option<String>,
    /// Show the differences from the latest version, and publish nothing. The changes are still uploaded.
    #[arg(long, env = "GRAPEVINE_DRY_RUN")]
    pub dry_run: bool,
    /// Publish only if N is the latest version and no staged rollout of other content is open. 0 requires a new name.
    #[arg(long, value_name = "N", value_parser = expected_version, env = "GRAPEVINE_IF_VERSION")]
    pub if_version: Option<u64>,
}

/// The flag of `grapevine ls` that lists other owners' names.
#[derive(Debug, Default, Args)]
pub struct AllFlag {
    /// List every name that you may see, as `OWNER/NAME`. Admins and viewers see those of all owners.
    #[arg(long, env = "GRAPEVINE_LS_ALL")]
    pub all: bool,
}

fn message(text: &str) -> Result<String, MessageTooLong> {
    releases::message(text).map(Option::unwrap_or_default)
}

fn expected_version(text: &str) -> Result<u64, String> {
    if text.trim() == "0" { Ok(0) } else { version(text).map(|version| version.0).map_err(|error| error.to_string()) }
}
