//! Owns the PostgreSQL and S3 clients of servers that share their storage. A separate crate, so that a build can omit
//! them.
//!
//! `serve` connects [`postgres`] and then [`s3`]. `grapevine_storage` calls both through its traits, and owns the
//! queries.

pub mod postgres;
pub mod s3;

use grapevine_net::tls::TrustError;

/// An invalid setting. No message contains a URL, which may have a password.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("invalid --database-url: {0}")]
    Database(String),
    #[error("failed to set up TLS for the database")]
    Trust(#[from] TrustError),
    #[error("invalid --blob-url: {0}")]
    BlobUrl(&'static str),
    #[error("invalid AWS_* variable: {0}")]
    Variables(String),
}
