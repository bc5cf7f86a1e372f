//! The CA's store of open invitations, and the proof that a machine holds one.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use grapevine_base::identity::{Key, peer_id_of};
use grapevine_base::{clock, private_file};
use rustix::system::uname;
use shared::ids::PeerId;
use shared::wire::enrolment::{self, JoinRequest, OpenInvitation, Role};

/// Directory of open invitations. Each remaining use is a file, claimed atomically by renaming it.
pub(super) const DIR: &str = "invitations";
/// Maximum number of machines that one invitation can enrol.
pub const MAX_USES: u32 = 100;
/// BLAKE3 key derivation context for invitation proofs. Must not be reused.
const PROOF_CONTEXT: &str = "grapevine 2026-12 proof of an invitation";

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
pub(super) fn join_request(secret: [u8; 16], key: &Key, binding: &[u8]) -> Result<JoinRequest, rcgen::Error> {
    let (proof, signature, key) = (Proof::of(secret), key.sign_bound(binding, &[])?, key.public());
    let (invitation, proof) = (proof.invitation, prove(&proof.key, key, binding));
    Ok(JoinRequest { invitation, proof, key, signature, host: host_name() })
}

pub(super) fn host_name() -> String {
    uname().nodename().to_string_lossy().into_owned()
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

    /// Creates an invitation for up to `uses` machines and returns its secret. Blocking.
    pub(super) fn create(&self, role: Role, uses: u32, validity: Duration) -> io::Result<[u8; 16]> {
        let mut secret = [0; 16];
        getrandom::fill(&mut secret)?;
        let proof = Proof::of(secret);
        let until_ms = clock::now_ms() + u64::try_from(validity.as_millis()).unwrap_or(u64::MAX);
        let open = OpenInvitation { proof_key: proof.key, role, until_ms };
        let open = enrolment::write(&open).map_err(io::Error::other)?;
        fs::create_dir_all(&self.0)?;
        remove_expired(&self.0)?;
        for number in 0..uses.min(MAX_USES) {
            private_file::write(&self.0.join(file_name(proof.invitation, &number.to_string())), &open)?;
        }
        Ok(secret)
    }

    /// Verifies the request's proof and claims one use of its invitation; a retry reuses the machine's earlier claim.
    /// Returns the granted role, or `None` if the invitation is invalid, expired or used up. Blocking.
    pub(super) fn redeem(&self, request: &JoinRequest, binding: &[u8]) -> io::Result<Option<Role>> {
        let machine = peer_id_of(&request.key).to_string();
        for (path, open) in self.uses(request.invitation, &machine) {
            let expected = blake3::Hash::from_bytes(prove(&open.proof_key, request.key, binding));
            // `blake3::Hash` compares in constant time.
            if expected != blake3::Hash::from_bytes(request.proof) || open.until_ms <= clock::now_ms() {
                return Ok(None);
            }
            match fs::rename(&path, path.with_file_name(file_name(request.invitation, &machine))) {
                // Another machine claimed this use first.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                taken => return taken.map(|()| Some(open.role)),
            }
        }
        Ok(None)
    }

    /// Returns the machines that have used an invitation. Blocking.
    pub(super) fn users_of(&self, invitation: [u8; 16]) -> io::Result<Vec<PeerId>> {
        let prefix = file_name(invitation, "");
        let machine = |name: String| name.strip_prefix(&prefix)?.parse().ok();
        let names = fs::read_dir(&self.0)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
        Ok(names.collect::<io::Result<Vec<_>>>()?.into_iter().filter_map(machine).collect())
    }

    /// Cancels the invitation that `machine` used, so that it cannot rejoin with a new key. Blocking.
    pub(super) fn cancel_used_by(&self, machine: PeerId) -> io::Result<()> {
        let Ok(entries) = fs::read_dir(&self.0) else { return Ok(()) };
        let paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        let invitation = |path: &PathBuf| Some(path.file_name()?.to_str()?.split_once('-')?.0.to_owned());
        let is_claim = |path: &&PathBuf| path.to_string_lossy().ends_with(&machine.to_string());
        let used: Vec<_> = paths.iter().filter(is_claim).filter_map(invitation).collect();
        let mut left = paths.iter().filter(|path| invitation(path).is_some_and(|name| used.contains(&name)));
        left.try_for_each(|path| match fs::remove_file(path) {
            // Claimed concurrently.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
    }

    /// Returns the uses available to `machine`: its earlier claim, if any, then the unclaimed ones.
    fn uses(&self, invitation: [u8; 16], machine: &str) -> Vec<(PathBuf, OpenInvitation)> {
        let taken = self.0.join(file_name(invitation, machine));
        let open = (0..MAX_USES).map(|number| self.0.join(file_name(invitation, &number.to_string())));
        let paths = std::iter::once(taken).chain(open);
        paths.filter_map(|path| Some((read(&path)?, path))).map(|(open, path)| (path, open)).collect()
    }
}

/// Returns the file name for one use of an invitation. The suffix is an index or, once claimed, a machine ID.
fn file_name(invitation: [u8; 16], suffix: &str) -> String {
    format!("{:032x}-{suffix}", u128::from_be_bytes(invitation))
}

fn read(path: &Path) -> Option<OpenInvitation> {
    enrolment::read(&fs::read(path).ok()?).ok()
}

fn remove_expired(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if read(&path).is_none_or(|open| open.until_ms <= clock::now_ms()) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}
