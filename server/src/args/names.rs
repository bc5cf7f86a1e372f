//! The flags of the commands that work with names: `pull`, `ls`, `rm`, `history`, `rollback`, `diff` and `promote`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use grapevine_base::flag_values::{duration, path};
use grapevine_base::names::Name;
use grapevine_client::publish::pull::is_stdout;
use grapevine_client::wait::quorum::Quorum;
use grapevine_client::wait::verdict::Until;
use grapevine_control::rollout::rollback::Goal;
use shared::ids::Version;

use crate::args::values::{DEFAULT_WAIT, message, version};
use crate::args::{CONNECTION, ServerFlags};

pub(super) const SAFEGUARDS: &str = "Safeguards";
pub(super) const WAITING: &str = "Waiting";

/// Options shared by the commands that work with names.
#[derive(Debug, Clone, Args)]
pub struct NameFlags {
    /// Print the result as JSON.
    #[arg(long, env = "GRAPEVINE_JSON")]
    pub json: bool,
    /// How long to retry a request after a connection failure or a temporary server error. 0 disables retries.
    #[arg(long, default_value = "15", value_name = "DURATION", value_parser = duration, env = "GRAPEVINE_RETRY_FOR", help_heading = CONNECTION)]
    pub retry_for: Duration,
    #[command(flatten)]
    pub server: ServerFlags,
}

/// Options for the wait of a command that begins an operation.
#[derive(Debug, Clone, Copy, Args)]
pub struct OperationFlags {
    /// Wait for up to DURATION (5m if omitted), also through a pause. Without this, the wait ends at a pause, or after five
    /// minutes without progress.
    #[arg(long, value_name = "DURATION", value_parser = duration, num_args = 0..=1, default_missing_value = DEFAULT_WAIT,
        env = "GRAPEVINE_WAIT", help_heading = WAITING)]
    pub wait: Option<Duration>,

    /// Print the operation's ID, and return at once. `status --operation ID --wait` follows it.
    #[arg(long, env = "GRAPEVINE_DETACH", help_heading = WAITING)]
    pub detach: bool,
}

impl OperationFlags {
    pub(crate) fn until(self) -> Until {
        self.wait.map_or(Until::Stall, Until::Time)
    }

    pub(crate) fn validation_error(self, min: Option<Quorum>) -> Option<String> {
        let other = self.wait.map(|_| "--wait").or(min.map(|_| "--min")).filter(|_| self.detach)?;
        Some(format!("--detach cannot be combined with {other}"))
    }
}

/// Options for waiting until a published version has reached the machines.
#[derive(Debug, Clone, Args)]
pub struct WaitFlags {
    #[command(flatten)]
    pub operation: OperationFlags,

    /// Succeed as soon as this many of the expected machines are done, such as 95% or 3.
    #[arg(long, value_name = "SHARE", env = "GRAPEVINE_MIN", help_heading = WAITING)]
    pub min: Option<Quorum>,

    /// Do not wait for legacy machines, whose peers are too old to report.
    #[arg(long, env = "GRAPEVINE_ACCEPT_LEGACY", help_heading = WAITING)]
    pub accept_legacy: bool,
}

impl WaitFlags {
    pub(crate) fn validation_error(&self) -> Option<String> {
        self.operation.validation_error(self.min)
    }
}

/// Parses the value of `rollback --from`.
fn change(text: &str) -> Result<Goal, String> {
    text.parse().map(Goal::FromOperation).or_else(|invalid| {
        version(text).map(|version| Goal::From(version.0)).map_err(|_not_a_version| format!("{invalid}, or a version"))
    })
}

/// Arguments of `grapevine pull`.
#[derive(Debug, Clone, Args)]
pub struct Pull {
    /// Artifact to download, as `NAME` or `OWNER/NAME`.
    #[arg(value_name = "NAME", env = "GRAPEVINE_PULL_NAME")]
    pub name: Name,
    /// Where to save it, or `-` for standard output. Defaults to the last segment of NAME. A file replaces an existing
    /// file; a directory needs a new or empty directory.
    #[arg(value_name = "DEST", value_parser = path(), env = "GRAPEVINE_PULL_DEST")]
    pub dest: Option<PathBuf>,
    /// Version to download. Defaults to the latest.
    #[arg(long, value_name = "N", value_parser = version, env = "GRAPEVINE_PULL_VERSION")]
    pub version: Option<Version>,
    #[command(flatten)]
    pub common: NameFlags,
}

impl Pull {
    pub(crate) fn validation_error(&self) -> Option<String> {
        let is_stream = self.dest.as_deref().is_some_and(is_stdout);
        (is_stream && self.common.json).then(|| "--json cannot share standard output with the content".to_owned())
    }
}

/// Arguments of `grapevine ls`.
#[derive(Debug, Clone, Args)]
pub struct List {
    /// List only artifacts whose names begin with this text.
    #[arg(value_name = "PREFIX", env = "GRAPEVINE_LS_PREFIX")]
    pub prefix: Option<String>,
    /// List every artifact that you may see, as `OWNER/NAME`. Admins and viewers see those of all owners. With `--json`, they
    /// have the fields of `GET /rollouts`.
    #[arg(long, env = "GRAPEVINE_LS_ALL")]
    pub all: bool,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Arguments of `grapevine rm`.
#[derive(Debug, Clone, Args)]
pub struct Remove {
    /// Artifact to delete, as `NAME` or `OWNER/NAME`.
    #[arg(value_name = "NAME", env = "GRAPEVINE_RM_NAME")]
    pub name: Name,
    /// Delete it although machines deploy it. They keep their live release, but no new machine can get it.
    #[arg(long, env = "GRAPEVINE_RM_FORCE")]
    pub force: bool,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Arguments of `grapevine history`.
#[derive(Debug, Clone, Args)]
pub struct History {
    /// Artifact or service whose versions and operations to list. Another user's artifact is `OWNER/NAME`.
    #[arg(value_name = "NAME", env = "GRAPEVINE_HISTORY_NAME")]
    pub name: Name,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Arguments of `grapevine rollback`.
#[derive(Debug, Clone, Args)]
pub struct Rollback {
    /// Artifact to roll back, as `NAME` or `OWNER/NAME`.
    #[arg(value_name = "NAME", env = "GRAPEVINE_ROLLBACK_NAME")]
    pub name: Name,
    /// Version whose content to publish, whatever speaks against it. Defaults to the previous one.
    #[arg(long, value_name = "N", value_parser = version, env = "GRAPEVINE_ROLLBACK_TO")]
    pub to: Option<Version>,
    /// ID of the operation to undo, or number of the version or candidate to leave. If it has been rolled back already, follow
    /// that rollback. If a push has replaced it, refuse.
    #[arg(long, value_name = "ID", value_parser = change, conflicts_with = "to")]
    pub from: Option<Goal>,

    /// Change all machines at once, whatever `max-parallel` allows. Hurries an unfinished rollback.
    #[arg(long, env = "GRAPEVINE_ROLLBACK_NOW")]
    pub now: bool,
    /// If something speaks against the previous version, return to the last good one without asking.
    #[arg(short, long, env = "GRAPEVINE_ROLLBACK_YES")]
    pub yes: bool,
    #[command(flatten)]
    pub waiting: WaitFlags,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Arguments of `grapevine diff`.
#[derive(Debug, Clone, Args)]
pub struct Diff {
    /// Artifact whose versions to compare, as `NAME` or `OWNER/NAME`.
    #[arg(value_name = "NAME", env = "GRAPEVINE_DIFF_NAME")]
    pub name: Name,
    /// The old version. Defaults to the one before TO.
    #[arg(value_name = "FROM", value_parser = version, allow_negative_numbers = true, env = "GRAPEVINE_DIFF_FROM")]
    pub from: Option<Version>,
    /// The new version. Defaults to the candidate of an open or aborted rollout, or else the latest version.
    #[arg(value_name = "TO", value_parser = version, allow_negative_numbers = true, env = "GRAPEVINE_DIFF_TO")]
    pub to: Option<Version>,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Arguments of `grapevine promote`.
#[derive(Debug, Clone, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each bool is a command-line flag")]
pub struct Promote {
    /// Artifact whose content to publish, as `NAME` or `OWNER/NAME`.
    #[arg(value_name = "SOURCE", env = "GRAPEVINE_PROMOTE_SOURCE")]
    pub source: Name,
    /// Name to publish it under, as `NAME` or `OWNER/NAME`.
    #[arg(value_name = "TARGET", env = "GRAPEVINE_PROMOTE_TARGET")]
    pub target: Name,
    /// Version of SOURCE to publish. Defaults to the latest, unless that has only failed or has an open or aborted
    /// rollout.
    #[arg(long, value_name = "N", value_parser = version, env = "GRAPEVINE_PROMOTE_VERSION")]
    pub version: Option<Version>,
    /// Message for the history, of at most 1,000 bytes. Defaults to that of the version.
    #[arg(short, long, value_name = "TEXT", value_parser = message, allow_hyphen_values = true, env = "GRAPEVINE_MESSAGE")]
    pub message: Option<String>,
    /// Also promote the latest version of SOURCE to TARGET, and release them together (repeatable), as `push --with` does.
    #[arg(long, value_name = "TARGET=SOURCE", value_parser = member, env = "GRAPEVINE_PROMOTE_WITH")]
    pub with: Vec<(Name, Name)>,
    /// Show the differences from the latest version of TARGET, and publish nothing. Also validate a fleet configuration,
    /// and list its effects.
    #[arg(long, env = "GRAPEVINE_DRY_RUN")]
    pub dry_run: bool,

    /// Publish only if N is the latest version of TARGET and no rollout of other content is open. 0 requires a new artifact.
    #[arg(long, value_name = "N", value_parser = expected_version, env = "GRAPEVINE_IF_VERSION", help_heading = SAFEGUARDS)]
    pub if_version: Option<u64>,
    /// Publish the content although a rollback has withdrawn it from TARGET.
    #[arg(long, env = "GRAPEVINE_AGAIN", help_heading = SAFEGUARDS)]
    pub again: bool,
    /// Publish a hotfix although TARGET is locked. The lock stays.
    #[arg(long, env = "GRAPEVINE_DESPITE_LOCK", help_heading = SAFEGUARDS)]
    pub despite_lock: bool,
    /// Let an empty file replace a deployed one.
    #[arg(long, env = "GRAPEVINE_ALLOW_EMPTY", help_heading = SAFEGUARDS)]
    pub allow_empty: bool,
    #[command(flatten)]
    pub waiting: WaitFlags,
    #[command(flatten)]
    pub common: NameFlags,
}

pub(super) fn expected_version(text: &str) -> Result<u64, String> {
    if text.trim() == "0" { Ok(0) } else { version(text).map(|version| version.0).map_err(|error| error.to_string()) }
}

fn member(text: &str) -> Result<(Name, Name), String> {
    let (target, source) = text.split_once('=').ok_or("expected TARGET=SOURCE, such as prod/worker=staging/worker")?;
    let parse = |name: &str| name.parse::<Name>().map_err(|error| error.to_string());
    Ok((parse(target)?, parse(source)?))
}
