//! CA key rotation. The old key cross-signs the new one, so members switch automatically, even if they were offline.
//! They then trust nothing else signed by the old key.
//!
//! Other CA machines do not switch, because an attacker with the old key could trigger that. They detect and report the
//! rotation.

use std::path::Path;

use futures_util::future::join_all;
use grapevine_base::identity::{IDENTITY_FILE, Key};
use grapevine_base::private_file;
use shared::wire::enrolment::{MemberOut, Role};

use crate::dial::HostPort;
use crate::pki::admin::{lock_ca, members_of};
use crate::pki::authority::Authority;
use crate::pki::credentials::CredentialsError;
use crate::pki::key_chain::{self, install, superseded_file};
use crate::pki::member_registry::MemberRecord;
use crate::pki::renewal::sign_own;
use crate::pki::{ClusterError, certificates, enrolment, load_membership};

/// PEM header of a certificate (RFC 7468, section 5.1).
const PEM_HEADER: &str = "-----BEGIN CERTIFICATE-----";

#[derive(Debug)]
pub struct Rotated {
    /// Members that switch to the new key when they next renew through this machine.
    pub follow: Vec<MemberOut>,
    /// Members dropped from the cluster: revoked, or enrolled by another holder of the old key.
    pub left: Vec<MemberOut>,
}

/// Replaces the CA key in the data directory `dir`. Blocking.
///
/// # Errors
/// Fails if `dir` has no CA key or a write fails. The old key stays in effect until the new one is completely written.
pub fn rotate(dir: &Path) -> Result<Rotated, ClusterError> {
    let (former, cluster_dir, _lock) = lock_ca(dir)?;
    let key = Key::generate()?;
    let certificate = certificates::cross_sign(former.cluster(), &key, former.key()).map_err(CredentialsError::from)?;
    let own = Key::read_private(&dir.join(IDENTITY_FILE))?.peer();
    let rotated = key_chain::read(&cluster_dir).and_then(|text| {
        let earlier = text.find(PEM_HEADER).and_then(|at| text.get(at..)).unwrap_or_default();
        let text = [&key.pair().serialize_pem(), &certificate.pem(), earlier].concat();
        let authority = Authority::from_key(&cluster_dir, former.cluster(), key, text.as_bytes())?;
        // An attacker with the old key may have enrolled machines and revoked this one.
        let follows = |member: &MemberOut| member.machine == own || !(member.revoked || member.host.is_empty());
        let (follow, left): (Vec<_>, _) = members_of(&former)?.into_iter().partition(follows);
        // Carry over local and remote revocations, so that a revoked key cannot rejoin even with a new invitation.
        let elsewhere = former.revocation_list()?.machines.into_iter().filter(|machine| *machine != own);
        let revoked = left.iter().filter(|member: &&MemberOut| member.revoked).map(|member| member.machine);
        for machine in elsewhere.chain(revoked) {
            let known =
                former.registry().find(machine)?.unwrap_or_else(|| MemberRecord::enrolled_elsewhere(Role::Peer));
            authority.registry().upsert(machine, &MemberRecord { revoked: true, ..known })?;
        }
        for machine in follow.iter().map(|member| member.machine) {
            let known = former.registry().find(machine)?.unwrap_or_else(|| MemberRecord::enrolled_elsewhere(Role::Api));
            let labels = former.registry().labels(machine)?;
            authority.registry().upsert_labelled(machine, &MemberRecord { revoked: false, ..known }, Some(&labels))?;
        }
        former.sync_policy()?;
        // Writing the key commits the rotation.
        install(&cluster_dir, text.as_bytes())?;
        authority.sync_policy()?;
        Ok(Rotated { follow: follow.into_iter().filter(|member| member.machine != own).collect(), left })
    });
    let rotated = rotated.map_err(|error| ClusterError::File(cluster_dir, error))?;
    // Running processes watch `member.json` and reload.
    sign_own(dir)?;
    Ok(rotated)
}

/// On a CA machine, checks the inviting peer and `others` for a newer CA key. On first detection, writes the superseded
/// marker and returns the address that has the key.
///
/// # Errors
/// Fails if the marker cannot be written or the local key cannot be read.
pub async fn detect_rotation(dir: &Path, others: Vec<HostPort>) -> Result<Option<HostPort>, ClusterError> {
    let Some((_key, admission, Some(authority))) = load_membership(dir)? else { return Ok(None) };
    let addrs = admission.peers.iter().filter_map(|peer| peer.parse().ok()).chain(others);
    let (cluster, known) = (authority.cluster(), authority.public());
    let fetch = async |addr: HostPort| (enrolment::fetch_ca_key(&addr, cluster, known).await.ok(), addr);
    let responses = join_all(addrs.map(fetch)).await;
    // Failures are expected: most members are not CA machines.
    let newer = responses.into_iter().find(|(now, _addr)| now.is_some_and(|now| now != known));
    let Some((_newer, addr)) = newer else { return Ok(None) };
    // The key may have been rotated locally in the meantime.
    let (authority, cluster_dir, _lock) = lock_ca(dir)?;
    let marker = superseded_file(&cluster_dir);
    if authority.public() != known || marker.exists() {
        return Ok(None);
    }
    private_file::write(&marker, addr.to_string().as_bytes()).map_err(|error| ClusterError::File(marker, error))?;
    Ok(Some(addr))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::{Duration, SystemTime};

    use rustls::pki_types::CertificateDer;
    use shared::ids::ClusterName;
    use shared::wire::enrolment::Role;
    use shared::wire::labels::Labels;
    use shared::wire::revocations::MAX_REVOKED;

    use super::*;
    use crate::pki::authority::{AdmissionError, renewal_request};
    use crate::pki::backup::has_revoked;
    use crate::pki::key_chain::newest_key;
    use crate::pki::open_invitations::{Terms, join_request};
    use crate::pki::{init, revocations};

    #[test]
    fn local_revocation_survives_replaced_list() {
        let (dir, attacker) = (tempfile::tempdir().unwrap(), Key::generate().unwrap());
        init(dir.path(), &ClusterName::default()).unwrap();
        let (authority, cluster_dir, guard) = lock_ca(dir.path()).unwrap();
        let secret = authority
            .invitations()
            .create(Terms::new(Role::Peer, 1, Duration::from_hours(1)), &Labels::default())
            .unwrap();
        drop(guard);
        let admission = authority.admit(&join_request(secret, &attacker, "web", b"here").unwrap(), b"here").unwrap();
        authority.revoke(attacker.peer()).unwrap();
        let made_up: BTreeSet<_> = (0..MAX_REVOKED).map(|_| Key::generate().unwrap().peer()).collect();
        let elsewhere = *made_up.first().unwrap();
        let (cluster, key) = (authority.cluster(), authority.key());
        let full = revocations::sign(9, made_up.into_iter().collect(), cluster, key).unwrap();
        revocations::import(&cluster_dir, cluster, &key.public(), &full).unwrap();
        assert_eq!(authority.revocation_list().unwrap(), full);

        let request = renewal_request(&attacker, &admission, b"here").unwrap();
        assert!(matches!(authority.renew(&request, b"here"), Err(AdmissionError::Revoked)));
        let left: Vec<_> = rotate(dir.path()).unwrap().left.into_iter().map(|member| member.machine).collect();
        assert_eq!(left, [attacker.peer()]);
        let (authority, _cluster_dir, guard) = lock_ca(dir.path()).unwrap();
        drop(guard);
        assert!(
            authority.registry().find(elsewhere).unwrap().unwrap().revoked,
            "remote revocations must survive rotation"
        );
        let backup = authority.back_up(attacker.peer()).unwrap();
        assert!(has_revoked(&backup, attacker.peer()) && !has_revoked(&backup, authority.key().peer()));
        let secret = authority
            .invitations()
            .create(Terms::new(Role::Peer, 1, Duration::from_hours(1)), &Labels::default())
            .unwrap();
        let again = authority.admit(&join_request(secret, &attacker, "web", b"here").unwrap(), b"here");
        assert!(matches!(again, Err(AdmissionError::Revoked)));
    }

    #[test]
    fn rotation_requires_unbroken_signature_chain() {
        let [first, second, third, attacker] = [(); 4].map(|()| Key::generate().unwrap());
        let signed =
            |key: &Key, by: &Key| certificates::cross_sign(&ClusterName::default(), key, by).unwrap().der().clone();
        let chain = [signed(&third, &second), signed(&second, &first)];
        for known in [&first, &second, &third] {
            assert_eq!(newest_key(known.public(), &chain), third.public());
        }
        assert_eq!(newest_key(attacker.public(), &chain), attacker.public());
        let member = |by: &Key| {
            let until = SystemTime::now() + Duration::from_hours(1);
            certificates::machine(
                &ClusterName::default(),
                (Role::Api, &Labels::default()),
                attacker.public(),
                until,
                false,
                by,
            )
            .unwrap()
            .der()
            .clone()
        };
        for forged in [[signed(&attacker, &attacker), signed(&attacker, &second)], [member(&second), member(&first)]] {
            assert_eq!(newest_key(first.public(), &forged), first.public());
        }
        let mut changed = signed(&second, &first).to_vec();
        for index in 0..changed.len() {
            changed[index] ^= 1;
            assert_eq!(
                newest_key(first.public(), &[CertificateDer::from(changed.as_slice())]),
                first.public(),
                "{index}"
            );
            changed[index] ^= 1;
        }
    }
}
