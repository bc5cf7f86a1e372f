//! The record that `serve --downloads` leaves in the data directory for `cluster invite`.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Where a server offers the release files.
#[derive(Debug, Serialize, Deserialize)]
pub struct OfferRecord {
    pub directory: PathBuf,
    pub bound: SocketAddr,
    pub uses_tls: bool,
    /// The scheme and authority under which a reverse proxy exposes the server.
    pub proxy: Option<String>,
    /// The URL's path, including any base path.
    pub path: String,
}
