//! File updates signed by a cluster member with the role `api`.
//!
//! The signature is separate from [`FileUpdate`], whose encoding release 0.1.0 fixes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::ClusterName;
use crate::wire::binary::{self, BinaryError};
use crate::wire::update::FileUpdate;

/// Maximum size of a publisher's certificate, about twice the usual size.
pub const MAX_CERTIFICATE_BYTES: usize = 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedUpdate {
    pub update: Arc<FileUpdate>,
    pub signature: Signature,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    /// The publisher's machine certificate, in DER.
    pub certificate: Arc<[u8]>,
    /// Ed25519 signature of [`signed_part`] by the certificate's key.
    pub bytes: Arc<[u8]>,
}

/// Returns the bytes that a publisher signs. They include the CA's public key, so a signature is valid neither in
/// another cluster of the same name nor after a key rotation.
///
/// # Errors
/// Fails if serialisation fails.
pub fn signed_part(update: &FileUpdate, cluster: &ClusterName, ca_key: &[u8; 32]) -> Result<Vec<u8>, BinaryError> {
    binary::encode(&("grapevine update", cluster, ca_key, update))
}
