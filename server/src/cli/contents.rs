//! Flags that control how peers download, store and export file content.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use glob::Pattern;
use grapevine_base::flag_values::{seconds, size};

use crate::cli::values::{program, rate};

/// File content options shared by `serve` and `peer`.
#[derive(Debug, Clone, Args)]
pub struct ContentFlags {
    /// Files to download: `all`, `none`, or a file name pattern such as `*.conf`. Peers always receive the metadata of
    /// every file.
    #[arg(long, default_value = "all", value_name = "all|none|PATTERN", env = "GRAPEVINE_CONTENT")]
    pub content: ContentSelection,
    /// Maximum rate for sending file content to other peers, in bytes per second, e.g. 10MiB.
    #[arg(long, value_name = "SIZE", value_parser = rate, env = "GRAPEVINE_UPLOAD_LIMIT")]
    pub upload_limit: Option<u64>,
    /// Maximum rate for downloading file content, in bytes per second, e.g. 10MiB.
    #[arg(long, value_name = "SIZE", value_parser = rate, env = "GRAPEVINE_DOWNLOAD_LIMIT")]
    pub download_limit: Option<u64>,
    /// Maximum disk space for file content per peer, e.g. 50GiB. Further downloads wait for space.
    #[arg(long, value_name = "SIZE", value_parser = size, env = "GRAPEVINE_DISK_QUOTA")]
    pub disk_quota: Option<u64>,
    /// Export downloaded files as `DIR/OWNER/NAME`. A locally modified file is kept as `NAME.mine` when it is replaced.
    #[arg(long, value_name = "DIR", env = "GRAPEVINE_EXPORT")]
    pub export: Option<PathBuf>,
    /// Program to run, without a shell, after a new version is downloaded and exported. It receives the file's ID,
    /// version, name, path and BLAKE3 hash as arguments and in `GRAPEVINE_FILE`, `GRAPEVINE_VERSION`, `GRAPEVINE_NAME`,
    /// `GRAPEVINE_PATH` and `GRAPEVINE_HASH`. Failed runs are retried.
    #[arg(long, value_name = "PROGRAM", value_parser = program, env = "GRAPEVINE_ON_HELD")]
    pub on_held: Option<PathBuf>,
    /// Timeout for the `--on-held` program, in seconds.
    #[arg(long, default_value = "60", value_name = "SECONDS", value_parser = seconds, env = "GRAPEVINE_ON_HELD_LIMIT")]
    pub on_held_limit: Duration,
    /// Disk space that downloads must leave free. Defaults to 1% of the disk, up to 1 GiB.
    #[arg(long, value_name = "SIZE", value_parser = size, env = "GRAPEVINE_KEEP_FREE")]
    pub keep_free: Option<u64>,
}

/// Selects the files whose content a peer downloads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContentSelection {
    All,
    None,
    /// Files whose names match a glob pattern.
    Matching(Pattern),
}

impl FromStr for ContentSelection {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "all" => Ok(Self::All),
            "none" => Ok(Self::None),
            "" => Err("expected all, none or a pattern".to_owned()),
            pattern => Pattern::new(pattern).map(Self::Matching).map_err(|error| format!("invalid pattern: {error}")),
        }
    }
}

// Names from release 0.1.0.
#[doc(hidden)]
pub use self::ContentSelection as Wanted;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_all_none_and_patterns() {
        assert_eq!(["all", "none"].map(str::parse), [Ok(ContentSelection::All), Ok(ContentSelection::None)]);
        let Ok(ContentSelection::Matching(pattern)) = "*.conf".parse() else { panic!("expected a pattern") };
        assert!(pattern.matches("a.conf") && !pattern.matches("a.txt"));
        assert!("a[".parse::<ContentSelection>().is_err() && "".parse::<ContentSelection>().is_err());
    }
}
