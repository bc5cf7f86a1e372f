//! CA administration: inviting, listing and revoking machines.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shared::ids::PeerId;
use shared::wire::joining::{Invitation, MemberOut, Role, Status};

use crate::cluster::authority::{self, Authority};
use crate::cluster::roll::Known;
use crate::cluster::{ClusterError, DIR, status, succession};
use crate::dial::HostPort;

/// Shortest ID prefix accepted for revocation, to guard against typos.
const LEAST_OF_ID: usize = 6;

/// Creates an invitation to enrol through the given peer address. Blocking.
///
/// # Errors
///
/// Fails if `dir` has no current CA key or the invitation cannot be stored.
pub fn invite(
    dir: &Path,
    place: &HostPort,
    role: Role,
    uses: u32,
    valid: Duration,
) -> Result<Invitation, ClusterError> {
    let (authority, folder, _alone) = valid_authority_of(dir)?;
    let secret = authority.invitations().open(role, uses, valid).map_err(|error| ClusterError::File(folder, error))?;
    Ok(Invitation {
        place: place.to_string(),
        cluster: authority.cluster().clone(),
        authority: authority.public(),
        secret,
    })
}

/// Lists the machines enrolled by the CA in `dir`. Blocking.
///
/// # Errors
///
/// Fails if `dir` has no CA key.
pub fn members(dir: &Path) -> Result<Vec<MemberOut>, ClusterError> {
    let (authority, folder, _alone) = authority_of(dir)?;
    members_of(&authority).map_err(|error| ClusterError::File(folder, error))
}

/// Lists the machines enrolled by `authority`. Blocking.
///
/// # Errors
///
/// Fails if the registry or revocation list cannot be read.
pub(super) fn members_of(authority: &Authority) -> io::Result<Vec<MemberOut>> {
    let (members, list) = (authority.roll().all()?, authority.revoked()?.machines);
    let member = |(machine, Known { role, since, host, renewed, revoked, .. }): (PeerId, Known)| {
        let revoked = revoked || list.contains(&machine);
        MemberOut { machine, role, since, host, renewed, revoked }
    };
    Ok(members.into_iter().map(member).collect())
}

/// The result of revoking a machine.
#[derive(Debug)]
pub struct Revoked {
    pub machine: PeerId,
    /// Whether the machine was in the local member registry.
    pub is_known: bool,
    /// Unrevoked machines that enrolled with the same invitation.
    pub companions: Vec<PeerId>,
}

/// Revokes the machine whose ID starts with `id`. Blocking.
///
/// # Errors
///
/// Fails if the prefix does not match exactly one machine, or `dir` has no current CA key.
pub fn revoke(dir: &Path, id: &str) -> Result<Revoked, ClusterError> {
    let (authority, folder, _alone) = valid_authority_of(dir)?;
    let known = authority.roll().all().map_err(|error| ClusterError::File(folder, error))?;
    let id = id.to_ascii_lowercase();
    let is_meant = |machine: &&PeerId| id.len() >= LEAST_OF_ID && machine.to_string().starts_with(&id);
    let found: Vec<_> = known.keys().filter(is_meant).copied().collect();
    // Accept an unknown full ID: another CA machine may have enrolled it.
    let machine = match (&found[..], id.parse()) {
        ([machine], _) => *machine,
        ([], Ok(machine)) => machine,
        _ => return Err(ClusterError::WhichMachine { id, count: found.len() }),
    };
    if machine == status(dir)?.machine {
        return Err(ClusterError::Itself);
    }
    authority.revoke(machine)?;
    let invitation = known.get(&machine).map(|known| &known.invitation).filter(|invitation| !invitation.is_empty());
    let came_with =
        |(other, its): &(&PeerId, &Known)| **other != machine && !its.revoked && Some(&its.invitation) == invitation;
    let companions = known.iter().filter(came_with).map(|(other, _)| *other).collect();
    Ok(Revoked { machine, is_known: !found.is_empty(), companions })
}

/// Loads and locks the CA in `dir`. Returns the CA, its directory and the lock guard.
pub(super) fn authority_of(dir: &Path) -> Result<(Authority, PathBuf, File), ClusterError> {
    let (Status { cluster, .. }, folder) = (status(dir)?, dir.join(DIR));
    let alone = authority::lock(&folder).map_err(|error| ClusterError::File(folder.clone(), error))?;
    let authority = Authority::of(&folder, &cluster)?;
    Ok((authority.ok_or(ClusterError::NoAuthority(cluster))?, folder, alone))
}

/// Like [`authority_of`], but fails if the CA key has been superseded.
pub(super) fn valid_authority_of(dir: &Path) -> Result<(Authority, PathBuf, File), ClusterError> {
    let (authority, folder, alone) = authority_of(dir)?;
    if succession::superseded_file(&folder).exists() {
        Err(ClusterError::Superseded)
    } else {
        Ok((authority, folder, alone))
    }
}
