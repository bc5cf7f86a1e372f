//! Handles the requests that a peer receives from its own process.

use std::sync::Arc;
use std::time::Duration;

use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::Input;
use shared::gossip::node::Node;
use shared::ids::PeerId;
use shared::wire::rest::{LinkOut, PeerSaysOut};
use shared::wire::signed::SignedUpdate;
use shared::wire::update::FileUpdate;
use tokio::sync::{mpsc, oneshot};

use crate::peer::actor::{Actor, MAX_BATCH_MESSAGES};

#[derive(Debug)]
pub enum Command {
    Publish(Arc<FileUpdate>),
    /// Returns the peer's links and counters.
    Describe(oneshot::Sender<PeerSaysOut>),
    /// Returns all catalogue entries.
    Known(oneshot::Sender<Vec<Arc<FileUpdate>>>),
    /// Shuts down gracefully.
    Leave,
    PublishSigned(Arc<SignedUpdate>),
    /// Returns the catalogue entries that the peer shares.
    Trusted(oneshot::Sender<Vec<Arc<FileUpdate>>>),
    /// Returns the entries whose signature is no longer valid.
    StaleSignatures(oneshot::Sender<Vec<Arc<SignedUpdate>>>),
    /// Returns [`Node::has_caught_up`], and pings the neighbours that it is waiting for.
    HasCaughtUp(oneshot::Sender<bool>),
}

impl Actor {
    /// Handles `command` and a batch of queued commands. Returns `true` if the peer should shut down.
    pub(super) fn handle_commands(&mut self, command: Command, commands: &mut mpsc::Receiver<Command>) -> bool {
        let (mut next, mut handled) = (Some(command), 0);
        while let Some(command) = next {
            self.refresh_trust();
            match command {
                Command::Publish(update) => self.feed(Input::Publish { update }),
                Command::PublishSigned(signed) => self.feed(Input::PublishSigned { signed }),
                Command::Describe(reply) => {
                    // The requester may have gone.
                    drop(reply.send(describe(&self.node)));
                    self.feed(Input::Measure);
                }
                Command::Known(reply) => drop(reply.send(self.public(self.node.catalogue()))),
                Command::Trusted(reply) => drop(reply.send(self.public(self.node.trusted_catalogue()))),
                Command::StaleSignatures(reply) => drop(reply.send(self.node.stale_signatures().cloned().collect())),
                Command::HasCaughtUp(reply) => {
                    // The requester may have gone.
                    let _sent = reply.send(self.node.has_caught_up());
                    self.feed(Input::CompareCatalogues);
                }
                Command::Leave => return true,
            }
            handled += 1;
            next = if handled < MAX_BATCH_MESSAGES { commands.try_recv().ok() } else { None };
        }
        false
    }

    fn public(&self, catalogue: &Catalogue) -> Vec<Arc<FileUpdate>> {
        catalogue.iter().map(|update| self.confidential.public(update)).collect()
    }
}

/// Summarises the node's links and counters for the API.
fn describe(node: &Node) -> PeerSaysOut {
    let link = |(peer, round_trip, is_eager): (PeerId, Option<Duration>, bool)| LinkOut {
        peer_id: peer.to_string(),
        round_trip_us: round_trip.map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX)),
        is_eager,
    };
    PeerSaysOut {
        links: node.active_view().map(link).collect(),
        known_addresses: node.known().count(),
        counters: node.stats().numbers().into_iter().collect(),
    }
}
