//! Encrypted backups of the CA. Restoring one lets another machine enrol members, alongside the original CA machine or
//! as its replacement.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, fs, io};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use grapevine_base::hint::Hint;
use grapevine_base::identity::Key;
use grapevine_base::private_file;
use grapevine_base::run_as::as_invoker;
use grapevine_base::secret::{self, RECOVERY_KEY_PREFIX};
use shared::ids::PeerId;
use shared::wire::binary;
use shared::wire::enrolment::{Backup, Role, Status};

use crate::pki::admin::{lock_ca, lock_current_ca};
use crate::pki::authority::{Authority, FORMER_KEY};
use crate::pki::member_registry::MemberRecord;
use crate::pki::{
    ClusterError, DIR, admission, clear_ca_records, credentials, enrol_self, key_chain, revocations, status,
};

/// Header of a backup file, including the format version.
const MAGIC: &[u8] = b"grapevine authority 1\n";

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("failed to access {0}")]
    File(PathBuf, #[source] io::Error),
    #[error("{0} is not a CA backup")]
    Other(PathBuf),
    #[error("failed to decrypt {0}: the recovery key is wrong or the file is damaged")]
    Locked(PathBuf),
    #[error(
        "{0} predates the current CA key or belongs to another cluster of the same name; create a new backup \
         on the machine that last ran `grapevine cluster rotate`"
    )]
    Outdated(PathBuf),
    #[error(
        "this machine was revoked and needs a new key: run {} or remove its identity.key",
        Hint::local("cluster leave")
    )]
    Revoked,
    /// The target file exists. It may be an earlier backup, so it is never overwritten.
    #[error("{0} already exists; choose another name")]
    There(PathBuf),
    #[error("failed to encrypt the backup")]
    Encrypt,
    #[error("failed to generate a random recovery key")]
    Random(#[from] getrandom::Error),
}

/// The key that decrypts a backup. Each backup has its own random 256-bit key, which resists offline guessing.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryKey([u8; 32]);

impl fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryKey")
    }
}

impl fmt::Display for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{RECOVERY_KEY_PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(self.0))
    }
}

impl FromStr for RecoveryKey {
    type Err = String;

    /// Parses a recovery key. Errors never include the input, which is secret.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = secret::extract(text, RECOVERY_KEY_PREFIX)
            .ok_or_else(|| format!("a recovery key must start with {RECOVERY_KEY_PREFIX}"))?;
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or_else(|| "invalid recovery key: check that it was copied in full".to_owned())
    }
}

impl RecoveryKey {
    /// Returns the backup's cipher and nonce. A fixed nonce is safe because each key encrypts only one message.
    fn cipher(&self) -> Option<(LessSafeKey, Nonce)> {
        let key = UnboundKey::new(&AES_256_GCM, &self.0).ok()?;
        Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN])))
    }
}

/// Writes an encrypted backup of the CA in `dir` to `file` and returns the recovery key. Blocking.
///
/// # Errors
/// Fails if `dir` has no current CA key, or `file` exists or cannot be written.
pub fn save(dir: &Path, file: &Path) -> Result<RecoveryKey, ClusterError> {
    let (authority, cluster_dir, _lock) = lock_current_ca(dir)?;
    if as_invoker(|| file.try_exists()).unwrap_or(false) {
        return Err(BackupError::There(file.to_owned()).into());
    }
    let backup = authority.back_up(status(dir)?.machine).map_err(|error| ClusterError::File(cluster_dir, error))?;
    Ok(write(file, &backup)?)
}

/// Restores a CA backup into `dir`, enrolling the machine if necessary. Returns the new status. Blocking.
///
/// # Errors
/// Fails if `key` does not decrypt the file or `dir` belongs to another cluster.
pub fn restore(dir: &Path, file: &Path, key: &RecoveryKey) -> Result<Status, ClusterError> {
    let (backup, cluster_dir) = (read(file, key)?, dir.join(DIR));
    let authority = Key::from_pem(&backup.key).ok_or_else(|| BackupError::Other(file.to_owned()))?;
    let failed = |error| ClusterError::File(cluster_dir.clone(), error);
    let before = admission(dir)?;
    let mut is_revoked = false;
    if let Some(before) = &before {
        // The CA key may have been rotated since this machine enrolled.
        let cross_certificates = key_chain::parse_cross_certificates(backup.key.as_bytes()).map_err(failed)?;
        let known = credentials::ca_public_key(before)?;
        if before.cluster != backup.cluster {
            return Err(ClusterError::Member { dir: dir.to_owned(), cluster: before.cluster.clone() });
        }
        let is_superseded = known == authority.public() && key_chain::superseded_file(&cluster_dir).exists();
        if is_superseded || key_chain::newest_key(known, &cross_certificates) != authority.public() {
            return Err(BackupError::Outdated(file.to_owned()).into());
        }
        let list = revocations::read(&cluster_dir, &before.cluster, &known).map_err(failed)?;
        is_revoked = Key::of(dir, false).is_ok_and(|key| list.machines.contains(&key.peer()));
    }
    let existing = Authority::load(&cluster_dir, &backup.cluster)?;
    if before.is_none() && existing.as_ref().is_some_and(|existing| existing.public() != authority.public()) {
        return Err(ClusterError::HasAuthority(cluster_dir));
    }
    let is_first = before.is_none() && existing.is_none();
    let former = Authority::load_from(&cluster_dir, FORMER_KEY, &backup.cluster)?;
    let mut revoked_here = BTreeMap::new();
    for before in [former, existing].into_iter().flatten() {
        revoked_here
            .extend(before.registry().all().map_err(failed)?.into_iter().filter(|(_machine, known)| known.revoked));
    }
    // Restoring implies trust in the machine that made the backup, even if it was revoked here.
    revoked_here.remove(&backup.by);
    private_file::create_dir(dir).map_err(failed)?;
    if is_revoked || has_revoked(&backup, Key::of(dir, false)?.peer()) {
        return Err(BackupError::Revoked.into());
    }
    private_file::create_dir(&cluster_dir).map_err(failed)?;
    if is_first {
        clear_ca_records(&cluster_dir).map_err(failed)?;
    }
    Authority::restore(&cluster_dir, &backup, authority, &revoked_here).map_err(failed)?;
    // A CA machine could grant itself any role anyway.
    enrol_self(dir, &backup.cluster, Role::Api, before.map_or_else(Vec::new, |before| before.peers))?;
    // The other machine may have missed these revocations before the rotation.
    let (authority, _cluster_dir, _lock) = lock_ca(dir)?;
    for machine in revoked_here.into_keys() {
        authority.revoke(machine)?;
    }
    status(dir)
}

/// Returns whether `backup` records `machine` as revoked. Also checks the member registry, because a key rotation
/// empties the revocation list.
pub(super) fn has_revoked(backup: &Backup, machine: PeerId) -> bool {
    let is_revoked_record = |(member, known): &(PeerId, String)| {
        *member == machine && MemberRecord::parse(known).is_some_and(|known| known.revoked)
    };
    backup.revoked.machines.contains(&machine) || backup.members.iter().any(is_revoked_record)
}

fn write(path: &Path, backup: &Backup) -> Result<RecoveryKey, BackupError> {
    let mut key = RecoveryKey([0; 32]);
    getrandom::fill(&mut key.0)?;
    let mut bytes = binary::encode(backup).map_err(|_too_long| BackupError::Encrypt)?;
    let (cipher, nonce) = key.cipher().ok_or(BackupError::Encrypt)?;
    cipher.seal_in_place_append_tag(nonce, Aad::from(MAGIC), &mut bytes).map_err(|_refused| BackupError::Encrypt)?;
    let written = as_invoker(|| private_file::write(path, &[MAGIC, &bytes].concat()));
    written.map_err(|error| BackupError::File(path.to_owned(), error))?;
    Ok(key)
}

fn read(path: &Path, key: &RecoveryKey) -> Result<Backup, BackupError> {
    let bytes = as_invoker(|| fs::read(path)).map_err(|error| BackupError::File(path.to_owned(), error))?;
    let mut bytes = bytes.strip_prefix(MAGIC).ok_or_else(|| BackupError::Other(path.to_owned()))?.to_vec();
    let (cipher, nonce) = key.cipher().ok_or(BackupError::Encrypt)?;
    let opened = cipher.open_in_place(nonce, Aad::from(MAGIC), &mut bytes);
    let opened = opened.map_err(|_refused| BackupError::Locked(path.to_owned()))?;
    binary::decode(opened).map_err(|_damaged| BackupError::Other(path.to_owned()))
}

#[cfg(test)]
mod tests {
    use shared::ids::ClusterName;
    use shared::wire::revocations::RevocationList;

    use super::*;

    #[test]
    fn decryption_needs_right_key_and_intact_file() {
        let (dir, cluster) = (tempfile::tempdir().unwrap(), ClusterName::default());
        let (path, other) = (dir.path().join("a"), dir.path().join("b"));
        let backup = Backup {
            by: PeerId([1; 32]),
            cluster,
            key: "PRIVATE".to_owned(),
            members: Vec::new(),
            revoked: RevocationList::default(),
        };
        let (key, others) = (write(&path, &backup).unwrap(), write(&other, &backup).unwrap());
        assert_eq!(read(&path, &key.to_string().parse().unwrap()).unwrap(), backup);
        assert!(matches!(read(&path, &others), Err(BackupError::Locked(_))));
        let mut bytes = fs::read(&path).unwrap();
        assert!(!bytes.windows(7).any(|part| part == b"PRIVATE") && !format!("{key:?} {backup:?}").contains("PRIVATE"));
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&path, bytes).unwrap();
        assert!(matches!(read(&path, &key), Err(BackupError::Locked(_))));
        fs::write(&path, "something else").unwrap();
        assert!(matches!(read(&path, &key), Err(BackupError::Other(_))));
    }
}
