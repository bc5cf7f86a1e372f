//! Cluster enrolment formats: invitations, the messages exchanged with the certificate authority (CA), and stored
//! credentials. Messages use postcard and files use JSON.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterName, PeerId};
use crate::wire::binary::{self, BinaryError};
use crate::wire::revocations::RevocationList;

/// Maximum encoded size of a [`Request`] or [`EnrolmentResponse`], several times the size of two certificates.
pub const MAX_BYTES: usize = 16 * 1024;

/// A machine's permissions in its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// May run peers, which store and relay files.
    Peer,
    /// May run a bridge, which submits updates to peers.
    Bridge,
    /// May run both peers and a bridge, as an API server requires.
    Api,
}

impl Role {
    pub const ALL: [Self; 3] = [Self::Peer, Self::Bridge, Self::Api];

    /// Returns whether this role may run peers.
    pub fn has_peers(self) -> bool {
        matches!(self, Self::Peer | Self::Api)
    }

    /// Returns whether this role may submit updates to peers.
    pub fn has_bridge(self) -> bool {
        matches!(self, Self::Bridge | Self::Api)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Peer => "peer",
            Self::Bridge => "bridge",
            Self::Api => "api",
        })
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|role| role.to_string() == text);
        found.ok_or_else(|| "expected peer, bridge or api".to_owned())
    }
}

/// An invitation to join a cluster. Keep it secret: any holder can enrol a machine.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// Address (`HOST:PORT`) of a peer on the CA machine.
    pub place: String,
    pub cluster: ClusterName,
    /// The CA's Ed25519 public key. The responder must present a certificate issued by this CA.
    pub authority: [u8; 32],
    /// The invitation secret. The CA stores only its hash.
    pub secret: [u8; 16],
}

impl fmt::Debug for OpenInvitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OpenInvitation({}, until {})", self.role, self.until_ms)
    }
}

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Invitation({}, {})", self.cluster, self.place)
    }
}

/// The CA's record of an outstanding invitation.
#[derive(Clone, Serialize, Deserialize)]
pub struct OpenInvitation {
    /// The key used to verify that a machine holds the invitation.
    pub proof_key: [u8; 32],
    /// The role granted to the invited machine.
    pub role: Role,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub until_ms: u64,
}

/// An invited machine's request to join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The invitation's ID.
    pub invitation: [u8; 16],
    /// Proof of holding the invitation, bound to this connection and `key` to prevent replay.
    pub proof: [u8; 32],
    /// The machine's public key (Ed25519).
    pub key: [u8; 32],
    /// The machine's signature over the TLS channel binding.
    pub signature: Vec<u8>,
    /// The machine's host name, for display only.
    pub host: String,
}

/// A member's request for a new certificate. The old certificate may already have expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The machine's public key.
    pub key: [u8; 32],
    /// The machine's signature over the TLS channel binding.
    pub signature: Vec<u8>,
    /// The role granted at enrolment.
    pub role: Role,
    /// Proof of membership, from [`Admission::standing`].
    pub standing: Vec<u8>,
}

/// A request to the cluster's CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Join(JoinRequest),
    Renew(Renewal),
}

/// The CA's response to a join or renewal request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnrolmentResponse {
    /// The request was granted.
    Admitted {
        /// The postcard-encoded [`Admission`].
        admission: Vec<u8>,
        /// The CA's signature over `admission` and the TLS channel binding. Without it, any member could forge the
        /// response.
        signature: Vec<u8>,
    },
    /// The request was rejected for the given reason.
    Refused(String),
}

/// A machine's cluster credentials, stored in its data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    pub cluster: ClusterName,
    pub role: Role,
    /// Bootstrap peer addresses (`HOST:PORT`).
    pub peers: Vec<String>,
    /// The machine's certificate (PEM), signed by the CA.
    pub certificate: String,
    /// Certificate expiry time, in milliseconds since the Unix epoch.
    pub until_ms: u64,
    /// The CA certificate (PEM).
    pub authority: String,
    /// Proof of membership: the CA's signature over [`standing`]. Allows certificate renewal at any machine with the CA
    /// key, not only the one that handled the enrolment.
    #[serde(default)]
    pub standing: Vec<u8>,
}

/// Returns the bytes that the CA signs to attest that the machine with `key` has `role` in `cluster`.
///
/// # Errors
/// Fails if serialization fails.
pub fn standing(cluster: &ClusterName, key: &[u8; 32], role: Role) -> Result<Vec<u8>, BinaryError> {
    binary::encode(&("grapevine member", cluster, key, role))
}

/// A backup for restoring the CA on another machine. Keep it secret: any holder can enrol machines.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The machine that created the backup.
    pub by: PeerId,
    pub cluster: ClusterName,
    /// The CA's private key, followed by its key rotation chain (PEM).
    pub key: String,
    /// The enrolled machines and their member registry entries.
    pub members: Vec<(PeerId, String)>,
    pub revoked: RevocationList,
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Backup({}, {} members)", self.cluster, self.members.len())
    }
}

/// The output of `grapevine cluster status --json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub cluster: ClusterName,
    /// The machine's ID: the hash of its public key.
    pub machine: PeerId,
    pub role: Role,
    /// Whether this machine can issue invitations.
    pub invites: bool,
    /// Whether this machine is on the latest revocation list it has received.
    pub revoked: bool,
    /// Whether the CA key was rotated elsewhere, so that members no longer trust certificates issued by this machine.
    pub superseded: bool,
}

/// An enrolled machine, as listed by `grapevine cluster members --json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberOut {
    /// The machine's ID: the hash of its public key.
    pub machine: PeerId,
    pub role: Role,
    /// Enrolment time (RFC 3339).
    pub since: String,
    /// The machine's self-reported host name.
    pub host: String,
    /// Time of the last certificate renewal (RFC 3339). Running machines renew daily.
    pub renewed: String,
    pub revoked: bool,
}

/// An invitation that can still enrol machines, as listed by `grapevine cluster invitations --json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvitationOut {
    /// Identifies the invitation without revealing its secret.
    pub id: String,
    pub role: Role,
    /// Expiry time (RFC 3339).
    pub expires: String,
    /// Number of machines that have joined with it.
    pub used: u32,
    /// Number of machines that can still join, or `None` if unlimited.
    pub remaining: Option<u32>,
    /// Whether its machines expire from the roster after going offline.
    pub ephemeral: bool,
}
