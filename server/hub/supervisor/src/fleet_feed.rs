//! Connects the peers of a server to its roster, which also learns the overlay's file versions and census from them.

use std::path::Path;
use std::sync::Arc;

use grapevine_control::wire::status_message::ToServer;
use grapevine_fleet::Fleet;
use grapevine_fleet::session::Session;
use grapevine_net::connection::Connection;
use grapevine_net::status_link::LinkError;
use grapevine_p2p::host::{HostRoster, LocalConnection, LocalSession, Uploads};
use grapevine_p2p::peer::PeerError;
use grapevine_p2p::peer::observer::{Observer, PeerEndpoint, Restriction};
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::signatures::Verifier;
use shared::gossip::stats::Stats;
use shared::gossip::trust::Trust;
use shared::ids::PeerId;
use shared::wire::census::Record;
use shared::wire::event::PeerState;
use shared::wire::signed::SignedUpdate;
use shared::wire::status::{Digests, Hello};
use shared::wire::update::FileUpdate;
use tokio::sync::watch;

#[derive(Debug)]
pub(crate) struct FleetFeed(pub(crate) Fleet);

#[derive(Debug)]
struct SessionFeed(Session);

impl HostRoster for FleetFeed {
    fn server(&self) -> PeerId {
        self.0.server()
    }

    fn is_gone(&self, record: &Record) -> bool {
        self.0.is_gone(record)
    }

    fn accept(&self, connection: Connection) {
        self.0.accept(connection);
    }

    fn connect(&self, hello: Hello) -> Option<LocalConnection> {
        let (session, digests, requests) = Session::in_process(&self.0, hello).ok()?;
        Some(LocalConnection { session: Box::new(SessionFeed(session)), digests, requests })
    }

    fn candidates(&self) -> watch::Receiver<Vec<Arc<FileUpdate>>> {
        self.0.candidates()
    }

    fn uploads(&self) -> watch::Receiver<Uploads> {
        self.0.uploads()
    }
}

impl LocalSession for SessionFeed {
    fn report(&self, report: ToServer) -> Result<Option<Digests>, LinkError> {
        self.0.handle(report).map_err(|refusal| LinkError::Refused(refusal.to_string()))
    }
}

impl Observer for FleetFeed {
    fn started(&self, _at: PeerEndpoint, catalogue: &Catalogue) {
        self.0.load_catalogue(catalogue);
    }

    fn observe(&self, at: PeerEndpoint, event: &NodeEvent) {
        self.0.learn(at.peer, event);
    }

    fn stopped(&self, _at: PeerEndpoint, _state: PeerState, _stats: &Stats) {}

    fn state_was_damaged(&self, _quarantined: &Path, _cause: &PeerError) {}

    fn confidential(&self, update: &Arc<FileUpdate>, restriction: Option<&Restriction>) {
        self.0.learn_readers(update, restriction.map(|restriction| restriction.seal.readers.clone()));
    }

    fn trust_changed(&self, verifier: &Arc<dyn Verifier>) {
        self.0.set_trust(Trust::new(Arc::clone(verifier)));
    }

    fn signed(&self, signed: &SignedUpdate) {
        self.0.learn_signed(signed);
    }
}
