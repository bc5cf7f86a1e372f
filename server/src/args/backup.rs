//! The flags of `grapevine backup` and `grapevine restore`.

use std::path::PathBuf;

use clap::Args;
use grapevine_base::flag_values::path;

use crate::args::cluster::DATA_DIR;

/// Arguments of `grapevine backup`.
#[derive(Debug, Clone, Args)]
pub struct Backup {
    /// Backup directory: missing, empty, or an earlier backup of this server, which is then updated. It will contain
    /// unencrypted private keys.
    #[arg(value_name = "DIR", value_parser = path(), env = "GRAPEVINE_BACKUP_DIR")]
    pub dir: PathBuf,
    /// Check every file of an existing backup and list its earlier states, instead of writing one.
    #[arg(long, env = "GRAPEVINE_BACKUP_VERIFY")]
    pub verify: bool,
    /// Data directory of the server, which may be running.
    #[arg(long, default_value = DATA_DIR, value_name = "DIR", value_parser = path(), env = "GRAPEVINE_DATA_DIR")]
    pub data_dir: PathBuf,
}

/// Arguments of `grapevine restore`.
#[derive(Debug, Clone, Args)]
pub struct Restore {
    /// Backup directory written by `grapevine backup`.
    #[arg(value_name = "DIR", value_parser = path(), env = "GRAPEVINE_RESTORE_DIR")]
    pub dir: PathBuf,
    /// Number of the state to restore, as listed by `backup --verify`. Defaults to the latest.
    #[arg(long, value_name = "N", env = "GRAPEVINE_RESTORE_STATE")]
    pub state: Option<u64>,
    /// Data directory to create. It must be missing or empty.
    #[arg(long, default_value = DATA_DIR, value_name = "DIR", value_parser = path(), env = "GRAPEVINE_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Omit damaged files instead of refusing the backup. The server fetches missing content from its peers. The
    /// catalogue, identity, accounts and cluster state are never omitted.
    #[arg(long, env = "GRAPEVINE_RESTORE_SKIP_DAMAGED")]
    pub skip_damaged: bool,
}
