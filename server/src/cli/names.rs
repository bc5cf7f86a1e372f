//! The flags of the commands that work with names: `push`, `pull`, `ls`, `rm`, `history` and `rollback`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use grapevine_base::flag_values::{duration, path};
use grapevine_base::names::Name;
use grapevine_client::publish::pull::is_stdout;
use grapevine_client::publish::rollout::Quorum;
use grapevine_tree::exclude::Exclude;
use shared::ids::Version;

use crate::cli::ServerFlags;
use crate::cli::values::{DEFAULT_WAIT, version};

/// Options shared by the commands that work with names.
#[derive(Debug, Args)]
pub struct NameFlags {
    /// Print the result as JSON.
    #[arg(long, env = "GRAPEVINE_JSON")]
    pub json: bool,
    /// How long to retry a request after a connection failure or a temporary server error. 0 disables retries.
    #[arg(long, default_value = "15", value_name = "DURATION", value_parser = duration, env = "GRAPEVINE_RETRY_FOR")]
    pub retry_for: Duration,
    #[command(flatten)]
    pub server: ServerFlags,
}

/// Options for waiting until a published version has reached the machines.
#[derive(Debug, Args)]
pub struct WaitFlags {
    /// Wait until every expected machine is done, for up to DURATION (5m if omitted). Ends early once machines keep
    /// failing and no other is in progress.
    #[arg(long, value_name = "DURATION", value_parser = duration, num_args = 0..=1, default_missing_value = DEFAULT_WAIT,
        env = "GRAPEVINE_WAIT")]
    pub wait: Option<Duration>,
    /// Succeed as soon as this many of the expected machines are done, such as 95% or 3.
    #[arg(long, value_name = "SHARE", env = "GRAPEVINE_MIN")]
    pub min: Option<Quorum>,
    /// Count a machine that is too old to report as done once it has the content.
    #[arg(long, env = "GRAPEVINE_ACCEPT_LEGACY")]
    pub accept_legacy: bool,
}

impl WaitFlags {
    pub(super) fn validation_error(&self) -> Option<String> {
        (self.min.is_some() && self.wait.is_none()).then(|| "--min requires --wait".to_owned())
    }
}

/// Arguments of `grapevine push`.
#[derive(Debug, Args)]
pub struct Push {
    /// File or directory to publish, or `-` for standard input.
    #[arg(value_name = "PATH", value_parser = path(), env = "GRAPEVINE_PUSH_PATH")]
    pub path: PathBuf,
    /// Name to publish under, such as web/nginx. Defaults to the last component of PATH. An admin may give another
    /// user's `OWNER/NAME`.
    #[arg(long, value_name = "NAME", env = "GRAPEVINE_PUSH_NAME")]
    pub name: Option<Name>,
    /// Omit a directory's entries that match a glob pattern (repeatable). A pattern without a slash matches names at
    /// any depth, one with a slash matches from the root, and a trailing slash matches only directories.
    /// Braces, comma-separated lists and paths as the shell completes them work too.
    #[arg(long, value_name = "PATTERN", env = "GRAPEVINE_EXCLUDE")]
    pub exclude: Vec<Exclude>,
    /// Publish the file or directory even if it is empty.
    #[arg(long, env = "GRAPEVINE_ALLOW_EMPTY")]
    pub allow_empty: bool,
    /// Publish a file under the name of a directory, or a directory under the name of a file.
    #[arg(long, env = "GRAPEVINE_ALLOW_KIND_CHANGE")]
    pub allow_kind_change: bool,
    #[command(flatten)]
    pub waiting: WaitFlags,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Further flags of `grapevine push`.
#[doc(hidden)] // internal
#[derive(Debug, Default, Args)]
pub struct SourceFlags {
    /// Omit a directory's entries that match the rules in FILE, which has the format of `.gitignore` (repeatable).
    #[arg(long, value_name = "FILE", value_parser = path(), env = "GRAPEVINE_EXCLUDE_FROM")]
    pub(crate) exclude_from: Vec<PathBuf>,
    /// Publish the target of each symlink in a directory instead of the link. Fails on dangling links and cycles.
    #[arg(long, env = "GRAPEVINE_FOLLOW_LINKS")]
    pub(crate) follow_links: bool,
    /// Read every file, including those that have not changed since the last push according to their timestamps.
    #[arg(long, env = "GRAPEVINE_RESCAN")]
    pub(crate) rescan: bool,
}

/// Arguments of `grapevine pull`.
#[derive(Debug, Args)]
pub struct Pull {
    /// Name to download or, for an admin, `OWNER/NAME`.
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
    pub(super) fn validation_error(&self) -> Option<String> {
        let is_stream = self.dest.as_deref().is_some_and(is_stdout);
        (is_stream && self.common.json).then(|| "--json cannot share standard output with the content".to_owned())
    }
}

/// Arguments of `grapevine ls`.
#[derive(Debug, Args)]
pub struct List {
    /// List only names that begin with this text.
    #[arg(value_name = "PREFIX", env = "GRAPEVINE_LS_PREFIX")]
    pub prefix: Option<String>,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Arguments of `grapevine rm`.
#[derive(Debug, Args)]
pub struct Remove {
    /// Name to delete or, for an admin, `OWNER/NAME`.
    #[arg(value_name = "NAME", env = "GRAPEVINE_RM_NAME")]
    pub name: Name,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Arguments of `grapevine history`.
#[derive(Debug, Args)]
pub struct History {
    /// Name whose versions to list or, for an admin or a viewer, `OWNER/NAME`.
    #[arg(value_name = "NAME", env = "GRAPEVINE_HISTORY_NAME")]
    pub name: Name,
    #[command(flatten)]
    pub common: NameFlags,
}

/// Arguments of `grapevine rollback`.
#[derive(Debug, Args)]
pub struct Rollback {
    /// Name to roll back or, for an admin, `OWNER/NAME`.
    #[arg(value_name = "NAME", env = "GRAPEVINE_ROLLBACK_NAME")]
    pub name: Name,
    /// Version whose content to publish. Defaults to the newest one that was deployed without failures and differs
    /// from the latest.
    #[arg(long, value_name = "N", value_parser = version, env = "GRAPEVINE_ROLLBACK_TO")]
    pub to: Option<Version>,
    #[command(flatten)]
    pub waiting: WaitFlags,
    #[command(flatten)]
    pub common: NameFlags,
}
