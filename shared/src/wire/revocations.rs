//! The CA-signed list of revoked machines, which peers distribute by gossip.

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterName, PeerId};
use crate::wire::binary::{self, BinaryError};

/// Maximum number of revoked machines. A full list fits easily in one frame.
pub const MAX_REVOKED: usize = 1024;
/// Length of an Ed25519 signature (RFC 8032, section 5.1.6).
pub const SIGNATURE_BYTES: usize = 64;

/// The machines whose cluster membership has been revoked.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RevocationList {
    /// The list's revision number, starting at 1.
    pub serial: u64,
    /// Machine IDs (public key hashes) in ascending order, at most [`MAX_REVOKED`].
    pub machines: Vec<PeerId>,
    /// The CA's signature over [`RevocationList::signed_part`].
    pub signature: Vec<u8>,
}

impl RevocationList {
    /// Returns whether this list supersedes `other`. Two machines with the CA key can sign different lists with the
    /// same serial, so ties are broken deterministically by comparing the machine IDs.
    pub fn replaces(&self, other: &Self) -> bool {
        (self.serial, &self.machines) > (other.serial, &other.machines)
    }

    /// Returns the bytes that the signature covers.
    ///
    /// # Errors
    /// Fails if serialization fails.
    pub fn signed_part(&self, cluster: &ClusterName) -> Result<Vec<u8>, BinaryError> {
        binary::encode(&("grapevine revocations", cluster, self.serial, &self.machines))
    }
}
