//! Signs storage receipts with a peer's key.

use grapevine_base::clock;
use grapevine_base::identity::Key;
use rcgen::SigningKey as _;
use rustls::pki_types::CertificateDer;
use shared::ids::{ClusterName, ContentHash};
use shared::wire::receipts::Receipt;

#[derive(Debug)]
pub(crate) struct Signer {
    cluster: ClusterName,
    key: Key,
    certificates: [Vec<u8>; 2],
}

impl Signer {
    /// `certificates` holds the peer's leaf certificate, then the machine certificate.
    pub(super) fn new(cluster: ClusterName, key: Key, certificates: [&CertificateDer<'_>; 2]) -> Self {
        Self { cluster, key, certificates: certificates.map(|certificate| certificate.to_vec()) }
    }

    /// Signs a receipt for a blob at the current time. Returns `None` if signing fails.
    pub(super) fn sign(&self, content: ContentHash, size_bytes: u64) -> Option<Receipt> {
        let (at_ms, certificates) = (clock::now_ms(), self.certificates.clone());
        let mut receipt = Receipt { content, size_bytes, at_ms, certificates, signature: Vec::new() };
        receipt.signature = self.key.pair().sign(&receipt.signed_part(&self.cluster).ok()?).ok()?;
        Some(receipt)
    }
}
