//! The flags of `grapevine fsck`.

use std::path::PathBuf;

use clap::Args;
use grapevine_base::flag_values::path;

use crate::args::cluster::DATA_DIR;

/// Arguments of `grapevine fsck`.
#[derive(Debug, Clone, Args)]
pub struct Fsck {
    /// Data directory to check. Stop its server or peer first.
    #[arg(long, default_value = DATA_DIR, value_name = "DIR", value_parser = path(), env = "GRAPEVINE_DATA_DIR")]
    pub data_dir: PathBuf,
    /// Repair problems where possible: restore blobs from `contents/lost`, quarantine damaged or unreferenced blobs and
    /// damaged peer state, and remove temporary files. Without this flag no data changes, though a `lock` file and
    /// SQLite `-shm` files may be created.
    #[arg(long, env = "GRAPEVINE_REPAIR")]
    pub repair: bool,
}
