//! The cluster's certificate authority (CA), which enrols, renews and revokes machines. Its key is on the machine that
//! created the cluster and on any that restored a CA backup.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use grapevine_base::identity::{Key, KeyError, peer_id_of, verify_bound};
use grapevine_base::{clock, private_file};
use rcgen::SigningKey as _;
use rustls::pki_types::CertificateDer;
use shared::ids::{ClusterName, PeerId};
use shared::wire::binary;
use shared::wire::enrolment::{self, Admission, Backup, EnrolmentResponse, JoinRequest, Renewal, Role};
use shared::wire::labels::Labels;
use shared::wire::revocations::{RevocationList, SIGNATURE_BYTES};

use crate::pki::certificates::{self, VALIDITY};
use crate::pki::key_chain::{self, KEY};
use crate::pki::member_registry::{self, MemberRecord, MemberRegistry};
use crate::pki::open_invitations::{Invitations, Use};
use crate::pki::revocations::{self, RevocationError};
use crate::pki::signature_policy::{self, RESERVED_ID};

/// File name of a retired CA key.
pub(super) const FORMER_KEY: &str = "authority.key.former";
/// Maximum length of a stored host name (RFC 1123, section 2.1).
const MAX_HOST_CHARS: usize = 255;

/// Lock file that serialises CA operations across processes.
const LOCK: &str = "authority.lock";

/// Locks the CA in `cluster_dir` until the returned file is dropped. Blocking.
pub(super) fn lock(cluster_dir: &Path) -> io::Result<File> {
    private_file::lock(&cluster_dir.join(LOCK))
}

/// The reason an enrolment or renewal was refused. The message is sent to the requester.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    /// The invitation is invalid, used up or expired. The error deliberately does not reveal which.
    #[error("no such invitation: it is invalid, used up, expired or cancelled")]
    Uninvited,
    #[error("this machine is not a known member; join with a new invitation")]
    Unknown,
    /// The CA key on disk changed after it was loaded.
    #[error("the CA key is being rotated; try again")]
    Replaced,
    #[error(
        "the cluster's CA key was rotated on another machine; join or renew through that machine (`grapevine \
         cluster renew`)"
    )]
    Superseded,
    #[error(
        "this machine was revoked and needs a new key: run `grapevine cluster leave` or remove its \
         identity.key, then join with a new invitation"
    )]
    Revoked,
    #[error("the CA failed to process the request")]
    Broken(#[source] Box<dyn std::error::Error + Send + Sync>),
}

fn internal_error(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> AdmissionError {
    AdmissionError::Broken(error.into())
}

/// The cluster's certificate authority. Clones share state.
#[derive(Debug, Clone)]
pub struct Authority(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    cluster: ClusterName,
    key: Key,
    /// Cross-certificates that link earlier CA keys to this one, newest first.
    cross_certificates: Vec<CertificateDer<'static>>,
    /// The cluster directory.
    dir: PathBuf,
    invitations: Invitations,
    registry: MemberRegistry,
}

/// Builds a renewal request, signed over the TLS channel `binding`.
pub(super) fn renewal_request(key: &Key, admission: &Admission, binding: &[u8]) -> Result<Renewal, rcgen::Error> {
    let (role, standing) = (admission.role, admission.standing.clone());
    Ok(Renewal { key: key.public(), signature: key.sign_bound(binding, &[])?, role, standing })
}

impl Authority {
    /// Loads the CA from `dir`, or returns `None` if there is no CA key. Blocking.
    ///
    /// # Errors
    /// Fails if the key is unreadable, invalid or accessible to other users.
    pub(super) fn load(dir: &Path, cluster: &ClusterName) -> Result<Option<Self>, KeyError> {
        Self::load_from(dir, KEY, cluster)
    }

    /// Like [`Self::load`], from the key file `name`.
    pub(super) fn load_from(dir: &Path, name: &str, cluster: &ClusterName) -> Result<Option<Self>, KeyError> {
        let path = dir.join(name);
        if !path.exists() {
            return Ok(None);
        }
        let key = Key::read_private(&path)?;
        let authority = fs::read(&path).and_then(|file| Self::from_key(dir, cluster, key, &file));
        authority.map(Some).map_err(|source| KeyError::File { path, source })
    }

    /// Builds the CA from its `key` and the contents of the key `file`.
    pub(super) fn from_key(dir: &Path, cluster: &ClusterName, key: Key, file: &[u8]) -> io::Result<Self> {
        let cross_certificates = key_chain::parse_cross_certificates(file)?;
        // Each rotated key has its own directory, so records made under earlier keys no longer apply.
        let records_dir = if cross_certificates.is_empty() { dir.to_owned() } else { dir.join(key.peer().short()) };
        let (invitations, registry, cluster) =
            (Invitations::of(&records_dir), MemberRegistry::new(&records_dir), cluster.clone());
        Ok(Self(Arc::new(Inner { cluster, key, cross_certificates, dir: dir.to_owned(), invitations, registry })))
    }

    pub(super) fn invitations(&self) -> &Invitations {
        &self.0.invitations
    }

    pub(super) fn cluster(&self) -> &ClusterName {
        &self.0.cluster
    }

    /// Records an enrolment in the member registry. Blocking.
    pub(super) fn register(
        &self,
        machine: PeerId,
        role: Role,
        host: &str,
        invitation: String,
        ephemeral: bool,
        labels: Option<&Labels>,
    ) -> io::Result<()> {
        // Operators choose machines to revoke by this name, so strip characters that could disguise it.
        let is_plain = |char: &char| char.is_ascii_alphanumeric() || "-._".contains(*char);
        let host: String = host.chars().filter(is_plain).take(MAX_HOST_CHARS).collect();
        // An empty name is reserved for machines enrolled elsewhere.
        let host = if host.is_empty() { "-".to_owned() } else { host };
        let now = clock::rfc3339(clock::now_ms());
        let record =
            MemberRecord { role, since: now.clone(), host, renewed: now, revoked: false, invitation, ephemeral };
        self.0.registry.upsert_labelled(machine, &record, labels)
    }

    pub(super) fn registry(&self) -> &MemberRegistry {
        &self.0.registry
    }

    pub(super) fn revocation_list(&self) -> io::Result<RevocationList> {
        revocations::read(&self.0.dir, &self.0.cluster, &self.public())
    }

    /// Returns whether the member registry or the revocation `list` marks `machine` as revoked.
    fn has_revoked(&self, machine: PeerId, list: &RevocationList) -> io::Result<bool> {
        let in_registry = self.0.registry.find(machine)?.is_some_and(|record| record.revoked);
        Ok(in_registry || list.machines.contains(&machine))
    }

    /// Revokes `machine` and cancels the remaining uses of its invitation. Blocking.
    ///
    /// # Errors
    /// Fails if the revocation list is full or cannot be written.
    pub(super) fn revoke(&self, machine: PeerId) -> Result<(), RevocationError> {
        self.0.invitations.cancel_used_by(machine)?;
        let record = self.0.registry.find(machine)?.unwrap_or_else(|| MemberRecord::enrolled_elsewhere(Role::Peer));
        self.0.registry.upsert(machine, &MemberRecord { revoked: true, ..record })?;
        revocations::revoke(&self.0.dir, &self.0.cluster, &self.0.key, machine)
    }

    fn requires_signatures(&self) -> io::Result<bool> {
        Ok(signature_policy::is_recorded(&self.0.dir)? || self.revocation_list()?.machines.contains(&RESERVED_ID))
    }

    /// Announces that signatures are required. Blocking.
    pub(super) fn require_signatures(&self) -> Result<(), RevocationError> {
        revocations::revoke(&self.0.dir, &self.0.cluster, &self.0.key, RESERVED_ID)?;
        Ok(signature_policy::record(&self.0.dir)?)
    }

    /// Writes the signature policy to both the revocation list and the marker file if either has it. Blocking.
    pub(super) fn sync_policy(&self) -> io::Result<()> {
        if !self.requires_signatures()? {
            return Ok(());
        }
        match self.require_signatures() {
            Err(RevocationError::File(error)) => Err(error),
            // A full list must not prevent key rotation, which empties it.
            Ok(()) | Err(RevocationError::Full) => Ok(()),
        }
    }

    pub(super) fn public(&self) -> [u8; 32] {
        self.0.key.public()
    }

    pub(super) fn key(&self) -> &Key {
        &self.0.key
    }

    /// Returns the cross-certificates presented to clients that trust an earlier CA key.
    pub(super) fn cross_certificates(&self) -> &[CertificateDer<'static>] {
        &self.0.cross_certificates
    }

    /// Enrols an invited machine. The machine can safely retry after a lost response. Blocking.
    ///
    /// # Errors
    /// Fails if the invitation is invalid, the machine is revoked or no certificate can be issued.
    pub(super) fn admit(&self, request: &JoinRequest, binding: &[u8]) -> Result<Admission, AdmissionError> {
        let id = peer_id_of(&request.key);
        let _lock = self.check(id)?;
        if !verify_bound(&request.key, binding, &[], &request.signature) {
            return Err(AdmissionError::Uninvited);
        }
        let Use { open, ephemeral, labels } =
            self.0.invitations.redeem(request, binding).map_err(internal_error)?.ok_or(AdmissionError::Uninvited)?;
        let list = self.revocation_list().map_err(internal_error)?;
        // Another CA machine may have revoked a user of this invitation, who could be returning with a new key.
        for machine in list.machines {
            if self.0.invitations.was_used_by(request.invitation, machine).map_err(internal_error)? {
                self.0.invitations.cancel_used_by(machine).map_err(internal_error)?;
                return Err(AdmissionError::Uninvited);
            }
        }
        let invitation = u128::from_be_bytes(request.invitation).to_string();
        // A key never loses a label, because an earlier proof of enrolment would bring it back.
        let known = self.0.registry.labels(id).map_err(internal_error)?;
        let labels = Labels::union([&known, &labels]).map_err(internal_error)?;
        self.register(id, open.role, &request.host, invitation, ephemeral, Some(&labels)).map_err(internal_error)?;
        self.sign(open.role, request.key).map_err(internal_error)
    }

    /// Issues a new certificate to a member. Blocking.
    ///
    /// # Errors
    /// Fails if the machine is unknown or revoked, or no certificate can be issued.
    pub(super) fn renew(&self, renewal: &Renewal, binding: &[u8]) -> Result<Admission, AdmissionError> {
        let machine = peer_id_of(&renewal.key);
        let _lock = self.check(machine)?;
        let registered = self.0.registry.find(machine).map_err(internal_error)?;
        let attested = self.attested_labels(renewal);
        if !verify_bound(&renewal.key, binding, &[], &renewal.signature) || (registered.is_none() && attested.is_none())
        {
            return Err(AdmissionError::Unknown);
        }
        let role = registered.as_ref().map_or(renewal.role, |record| record.role);
        let renewed = clock::rfc3339(clock::now_ms());
        let record = MemberRecord { renewed, ..registered.unwrap_or_else(|| MemberRecord::enrolled_elsewhere(role)) };
        // Another CA machine may have added labels, also after the backup from which this one was restored.
        let known = self.0.registry.labels(machine).map_err(internal_error)?;
        let labels = Labels::union(attested.iter().chain([&known])).unwrap_or(known);
        self.0.registry.upsert_labelled(machine, &record, Some(&labels)).map_err(internal_error)?;
        self.sign(role, renewal.key).map_err(internal_error)
    }

    /// Builds the success response, signed over the TLS channel `binding`.
    pub(super) fn signed_response(
        &self,
        admission: &Admission,
        binding: &[u8],
    ) -> Result<EnrolmentResponse, AdmissionError> {
        let admission = binary::encode(admission).map_err(internal_error)?;
        let signature = self.key().sign_bound(binding, &admission).map_err(internal_error)?;
        Ok(EnrolmentResponse::Admitted { admission, signature })
    }

    /// Checks that the CA key is current and `machine` is not revoked. The returned lock keeps this true until dropped.
    fn check(&self, machine: PeerId) -> Result<File, AdmissionError> {
        let guard = lock(&self.0.dir).map_err(internal_error)?;
        if Key::read_private(&self.0.dir.join(KEY)).map_err(internal_error)?.public() != self.public() {
            return Err(AdmissionError::Replaced);
        }
        if key_chain::superseded_file(&self.0.dir).exists() {
            return Err(AdmissionError::Superseded);
        }
        let is_revoked =
            self.revocation_list().and_then(|list| self.has_revoked(machine, &list)).map_err(internal_error)?;
        if is_revoked { Err(AdmissionError::Revoked) } else { Ok(guard) }
    }

    /// Verifies the request's proof of enrolment, which another machine with the same CA key may have signed. The proof
    /// is a signature followed by the labels that it covers.
    fn attested_labels(&self, renewal: &Renewal) -> Option<Labels> {
        let (signature, labels) = renewal.standing.split_at_checked(SIGNATURE_BYTES)?;
        let standing = enrolment::standing(&self.0.cluster, &renewal.key, renewal.role).ok()?;
        UnparsedPublicKey::new(&ED25519, self.public()).verify(&[&standing, labels].concat(), signature).ok()?;
        Some(str::from_utf8(labels).ok()?.parse().unwrap_or_default())
    }

    /// Collects the CA key, members and revocations for a backup made by the machine `by`. Blocking.
    pub(super) fn back_up(&self, by: PeerId) -> io::Result<Backup> {
        self.sync_policy()?;
        let encode =
            |(machine, record)| Ok((machine, member_registry::encode(&record, &self.0.registry.labels(machine)?)));
        let members = self.0.registry.all()?.into_iter().map(encode).collect::<io::Result<_>>()?;
        let (cluster, key) = (self.0.cluster.clone(), key_chain::read(&self.0.dir)?);
        Ok(Backup { by, cluster, key, members, revoked: self.revocation_list()? })
    }

    /// Writes the CA from `backup` into `dir`, and adds the `revoked` records to its registry. Blocking.
    pub(super) fn restore(
        dir: &Path,
        backup: &Backup,
        key: Key,
        revoked: &BTreeMap<PeerId, MemberRecord>,
    ) -> io::Result<()> {
        let authority = Self::from_key(dir, &backup.cluster, key, backup.key.as_bytes())?;
        for (machine, text) in &backup.members {
            let Some(record) = MemberRecord::parse(text) else { continue };
            authority.0.registry.upsert_labelled(*machine, &record, Some(&member_registry::parse_labels(text)))?;
        }
        revoked.iter().try_for_each(|(machine, record)| authority.0.registry.upsert(*machine, record))?;
        revocations::import(dir, &backup.cluster, &authority.public(), &backup.revoked)?;
        if backup.revoked.machines.contains(&RESERVED_ID) {
            signature_policy::record(dir)?;
        }
        authority.sync_policy()?;
        // Write the key last: its presence activates the CA.
        key_chain::install(dir, backup.key.as_bytes())
    }

    /// Issues a machine certificate and a proof of enrolment for the key `public`, with its labels in the registry.
    /// Blocking.
    pub(super) fn sign(&self, role: Role, public: [u8; 32]) -> io::Result<Admission> {
        let labels = self.0.registry.labels(peer_id_of(&public))?;
        self.issue(role, &labels, public, self.requires_signatures()?).map_err(io::Error::other)
    }

    fn issue(
        &self,
        role: Role,
        labels: &Labels,
        public: [u8; 32],
        requires_signatures: bool,
    ) -> Result<Admission, rcgen::Error> {
        let Inner { cluster, key, .. } = &*self.0;
        let until = SystemTime::now() + VALIDITY;
        let since_1970 = until.duration_since(UNIX_EPOCH).unwrap_or_default();
        // Encoding cannot fail: every field is short.
        let standing = enrolment::standing(cluster, &public, role).unwrap_or_default();
        let listed = labels.to_string().into_bytes();
        Ok(Admission {
            until_ms: u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX),
            cluster: cluster.clone(),
            role,
            peers: Vec::new(),
            certificate: certificates::machine(cluster, (role, labels), public, until, requires_signatures, key)?.pem(),
            authority: certificates::authority(cluster, key)?.pem(),
            standing: [key.pair().sign(&[standing, listed.clone()].concat())?, listed].concat(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::pki::credentials::machine_certificate;
    use crate::pki::enrolment::verify_response;
    use crate::pki::open_invitations::{Terms, join_request};

    const HOUR: Duration = Duration::from_hours(1);

    fn authority() -> (tempfile::TempDir, Authority) {
        let dir = tempfile::tempdir().unwrap();
        Key::generate().unwrap().write(&dir.path().join(KEY)).unwrap();
        let authority = Authority::load(dir.path(), &ClusterName::default()).unwrap().unwrap();
        (dir, authority)
    }

    #[test]
    fn invitation_limits_machines_but_allows_retries() {
        let (_dir, authority) = authority();
        let secret = authority.invitations().create(Terms::new(Role::Peer, 2, HOUR), &Labels::default()).unwrap();
        let [one, two, three] = [(); 3].map(|()| Key::generate().unwrap());
        let admit = |machine: &Key| authority.admit(&join_request(secret, machine, "web", b"here").unwrap(), b"here");
        for machine in [&one, &one, &two, &one, &two] {
            assert_eq!(admit(machine).unwrap().role, Role::Peer);
        }
        assert!(matches!(admit(&three), Err(AdmissionError::Uninvited)));
    }

    #[test]
    fn labels_survive_renewal_elsewhere_and_cannot_be_claimed() {
        let (dir, authority) = authority();
        let labels: Labels = "role=db".parse().unwrap();
        let secret = authority.invitations().create(Terms::new(Role::Peer, 1, HOUR), &labels).unwrap();
        let key = Key::generate().unwrap();
        let admission = authority.admit(&join_request(secret, &key, "db", b"here").unwrap(), b"here").unwrap();
        let renew = |admission: &Admission| {
            let renewed = authority.renew(&renewal_request(&key, admission, b"here").unwrap(), b"here")?;
            Ok(certificates::labels(&machine_certificate(&renewed).unwrap()))
        };
        let claimed = Admission { standing: [&admission.standing, &b",role=web"[..]].concat(), ..admission.clone() };
        assert_eq!(renew(&claimed).unwrap(), labels);
        fs::remove_dir_all(dir.path().join(member_registry::DIR)).unwrap();
        assert!(matches!(renew(&claimed), Err(AdmissionError::Unknown)));
        assert_eq!(renew(&admission).unwrap(), labels);
    }

    #[test]
    fn admission_must_be_signed_by_ca() {
        let ((_dir, authority), machine) = (authority(), Key::generate().unwrap());
        let admission = authority.sign(Role::Peer, machine.public()).unwrap();
        let response = authority.signed_response(&admission, b"here").unwrap();
        assert_eq!(verify_response(response.clone(), authority.public(), b"here").unwrap(), admission);
        assert!(
            verify_response(response.clone(), authority.public(), b"there").is_err(),
            "response is bound to another connection"
        );
        assert!(
            verify_response(response.clone(), machine.public(), b"here").is_err(),
            "response is signed by another CA"
        );
        let EnrolmentResponse::Admitted { signature, .. } = response else { panic!("{response:?}") };
        let others = binary::encode(&Admission { role: Role::Bridge, ..admission }).unwrap();
        let changed = EnrolmentResponse::Admitted { admission: others, signature };
        assert!(verify_response(changed, authority.public(), b"here").is_err());
    }

    #[test]
    fn replayed_stolen_or_expired_proofs_are_rejected() {
        let (_dir, authority) = authority();
        let secret = authority.invitations().create(Terms::new(Role::Api, 1, HOUR), &Labels::default()).unwrap();
        let [own, others] = [(); 2].map(|()| Key::generate().unwrap());
        let application = |secret, key| join_request(secret, key, "web", b"here").unwrap();
        let right = application(secret, &own);
        let stolen = JoinRequest { proof: right.proof, ..application([7; 16], &others) };
        // A valid invitation, but for a key that the requester does not hold.
        let borrowed = JoinRequest { signature: right.signature.clone(), ..application(secret, &others) };
        let guessed = application([7; 16], &own);
        for (wrong, binding) in [(&right, &b"there"[..]), (&stolen, b"here"), (&borrowed, b"here"), (&guessed, b"here")]
        {
            assert!(matches!(authority.admit(wrong, binding), Err(AdmissionError::Uninvited)));
        }
        let late =
            authority.invitations().create(Terms::new(Role::Api, 1, Duration::ZERO), &Labels::default()).unwrap();
        assert!(authority.admit(&application(late, &own), b"here").is_err());
        assert!(authority.admit(&right, b"here").is_ok(), "failed attempts must not consume the invitation");
    }

    #[test]
    fn remote_revocation_cancels_remaining_invitation_uses() {
        let (dir, authority) = authority();
        let secret = authority.invitations().create(Terms::new(Role::Peer, 3, HOUR), &Labels::default()).unwrap();
        let [own, another] = [(); 2].map(|()| Key::generate().unwrap());
        let admit = |machine: &Key| authority.admit(&join_request(secret, machine, "web", b"here").unwrap(), b"here");
        admit(&own).unwrap();
        revocations::revoke(dir.path(), authority.cluster(), authority.key(), own.peer()).unwrap();
        for _ in 0..2 {
            assert!(matches!(admit(&another), Err(AdmissionError::Uninvited)));
        }
    }
}
