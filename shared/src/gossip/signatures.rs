//! Tracks which catalogue entries have a valid signature.
//!
//! While signatures are required, a node shares only those entries. It keeps the others, so that their files stay
//! deployed, until a signed update replaces them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use crate::gossip::catalogue::Catalogue;
use crate::gossip::close_reason::Refusal;
use crate::gossip::fingerprint_tree::Entry as _;
use crate::wire::peer::Key;
use crate::wire::signed::{Signature, SignedUpdate};
use crate::wire::update::FileUpdate;

/// The cryptography that a driver supplies. Implementations perform no I/O and read no clock.
pub trait Verifier: Debug + Send + Sync {
    /// Checks that the holder of `certificate` may publish.
    ///
    /// # Errors
    /// Fails unless the current CA key issued it to an unrevoked member with the role `api`.
    fn check_publisher(&self, certificate: &[u8]) -> Result<(), Refusal>;

    /// Checks the publisher and the signature.
    ///
    /// # Errors
    /// Fails if either is invalid.
    fn verify(&self, signed: &SignedUpdate) -> Result<(), Refusal>;
}

#[derive(Debug, Default)]
pub(super) struct Signatures {
    /// Set once signatures are required.
    verifier: Option<Arc<dyn Verifier>>,
    /// The catalogue entries whose signature was valid on arrival.
    signed: BTreeMap<Key, Arc<SignedUpdate>>,
    /// The entries of `signed` whose publisher is still trusted.
    verified: Catalogue,
    /// One shared copy of each certificate in `signed`.
    certificates: BTreeSet<Arc<[u8]>>,
}

impl Signatures {
    /// Returns the entries with a valid signature, or `None` unless signatures are required.
    pub(super) fn verified(&self) -> Option<&Catalogue> {
        self.verifier.is_some().then_some(&self.verified)
    }

    /// Requires signatures from now on, and checks the publishers of all entries again.
    pub(super) fn require(&mut self, verifier: Arc<dyn Verifier>) {
        let certificates = self.certificates.iter();
        let trusted: BTreeSet<_> =
            certificates.filter(|certificate| verifier.check_publisher(certificate).is_ok()).collect();
        for (key, signed) in &self.signed {
            if !trusted.contains(&signed.signature.certificate) {
                self.verified.remove(*key);
            } else if self.verified.get(*key).is_none() {
                self.verified.put(*key, signed.update.clone());
            }
        }
        self.verifier = Some(verifier);
    }

    /// Checks an incoming update. A copy of a verified entry costs no cryptography.
    pub(super) fn check(&self, update: &Arc<FileUpdate>, signature: Option<&Signature>) -> Result<(), Refusal> {
        let Some(verifier) = &self.verifier else { return Ok(()) };
        let signed = SignedUpdate { update: update.clone(), signature: signature.ok_or(Refusal::Unsigned)?.clone() };
        if self.of(update).is_some_and(|known| **known == signed) { Ok(()) } else { verifier.verify(&signed) }
    }

    /// Records the checked signature of a catalogue entry.
    pub(super) fn insert(&mut self, update: Arc<FileUpdate>, signature: &Signature) -> Arc<SignedUpdate> {
        let certificate = self.certificates.get(&signature.certificate).cloned().unwrap_or_else(|| {
            self.certificates.retain(|certificate| Arc::strong_count(certificate) > 1);
            self.certificates.insert(signature.certificate.clone());
            signature.certificate.clone()
        });
        let key = update.key();
        self.verified.put(key, update.clone());
        let signed =
            Arc::new(SignedUpdate { update, signature: Signature { certificate, bytes: signature.bytes.clone() } });
        self.signed.insert(key, signed.clone());
        signed
    }

    /// Drops the signature of an entry that an unsigned update has replaced.
    pub(super) fn remove(&mut self, key: Key) {
        if self.signed.remove(&key).is_some() {
            self.verified.remove(key);
        }
    }

    /// Returns the verified entry for the file of `update`.
    pub(super) fn of(&self, update: &FileUpdate) -> Option<&Arc<SignedUpdate>> {
        let key = update.key();
        self.verified.get(key).and_then(|_| self.signed.get(&key))
    }

    pub(super) fn stored(&self, update: &FileUpdate) -> Option<&Signature> {
        self.signed.get(&update.key()).map(|signed| &signed.signature)
    }

    /// Returns the entries whose signature a revocation or CA key rotation has invalidated.
    pub(super) fn stale(&self) -> impl Iterator<Item = &Arc<SignedUpdate>> {
        self.signed.iter().filter(|(key, _)| self.verified.get(**key).is_none()).map(|(_, signed)| signed)
    }
}
