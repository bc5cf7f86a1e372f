//! Establishes transfer connections: dialling and the hello exchange.

use std::net::SocketAddr;
use std::sync::Arc;

use grapevine_base::error_chain::explain;
use grapevine_base::throttle::Throttle;
use grapevine_net::connection::bulk::{Bulk, Detached};
use grapevine_net::connection::{Connection, HELLO_TIMEOUT};
use grapevine_net::dial::Resolver;
use grapevine_net::pki::certificates::LeafKind;
use grapevine_net::pki::credentials::Credentials;
use shared::content::io::SourceId;
use shared::ids::PeerId;
use shared::wire::content::frame::encode;
use shared::wire::content::{
    ACCEPTS_ZSTD, ContentHello, ContentMessage, FIRST_BYTE, HAS_LARGE_WINDOW, IS_STORE, SENDS_PATCHES,
};
use shared::wire::zone::ZoneId;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::fault_injection::InjectedFaults;
use crate::transfer::access::Access;
use crate::transfer::compression::Compression;
use crate::transfer::inventory::BlobInventory;
use crate::transfer::liveness::Liveness;
use crate::transfer::reader::Reader;
use crate::transfer::recv_buffer::RecvBuffer;
use crate::transfer::responder::{OpenRequests, RESPONSE_QUEUE, Responder};
use crate::transfer::session::{Event, Link, LinkError, OUTGOING_QUEUE, SentRequests};
use crate::transfer::writer::Writer;
use crate::transfer::zoning::Meter;

#[derive(Debug, Clone)]
pub(super) struct Context {
    pub(super) hello: ContentHello,
    pub(super) credentials: Credentials,
    pub(super) faults: InjectedFaults,
    pub(super) inventory: Arc<BlobInventory>,
    pub(super) access: Arc<Access>,
    pub(super) events: mpsc::Sender<Event>,
    /// Upload bandwidth limit.
    pub(super) up: Arc<Throttle>,
    /// Download bandwidth limit.
    pub(super) down: Arc<Throttle>,
    /// Closes all connections when cancelled.
    pub(super) token: CancellationToken,
}

impl Context {
    /// Dials a peer and runs the connection until it closes.
    pub(super) async fn dial(self, source: SourceId, peer: PeerId, addr: SocketAddr) {
        let opened = async {
            let connection = Connection::dial(&addr.into(), &Resolver::System, &self.credentials).await?;
            connection.keep_alive();
            Ok::<_, LinkError>(Arc::new(connection.detach()?.attach()?))
        };
        match opened.await {
            Ok(bulk) => self.serve(source, bulk, Some((peer, addr))).await,
            Err(error) => drop(self.events.send(Event::DialFailed { peer, reason: explain(&error) }).await),
        }
    }

    /// Runs an incoming connection until it closes.
    pub(super) async fn accept(self, source: SourceId, connection: Detached) {
        // A connection that cannot be registered with this runtime is closed.
        if let Ok(bulk) = connection.attach() {
            self.serve(source, Arc::new(bulk), None).await;
        }
    }

    async fn serve(self, source: SourceId, bulk: Arc<Bulk>, dialled: Option<(PeerId, SocketAddr)>) {
        let mut incoming = RecvBuffer::new(Arc::clone(&bulk), Arc::clone(&self.down), self.faults.clone());
        let greeted = timeout(HELLO_TIMEOUT, handshake(&self.hello, &bulk, &mut incoming, dialled.is_some())).await;
        let greeted = match greeted.unwrap_or(Err(LinkError::NoHello)) {
            // The address may belong to a different peer by now.
            Ok(peer) if dialled.is_some_and(|(dialled, _)| dialled != peer) => Err(LinkError::WrongPeer),
            greeted => greeted,
        };
        match (greeted, dialled) {
            (Ok(peer), _) => self.run(source, peer, dialled.map(|(_, addr)| addr), bulk, incoming).await,
            (Err(error), Some((peer, _))) => {
                drop(self.events.send(Event::DialFailed { peer, reason: explain(&error) }).await);
            }
            (Err(_), None) => {}
        }
    }

    /// Returns the features to announce to `peer`. Compression would only cost time within one process.
    fn features(&self, peer: PeerId) -> ContentMessage {
        let shared = &self.inventory.blob_dir.shared_blobs;
        let uplink = &shared.uplink;
        let zstd = if uplink.is_local(peer) { 0 } else { ACCEPTS_ZSTD | SENDS_PATCHES };
        let store = if uplink.is_store_for(self.hello.peer, peer) { IS_STORE } else { 0 };
        ContentMessage::Features { bits: zstd | store | HAS_LARGE_WINDOW | ZoneId::to_bits(shared.zoning().id()) }
    }

    /// Runs a connection after its handshake.
    async fn run(
        self,
        source: SourceId,
        peer: PeerId,
        dialled: Option<SocketAddr>,
        bulk: Arc<Bulk>,
        incoming: RecvBuffer,
    ) {
        let (responses, response_queue) = mpsc::channel(RESPONSE_QUEUE);
        let (open, sent_requests) = (Arc::new(OpenRequests::default()), Arc::new(SentRequests::default()));
        let remote_features = Arc::default();
        let meter = Arc::new(Meter::new(self.inventory.blob_dir.shared_blobs.zoning()));
        let reader = Reader {
            source,
            incoming,
            sent_requests: Arc::clone(&sent_requests),
            responder: Responder {
                peer,
                inventory: Arc::clone(&self.inventory),
                access: Arc::clone(&self.access),
                clearance: bulk.clearance(),
                remote_features: Arc::clone(&remote_features),
                meter: Arc::clone(&meter),
                credentials: self.credentials.clone(),
                responses,
                open: Arc::clone(&open),
            },
            events: self.events.clone(),
        };
        let (outgoing, outgoing_queue) = mpsc::channel(OUTGOING_QUEUE);
        let abort = self.token.child_token();
        let mut link = Link {
            peer,
            clearance: bulk.clearance(),
            dialled,
            outgoing,
            sent_requests,
            abort: abort.clone(),
            opened_at: Instant::now(),
            liveness: Liveness::default(),
            features: Some(self.features(peer)),
            remote_features: 0,
            is_passive: false,
        };
        if dialled.is_some() {
            link.announce_features();
        }
        if self.events.send(Event::Up { source, link }).await.is_err() {
            return;
        }
        let member = bulk.member();
        let writer = Writer {
            bulk,
            outgoing: outgoing_queue,
            inventory: self.inventory,
            remote_features,
            responses: response_queue,
            open,
            up: self.up,
            compression: Compression::default(),
            meter,
            out: Vec::new(),
        };
        let reason = tokio::select! {
            reason = reader.run() => reason,
            written = writer.run() => written.err().unwrap_or(LinkError::Closed),
            () = abort.cancelled() => LinkError::Closed,
            () = self.credentials.parted(member) => LinkError::Revoked,
        };
        drop(self.events.send(Event::Down { source, reason }).await);
    }
}

/// Exchanges and validates hello messages. Returns the remote peer's ID.
pub(super) async fn handshake(
    own: &ContentHello,
    bulk: &Bulk,
    incoming: &mut RecvBuffer,
    dialled: bool,
) -> Result<PeerId, LinkError> {
    let hello = encode(&ContentMessage::Hello(own.clone()))?;
    if dialled {
        bulk.write_all(&[&[FIRST_BYTE][..], &hello].concat()).await?;
    } else {
        while incoming.buffered().is_empty() {
            incoming.fill(1).await?;
        }
        incoming.consume(1);
    }
    let theirs = match incoming.message().await? {
        ContentMessage::Hello(theirs) => theirs,
        ContentMessage::Goodbye { reason } => return Err(LinkError::Goodbye(reason)),
        _ => return Err(LinkError::NoHello),
    };
    if bulk.member().is_some_and(|member| member.disagrees(theirs.peer, LeafKind::Peer).is_some()) {
        return Err(LinkError::WrongPeer);
    }
    incoming.set_remote(theirs.peer, own.peer).await;
    let error = if (theirs.major, &theirs.cluster) != (own.major, &own.cluster) {
        LinkError::Incompatible
    } else if theirs.peer == own.peer {
        LinkError::SelfConnection
    } else if dialled {
        return Ok(theirs.peer);
    } else {
        bulk.write_all(&hello).await?;
        return Ok(theirs.peer);
    };
    bulk.write_all(&encode(&ContentMessage::Goodbye { reason: error.to_string() })?).await?;
    Err(error)
}
