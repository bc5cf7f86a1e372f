//! The cluster's X.509 certificates. The CA issues an intermediate certificate to each machine, which issues leaf
//! certificates to its peers and bridge. The machine's role is encoded as name constraints (RFC 5280, section
//! 4.2.1.10), so standard path validation enforces it.
//!
//! ```text
//! root CA            machine (intermediate)        leaf (peer or bridge)
//! authority.key ──▶  identity.key, one year,  ──▶  a peer's key or a bridge's ephemeral key,
//!                    name-constrained              named peer.grapevine or bridge.grapevine
//! ```

use std::time::{Duration, SystemTime};

use aws_lc_rs::signature::UnparsedPublicKey;
use grapevine_base::identity::{Key, peer_id_of};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyUsagePurpose, NameConstraints, PKCS_ED25519, PublicKeyData, SanType,
    SignatureAlgorithm,
};
use rustls::RootCertStore;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use shared::ids::{ClusterName, PeerId};
use shared::wire::enrolment::Role;
use shared::wire::labels::Labels;
use shared::wire::peer::Hello;
use shared::wire::revocations::SIGNATURE_BYTES;

/// Validity period of a machine certificate.
pub(super) const VALIDITY: Duration = Duration::from_hours(365 * 24);
/// How many CA key rotations a machine may miss. Bounded because rustls accepts at most 6 intermediate certificates.
pub(super) const MAX_MISSED_ROTATIONS: u8 = 4;
/// DER prefix of an Ed25519 `SubjectPublicKeyInfo` (RFC 8410, sections 3 and 4).
const ED25519_SPKI_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
/// DER bytes between a certificate's signed part and its Ed25519 signature: the algorithm (RFC 8410, section 3) and the
/// signature length.
const ED25519_SIGNATURE_PREFIX: [u8; 10] = [0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x41, 0x00];
/// Certificates are backdated by this much to tolerate clock skew.
const CLOCK_SKEW: Duration = Duration::from_hours(24);
/// Subject alternative name of machine certificates issued while signatures are required.
const SIGNATURES_REQUIRED: &str = "signatures-required.grapevine";
/// Begins the URI among a machine certificate's alternative names that lists its labels.
const LABELS_PREFIX: &str = "grapevine-labels:";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeafKind {
    /// A peer, which accepts connections and stores and fetches blobs.
    Peer,
    /// A bridge, which submits changes to peers.
    Bridge,
}

impl LeafKind {
    /// Returns the DNS name used in the leaf certificate.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Peer => "peer.grapevine",
            Self::Bridge => "bridge.grapevine",
        }
    }

    /// Returns the kinds of leaf certificate that a machine with `role` may issue.
    fn of(role: Role) -> impl Iterator<Item = Self> {
        let allowed = [(Self::Peer, role.has_peers()), (Self::Bridge, role.has_bridge())];
        allowed.into_iter().filter_map(|(kind, allowed)| allowed.then_some(kind))
    }
}

/// Creates the cluster's self-signed root certificate.
pub(super) fn authority(cluster: &ClusterName, key: &Key) -> Result<Certificate, rcgen::Error> {
    authority_params(cluster).self_signed(key.pair())
}

/// Cross-signs a new CA key with the `former` one.
pub(super) fn cross_sign(cluster: &ClusterName, key: &Key, former: &Key) -> Result<Certificate, rcgen::Error> {
    // The path length must allow for later cross-certificates and a machine certificate.
    let params = signing_params(cluster.as_str(), MAX_MISSED_ROTATIONS);
    params.signed_by(key.pair(), &Issuer::from_params(&params, former.pair()))
}

pub(super) fn verify_signature(certificate: &CertificateDer<'_>, by: [u8; 32]) -> Option<()> {
    // A certificate is a sequence of signed part, algorithm and signature (RFC 5280, section 4.1). The second byte
    // gives the size of the length field (X.690, section 8.1.3).
    let (signed, signature) = certificate.split_last_chunk::<SIGNATURE_BYTES>()?;
    let begin = match signed.get(1)? {
        0x82 => 4,
        0x81 => 3,
        _short => 2,
    };
    let signed = signed.strip_suffix(&ED25519_SIGNATURE_PREFIX)?.get(begin..)?;
    UnparsedPublicKey::new(&aws_lc_rs::signature::ED25519, by).verify(signed, signature).ok()
}

/// Returns the new CA public key from a cross-certificate, if the key `by` signed it.
pub(super) fn cross_signed_key(certificate: &CertificateDer<'_>, by: [u8; 32]) -> Option<[u8; 32]> {
    verify_signature(certificate, by)?;
    let mut read = RootCertStore::empty();
    read.add(certificate.clone()).ok()?;
    // The CA also signs machine certificates, but those have name constraints.
    read.roots.first()?.name_constraints.is_none().then(|| public_key(certificate).ok()).flatten()
}

/// Issues a machine certificate for the key `public` that expires at `until`.
pub(super) fn machine(
    cluster: &ClusterName,
    (role, labels): (Role, &Labels),
    public: [u8; 32],
    until: SystemTime,
    requires_signatures: bool,
    authority: &Key,
) -> Result<Certificate, rcgen::Error> {
    let mut params = signing_params(&peer_id_of(&public).to_string(), 0);
    let permitted_subtrees = LeafKind::of(role).map(|kind| GeneralSubtree::DnsName(kind.name().to_owned()));
    params.name_constraints =
        Some(NameConstraints { permitted_subtrees: permitted_subtrees.collect(), excluded_subtrees: Vec::new() });
    if requires_signatures {
        params.subject_alt_names.push(SanType::DnsName(SIGNATURES_REQUIRED.try_into()?));
    }
    if !labels.is_empty() {
        params.subject_alt_names.push(SanType::URI(format!("{LABELS_PREFIX}{labels}").try_into()?));
    }
    params.not_before = (SystemTime::now() - CLOCK_SKEW).into();
    params.not_after = until.into();
    let issuer = authority_params(cluster);
    params.signed_by(&PublicKey(public), &Issuer::from_params(&issuer, authority.pair()))
}

/// Returns whether a verified machine certificate has the role `api`. Searching the encoded name constraints is enough,
/// because [`machine`] puts nothing but permitted names there.
pub(crate) fn has_api_role(certificate: &CertificateDer<'_>) -> bool {
    let mut parsed = RootCertStore::empty();
    parsed.add_parsable_certificates([certificate.clone()]);
    let Some(names) = parsed.roots.first().and_then(|machine| machine.name_constraints.as_ref()) else { return false };
    LeafKind::of(Role::Api).all(|kind| names.windows(kind.name().len()).any(|name| name == kind.name().as_bytes()))
}

/// Returns the labels of a verified machine certificate. A leaf's count for nothing, because the machine signs it.
pub(crate) fn labels(certificate: &CertificateDer<'_>) -> Labels {
    let find = || {
        let parsed = webpki::EndEntityCert::try_from(certificate).ok()?;
        parsed.valid_uri_names().find_map(|uri| uri.strip_prefix(LABELS_PREFIX))?.parse().ok()
    };
    find().unwrap_or_default()
}

/// Returns whether a machine certificate was issued while the cluster required signatures.
pub(super) fn requires_signatures(certificate: &CertificateDer<'_>) -> bool {
    let parsed = ParsedCertificate::try_from(certificate).ok().zip(ServerName::try_from(SIGNATURES_REQUIRED).ok());
    parsed.is_some_and(|(certificate, name)| verify_server_name(&certificate, &name).is_ok())
}

/// Issues a leaf certificate for `key`. Only the machine certificate's expiry limits its validity.
pub(super) fn leaf(kind: LeafKind, key: &Key, machine: &Key) -> Result<Certificate, rcgen::Error> {
    let mut params = CertificateParams::new([kind.name().to_owned()])?;
    params.distinguished_name = common_name(kind.name());
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if kind == LeafKind::Peer {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    let issuer = signing_params(&machine.peer().to_string(), 0);
    params.signed_by(key.pair(), &Issuer::from_params(&issuer, machine.pair()))
}

fn authority_params(cluster: &ClusterName) -> CertificateParams {
    signing_params(cluster.as_str(), 1)
}

/// Returns the parameters of a CA certificate with the given path length constraint.
fn signing_params(name: &str, path_len: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_len));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    params
}

fn common_name(name: &str) -> DistinguishedName {
    let mut whole = DistinguishedName::new();
    whole.push(DnType::CommonName, name);
    whole
}

/// A raw Ed25519 public key to issue a certificate for.
struct PublicKey([u8; 32]);

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

/// The identity of a connection's remote end, taken from its certificate chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Member {
    /// ID derived from the leaf certificate's key.
    pub peer: PeerId,
    /// ID derived from the machine certificate's key.
    pub machine: PeerId,
    pub speaker: LeafKind,
}

impl Member {
    /// Extracts the identity from an already verified chain: the leaf, then the machine certificate.
    ///
    /// # Errors
    /// Fails if the chain has another length, name or key type.
    pub(crate) fn of(certificates: &[CertificateDer<'_>]) -> Result<Self, rustls::Error> {
        let [leaf, machine] = certificates else {
            return Err(rustls::Error::General("expected a chain of two certificates".to_owned()));
        };
        let (leaf, machine) = (ParsedCertificate::try_from(leaf)?, ParsedCertificate::try_from(machine)?);
        let names = |kind: &LeafKind| {
            let name = ServerName::try_from(kind.name());
            name.is_ok_and(|name| verify_server_name(&leaf, &name).is_ok())
        };
        let kind = [LeafKind::Peer, LeafKind::Bridge].into_iter().find(names);
        let kind =
            kind.ok_or_else(|| rustls::Error::General("certificate names neither a peer nor a bridge".to_owned()))?;
        Ok(Self { peer: peer_id_of(&public_of(&leaf)?), machine: peer_id_of(&public_of(&machine)?), speaker: kind })
    }

    /// Compares a claimed peer ID and kind with the certificate. Returns a description of any mismatch.
    pub fn disagrees(&self, peer: PeerId, kind: LeafKind) -> Option<&'static str> {
        if self.speaker != kind {
            return Some("certificate does not permit this role in the cluster");
        }
        (self.peer != peer).then_some("certificate does not match the claimed peer ID")
    }

    /// Like [`Self::disagrees`], for the identity claimed in `hello`.
    pub fn disagrees_with(&self, hello: &Hello) -> Option<&'static str> {
        self.disagrees(hello.peer, if hello.listen.is_some() { LeafKind::Peer } else { LeafKind::Bridge })
    }
}

/// Extracts the public key without verifying the certificate.
///
/// # Errors
/// Fails if the certificate is malformed or its key is not Ed25519.
pub(super) fn public_key(certificate: &CertificateDer<'_>) -> Result<[u8; 32], rustls::Error> {
    public_of(&ParsedCertificate::try_from(certificate)?)
}

fn public_of(certificate: &ParsedCertificate<'_>) -> Result<[u8; 32], rustls::Error> {
    let info = certificate.subject_public_key_info();
    let found = info.as_ref().strip_prefix(&ED25519_SPKI_PREFIX).and_then(|public| public.try_into().ok());
    found.ok_or_else(|| rustls::Error::General("certificate key is not Ed25519".to_owned()))
}

#[cfg(test)]
mod tests {
    use shared::wire::labels::MAX_BYTES;
    use shared::wire::signed::MAX_CERTIFICATE_BYTES;

    use super::*;

    #[test]
    fn labels_neither_grant_the_api_role_nor_overflow_a_signature() {
        let key = Key::generate().unwrap();
        let names = "a=peer.grapevine,b=bridge.grapevine,c=";
        let labels: Labels = format!("{names}{}", "x".repeat(MAX_BYTES - names.len())).parse().unwrap();
        let cluster = "c".repeat(64).parse().unwrap();
        for role in Role::ALL {
            let certificate = machine(&cluster, (role, &labels), key.public(), SystemTime::now(), true, &key).unwrap();
            assert_eq!(has_api_role(certificate.der()), role == Role::Api, "{role}");
            assert_eq!(super::labels(certificate.der()), labels);
            assert!(requires_signatures(certificate.der()) && certificate.der().len() <= MAX_CERTIFICATE_BYTES);
        }
    }
}
