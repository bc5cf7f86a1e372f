//! The flags of `grapevine push`.

use std::path::PathBuf;

use clap::Args;
use grapevine_base::flag_values::path;
use grapevine_base::names::Name;
use grapevine_tree::exclude::Exclude;
use shared::wire::labels::Labels;

use crate::args::names::{NameFlags, WaitFlags};
use crate::args::values::{message, version};

const SOURCE: &str = "Source";
const SAFEGUARDS: &str = "Safeguards";

/// Arguments of `grapevine push`.
#[derive(Debug, Clone, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each bool is a command-line flag")]
pub struct Push {
    /// File or directory to publish, or `-` for standard input.
    #[arg(value_name = "PATH", value_parser = path(), env = "GRAPEVINE_PUSH_PATH")]
    pub path: PathBuf,
    /// Name to publish under, such as web/nginx. Defaults to the last component of PATH. An admin may give another
    /// user's `OWNER/NAME`.
    #[arg(long, value_name = "NAME", env = "GRAPEVINE_PUSH_NAME")]
    pub name: Option<Name>,
    /// Message for the history, of at most 1,000 bytes.
    #[arg(short, long, value_name = "TEXT", value_parser = message, allow_hyphen_values = true, env = "GRAPEVINE_MESSAGE")]
    pub message: Option<String>,
    /// Show the differences from the latest version, and publish nothing. The changes are still uploaded.
    #[arg(long, env = "GRAPEVINE_DRY_RUN")]
    pub dry_run: bool,
    /// Deliver the name only to machines that have all these labels, such as role=db,env=prod (repeatable). Later
    /// pushes inherit them. Needs a cluster that requires signatures, and a name that was never public.
    #[arg(long, value_name = "LABELS", env = "GRAPEVINE_PUSH_READERS")]
    pub readers: Vec<Labels>,
    /// The variable or key that should have given the readers, but is empty.
    #[arg(skip)]
    pub empty_readers: Option<String>,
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
    /// Read every file, including those that have not changed since the last push according to their timestamps.
    #[arg(long, env = "GRAPEVINE_RESCAN", help_heading = SOURCE)]
    pub rescan: bool,
    /// Publish only if N is the latest version and no staged rollout of other content is open. 0 requires a new name.
    #[arg(long, value_name = "N", value_parser = expected_version, env = "GRAPEVINE_IF_VERSION", help_heading = SAFEGUARDS)]
    pub if_version: Option<u64>,
    /// Publish the file or directory even if it is empty.
    #[arg(long, env = "GRAPEVINE_ALLOW_EMPTY", help_heading = SAFEGUARDS)]
    pub allow_empty: bool,
    /// Publish a file under the name of a directory, or a directory under the name of a file.
    #[arg(long, env = "GRAPEVINE_ALLOW_KIND_CHANGE", help_heading = SAFEGUARDS)]
    pub allow_kind_change: bool,
    /// Publish to all machines at once, although the name has a policy. Ends an open staged rollout.
    #[arg(long, env = "GRAPEVINE_PUSH_NOW", help_heading = SAFEGUARDS)]
    pub now: bool,
    #[command(flatten)]
    pub waiting: WaitFlags,
    #[command(flatten)]
    pub common: NameFlags,
}

fn expected_version(text: &str) -> Result<u64, String> {
    if text.trim() == "0" { Ok(0) } else { version(text).map(|version| version.0).map_err(|error| error.to_string()) }
}
