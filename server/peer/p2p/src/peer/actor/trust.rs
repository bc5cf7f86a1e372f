//! Passes changes of the signature policy, the revocation list and the CA key to the node and its neighbours.

use shared::gossip::io::{Input, LinkId};
use shared::wire::peer::PeerMessage;

use crate::peer::actor::Actor;
use crate::peer::observer::Observer as _;

impl Actor {
    /// Applies a change that the event loop has not seen yet. A connection's reader adopts a revocation list before it
    /// delivers later messages, so calling this first ensures that the list applies to them.
    pub(super) fn refresh_trust(&mut self) {
        if let Some(revoked) = self.revoked.as_mut().filter(|revoked| revoked.has_changed().unwrap_or(false)) {
            revoked.mark_unchanged();
            self.apply_trust();
        }
    }

    pub(super) fn apply_trust(&mut self) {
        // The list goes first, so that neighbours apply it before the catalogue comparison that the node starts.
        self.send_revocations(&self.links.all());
        if let Some(verifier) = self.config.cluster.verifier() {
            self.observers.trust_changed(&verifier);
            self.feed(Input::RequireSignatures { verifier });
        }
    }

    /// Sends the revocation list, if there is one. A send failure is detected with the next message.
    pub(super) fn send_revocations(&mut self, to: &[LinkId]) {
        if let Some(list) = self.config.cluster.revocations().and_then(|revocations| revocations.newest()) {
            self.send(to, &PeerMessage::Revocations(list));
        }
    }
}
