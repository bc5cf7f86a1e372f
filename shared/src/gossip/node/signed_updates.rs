//! Signature enforcement, and the exchange of signed updates.

use std::sync::Arc;

use crate::gossip::anti_entropy::{self, Sets};
use crate::gossip::catalogue::Catalogue;
use crate::gossip::io::LinkId;
use crate::gossip::node::Node;
use crate::gossip::reconcile;
use crate::gossip::signatures::Verifier;
use crate::wire::peer::{Claim, PeerMessage, Set, Wanted};
use crate::wire::signed::{Signature, SignedUpdate};
use crate::wire::update::FileUpdate;

impl Node {
    /// Enables signed updates on a new node. `stored` holds the signatures of its restored catalogue, which were
    /// verified before they were stored.
    #[must_use]
    pub fn with_signatures(mut self, stored: impl IntoIterator<Item = SignedUpdate>) -> Self {
        self.handshake.offers_signatures = true;
        for SignedUpdate { update, signature } in stored {
            if let Some(entry) = self.catalogue().of_file(&update.file).filter(|entry| **entry == update).cloned() {
                self.updates.signatures.insert(entry, &signature);
            }
        }
        self
    }

    /// Returns the entries with a valid signature if signatures are required, or else the whole catalogue.
    pub fn trusted_catalogue(&self) -> &Catalogue {
        self.updates.trusted()
    }

    /// Returns the entries whose signature a revocation or CA key rotation has invalidated since it was verified.
    pub fn stale_signatures(&self) -> impl Iterator<Item = &Arc<SignedUpdate>> {
        self.updates.signatures.stale()
    }

    /// Returns the signature of a catalogue entry, whether or not its publisher is still trusted.
    pub fn signature(&self, update: &FileUpdate) -> Option<&Signature> {
        self.updates.signatures.stored(update)
    }

    pub(super) fn require_signatures(&mut self, verifier: Arc<dyn Verifier>) {
        self.updates.signatures.require(verifier);
        // A neighbour may already have replacements for the entries that lost their trust.
        for link in self.rt.links.neighbour_links() {
            self.anti_entropy.compare_with(link, self.updates.trusted(), &mut self.rt);
        }
    }

    pub(super) fn on_claims(&mut self, link: LinkId, set: Set, claims: &[Claim]) {
        let sets = Sets { catalogue: self.updates.trusted(), census: &self.census };
        self.anti_entropy.claimed(link, set, claims, sets, &mut self.rt);
    }

    pub(super) fn on_request(&mut self, link: LinkId, set: Set, wanted: &[Wanted]) {
        let sets = Sets { catalogue: self.updates.trusted(), census: &self.census };
        let is_peer = self.rt.links.get(link).is_some_and(|link| link.role.peer().is_some());
        if !(self.is_signed(set) && is_peer) {
            return anti_entropy::on_request(link, set, wanted, sets, &mut self.rt);
        }
        for wanted in wanted {
            let (updates, rest) = reconcile::page(sets.catalogue, wanted);
            let entries = updates.iter().filter_map(|update| self.updates.signatures.of(update)).cloned().collect();
            self.rt.send(vec![link], PeerMessage::SignedState { entries, rest });
        }
    }

    fn is_signed(&self, set: Set) -> bool {
        set == Set::Catalogue && self.updates.requires_signatures()
    }
}
