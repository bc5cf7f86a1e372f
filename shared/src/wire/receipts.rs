//! Signed storage receipts, which can be verified offline with the cluster's CA certificate.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::{ClusterName, ContentHash};
use crate::wire::binary::{self, BinaryError};

/// A peer's signed statement that it stores a blob.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// BLAKE3 hash of the blob.
    pub content: ContentHash,
    pub size_bytes: u64,
    /// Signing time by the peer's clock, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The peer's certificate followed by its machine's certificate (DER).
    pub certificates: [Vec<u8>; 2],
    /// The peer's signature of [`Receipt::signed_part`] (Ed25519).
    pub signature: Vec<u8>,
}

impl Receipt {
    /// Returns the bytes that the signature covers.
    ///
    /// # Errors
    /// Fails if serialization fails.
    pub fn signed_part(&self, cluster: &ClusterName) -> Result<Vec<u8>, BinaryError> {
        binary::encode(&("grapevine receipt", cluster, &self.content, self.size_bytes, self.at_ms))
    }
}

/// The signed storage receipts collected from peers for a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReceiptsOut {
    /// The file's version.
    pub version: u64,
    /// One encoded receipt from each peer that has the complete file.
    pub receipts: Vec<String>,
    /// Number of peers queried. The server queries every peer it knows.
    pub asked: usize,
    /// Number of peers that did not respond in time.
    pub silent: usize,
}
