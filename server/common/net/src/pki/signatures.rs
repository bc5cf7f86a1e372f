//! Signs and verifies file updates with machine keys.
//!
//! Certificate dates are ignored, so a signature outlives renewal and backdating gains nothing. Revocation or CA key
//! rotation invalidates all of a publisher's signatures.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use grapevine_base::identity::peer_id_of;
use parking_lot::Mutex;
use rcgen::SigningKey as _;
use rustls::pki_types::CertificateDer;
use shared::gossip::close_reason::Refusal;
use shared::gossip::signatures::Verifier;
use shared::ids::{ClusterName, PeerId};
use shared::wire::signed::{Signature, SignedUpdate, signed_part};
use shared::wire::update::FileUpdate;

use crate::pki::certificates;
use crate::pki::credentials::Machine;

/// Maximum number of cached certificates: about ten years of one server's daily renewals.
const MAX_CACHED: usize = 4096;

/// Returns the ID of the machine that a DER certificate names, without verifying the certificate.
pub fn signer_of(certificate: &[u8]) -> Option<PeerId> {
    certificates::public_key(&certificate.into()).ok().map(|key| peer_id_of(&key))
}

/// Signs and verifies with a machine's current certificate, CA key and revocation list.
#[derive(Debug)]
pub(super) struct UpdateSignatures {
    cluster: ClusterName,
    machine: Arc<Machine>,
    /// Certificates whose issuer and role have been checked.
    publishers: Mutex<HashMap<Box<[u8]>, Publisher>>,
}

#[derive(Debug, Clone, Copy)]
struct Publisher {
    id: PeerId,
    key: [u8; 32],
    ca_key: [u8; 32],
}

impl Publisher {
    fn check(certificate: &CertificateDer<'_>, ca_key: [u8; 32]) -> Result<Self, Refusal> {
        certificates::verify_signature(certificate, ca_key).ok_or(Refusal::UnknownSigner)?;
        let key = certificates::public_key(certificate).map_err(|_malformed| Refusal::UnknownSigner)?;
        // This also excludes root certificates and cross-certificates, which have no role.
        if !certificates::has_api_role(certificate) {
            return Err(Refusal::NotPublisher);
        }
        Ok(Self { id: peer_id_of(&key), key, ca_key })
    }
}

impl UpdateSignatures {
    pub(super) fn new(cluster: ClusterName, machine: Arc<Machine>) -> Self {
        Self { cluster, machine, publishers: Mutex::default() }
    }

    pub(super) fn sign(&self, update: &FileUpdate) -> io::Result<Signature> {
        let (certificate, ca_key) = self.machine.certificate();
        let part = signed_part(update, &self.cluster, &ca_key).map_err(io::Error::other)?;
        let bytes = self.machine.key().pair().sign(&part).map_err(io::Error::other)?;
        Ok(Signature { certificate, bytes: bytes.into() })
    }

    fn publisher(&self, certificate: &[u8]) -> Result<Publisher, Refusal> {
        let ca_key = self.machine.ca_key();
        let lock = || self.publishers.lock();
        let cached = lock().get(certificate).copied().filter(|publisher| publisher.ca_key == ca_key);
        let publisher = cached.map_or_else(|| Publisher::check(&certificate.into(), ca_key), Ok)?;
        if cached.is_none() {
            let mut publishers = lock();
            if publishers.len() >= MAX_CACHED {
                publishers.clear();
            }
            publishers.insert(certificate.into(), publisher);
        }
        if self.machine.revocations().has(&publisher.id) { Err(Refusal::RevokedSigner) } else { Ok(publisher) }
    }
}

impl Verifier for UpdateSignatures {
    fn check_publisher(&self, certificate: &[u8]) -> Result<(), Refusal> {
        self.publisher(certificate).map(drop)
    }

    fn verify(&self, SignedUpdate { update, signature }: &SignedUpdate) -> Result<(), Refusal> {
        let Publisher { key, ca_key, .. } = self.publisher(&signature.certificate)?;
        let part = signed_part(update, &self.cluster, &ca_key).map_err(|_unencodable| Refusal::BadSignature)?;
        UnparsedPublicKey::new(&ED25519, key).verify(&part, &signature.bytes).map_err(|_invalid| Refusal::BadSignature)
    }
}

#[cfg(test)]
mod tests;
