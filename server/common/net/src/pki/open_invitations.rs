//! The CA's store of open invitations, and the proof that a machine holds one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use grapevine_base::identity::{Key, peer_id_of};
use grapevine_base::{clock, private_file};
use shared::ids::PeerId;
use shared::wire::binary;
use shared::wire::enrolment::{InvitationOut, JoinRequest, OpenInvitation, Role};
use shared::wire::labels::{Labelled, Labels};

/// Directory of open invitations. Each remaining use is a file, claimed atomically by renaming it.
pub const DIR: &str = "invitations";
/// Largest number of uses of a limited invitation.
pub const MAX_USES: u32 = 100;
/// The number of uses that stands for no limit.
pub const UNLIMITED_USES: u32 = u32::MAX;
/// File name suffix of an unlimited invitation, which is claimed by copying the file instead of renaming it.
const UNLIMITED: &str = "unlimited";
/// BLAKE3 key derivation context for invitation proofs. Must not be reused.
const PROOF_CONTEXT: &str = "grapevine 2026-12 proof of an invitation";

/// The terms on which an invitation enrols machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terms {
    pub role: Role,
    /// At most [`MAX_USES`], or [`UNLIMITED_USES`].
    pub uses: u32,
    pub validity: Duration,
    /// Whether the machines expire from the roster after going offline.
    pub ephemeral: bool,
}

impl Terms {
    /// Returns the terms for a limited number of permanent machines.
    pub fn new(role: Role, uses: u32, validity: Duration) -> Self {
        Self { role, uses: uses.min(MAX_USES), validity, ephemeral: false }
    }
}

/// One stored use of an invitation.
pub(super) struct Use {
    pub(super) open: OpenInvitation,
    pub(super) ephemeral: bool,
    pub(super) labels: Labels,
}

/// The MAC key and invitation ID derived from an invitation's secret.
struct Proof {
    key: [u8; 32],
    invitation: [u8; 16],
}

impl Proof {
    fn of(secret: [u8; 16]) -> Self {
        let key = blake3::derive_key(PROOF_CONTEXT, &secret);
        let mut invitation = [0; 16];
        invitation.copy_from_slice(&blake3::hash(&key).as_bytes()[..16]);
        Self { key, invitation }
    }
}

/// Builds an enrolment request that proves knowledge of `secret`, tied to the TLS channel `binding`.
pub(super) fn join_request(
    secret: [u8; 16],
    key: &Key,
    name: &str,
    binding: &[u8],
) -> Result<JoinRequest, rcgen::Error> {
    let (proof, signature, key) = (Proof::of(secret), key.sign_bound(binding, &[])?, key.public());
    let (invitation, proof) = (proof.invitation, prove(&proof.key, key, binding));
    Ok(JoinRequest { invitation, proof, key, signature, host: name.to_owned() })
}

/// Returns the public ID of the invitation with `secret`.
pub fn id_of(secret: [u8; 16]) -> String {
    format_id(Proof::of(secret).invitation)
}

fn format_id(invitation: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(invitation))
}

fn prove(proof_key: &[u8; 32], key: [u8; 32], binding: &[u8]) -> [u8; 32] {
    *blake3::keyed_hash(proof_key, &[&key, binding].concat()).as_bytes()
}

#[derive(Debug)]
pub(super) struct Invitations(PathBuf);

impl Invitations {
    pub(super) fn of(records_dir: &Path) -> Self {
        Self(records_dir.join(DIR))
    }

    /// Creates an invitation and returns its secret. Blocking.
    pub(super) fn create(&self, terms: Terms, labels: &Labels) -> io::Result<[u8; 16]> {
        let Terms { role, uses, validity, ephemeral } = terms;
        let mut secret = [0; 16];
        getrandom::fill(&mut secret)?;
        let proof = Proof::of(secret);
        let until_ms = clock::now_ms() + u64::try_from(validity.as_millis()).unwrap_or(u64::MAX);
        let open = OpenInvitation { proof_key: proof.key, role, until_ms };
        let open = binary::encode(&(open, ephemeral, labels)).map_err(io::Error::other)?;
        fs::create_dir_all(&self.0)?;
        remove_expired(&self.0)?;
        if uses == UNLIMITED_USES {
            private_file::write(&self.0.join(file_name(proof.invitation, UNLIMITED)), &open)?;
            return Ok(secret);
        }
        for number in 0..uses.min(MAX_USES) {
            private_file::write(&self.0.join(file_name(proof.invitation, &number.to_string())), &open)?;
        }
        Ok(secret)
    }

    /// Verifies the request's proof and claims one use of its invitation; a retry reuses the machine's earlier claim.
    /// Returns the claimed use, or `None` if the invitation is invalid, expired or used up. Blocking.
    pub(super) fn redeem(&self, request: &JoinRequest, binding: &[u8]) -> io::Result<Option<Use>> {
        let machine = peer_id_of(&request.key).to_string();
        for (path, stored) in self.uses(request.invitation, &machine) {
            let open = &stored.open;
            let expected = blake3::Hash::from_bytes(prove(&open.proof_key, request.key, binding));
            // `blake3::Hash` compares in constant time.
            if expected != blake3::Hash::from_bytes(request.proof) || open.until_ms <= clock::now_ms() {
                return Ok(None);
            }
            let claim = path.with_file_name(file_name(request.invitation, &machine));
            let claimed = if path.ends_with(file_name(request.invitation, UNLIMITED)) {
                fs::read(&path).and_then(|bytes| private_file::write(&claim, &bytes))
            } else {
                fs::rename(&path, claim)
            };
            match claimed {
                // Another machine claimed this use first.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                taken => return taken.map(|()| Some(stored)),
            }
        }
        Ok(None)
    }

    /// Returns whether `machine` has used an invitation. Blocking.
    pub(super) fn was_used_by(&self, invitation: [u8; 16], machine: PeerId) -> io::Result<bool> {
        self.0.join(file_name(invitation, &machine.to_string())).try_exists()
    }

    /// Lists the invitations that are neither expired nor used up, soonest expiry first. Blocking.
    pub(super) fn list(&self) -> io::Result<Vec<Labelled<InvitationOut>>> {
        let describe = |(id, suffixes): (String, Vec<String>)| {
            let (claimed, unclaimed): (Vec<_>, Vec<_>) =
                suffixes.into_iter().partition(|suffix| suffix.parse::<PeerId>().is_ok());
            let next = unclaimed.first()?;
            let Use { open, ephemeral, labels } = read(&self.0.join(format!("{id}-{next}")))?;
            let count = |uses: &[String]| u32::try_from(uses.len()).unwrap_or(u32::MAX);
            let (used, remaining) = (count(&claimed), (next != UNLIMITED).then(|| count(&unclaimed)));
            let (role, expires) = (open.role, clock::rfc3339(open.until_ms));
            let record = InvitationOut { id, role, expires, used, remaining, ephemeral };
            (open.until_ms > clock::now_ms()).then_some(Labelled { record, labels })
        };
        let mut invitations: Vec<_> = self.files()?.into_iter().filter_map(describe).collect();
        invitations.sort_by(|one, other| one.record.expires.cmp(&other.record.expires));
        Ok(invitations)
    }

    /// Durably deletes the invitation `id`. The caller must hold the CA lock. Blocking.
    pub(super) fn cancel(&self, id: &str) -> io::Result<()> {
        for suffix in self.files()?.remove(id).unwrap_or_default() {
            fs::remove_file(self.0.join(format!("{id}-{suffix}")))?;
        }
        fs::File::open(&self.0)?.sync_all()
    }

    /// Cancels the invitation that `machine` used, so that it cannot rejoin with a new key. Blocking.
    pub(super) fn cancel_used_by(&self, machine: PeerId) -> io::Result<()> {
        let claim = machine.to_string();
        self.files()?.iter().filter(|(_, suffixes)| suffixes.contains(&claim)).try_for_each(|(id, _)| self.cancel(id))
    }

    /// Durably forgets which invitation `machine` used, so that its revocation does not cancel that. Blocking.
    pub(super) fn forget_use(&self, machine: PeerId) -> io::Result<()> {
        let claim = machine.to_string();
        for (id, _) in self.files()?.iter().filter(|(_, suffixes)| suffixes.contains(&claim)) {
            fs::remove_file(self.0.join(format!("{id}-{claim}")))?;
            fs::File::open(&self.0)?.sync_all()?;
        }
        Ok(())
    }

    /// Returns the file name suffixes of each invitation, by ID.
    fn files(&self) -> io::Result<BTreeMap<String, Vec<String>>> {
        let mut files = BTreeMap::<_, Vec<_>>::new();
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(files),
            entries => entries?,
        };
        for entry in entries {
            if let Some((id, suffix)) = entry?.file_name().to_string_lossy().split_once('-') {
                files.entry(id.to_owned()).or_default().push(suffix.to_owned());
            }
        }
        Ok(files)
    }

    /// Returns the uses available to `machine`: its earlier claim, if any, then the unclaimed ones.
    fn uses(&self, invitation: [u8; 16], machine: &str) -> impl Iterator<Item = (PathBuf, Use)> {
        let numbered = (0..MAX_USES).map(|number| number.to_string());
        let suffixes = [machine, UNLIMITED].map(str::to_owned).into_iter().chain(numbered);
        let paths = suffixes.map(move |suffix| self.0.join(file_name(invitation, &suffix)));
        paths.filter_map(|path| read(&path).map(|stored| (path, stored)))
    }
}

/// Returns the file name for one use of an invitation. The suffix is an index, [`UNLIMITED`] or the claimant's ID.
fn file_name(invitation: [u8; 16], suffix: &str) -> String {
    format!("{}-{suffix}", format_id(invitation))
}

fn read(path: &Path) -> Option<Use> {
    let bytes = fs::read(path).ok()?;
    // Release 0.2.0 stored no labels, and release 0.1.0 no `ephemeral` flag either.
    let unlabelled = || binary::decode(&bytes).or_else(|_short| binary::decode(&bytes).map(|open| (open, false)));
    let stored = binary::decode(&bytes)
        .or_else(|_short| unlabelled().map(|(open, ephemeral)| (open, ephemeral, Labels::default())));
    stored.ok().map(|(open, ephemeral, labels)| Use { open, ephemeral, labels })
}

fn remove_expired(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if read(&path).is_none_or(|stored| stored.open.until_ms <= clock::now_ms()) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redeem(invitations: &Invitations, secret: [u8; 16]) -> Option<Use> {
        let request = join_request(secret, &Key::generate().unwrap(), "web", b"here").unwrap();
        invitations.redeem(&request, b"here").unwrap()
    }

    #[test]
    fn unlimited_invitation_ends_only_by_expiry_or_cancellation() {
        let dir = tempfile::tempdir().unwrap();
        let invitations = Invitations::of(dir.path());
        let terms =
            Terms { role: Role::Peer, uses: UNLIMITED_USES, validity: Duration::from_hours(1), ephemeral: true };
        let secret = invitations.create(terms, &Labels::default()).unwrap();
        let expired = invitations.create(Terms { validity: Duration::ZERO, ..terms }, &Labels::default()).unwrap();
        assert!((0..=MAX_USES).all(|_| redeem(&invitations, secret).unwrap().ephemeral));
        assert!(redeem(&invitations, expired).is_none());
        let [Labelled { record: listed, .. }] = invitations.list().unwrap().try_into().unwrap();
        assert_eq!((listed.used, listed.remaining), (MAX_USES + 1, None));
        invitations.cancel(&listed.id).unwrap();
        assert!(redeem(&invitations, secret).is_none());
    }

    #[test]
    fn invitation_stored_by_0_1_0_is_redeemed_once() {
        let (dir, secret) = (tempfile::tempdir().unwrap(), [7; 16]);
        let invitations = Invitations(dir.path().to_owned());
        let open = OpenInvitation { proof_key: Proof::of(secret).key, role: Role::Peer, until_ms: u64::MAX };
        fs::write(dir.path().join(format!("{}-0", id_of(secret))), binary::encode(&open).unwrap()).unwrap();
        assert_eq!(invitations.list().unwrap()[0].record.remaining, Some(1));
        assert!(!redeem(&invitations, secret).unwrap().ephemeral);
        assert!(redeem(&invitations, secret).is_none());
        assert_eq!(invitations.list().unwrap(), []);
    }
}
