//! The CA's on-disk registry of enrolled machines. All access is blocking.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fmt, fs, io};

use grapevine_base::{clock, private_file};
use shared::ids::PeerId;
use shared::wire::enrolment::Role;
use shared::wire::labels::Labels;

use crate::pki::signature_policy::RESERVED_ID;

/// Registry directory, with one file per machine ID.
pub(super) const DIR: &str = "members";
/// Lock file held while writing a record. Its modification time is that of the latest change other than a renewal.
const LOCK: &str = "lock";
/// Field value that marks a record as revoked.
const REVOKED: &str = "revoked";
/// Field value that marks a record as ephemeral.
const EPHEMERAL: &str = "ephemeral";
/// Number of fields before the labels.
const RECORD_FIELDS: usize = 7;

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
pub(crate) struct MemberRecord {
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

/// Appends the labels as a last field.
pub(super) fn encode(record: &MemberRecord, labels: &Labels) -> String {
    if labels.is_empty() { record.to_string() } else { format!("{record}\t{labels}") }
}

pub(super) fn parse_labels(text: &str) -> Labels {
    text.split('\t').nth(RECORD_FIELDS).and_then(|labels| labels.parse().ok()).unwrap_or_default()
}

#[derive(Debug)]
pub(crate) struct MemberRegistry(PathBuf);

impl MemberRegistry {
    pub(super) fn new(records_dir: &Path) -> Self {
        Self(records_dir.join(DIR))
    }

    /// Inserts or updates a machine's record. It keeps its labels, and a revoked machine stays revoked.
    pub(super) fn upsert(&self, machine: PeerId, record: &MemberRecord) -> io::Result<()> {
        self.upsert_labelled(machine, record, None)
    }

    /// Like [`Self::upsert`], and replaces the labels if any are given.
    pub(super) fn upsert_labelled(
        &self,
        machine: PeerId,
        record: &MemberRecord,
        labels: Option<&Labels>,
    ) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        let lock = private_file::lock(&self.0.join(LOCK))?;
        let before = self.find(machine)?;
        let revoked = record.revoked || before.as_ref().is_some_and(|before| before.revoked);
        let record = MemberRecord { revoked, ..record.clone() };
        let labels = labels.cloned().map_or_else(|| self.labels(machine), Ok)?;
        private_file::write(&self.0.join(machine.to_string()), encode(&record, &labels).as_bytes())?;
        let is_renewal =
            before.is_some_and(|before| MemberRecord { renewed: record.renewed.clone(), ..before } == record);
        if is_renewal { Ok(()) } else { lock.set_modified(SystemTime::now()) }
    }

    /// Returns when a record last changed. Renewals do not count, because each would make the server read all records.
    pub(super) fn modified(&self) -> io::Result<SystemTime> {
        fs::metadata(self.0.join(LOCK)).or_else(|_missing| fs::metadata(&self.0))?.modified()
    }

    pub(super) fn find(&self, machine: PeerId) -> io::Result<Option<MemberRecord>> {
        Ok(MemberRecord::parse(&self.read(machine)?))
    }

    pub(super) fn labels(&self, machine: PeerId) -> io::Result<Labels> {
        Ok(parse_labels(&self.read(machine)?))
    }

    /// Returns an empty text for an unknown machine.
    fn read(&self, machine: PeerId) -> io::Result<String> {
        match fs::read_to_string(self.0.join(machine.to_string())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            text => text,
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
