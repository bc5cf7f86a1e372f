//! The flags of `grapevine push`.

use std::path::PathBuf;

use clap::Args;
use grapevine_base::flag_values::path;
use grapevine_base::names::Name;
use grapevine_client::publish::push::STDIO;
use grapevine_control::wire::set::MAX_MEMBERS;
use grapevine_tree::exclude::Exclude;
use shared::wire::labels::Labels;

use crate::args::names::{NameFlags, SAFEGUARDS, WaitFlags, expected_version};
use crate::args::values::message;

const SOURCE: &str = "Source";

/// Arguments of `grapevine push`.
#[derive(Debug, Clone, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each bool is a command-line flag")]
pub struct Push {
    /// File or directory to publish, or `-` for standard input.
    #[arg(value_name = "PATH", value_parser = path(), env = "GRAPEVINE_PUSH_PATH")]
    pub path: PathBuf,
    /// Name to publish under, such as web/nginx. Defaults to the last component of PATH. Another user's artifact is
    /// `OWNER/NAME`.
    #[arg(long, value_name = "NAME", env = "GRAPEVINE_PUSH_NAME")]
    pub name: Option<Name>,
    /// Also publish PATH under NAME, and release them together (repeatable). They have one rollout and one restart per
    /// machine, and fail and roll back together. The artifacts must exist and have a policy. Each keeps its readers.
    #[arg(long, value_name = "NAME=PATH", value_parser = member, env = "GRAPEVINE_PUSH_WITH")]
    pub with: Vec<(Name, PathBuf)>,
    /// Message for the history, of at most 1,000 bytes.
    #[arg(short, long, value_name = "TEXT", value_parser = message, allow_hyphen_values = true, env = "GRAPEVINE_MESSAGE")]
    pub message: Option<String>,
    /// Show the differences from the latest version, and publish nothing. The changes are still uploaded. Also validate a
    /// fleet configuration, and list its effects.
    #[arg(long, env = "GRAPEVINE_DRY_RUN")]
    pub dry_run: bool,
    /// Deliver the artifact only to machines that have all these labels, such as role=db,env=prod (repeatable). Later
    /// pushes inherit them. Needs a cluster that requires signatures, and an artifact that was never public.
    #[arg(long, value_name = "LABELS", env = "GRAPEVINE_PUSH_READERS")]
    pub readers: Vec<Labels>,
    /// Omit a directory's entries that match a glob pattern (repeatable). A pattern without a slash matches names at
    /// any depth, one with a slash matches from the root, and a trailing slash matches only directories.
    /// Braces, comma-separated lists and paths as the shell completes them work too.
    #[arg(long, value_name = "PATTERN", env = "GRAPEVINE_EXCLUDE", help_heading = SOURCE)]
    pub exclude: Vec<Exclude>,
    /// Omit a directory's entries that match the rules in FILE, which has the format of `.gitignore` (repeatable).
    #[arg(long, value_name = "FILE", value_parser = path(), env = "GRAPEVINE_EXCLUDE_FROM", help_heading = SOURCE)]
    pub exclude_from: Vec<PathBuf>,
    /// Publish the target of each symlink in a directory instead of the link. Fails on dangling links and cycles.
    #[arg(long, env = "GRAPEVINE_FOLLOW_LINKS", help_heading = SOURCE)]
    pub follow_links: bool,
    /// Publish new symlinks that lead out of the directory, because the machines have their targets.
    #[arg(long, env = "GRAPEVINE_KEEP_LINKS", help_heading = SOURCE)]
    pub keep_links: bool,
    /// Publish `.git` too, which is otherwise left out at any depth.
    #[arg(long, env = "GRAPEVINE_KEEP_GIT", help_heading = SOURCE)]
    pub keep_git: bool,
    /// Read every file, including those that have not changed since the last push according to their timestamps.
    #[arg(long, env = "GRAPEVINE_RESCAN", help_heading = SOURCE)]
    pub rescan: bool,
    /// Publish only if N is the latest version and no rollout of other content is open. 0 requires a new artifact.
    #[arg(long, value_name = "N", value_parser = expected_version, env = "GRAPEVINE_IF_VERSION", help_heading = SAFEGUARDS)]
    pub if_version: Option<u64>,
    /// Let every machine have what looks like a secret, such as `.env` or a private key. An artifact that has readers
    /// keeps them.
    #[arg(long, env = "GRAPEVINE_PUSH_PUBLIC", help_heading = SAFEGUARDS)]
    pub public: bool,
    /// Publish the file or directory even if it is empty.
    #[arg(long, env = "GRAPEVINE_ALLOW_EMPTY", help_heading = SAFEGUARDS)]
    pub allow_empty: bool,
    /// Publish a file under the name of a directory, or a directory under the name of a file.
    #[arg(long, env = "GRAPEVINE_ALLOW_KIND_CHANGE", help_heading = SAFEGUARDS)]
    pub allow_kind_change: bool,
    /// Publish the content although a rollback has withdrawn it.
    #[arg(long, env = "GRAPEVINE_AGAIN", help_heading = SAFEGUARDS)]
    pub again: bool,
    /// Publish a hotfix although the artifact is locked. The lock stays.
    #[arg(long, env = "GRAPEVINE_DESPITE_LOCK", help_heading = SAFEGUARDS)]
    pub despite_lock: bool,

    /// Publish to all machines at once, although the artifact has a policy. Ends an open rollout.
    #[arg(long, env = "GRAPEVINE_PUSH_NOW", help_heading = SAFEGUARDS)]
    pub now: bool,
    #[command(flatten)]
    pub waiting: WaitFlags,
    #[command(flatten)]
    pub common: NameFlags,
}

impl Push {
    pub(crate) fn validation_error(&self) -> Option<String> {
        let paths = self.with.iter().map(|(_, path)| path).chain([&self.path]);
        if self.with.len() >= MAX_MEMBERS {
            Some(format!("a set has at most {MAX_MEMBERS} names"))
        } else if !self.with.is_empty() && !self.readers.is_empty() {
            Some("--readers cannot be combined with --with, because each name of a set keeps its readers".to_owned())
        } else if self.public && !self.readers.is_empty() {
            Some("--public cannot be combined with --readers".to_owned())
        } else if self.keep_links && self.follow_links {
            Some("--keep-links cannot be combined with --follow-links".to_owned())
        } else if paths.filter(|path| path.as_os_str() == STDIO).count() > 1 {
            Some("only one name of a set can come from standard input".to_owned())
        } else {
            self.waiting.validation_error()
        }
    }
}

/// The shell expands no `~` after an equals sign, unless the name looks like a variable.
fn member(text: &str) -> Result<(Name, PathBuf), String> {
    let (name, path) = text
        .split_once('=')
        .filter(|(_, path)| !path.is_empty())
        .ok_or("expected NAME=PATH, such as shop.env=./env")?;
    let at_home = path.strip_prefix("~/").zip(std::env::home_dir()).map(|(rest, home)| home.join(rest));
    Ok((name.parse::<Name>().map_err(|error| error.to_string())?, at_home.unwrap_or_else(|| path.into())))
}
