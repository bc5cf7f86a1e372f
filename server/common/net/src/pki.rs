//! Cluster membership and its public key infrastructure. An enrolled machine has these files in its data directory:
//!
//! ```text
//! identity.key           the machine's private key
//! cluster/member.json    cluster name, role and certificates
//! cluster/name           the name chosen at enrolment, if any
//! cluster/signatures-required  present once updates must be signed
//! cluster/authority.key  private key of the certificate authority (CA machines only)
//! cluster/invitations/   open invitations (CA machines only)
//! cluster/members/       member registry (CA machines only)
//! ```
//!
//! After a CA key rotation, the last two are in a subdirectory named after the new key.

use std::future::pending;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use std::{fs, io};

use grapevine_base::hint::Hint;
use grapevine_base::identity::{IDENTITY_FILE, Key, KeyError};
use grapevine_base::{private_file, text};
use grapevine_tree::remove::remove_tree;
use rustix::system::uname;
use shared::gossip::signatures::Verifier;
use shared::ids::{ClusterName, PeerId};
use shared::wire::enrolment::{Admission, Invitation, Role, Status};
use shared::wire::labels::Labels;
use shared::wire::signed::Signature;
use shared::wire::update::FileUpdate;
use tokio::sync::watch;

use crate::dial::HostPort;
use crate::enclosure::Enclosure;
use crate::pki::authority::{AdmissionError, Authority};
use crate::pki::backup::BackupError;
use crate::pki::certificates::LeafKind;
use crate::pki::credentials::{Credentials, CredentialsError, Machine};
use crate::pki::enrolment::JoinError;
use crate::pki::member_registry::EnrolledPeer;
use crate::pki::revocations::{RevocationError, Revocations};
use crate::pki::signature_policy::RESERVED_ID;
use crate::pki::signatures::UpdateSignatures;

pub mod admin;
pub mod authority;
pub mod backup;
pub mod certificates;
pub mod clearance;
pub mod credentials;
pub mod enrolment;
pub mod invitation;
mod key_chain;
pub mod member_registry;
pub mod open_invitations;
mod receipt_signer;
pub mod receipts;
pub mod renewal;
pub mod revocations;
pub mod rotation;
mod signature_policy;
pub mod signatures;

/// Subdirectory of the data directory that holds the membership files.
pub const DIR: &str = "cluster";
/// File that stores the machine's [`Admission`].
const MEMBER_FILE: &str = "member.json";
/// File that stores the name chosen at enrolment.
const NAME_FILE: &str = "name";
pub const SUPERSEDED: &str = "the cluster's CA key was rotated on another machine, so this machine can no longer enrol or revoke members. \
 If you rotated it, restore a new backup of that machine here. If not, the key was stolen: run `grapevine \
 cluster rotate` here";

#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error("{dir} already belongs to the cluster {cluster}; run {} first", Hint::local("cluster leave"))]
    Member { dir: PathBuf, cluster: ClusterName },
    #[error(
        "{0} belongs to no cluster: run `cluster init` or `cluster join`, or choose another directory with \
         --data-dir"
    )]
    NoMember(PathBuf),
    /// Continuing would overwrite an existing CA key.
    #[error(
        "{0} holds a cluster's CA key, but member.json is missing; move it away before creating or joining \
         another cluster"
    )]
    HasAuthority(PathBuf),
    #[error("the CA key of the cluster {0} is not on this machine; run this command on a machine that has it")]
    NoAuthority(ClusterName),
    #[error("{0} is damaged: {1}")]
    Damaged(PathBuf, String),
    #[error("failed to access {0}")]
    File(PathBuf, #[source] io::Error),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    #[error("{0}")]
    Join(#[from] JoinError),
    /// An ID prefix matches no machine, or more than one.
    #[error(
        "{count} machines enrolled here match the ID prefix {id}; see {}. Use the full ID for a machine enrolled \
         elsewhere",
        Hint::local("cluster members")
    )]
    WhichMachine { id: String, count: usize },
    #[error(
        "cannot leave the cluster {cluster}: this machine holds its CA key. If another machine also has the \
         key, or you are retiring the cluster, remove {folder} and the identity.key next to it"
    )]
    Leave { cluster: ClusterName, folder: PathBuf },
    #[error("{SUPERSEDED}")]
    Superseded,
    /// A CA machine tried to revoke itself, which could not be undone.
    #[error("this machine holds the cluster's CA key and cannot revoke itself")]
    Itself,
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Revocation(#[from] RevocationError),
    #[error(
        "no machine has the name or ID prefix {0:?}; see {list}. Use the full ID for a machine enrolled elsewhere",
        list = Hint::local("cluster members")
    )]
    UnknownMachine(String),
    #[error(
        "{0:?} matches several machines; use one of their IDs: {ids}",
        ids = .1.iter().map(PeerId::to_string).collect::<Vec<_>>().join(", ")
    )]
    AmbiguousMachine(String, Vec<PeerId>),
    /// The message omits the prefix, which may be a mistyped secret.
    #[error(
        "{0} open invitations match; {list} lists their IDs (give at least 6 characters)",
        list = Hint::local("cluster invitations")
    )]
    WhichInvitation(usize),
    #[error("--invitation requires --data-dir, where the peer stores its cluster credentials")]
    NoDataDir,
}

/// The cluster this process belongs to: its name and, on an enrolled machine, the credentials. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    name: ClusterName,
    member: Option<Arc<Member>>,
    enclosure: Option<Arc<Enclosure>>,
}

#[derive(Debug)]
struct Member {
    machine: Arc<Machine>,
    signatures: Arc<UpdateSignatures>,
    role: Role,
    name: Option<String>,
    peers: watch::Sender<Vec<HostPort>>,
}

impl Cluster {
    /// Creates an unauthenticated cluster, open to any peer that knows its name.
    pub fn open(name: ClusterName) -> Self {
        Self { name, member: None, enclosure: None }
    }

    /// Lets an unauthenticated cluster be closed to other processes.
    #[must_use]
    pub fn enclosed(self) -> Self {
        Self { enclosure: Some(Arc::default()), ..self }
    }

    pub fn enclosure(&self) -> Option<&Arc<Enclosure>> {
        self.enclosure.as_ref()
    }

    /// Loads the membership from the data directory `dir`, or returns `None` if the machine is not enrolled. Blocking.
    ///
    /// # Errors
    /// Fails if the key or certificates are unreadable or invalid.
    pub fn of(dir: &Path) -> Result<Option<Self>, ClusterError> {
        let Some((key, admission, authority)) = load_membership(dir)? else { return Ok(None) };
        let peers = watch::Sender::new(peers_of(dir, &admission)?);
        let machine = Arc::new(Machine::new(key, &admission, authority, &dir.join(DIR))?);
        let name = text::read(&dir.join(DIR).join(NAME_FILE)).ok();
        let name = name.map(|name| name.trim().to_owned()).filter(|name| !name.is_empty());
        let signatures = Arc::new(UpdateSignatures::new(admission.cluster.clone(), Arc::clone(&machine)));
        let member = Member { machine, signatures, role: admission.role, name, peers };
        Ok(Some(Self { name: admission.cluster, member: Some(Arc::new(member)), enclosure: None }))
    }

    /// Reloads the certificates from `dir` and returns whether the CA key changed. Open connections survive unless it
    /// did. Blocking.
    ///
    /// # Errors
    /// Fails if the new certificates are unusable. The previous ones then stay in effect.
    pub fn refresh(&self, dir: &Path) -> Result<bool, ClusterError> {
        let mut ca_key_changed = false;
        if let Some((member, (_key, admission, authority))) = self.member.as_ref().zip(load_membership(dir)?) {
            let peers = peers_of(dir, &admission)?;
            ca_key_changed = !member.machine.revocations().trusts(&credentials::ca_public_key(&admission)?);
            member.machine.replace(&admission, authority)?;
            member.peers.send_if_modified(|known| std::mem::replace(known, peers.clone()) != peers);
        }
        Ok(ca_key_changed)
    }

    pub fn name(&self) -> &ClusterName {
        &self.name
    }

    /// Returns this machine's role, or `None` in an unauthenticated cluster.
    pub fn role(&self) -> Option<Role> {
        self.member.as_ref().map(|member| member.role)
    }

    /// Returns the peer addresses of the CA machine that renews this machine's certificate.
    pub fn peers(&self) -> Vec<HostPort> {
        self.member.as_ref().map_or_else(Vec::new, |member| member.peers.borrow().clone())
    }

    /// Subscribes to changes of [`Self::peers`]. Returns `None` in an unauthenticated cluster.
    pub fn watch_peers(&self) -> Option<watch::Receiver<Vec<HostPort>>> {
        self.member.as_ref().map(|member| member.peers.subscribe())
    }

    /// Watches the labels of this machine's certificate. Returns `None` in an unauthenticated cluster.
    pub fn labels(&self) -> Option<watch::Receiver<Labels>> {
        self.member.as_ref().map(|member| member.machine.labels.subscribe())
    }

    /// Waits until a dialled peer presents a certificate from an unknown CA, and returns the addresses of such peers.
    /// Never completes in an unauthenticated cluster.
    pub async fn doubted(&self) -> Vec<HostPort> {
        match &self.member {
            Some(member) => member.machine.wait_for_untrusted().await,
            None => pending().await,
        }
    }

    /// Returns the revocation state, or `None` in an unauthenticated cluster.
    pub fn revocations(&self) -> Option<&Arc<Revocations>> {
        self.member.as_ref().map(|member| member.machine.revocations())
    }

    /// Returns the name that this machine chose at enrolment, if any.
    pub fn machine_name(&self) -> Option<&str> {
        self.member.as_ref()?.name.as_deref()
    }

    /// Returns whether `machine` is on the current revocation list.
    pub fn is_revoked(&self, machine: &PeerId) -> bool {
        *machine != RESERVED_ID && self.revocations().is_some_and(|revocations| revocations.has(machine))
    }

    /// Returns whether updates must be signed. Once true, it stays true.
    pub fn requires_signatures(&self) -> bool {
        self.revocations().is_some_and(|revocations| revocations.requires_signatures())
    }

    /// Returns a verifier that follows revocations and key rotations, or `None` unless signatures are required.
    pub fn verifier(&self) -> Option<Arc<dyn Verifier>> {
        let member = self.member.as_ref().filter(|_| self.requires_signatures())?;
        Some(Arc::<UpdateSignatures>::clone(&member.signatures))
    }

    /// Signs `update` with the machine key, or returns `None` unless this machine has the role `api`.
    ///
    /// # Errors
    /// Fails if encoding or signing fails.
    pub fn sign_update(&self, update: &FileUpdate) -> io::Result<Option<Signature>> {
        let publisher = self.member.as_ref().filter(|member| member.role == Role::Api);
        publisher.map(|member| member.signatures.sign(update)).transpose()
    }

    /// Returns the CA's current public key, or `None` in an unauthenticated cluster.
    pub fn ca_key(&self) -> Option<[u8; 32]> {
        self.member.as_ref().map(|member| member.machine.ca_key())
    }

    /// Lists the unrevoked members with the role `peer`, or returns `None` unless this machine holds the CA key.
    /// Blocking.
    ///
    /// # Errors
    /// Fails if the member registry is unreadable.
    pub fn enrolled_peers(&self) -> io::Result<Option<Vec<EnrolledPeer>>> {
        let Some(authority) = self.authority() else { return Ok(None) };
        let mut records = authority.registry().all()?;
        records.retain(|machine, record| record.role == Role::Peer && !record.revoked && !self.is_revoked(machine));
        let peers = records.into_iter().map(|(machine, record)| {
            let name = if record.host.is_empty() { machine.short() } else { record.host };
            EnrolledPeer { machine, name, ephemeral: record.ephemeral }
        });
        Ok(Some(peers.collect()))
    }

    /// Returns the labels of a member's next certificate. They are empty unless this machine holds the CA key. Blocking.
    ///
    /// # Errors
    /// Fails if the member registry is unreadable.
    pub fn granted_labels(&self, machine: PeerId) -> io::Result<Labels> {
        self.authority().map_or_else(|| Ok(Labels::default()), |authority| authority.registry().labels(machine))
    }

    /// Returns when the member registry last changed, or `None` if this machine has none. Costs one `stat` call.
    pub fn registry_modified(&self) -> Option<SystemTime> {
        self.authority()?.registry().modified().ok()
    }

    fn authority(&self) -> Option<Authority> {
        self.member.as_ref()?.machine.authority()
    }

    /// Issues credentials for a peer or bridge on this machine that uses `key`.
    ///
    /// # Errors
    /// Fails if the leaf certificate cannot be issued.
    pub fn credentials(&self, key: &Key, kind: LeafKind) -> Result<Credentials, CredentialsError> {
        let machine = self.member.as_ref().map(|member| Arc::clone(&member.machine));
        Credentials::new(key, kind, machine, self.enclosure.clone())
    }

    /// Issues credentials with an ephemeral key, for one connection or process.
    ///
    /// # Errors
    /// Fails if the key or certificate cannot be generated.
    pub fn passing(&self, kind: LeafKind) -> Result<Credentials, CredentialsError> {
        self.credentials(&Key::generate()?, kind)
    }
}

/// Returns the host name, which is the default machine name.
pub fn host_name() -> String {
    uname().nodename().to_string_lossy().into_owned()
}

/// Parses the CA machine's peer addresses from `admission`.
fn peers_of(dir: &Path, admission: &Admission) -> Result<Vec<HostPort>, ClusterError> {
    let peers = admission.peers.iter().map(|peer| peer.parse()).collect::<Result<_, _>>();
    peers.map_err(|reason| ClusterError::Damaged(member_file(dir), reason))
}

/// Creates a cluster with `dir` as its CA and first member. Returns the machine ID. Signatures are optional until
/// [`admin::require_signatures`] is called. Blocking.
///
/// # Errors
/// Fails if `dir` already belongs to a cluster or is not writable.
pub fn init(dir: &Path, name: &ClusterName) -> Result<PeerId, ClusterError> {
    ensure_not_enrolled(dir)?;
    let cluster_dir = dir.join(DIR);
    let created = private_file::create_dir(&cluster_dir).and_then(|()| clear_ca_records(&cluster_dir));
    created.map_err(|error| ClusterError::File(cluster_dir.clone(), error))?;
    Key::generate()?.write(&cluster_dir.join(key_chain::KEY))?;
    enrol_self(dir, name, Role::Api, Vec::new())
}

/// Deletes the members and invitations left by a previous CA, so that a new cluster does not inherit them. Blocking.
fn clear_ca_records(cluster_dir: &Path) -> io::Result<()> {
    for subdir in [member_registry::DIR, open_invitations::DIR] {
        remove_tree(&cluster_dir.join(subdir))?;
    }
    signature_policy::clear(cluster_dir)?;
    key_chain::clear_superseded(cluster_dir)
}

/// Returns the path of the marker file that exists once the CA key was rotated on another machine.
pub fn superseded_file(dir: &Path) -> PathBuf {
    key_chain::superseded_file(&dir.join(DIR))
}

/// Enrols this machine with `invitation` and stores its certificates in `dir`. `name` defaults to the host name.
///
/// # Errors
/// Fails if `dir` already belongs to a cluster or the CA does not accept the request.
pub async fn join(dir: &Path, invitation: &Invitation, name: Option<&str>) -> Result<Admission, ClusterError> {
    ensure_not_enrolled(dir)?;
    Key::of(dir, false)?;
    // Check the key's permissions first: failing later would waste the invitation.
    let key = Key::read_private(&dir.join(IDENTITY_FILE))?;
    let admission = enrolment::join(invitation, &key, &name.map_or_else(host_name, str::to_owned)).await?;
    let admission = Admission { peers: vec![invitation.place.clone()], ..admission };
    signature_policy::clear(&dir.join(DIR)).map_err(|error| ClusterError::File(dir.join(DIR), error))?;
    if let Some(name) = name {
        save(dir, NAME_FILE, name.as_bytes())?;
    }
    save_admission(dir, &admission)?;
    Ok(admission)
}

/// Returns whether `dir` already belongs to the cluster that issued `invitation`, which may be used up or expired.
///
/// # Errors
/// Fails if `dir` belongs to another cluster, even one of the same name, or has received its own revocation.
pub async fn has_joined(dir: &Path, invitation: &Invitation) -> Result<bool, ClusterError> {
    let Some(Admission { cluster, .. }) = admission(dir)? else { return Ok(false) };
    let knows_issuer = || {
        let current = admission(dir)?.as_ref().map(credentials::ca_public_key).transpose()?;
        let cluster_dir = dir.join(DIR);
        let earlier = key_chain::earlier_keys(&cluster_dir).map_err(|error| ClusterError::File(cluster_dir, error))?;
        Ok::<_, ClusterError>(current == Some(invitation.authority) || earlier.contains(&invitation.authority))
    };
    // Renewal reveals a key rotation that this machine has missed.
    let is_same =
        cluster == invitation.cluster && (knows_issuer()? || (renewal::renew(dir).await.is_ok() && knows_issuer()?));
    if !is_same {
        return Err(ClusterError::Member { dir: dir.to_owned(), cluster });
    }
    if status(dir)?.revoked { Err(JoinError::Refused(AdmissionError::Revoked.to_string()).into()) } else { Ok(true) }
}

/// Deletes the local membership and the identity key, which may have been revoked. Returns the cluster's name. Other
/// members are not notified. Blocking.
///
/// # Errors
/// Fails if `dir` belongs to no cluster or holds the current CA key.
pub fn leave(dir: &Path) -> Result<ClusterName, ClusterError> {
    let (admission, cluster_dir) = (admission(dir)?, dir.join(DIR));
    let Admission { cluster, .. } = admission.ok_or_else(|| ClusterError::NoMember(dir.to_owned()))?;
    if authority_key(dir).exists() && !superseded_file(dir).exists() {
        return Err(ClusterError::Leave { cluster, folder: cluster_dir });
    }
    let key = dir.join(IDENTITY_FILE);
    match fs::remove_file(&key) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(ClusterError::File(key, error)),
        _ => {}
    }
    remove_tree(&cluster_dir).map_err(|error| ClusterError::File(cluster_dir, error))?;
    Ok(cluster)
}

/// Enrols this machine with its own CA key and returns the machine ID.
fn enrol_self(dir: &Path, cluster: &ClusterName, role: Role, peers: Vec<String>) -> Result<PeerId, ClusterError> {
    let (cluster_dir, key) = (dir.join(DIR), Key::of(dir, false)?);
    let authority =
        Authority::load(&cluster_dir, cluster)?.ok_or_else(|| ClusterError::NoAuthority(cluster.clone()))?;
    let admission = authority.sign(role, key.public()).map_err(|error| ClusterError::File(dir.join(DIR), error))?;
    authority
        .register(key.peer(), role, &host_name(), String::new(), false, None)
        .map_err(|error| ClusterError::File(cluster_dir, error))?;
    save_admission(dir, &Admission { peers, ..admission })?;
    Ok(key.peer())
}

/// Loads the machine's key, its certificates and, if present, the CA.
fn load_membership(dir: &Path) -> Result<Option<(Key, Admission, Option<Authority>)>, ClusterError> {
    let Some(admission) = admission(dir)? else { return Ok(None) };
    let (key, authority) =
        (Key::read_private(&dir.join(IDENTITY_FILE))?, Authority::load(&dir.join(DIR), &admission.cluster)?);
    let admission = match &authority {
        // A CA machine reissues its own certificate, so it never expires.
        Some(authority) => {
            let reissued = authority
                .sign(admission.role, key.public())
                .map_err(|error| ClusterError::File(dir.join(DIR), error))?;
            Admission { peers: admission.peers, ..reissued }
        }
        None => admission,
    };
    Ok(Some((key, admission, authority)))
}

/// Reads `member.json`, or returns `None` if the machine is not enrolled. Blocking.
///
/// # Errors
/// Fails if the file is unreadable or corrupt.
pub fn admission(dir: &Path) -> Result<Option<Admission>, ClusterError> {
    let path = member_file(dir);
    match fs::read(&path) {
        Ok(bytes) => match text::parse_json(&bytes) {
            Ok(admission) => Ok(Some(admission)),
            Err(error) => Err(ClusterError::Damaged(path, error.to_string())),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(ClusterError::File(path, error)),
    }
}

/// Returns when this machine's certificate expires, in seconds since the Unix epoch, or `None` without readable
/// credentials. Blocking.
pub fn expiry(dir: &Path) -> Option<u64> {
    let (_key, admission, _authority) = load_membership(dir).ok()??;
    Some(admission.until_ms / 1000)
}

/// Blocks enrolment, revocation and key rotation until the returned file is dropped, so that the membership files can
/// be copied. Returns `None` on a machine without the CA key. Blocking.
///
/// # Errors
/// Fails if the lock cannot be taken.
pub fn freeze(dir: &Path) -> io::Result<Option<fs::File>> {
    authority_key(dir).exists().then(|| authority::lock(&dir.join(DIR))).transpose()
}

/// Returns the membership status of the data directory `dir`. Blocking.
///
/// # Errors
/// Fails if `dir` belongs to no cluster.
pub fn status(dir: &Path) -> Result<Status, ClusterError> {
    let (key, admission, authority) = load_membership(dir)?.ok_or_else(|| ClusterError::NoMember(dir.to_owned()))?;
    let (machine, cluster_dir) = (key.peer(), dir.join(DIR));
    let list = revocations::read(&cluster_dir, &admission.cluster, &credentials::ca_public_key(&admission)?);
    let revoked = list.map_err(|error| ClusterError::File(cluster_dir, error))?.machines.contains(&machine);
    let Admission { cluster, role, .. } = admission;
    let invites = authority.is_some();
    let superseded = invites && superseded_file(dir).exists();
    Ok(Status { cluster, machine, role, invites, revoked, superseded })
}

/// Like [`Cluster::requires_signatures`], but only reads the data directory `dir`. Blocking.
///
/// # Errors
/// Fails if the membership files are unreadable.
pub fn requires_signatures(dir: &Path) -> Result<bool, ClusterError> {
    let Some(admission) = admission(dir)? else { return Ok(false) };
    let cluster_dir = dir.join(DIR);
    let failed = |error| ClusterError::File(cluster_dir.clone(), error);
    let list = revocations::read(&cluster_dir, &admission.cluster, &credentials::ca_public_key(&admission)?);
    Ok(list.map_err(failed)?.machines.contains(&RESERVED_ID)
        || signature_policy::is_recorded(&cluster_dir).map_err(failed)?
        || certificates::requires_signatures(&credentials::machine_certificate(&admission)?))
}

/// Returns the labels of the certificate in the data directory `dir`. Blocking.
pub fn labels(dir: &Path) -> Result<Labels, ClusterError> {
    let Some((_key, admission, _authority)) = load_membership(dir)? else { return Ok(Labels::default()) };
    Ok(certificates::labels(&credentials::machine_certificate(&admission)?))
}

/// Returns the path of `member.json`, the last file written when credentials change.
pub fn member_file(dir: &Path) -> PathBuf {
    dir.join(DIR).join(MEMBER_FILE)
}

pub fn authority_key(dir: &Path) -> PathBuf {
    dir.join(DIR).join(key_chain::KEY)
}

fn ensure_not_enrolled(dir: &Path) -> Result<(), ClusterError> {
    let member = |Admission { cluster, .. }| Err(ClusterError::Member { dir: dir.to_owned(), cluster });
    admission(dir)?.map_or(Ok(()), member)?;
    let key = authority_key(dir);
    if key.exists() { Err(ClusterError::HasAuthority(key)) } else { Ok(()) }
}

/// Writes `member.json`, which completes enrolment.
fn save_admission(dir: &Path, admission: &Admission) -> Result<(), ClusterError> {
    if certificates::requires_signatures(&credentials::machine_certificate(admission)?) {
        let cluster_dir = dir.join(DIR);
        let recorded = private_file::create_dir(&cluster_dir).and_then(|()| signature_policy::record(&cluster_dir));
        recorded.map_err(|error| ClusterError::File(cluster_dir, error))?;
    }
    let text = serde_json::to_vec_pretty(admission);
    save(dir, MEMBER_FILE, &text.map_err(|error| ClusterError::Damaged(member_file(dir), error.to_string()))?)
}

/// Writes a file in the cluster directory.
fn save(dir: &Path, file: &str, bytes: &[u8]) -> Result<(), ClusterError> {
    let path = dir.join(DIR).join(file);
    let written = private_file::create_dir(&dir.join(DIR)).and_then(|()| private_file::write(&path, bytes));
    written.map_err(|error| ClusterError::File(path, error))
}
