//! Tests of update signatures and the policy that requires them.

use std::path::Path;
use std::time::{Duration, SystemTime};

use grapevine_base::identity::Key;
use shared::hybrid_clock::Stamp;
use shared::ids::{ContentHash, ManifestHash, Version};
use shared::wire::enrolment::Role;
use shared::wire::labels::Labels;
use tempfile::TempDir;

use super::*;
use crate::pki::authority::Authority;
use crate::pki::certificates::LeafKind;
use crate::pki::signature_policy::RESERVED_ID;
use crate::pki::{self, Cluster, ClusterError, admin, backup, revocations, rotation};

struct Host(TempDir);

impl Host {
    fn empty() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn unenforced_ca() -> Self {
        let ca = Self::empty();
        pki::init(ca.dir(), &ClusterName::default()).unwrap();
        ca
    }

    fn ca() -> Self {
        let ca = Self::unenforced_ca();
        admin::require_signatures(ca.dir()).unwrap();
        ca
    }

    fn dir(&self) -> &Path {
        self.0.path()
    }

    fn key(&self) -> Key {
        Key::of(self.dir(), false).unwrap()
    }

    fn load(&self) -> Cluster {
        Cluster::of(self.dir()).unwrap().unwrap()
    }

    fn authority(&self) -> Authority {
        self.load().authority().unwrap()
    }

    fn certify(&self, member: &Self, role: Role) {
        pki::save_admission(member.dir(), &self.authority().sign(role, member.key().public()).unwrap()).unwrap();
    }

    fn enrol(&self, role: Role) -> Self {
        let member = Self::empty();
        self.certify(&member, role);
        member
    }

    fn copy_ca_to(&self, other: &Self) {
        let file = other.dir().join("backup");
        backup::restore(other.dir(), &file, &backup::save(self.dir(), &file).unwrap()).unwrap();
    }

    fn assert_announces_policy(&self) {
        assert_eq!(self.authority().revocation_list().unwrap().machines, [RESERVED_ID]);
        assert!(self.enrol(Role::Peer).load().requires_signatures());
    }
}

fn update() -> FileUpdate {
    FileUpdate::injected("a".parse().unwrap(), Version(1), Stamp(1), PeerId([1; 32]))
}

/// Signs regardless of the machine's role.
fn signed_by(cluster: &Cluster) -> SignedUpdate {
    let signature = cluster.member.as_ref().unwrap().signatures.sign(&update()).unwrap();
    SignedUpdate { update: update().into(), signature }
}

fn verify(cluster: &Cluster, signed: &SignedUpdate) -> Result<(), Refusal> {
    cluster.verifier().unwrap().verify(signed)
}

#[test]
fn signature_covers_every_field() {
    let ca = Host::ca();
    let cluster = ca.load();
    let signed = signed_by(&cluster);
    assert_eq!(verify(&cluster, &signed), Ok(()));
    assert_eq!(signer_of(&signed.signature.certificate), Some(ca.key().peer()));
    for changed in [
        FileUpdate { file: "b".parse().unwrap(), ..update() },
        FileUpdate { version: Version(2), ..update() },
        FileUpdate { stamp: Stamp(2), ..update() },
        FileUpdate { origin: PeerId([2; 32]), ..update() },
        FileUpdate { name: "b".to_owned(), ..update() },
        FileUpdate { owner: Some("bob".parse().unwrap()), ..update() },
        FileUpdate { size_bytes: 2, ..update() },
        FileUpdate { content: Some(ContentHash([2; 32])), ..update() },
        FileUpdate { deleted: true, ..update() },
        FileUpdate { manifest: Some(ManifestHash([2; 32])), ..update() },
    ] {
        let altered = SignedUpdate { update: changed.into(), ..signed.clone() };
        assert_eq!(verify(&cluster, &altered), Err(Refusal::BadSignature), "{:?}", altered.update);
    }
}

#[test]
fn only_api_members_of_this_cluster_can_publish() {
    let ca = Host::ca();
    let cluster = ca.load();
    for role in Role::ALL {
        let member = ca.enrol(role).load();
        assert_eq!(member.sign_update(&update()).unwrap().is_some(), role == Role::Api);
        assert_eq!(verify(&cluster, &signed_by(&member)).err(), (role != Role::Api).then_some(Refusal::NotPublisher));
    }
    assert_eq!(verify(&cluster, &signed_by(&Host::ca().load())), Err(Refusal::UnknownSigner));
}

#[test]
fn only_machine_certificates_can_publish() {
    let (ca, key, name) = (Host::ca(), Key::generate().unwrap(), ClusterName::default());
    let (verifier, authority) = (ca.load().verifier().unwrap(), ca.authority());
    let expired = SystemTime::now() - Duration::from_hours(1);
    let machine = |issuer: &Key| {
        certificates::machine(&name, (Role::Api, &Labels::default()), key.public(), expired, true, issuer)
    };
    for (certificate, expected) in [
        (machine(authority.key()), Ok(())),
        (machine(&ca.key()), Err(Refusal::UnknownSigner)),
        (certificates::leaf(LeafKind::Peer, &key, &ca.key()), Err(Refusal::UnknownSigner)),
        (certificates::leaf(LeafKind::Bridge, &key, &ca.key()), Err(Refusal::UnknownSigner)),
        (certificates::cross_sign(&name, &key, authority.key()), Err(Refusal::NotPublisher)),
        (certificates::authority(&name, authority.key()), Err(Refusal::NotPublisher)),
    ] {
        assert_eq!(verifier.check_publisher(certificate.unwrap().der()), expected);
    }
    assert_eq!(verifier.check_publisher(&[]), Err(Refusal::UnknownSigner));
}

#[test]
fn signatures_survive_renewal_but_not_revocation() {
    let ca = Host::unenforced_ca();
    let server = ca.enrol(Role::Api);
    let before = signed_by(&server.load());
    admin::require_signatures(ca.dir()).unwrap();
    ca.certify(&server, Role::Api);
    let (cluster, after) = (ca.load(), signed_by(&server.load()));
    assert_ne!(before.signature.certificate, after.signature.certificate);
    let results = || [&before, &after].map(|signed| verify(&cluster, signed));
    assert_eq!(results(), [Ok(()); 2]);
    admin::revoke(ca.dir(), &server.key().peer().to_string()).unwrap();
    cluster.refresh(ca.dir()).unwrap();
    assert_eq!(results(), [Err(Refusal::RevokedSigner); 2]);
}

#[test]
fn rotation_invalidates_signatures() {
    let ca = Host::ca();
    let cluster = ca.load();
    let (mut before, changes) = (signed_by(&cluster), cluster.revocations().unwrap().watch());
    assert_eq!(verify(&cluster, &before), Ok(()));
    rotation::rotate(ca.dir()).unwrap();
    cluster.refresh(ca.dir()).unwrap();
    assert!(changes.has_changed().unwrap());
    assert_eq!(cluster.ca_key(), Some(ca.authority().public()));
    assert_eq!(verify(&cluster, &before), Err(Refusal::UnknownSigner));
    let after = signed_by(&cluster);
    assert_eq!(verify(&cluster, &after), Ok(()));
    before.signature.certificate = after.signature.certificate;
    assert_eq!(verify(&cluster, &before), Err(Refusal::BadSignature));
}

#[test]
fn policy_survives_rotation_and_restore_and_is_not_a_machine() {
    let (ca, replacement) = (Host::ca(), Host::empty());
    assert!(matches!(admin::revoke(ca.dir(), &RESERVED_ID.to_string()), Err(ClusterError::UnknownMachine(_))));
    for _ in 0..2 {
        assert_eq!(rotation::rotate(ca.dir()).unwrap().left.len(), 0);
        ca.assert_announces_policy();
    }
    ca.copy_ca_to(&replacement);
    replacement.assert_announces_policy();
    assert!(admin::members(replacement.dir()).unwrap().iter().all(|member| !member.record.revoked));
    assert!(!ca.load().is_revoked(&RESERVED_ID));
}

#[tokio::test]
async fn policy_cannot_be_downgraded() {
    let (ca, outdated_ca) = (Host::unenforced_ca(), Host::empty());
    ca.copy_ca_to(&outdated_ca);
    let members = [true, false].map(|by_list| (by_list, ca.enrol(Role::Peer)));
    admin::require_signatures(ca.dir()).unwrap();
    for (by_list, member) in members {
        let cluster = member.load();
        let lists = cluster.revocations().unwrap();
        let changes = lists.watch();
        assert!(cluster.verifier().is_none());
        if by_list {
            assert!(lists.take(ca.authority().revocation_list().unwrap().into()).await);
        } else {
            ca.certify(&member, Role::Peer);
            cluster.refresh(member.dir()).unwrap();
        }
        assert!(changes.has_changed().unwrap() && cluster.requires_signatures());

        let newer = revocations::sign(9, Vec::new(), cluster.name(), outdated_ca.authority().key()).unwrap();
        assert!(lists.take(newer.into()).await);
        outdated_ca.certify(&member, Role::Peer);
        cluster.refresh(member.dir()).unwrap();
        assert!(cluster.requires_signatures() && member.load().requires_signatures());
        outdated_ca.copy_ca_to(&member);
        member.assert_announces_policy();
    }
}
