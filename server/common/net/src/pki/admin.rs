//! CA administration: inviting, listing and revoking machines, and requiring signatures.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use shared::ids::PeerId;
use shared::wire::enrolment::{Invitation, InvitationOut, MemberOut, Status};
use shared::wire::labels::{LabelError, Labelled, Labels};

use crate::dial::HostPort;
use crate::pki::authority::{self, Authority};
use crate::pki::member_registry::MemberRecord;
use crate::pki::open_invitations::Terms;
use crate::pki::signature_policy::RESERVED_ID;
use crate::pki::{ClusterError, DIR, key_chain, status};

/// Shortest ID prefix accepted for a machine or invitation, to guard against typos.
const MIN_ID_PREFIX: usize = 6;

/// Creates an invitation to enrol through the given peer address, for machines that get `labels`. Blocking.
///
/// # Errors
/// Fails if `dir` has no current CA key or the invitation cannot be stored.
pub fn invite(dir: &Path, addr: &HostPort, terms: Terms, labels: &Labels) -> Result<Invitation, ClusterError> {
    let (authority, cluster_dir, _lock) = lock_current_ca(dir)?;
    let secret =
        authority.invitations().create(terms, labels).map_err(|error| ClusterError::File(cluster_dir, error))?;
    Ok(Invitation {
        place: addr.to_string(),
        cluster: authority.cluster().clone(),
        authority: authority.public(),
        secret,
    })
}

/// Lists the invitations created in `dir` that can still enrol machines. Blocking.
///
/// # Errors
/// Fails if `dir` has no current CA key.
pub fn invitations(dir: &Path) -> Result<Vec<Labelled<InvitationOut>>, ClusterError> {
    let (authority, cluster_dir, _lock) = lock_current_ca(dir)?;
    authority.invitations().list().map_err(|error| ClusterError::File(cluster_dir, error))
}

/// Cancels the open invitation whose ID starts with `id`, and returns it. Its machines stay members. Blocking.
///
/// # Errors
/// Fails if the prefix does not match exactly one open invitation, or `dir` has no current CA key.
pub fn cancel(dir: &Path, id: &str) -> Result<InvitationOut, ClusterError> {
    let (authority, cluster_dir, _lock) = lock_current_ca(dir)?;
    let failed = |error| ClusterError::File(cluster_dir.clone(), error);
    let mut found = authority.invitations().list().map_err(failed)?;
    found.retain(|invitation| has_prefix(&invitation.record.id, id));
    let [Labelled { record: invitation, .. }] =
        <[_; 1]>::try_from(found).map_err(|found| ClusterError::WhichInvitation(found.len()))?;
    authority.invitations().cancel(&invitation.id).map_err(failed)?;
    Ok(invitation)
}

fn has_prefix(id: &str, prefix: &str) -> bool {
    prefix.len() >= MIN_ID_PREFIX && id.starts_with(&prefix.to_ascii_lowercase())
}

/// Lists the machines enrolled by the CA in `dir`. Blocking.
///
/// # Errors
/// Fails if `dir` has no CA key.
pub fn members(dir: &Path) -> Result<Vec<Labelled<MemberOut>>, ClusterError> {
    let (authority, cluster_dir, _lock) = lock_ca(dir)?;
    let label = |record: MemberOut| Ok(Labelled { labels: authority.registry().labels(record.machine)?, record });
    let members = members_of(&authority).and_then(|members| members.into_iter().map(label).collect());
    members.map_err(|error| ClusterError::File(cluster_dir, error))
}

/// Adds labels to a member's next certificate, and returns all that it will have. Blocking.
///
/// # Errors
/// Fails if `dir` has no current CA key, the machine is unknown or revoked, or the labels are too long.
pub fn add_labels(dir: &Path, machine: PeerId, added: &Labels) -> Result<Labels, LabellingError> {
    let (authority, cluster_dir, _lock) = lock_current_ca(dir)?;
    let failed = |error| ClusterError::File(cluster_dir.clone(), error);
    let record = authority.registry().find(machine).map_err(failed)?;
    let record = record.ok_or_else(|| ClusterError::UnknownMachine(machine.short()))?;
    if record.revoked || authority.revocation_list().map_err(failed)?.machines.contains(&machine) {
        return Err(LabellingError::Revoked);
    }
    let labels = Labels::union([added, &authority.registry().labels(machine).map_err(failed)?])?;
    authority.registry().upsert_labelled(machine, &record, Some(&labels)).map_err(failed)?;
    Ok(labels)
}

#[derive(Debug, thiserror::Error)]
pub enum LabellingError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Labels(#[from] LabelError),
    #[error("the machine was revoked; invite it again with --label")]
    Revoked,
}

pub(super) fn members_of(authority: &Authority) -> io::Result<Vec<MemberOut>> {
    let (members, list) = (authority.registry().all()?, authority.revocation_list()?.machines);
    let member = |(machine, MemberRecord { role, since, host, renewed, revoked, .. }): (PeerId, MemberRecord)| {
        let revoked = revoked || list.contains(&machine);
        MemberOut { machine, role, since, host, renewed, revoked }
    };
    Ok(members.into_iter().map(member).collect())
}

/// Finds the machine that `query` identifies by ID, ID prefix, enrolment name or one of the `aliases`. Blocking.
///
/// Machines choose their own names, so only a full ID takes precedence over another match.
///
/// # Errors
/// Fails if no machine or several machines match, or `dir` has no CA key.
pub fn find_machine(dir: &Path, query: &str, aliases: &[(String, PeerId)]) -> Result<PeerId, ClusterError> {
    if let Ok(machine) = query.to_ascii_lowercase().parse() {
        return Ok(machine);
    }
    let members: Vec<_> = members(dir)?.into_iter().map(|member| member.record).collect();
    let names = members.iter().map(|member| (&member.host, member.machine));
    let names = names.chain(aliases.iter().map(|(name, machine)| (name, *machine)));
    let mut found: BTreeSet<_> =
        names.filter(|(name, _)| !name.is_empty() && *name == query).map(|(_, machine)| machine).collect();
    // A replacement often takes the name of a revoked machine.
    let revoked: BTreeSet<_> = members.iter().filter(|member| member.revoked).map(|member| member.machine).collect();
    if !found.is_subset(&revoked) {
        found.retain(|machine| !revoked.contains(machine));
    }
    found.extend(members.iter().map(|member| member.machine).filter(|id| has_prefix(&id.to_string(), query)));
    match found.first() {
        None => Err(ClusterError::UnknownMachine(query.to_owned())),
        Some(machine) if found.len() == 1 => Ok(*machine),
        Some(_) => Err(ClusterError::AmbiguousMachine(query.to_owned(), found.into_iter().collect())),
    }
}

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
/// Fails if the prefix does not match exactly one machine, or `dir` has no current CA key.
pub fn revoke(dir: &Path, id: &str) -> Result<Revoked, ClusterError> {
    let (authority, cluster_dir, _lock) = lock_current_ca(dir)?;
    let known = authority.registry().all().map_err(|error| ClusterError::File(cluster_dir, error))?;
    let id = id.to_ascii_lowercase();
    let matches_prefix = |machine: &&PeerId| has_prefix(&machine.to_string(), &id);
    let found: Vec<_> = known.keys().filter(matches_prefix).copied().collect();
    // Accept an unknown full ID: another CA machine may have enrolled it.
    let machine = match (&found[..], id.parse()) {
        ([machine], _) => *machine,
        ([], Ok(RESERVED_ID)) => return Err(ClusterError::UnknownMachine(id)),
        ([], Ok(machine)) => machine,
        _ => return Err(ClusterError::WhichMachine { id, count: found.len() }),
    };
    if machine == status(dir)?.machine {
        return Err(ClusterError::Itself);
    }
    authority.revoke(machine)?;
    let invitation = known.get(&machine).map(|known| &known.invitation).filter(|invitation| !invitation.is_empty());
    let same_invitation = |(other, record): &(&PeerId, &MemberRecord)| {
        **other != machine && !record.revoked && Some(&record.invitation) == invitation
    };
    let companions = known.iter().filter(same_invitation).map(|(other, _)| *other).collect();
    Ok(Revoked { machine, is_known: !found.is_empty(), companions })
}

/// Like [`revoke`], for a machine that is not suspect: its invitation stays valid. Blocking.
pub fn retire(dir: &Path, machine: PeerId) -> Result<Revoked, ClusterError> {
    let (authority, cluster_dir, lock) = lock_current_ca(dir)?;
    authority.invitations().forget_use(machine).map_err(|error| ClusterError::File(cluster_dir, error))?;
    drop(lock);
    revoke(dir, &machine.to_string())
}

/// Makes all members reject unsigned updates. Idempotent and irreversible. Blocking.
///
/// # Errors
/// Fails if `dir` has no current CA key, or the revocation list is full or cannot be written.
pub fn require_signatures(dir: &Path) -> Result<(), ClusterError> {
    let (authority, _cluster_dir, _lock) = lock_current_ca(dir)?;
    Ok(authority.require_signatures()?)
}

/// Loads and locks the CA in `dir`. Returns the CA, its directory and the lock guard.
pub(super) fn lock_ca(dir: &Path) -> Result<(Authority, PathBuf, File), ClusterError> {
    let (Status { cluster, .. }, cluster_dir) = (status(dir)?, dir.join(DIR));
    let guard = authority::lock(&cluster_dir).map_err(|error| ClusterError::File(cluster_dir.clone(), error))?;
    let authority = Authority::load(&cluster_dir, &cluster)?;
    Ok((authority.ok_or(ClusterError::NoAuthority(cluster))?, cluster_dir, guard))
}

/// Like [`lock_ca`], but fails if the CA key has been superseded.
pub(super) fn lock_current_ca(dir: &Path) -> Result<(Authority, PathBuf, File), ClusterError> {
    let (authority, cluster_dir, guard) = lock_ca(dir)?;
    if key_chain::superseded_file(&cluster_dir).exists() {
        Err(ClusterError::Superseded)
    } else {
        Ok((authority, cluster_dir, guard))
    }
}
