//! The CA's on-disk registry of enrolled machines. All access is blocking.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fmt, fs, io};

use grapevine_base::{clock, private_file};
use shared::ids::PeerId;
use shared::wire::enrolment::Role;

use crate::pki::signature_policy::RESERVED_ID;

/// Registry directory, with one file per machine ID.
pub(super) const DIR: &str = "members";
/// Lock file held while writing a record.
const LOCK: &str = "lock";
/// Field value that marks a record as revoked.
const REVOKED: &str = "revoked";
/// Field value that marks a record as ephemeral.
const EPHEMERAL: &str = "ephemeral";

/// An unrevoked member with the role `peer`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnrolledPeer {
    pub machine: PeerId,
    /// The name given at enrolment, or the short ID if another CA machine enrolled it.
    pub name: String,
    /// Whether the machine expires from the roster after going offline.
    pub ephemeral: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberRecord {
    pub role: Role,
    /// Enrolment time (RFC 3339).
    pub since: String,
    /// Host name, as reported by the machine.
    pub host: String,
    /// Time of the last certificate renewal (RFC 3339).
    pub renewed: String,
    /// Whether the machine was revoked here. Stored separately from the gossiped list, which anyone holding the CA key
    /// can replace.
    pub revoked: bool,
    /// ID of the invitation used. Empty if none was needed or another CA machine did the enrolment.
    pub invitation: String,
    /// Whether the machine joined with an ephemeral invitation.
    pub ephemeral: bool,
}

impl fmt::Display for MemberRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let revoked = if self.revoked { REVOKED } else { "" };
        let ephemeral = if self.ephemeral { EPHEMERAL } else { "" };
        let Self { role, since, host, renewed, invitation, .. } = self;
        write!(f, "{role}\t{since}\t{host}\t{renewed}\t{revoked}\t{invitation}\t{ephemeral}")
    }
}

impl MemberRecord {
    /// Creates a placeholder record for a machine enrolled by another CA machine.
    pub(super) fn enrolled_elsewhere(role: Role) -> Self {
        let since = clock::rfc3339(clock::now_ms());
        Self {
            role,
            since,
            host: String::new(),
            renewed: String::new(),
            revoked: false,
            invitation: String::new(),
            ephemeral: false,
        }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split('\t').map(str::to_owned);
        let (role, since, host) = (fields.next()?.parse().ok()?, fields.next()?, fields.next()?);
        // Older records lack this field.
        let renewed = fields.next().unwrap_or_else(|| since.clone());
        let (revoked, invitation) = (fields.next().as_deref() == Some(REVOKED), fields.next().unwrap_or_default());
        let ephemeral = fields.next().as_deref() == Some(EPHEMERAL);
        Some(Self { role, since, host, renewed, revoked, invitation, ephemeral })
    }
}

#[derive(Debug)]
pub struct MemberRegistry(PathBuf);

impl MemberRegistry {
    pub(super) fn new(records_dir: &Path) -> Self {
        Self(records_dir.join(DIR))
    }

    /// Inserts or updates a machine's record. A revoked machine stays revoked. Blocking.
    pub(super) fn upsert(&self, machine: PeerId, record: &MemberRecord) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        let _lock = private_file::lock(&self.0.join(LOCK))?;
        let revoked = record.revoked || self.find(machine)?.is_some_and(|before| before.revoked);
        let record = MemberRecord { revoked, ..record.clone() };
        private_file::write(&self.0.join(machine.to_string()), record.to_string().as_bytes())
    }

    /// Returns when a record was last written. Each write renames a file, which updates the directory.
    pub(super) fn modified(&self) -> io::Result<SystemTime> {
        fs::metadata(&self.0)?.modified()
    }

    pub(super) fn find(&self, machine: PeerId) -> io::Result<Option<MemberRecord>> {
        match fs::read_to_string(self.0.join(machine.to_string())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => Ok(MemberRecord::parse(&text?)),
        }
    }

    pub(super) fn all(&self) -> io::Result<BTreeMap<PeerId, MemberRecord>> {
        let mut machines = BTreeMap::new();
        let entries = match fs::read_dir(&self.0) {
            // The CA key was copied from another machine.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(machines),
            entries => entries?,
        };
        for entry in entries {
            // Skip the lock file and temporary files.
            let Ok(machine) = entry?.file_name().to_string_lossy().parse() else { continue };
            machines.extend(self.find(machine)?.map(|record| (machine, record)));
        }
        // Key rotation copies every entry of the revocation list here, also in release 0.1.0.
        machines.remove(&RESERVED_ID);
        Ok(machines)
    }
}
