//! The flags of `grapevine config`, `completions` and `man`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use clap_complete::Shell;
use grapevine_base::flag_values::path;
use shared::wire::labels::Labels;

/// Subcommands of `grapevine config`.
#[derive(Debug, Clone, Subcommand)]
pub enum Config {
    /// Validate every table of a configuration file, or a directory for `config-from`. Starts nothing, and does not
    /// check ports, certificates or data directories.
    #[command(
        after_help = "Examples:\n  grapevine config check grapevine.toml\n  grapevine config check ./fleet --label role=web"
    )]
    Check(Check),
}

/// Arguments of `grapevine config check`.
#[derive(Debug, Clone, Args)]
pub struct Check {
    /// File or directory to check. Defaults to `--config`, then to /etc/grapevine/grapevine.toml.
    #[arg(value_name = "FILE", value_parser = path(), env = "GRAPEVINE_CONFIG_FILE")]
    pub file: Option<PathBuf>,
    /// Check the directory as a machine with this label would, and list its deployments (repeatable).
    #[arg(long, value_name = "KEY=VALUE", env = "GRAPEVINE_CONFIG_LABEL")]
    pub label: Vec<Labels>,
}

/// Arguments of `grapevine completions`.
#[derive(Debug, Clone, Args)]
pub struct Completions {
    /// Shell to print the script for.
    #[arg(ignore_case = true, env = "GRAPEVINE_COMPLETIONS_SHELL")]
    pub shell: Shell,
}

/// Arguments of `grapevine man`.
#[derive(Debug, Clone, Args)]
pub struct Man {
    /// Existing directory for the pages.
    #[arg(value_name = "DIR", value_parser = path(), env = "GRAPEVINE_MAN_DIR")]
    pub dir: PathBuf,
}
