//! Storage receipts: a peer's signed statement that it holds a blob. Any current or former member can verify one
//! offline. The peer's certificates must have been valid at signing time.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use grapevine_base::secret;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use shared::ids::{ClusterName, ContentHash, PeerId};
use shared::wire::binary;
use shared::wire::receipts::Receipt;

use crate::pki::certificates::{LeafKind, Member, public_key};
use crate::pki::credentials::{ca_public_key, member_verifier, root_store};
use crate::pki::{self, ClusterError, revocations};

/// Prefix of an encoded receipt, including the format version.
const PREFIX: &str = "gvr1.";

/// Encodes a receipt as text. Returns `None` if serialisation fails.
pub fn encode(receipt: &Receipt) -> Option<String> {
    Some(format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(binary::encode(receipt).ok()?)))
}

#[derive(Debug, thiserror::Error)]
pub enum ReceiptError {
    #[error("the receipt is malformed or incomplete")]
    Damaged,
    #[error("the receipt was signed in another cluster or under a CA key that has since been rotated")]
    Stranger(#[from] rustls::Error),
    #[error("the receipt's signature is invalid")]
    Forged,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedReceipt {
    pub receipt: Receipt,
    /// The peer that signed the receipt.
    pub peer: PeerId,
    /// The signing peer's machine.
    pub machine: PeerId,
    /// Whether the signing peer's machine is on the local revocation list.
    pub is_revoked: bool,
}

#[derive(Debug)]
pub struct ReceiptVerifier {
    cluster: ClusterName,
    members: Arc<dyn ClientCertVerifier>,
    revoked: Vec<PeerId>,
}

impl ReceiptVerifier {
    /// Loads the CA certificate and revocation list from the data directory `dir`. Blocking.
    ///
    /// # Errors
    /// Fails if `dir` belongs to no cluster.
    pub fn of(dir: &Path) -> Result<Self, ClusterError> {
        let (_key, admission, _authority) =
            pki::load_membership(dir)?.ok_or_else(|| ClusterError::NoMember(dir.to_owned()))?;
        let folder = dir.join(pki::DIR);
        let list = revocations::read(&folder, &admission.cluster, &ca_public_key(&admission)?);
        let revoked = list.map_err(|error| ClusterError::File(folder, error))?.machines;
        Ok(Self { members: member_verifier(root_store(&admission.authority)?)?, cluster: admission.cluster, revoked })
    }

    /// Decodes and verifies a receipt.
    ///
    /// # Errors
    /// Fails if it is malformed, or its certificate chain or signature is invalid.
    pub fn check(&self, encoded: &str) -> Result<VerifiedReceipt, ReceiptError> {
        let bytes = secret::extract(encoded, PREFIX).and_then(|text| BASE64_URL_SAFE_NO_PAD.decode(text).ok());
        let receipt: Receipt = bytes.and_then(|bytes| binary::decode(&bytes).ok()).ok_or(ReceiptError::Damaged)?;
        let certificates = receipt.certificates.each_ref().map(|bytes| CertificateDer::from(bytes.as_slice()));
        let [leaf, intermediate] = &certificates;
        let at = UnixTime::since_unix_epoch(Duration::from_millis(receipt.at_ms));
        self.members.verify_client_cert(leaf, std::slice::from_ref(intermediate), at)?;
        let Member { peer, machine, speaker } = Member::of(&certificates)?;
        let (key, signed) = (public_key(leaf)?, receipt.signed_part(&self.cluster));
        let is_valid = signed
            .is_ok_and(|signed| UnparsedPublicKey::new(&ED25519, key).verify(&signed, &receipt.signature).is_ok());
        if !is_valid || speaker != LeafKind::Peer {
            return Err(ReceiptError::Forged);
        }
        Ok(VerifiedReceipt { peer, machine, is_revoked: self.revoked.contains(&machine), receipt })
    }
}

/// Computes the BLAKE3 hash of a file. Blocking.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn hash_of(file: &Path) -> std::io::Result<ContentHash> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(fs::File::open(file)?)?;
    Ok(ContentHash(*hasher.finalize().as_bytes()))
}
