//! The flags for storage that several servers share, and those of `grapevine migrate`.

use std::convert::Infallible;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use grapevine_base::flag_values::{duration, path, size_in};
use grapevine_base::text::unquote;

use crate::args::cluster::DATA_DIR;

/// A URL that may contain a password, and is therefore never displayed.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretUrl(pub String);

impl FromStr for SecretUrl {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(unquote(text).to_owned()))
    }
}

impl fmt::Debug for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretUrl").finish_non_exhaustive()
    }
}

/// The location of the shared storage.
#[derive(Debug, Clone, Args)]
pub struct StorageUrls {
    /// PostgreSQL database that several servers share, e.g. `postgres://grapevine:PASSWORD@db.example.com/grapevine`.
    /// Requires `--blob-url`. Prefer `GRAPEVINE_DATABASE_URL`: other local users can see command-line arguments.
    #[arg(long, value_name = "URL", env = "GRAPEVINE_DATABASE_URL", hide_env_values = true)]
    pub database_url: Option<SecretUrl>,
    /// S3 location for file content, e.g. `s3://bucket/prefix`. Credentials, region and endpoint come from the `AWS_*`
    /// variables. Requires `--database-url`.
    #[arg(long, value_name = "URL", env = "GRAPEVINE_BLOB_URL", hide_env_values = true)]
    pub blob_url: Option<SecretUrl>,
}

impl StorageUrls {
    pub(crate) fn validation_error(&self) -> Option<String> {
        match (&self.database_url, &self.blob_url) {
            (Some(_), None) => {
                Some("--database-url requires --blob-url, so that every host can read every file".to_owned())
            }
            (None, Some(_)) => Some("--blob-url requires --database-url, which indexes the bucket".to_owned()),
            (Some(_), Some(_)) | (None, None) => None,
        }
    }
}

/// The shared storage options of `grapevine serve`.
#[derive(Debug, Clone, Args)]
pub struct SharedStorageFlags {
    #[command(flatten)]
    pub urls: StorageUrls,
    /// Size of this host's disk cache of the content in S3. Content that is in use may exceed it.
    #[arg(long, default_value_t = 10 << 30, value_name = "SIZE", value_parser = size_in::<u64>(0..=i64::MAX.unsigned_abs()),
        env = "GRAPEVINE_CACHE_BYTES")]
    pub cache_bytes: u64,
    /// Time for which deleted and pruned content stays in S3. It must exceed the age of the oldest database backup
    /// that you may restore, and the lag of any standby.
    #[arg(long, default_value = "8d", value_name = "DURATION", value_parser = duration, env = "GRAPEVINE_BLOB_RETENTION")]
    pub blob_retention: Duration,
}

/// Arguments of `grapevine migrate`.
#[derive(Debug, Clone, Args)]
pub struct Migrate {
    /// Data directory of the stopped server.
    #[arg(long, default_value = DATA_DIR, value_name = "DIR", value_parser = path(), env = "GRAPEVINE_DATA_DIR")]
    pub data_dir: PathBuf,
    #[command(flatten)]
    pub urls: StorageUrls,
}
