//! Flags that control how peers download, store and export file content.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::TypedValueParser as _;
use grapevine_base::flag_values::{duration, path, rate, rate_in, seconds, size};

pub(crate) use crate::args::content_selection::ContentSelection;
use crate::args::values::program;

/// File content options shared by `serve` and `peer`.
#[derive(Debug, Clone, Args)]
pub struct ContentFlags {
    #[command(flatten)]
    pub content: ContentSelection,
    /// Maximum rate for sending file content to other peers, e.g. 10MiB/s.
    #[arg(long, value_name = "RATE", value_parser = rate_in(1..=u64::MAX), env = "GRAPEVINE_UPLOAD_LIMIT")]
    pub upload_limit: Option<u64>,
    /// Maximum rate for downloading file content, e.g. 10MiB/s.
    #[arg(long, value_name = "RATE", value_parser = rate_in(1..=u64::MAX), env = "GRAPEVINE_DOWNLOAD_LIMIT")]
    pub download_limit: Option<u64>,
    /// Maximum disk space for file content per peer, e.g. 50GiB. Further downloads wait for space.
    #[arg(long, value_name = "SIZE", value_parser = size, env = "GRAPEVINE_DISK_QUOTA")]
    pub disk_quota: Option<u64>,
    /// Export downloaded files as `DIR/OWNER/NAME`. A locally modified file is kept as `NAME.mine` when it is replaced.
    #[arg(long, value_name = "DIR", value_parser = path(), env = "GRAPEVINE_EXPORT")]
    pub export: Option<PathBuf>,
    /// Export read-only hard links to the stored content instead of copies. Halves disk use if `--export` and the data
    /// directory are on one file system.
    #[arg(long, env = "GRAPEVINE_EXPORT_LINKS")]
    pub export_links: bool,
    /// Program to run, without a shell, after a new version is downloaded and exported. It receives the file's ID,
    /// version, name, path and BLAKE3 hash as arguments and in `GRAPEVINE_FILE`, `GRAPEVINE_VERSION`, `GRAPEVINE_NAME`,
    /// `GRAPEVINE_PATH` and `GRAPEVINE_HASH`. Failed runs are retried.
    #[arg(long, value_name = "PROGRAM", env = "GRAPEVINE_ON_HELD",
        value_parser = path().try_map(|path| program(&path.to_string_lossy())))]
    pub on_held: Option<PathBuf>,
    /// Timeout for the `--on-held` program, in seconds or with a unit. At most one day.
    #[arg(long, default_value = "60", value_name = "DURATION", value_parser = seconds, env = "GRAPEVINE_ON_HELD_LIMIT")]
    pub on_held_limit: Duration,
    /// Disk space that downloads must leave free. Defaults to 1% of the disk, up to 1 GiB.
    #[arg(long, value_name = "SIZE", value_parser = size, env = "GRAPEVINE_KEEP_FREE")]
    pub keep_free: Option<u64>,
    /// Time between scrubs, which read all stored file content to find and repair corruption.
    #[arg(long, default_value = "7d", value_name = "DURATION", value_parser = duration, env = "GRAPEVINE_SCRUB_INTERVAL")]
    pub scrub_interval: Duration,
    /// Maximum read rate of a scrub. 0 disables scrubbing.
    #[arg(long, default_value = "8MiB/s", value_name = "RATE", value_parser = rate, env = "GRAPEVINE_SCRUB_LIMIT")]
    pub scrub_limit: u64,
}
