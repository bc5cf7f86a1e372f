//! Certificate renewal. Members renew daily, so they pick up a rotated CA key and can keep running for a year without
//! the CA.

use std::fs;
use std::path::Path;
use std::time::Duration;

use grapevine_base::clock;
use grapevine_base::identity::{IDENTITY_FILE, Key};
use shared::wire::enrolment::Admission;

use crate::dial::HostPort;
use crate::pki::admin::lock_ca;
use crate::pki::authority::FORMER_KEY;
use crate::pki::{
    ClusterError, DIR, admission, authority_key, credentials, enrolment, key_chain, load_membership, save_admission,
};

/// How long before expiry a certificate counts as expiring soon.
const EXPIRY_MARGIN: Duration = Duration::from_hours(60 * 24);

/// Returns whether the machine's certificate has expired or expires soon. Blocking.
///
/// # Errors
/// Fails if `member.json` cannot be read.
pub fn is_needed(dir: &Path) -> Result<bool, ClusterError> {
    let soon_ms = u64::try_from(EXPIRY_MARGIN.as_millis()).unwrap_or(u64::MAX);
    let expires_soon = |admission: Admission| admission.until_ms <= clock::now_ms().saturating_add(soon_ms);
    Ok(admission(dir)?.is_some_and(expires_soon) && !authority_key(dir).exists())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Renewed {
    /// No certificate was fetched: the machine belongs to no cluster or is itself the CA.
    Nothing,
    /// A new certificate from the same CA key.
    Certificate,
    /// A new certificate from a rotated CA key.
    OtherAuthority,
}

/// Renews the machine's certificate; a CA machine signs its own. Takes effect at the next
/// [`Cluster::of`](crate::pki::Cluster::of) or [`Cluster::refresh`](crate::pki::Cluster::refresh).
///
/// # Errors
/// Fails if the CA is unreachable or refuses.
pub async fn renew(dir: &Path) -> Result<Renewed, ClusterError> {
    let Some(old) = admission(dir)?.filter(|_| !authority_key(dir).exists()) else {
        sign_own(dir)?;
        return Ok(Renewed::Nothing);
    };
    let renewed = enrolment::renew(&old, &Key::read_private(&dir.join(IDENTITY_FILE))?).await?;
    // A concurrent command may have renewed through another machine.
    if admission(dir)?.as_ref() == Some(&old) { save_renewed(dir, &old, renewed) } else { Ok(Renewed::Nothing) }
}

/// Renews through the CA machine at the given address, and uses that address for later renewals. Retires the local CA
/// key if it has been superseded. Blocking.
///
/// # Errors
/// Fails if `dir` belongs to no cluster, or the CA is unreachable or refuses.
pub async fn renew_through(dir: &Path, addr: &HostPort) -> Result<Renewed, ClusterError> {
    let (key, old, authority) = load_membership(dir)?.ok_or_else(|| ClusterError::NoMember(dir.to_owned()))?;
    let old = Admission { peers: vec![addr.to_string()], ..old };
    let renewed = enrolment::renew(&old, &key).await?;
    let newest = credentials::ca_public_key(&renewed)?;
    if let Some(former) = authority.filter(|former| former.public() != newest) {
        let ((now, cluster_dir, _lock), key) = (lock_ca(dir)?, authority_key(dir));
        if now.public() != former.public() {
            return Ok(Renewed::Nothing); // the key was rotated locally in the meantime
        }
        // Certificates issued with the superseded key would be useless.
        let moved =
            fs::rename(&key, key.with_file_name(FORMER_KEY)).and_then(|()| key_chain::clear_superseded(&cluster_dir));
        moved.map_err(|error| ClusterError::File(key, error))?;
    }
    save_renewed(dir, &old, renewed)
}

/// On a CA machine, stores a fresh certificate, so that the machine stays a member even without the CA key.
pub(super) fn sign_own(dir: &Path) -> Result<(), ClusterError> {
    match load_membership(dir)? {
        Some((_key, own, Some(_authority))) => save_admission(dir, &own),
        _ => Ok(()),
    }
}

fn save_renewed(dir: &Path, old: &Admission, renewed: Admission) -> Result<Renewed, ClusterError> {
    let old_key = credentials::ca_public_key(old)?;
    let is_same = credentials::ca_public_key(&renewed)? == old_key;
    if !is_same {
        let cluster_dir = dir.join(DIR);
        key_chain::add_earlier_key(&cluster_dir, old_key)
            .and_then(|()| key_chain::clear_superseded(&cluster_dir))
            .map_err(|error| ClusterError::File(cluster_dir, error))?;
    }
    save_admission(dir, &Admission { peers: old.peers.clone(), ..renewed })?;
    Ok(if is_same { Renewed::Certificate } else { Renewed::OtherAuthority })
}
