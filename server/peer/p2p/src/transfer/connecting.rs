//! Establishes transfer connections: dialling and the hello exchange.

use std::convert::identity;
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
    ACCEPTS_EXTRA_CONNECTIONS, ACCEPTS_ZSTD, ContentHello, ContentMessage, EXTRA_FIRST_BYTE, FIRST_BYTE,
    HAS_LARGE_WINDOW, IS_STORE, SENDS_MOVED_RANGES, SENDS_PATCHES,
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
use crate::transfer::responder::{RESPONSE_QUEUE, Responder, Response};
use crate::transfer::session::{Event, Link, LinkError, OUTGOING_QUEUE, Role, SentRequests};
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
    /// Dials a peer and runs the connection until it closes. Unless the last one `has_failed`, the first requests to a peer
    /// that its certificate identifies do not wait for its hello.
    pub(super) async fn dial(self, source: SourceId, peer: PeerId, addr: SocketAddr, role: Role, has_failed: bool) {
        let is_expected = |bulk: &Bulk| bulk.member().is_some_and(|it| it.disagrees(peer, LeafKind::Peer).is_none());
        let dialled = (Some(addr), role);
        let error = match self.open(addr, role).await {
            Ok(bulk) if is_expected(&bulk) && !has_failed => return self.run(source, peer, dialled, bulk, None).await,
            Ok(bulk) => match self.greet(&bulk, Some(peer)).await {
                Ok((_, _, incoming)) => return self.run(source, peer, dialled, bulk, Some(incoming)).await,
                Err(error) => error,
            },
            Err(error) => error,
        };
        // Without an extra connection, the peer is still reachable.
        if role == Role::Main {
            drop(self.events.send(Event::DialFailed { peer, reason: explain(&error) }).await);
        }
    }

    async fn open(&self, addr: SocketAddr, role: Role) -> Result<Arc<Bulk>, LinkError> {
        let connection = Connection::dial(&addr.into(), &Resolver::System, &self.credentials).await?;
        connection.keep_alive();
        let bulk = Arc::new(connection.detach()?.attach()?);
        send_hello(&self.hello, &bulk, role).await?;
        Ok(bulk)
    }

    /// Runs an incoming connection until it closes.
    pub(super) async fn accept(self, source: SourceId, connection: Detached) {
        // A connection that cannot be registered with this runtime is closed.
        if let Ok(bulk) = connection.attach().map(Arc::new)
            && let Ok((peer, role, incoming)) = self.greet(&bulk, None).await
        {
            self.run(source, peer, (None, role), bulk, Some(incoming)).await;
        }
    }

    /// Waits for the remote peer's hello.
    async fn greet(&self, bulk: &Arc<Bulk>, dialled: Option<PeerId>) -> Result<(PeerId, Role, RecvBuffer), LinkError> {
        let mut incoming = RecvBuffer::new(Arc::clone(bulk), Arc::clone(&self.down), self.faults.clone());
        let greeted = timeout(HELLO_TIMEOUT, receive_hello(&self.hello, bulk, &mut incoming, dialled.is_some())).await;
        match greeted.unwrap_or(Err(LinkError::NoHello))? {
            // The address may belong to a different peer by now.
            (peer, _) if dialled.is_some_and(|dialled| dialled != peer) => Err(LinkError::WrongPeer),
            (peer, role) => Ok((peer, role, incoming)),
        }
    }

    /// Returns the features to announce to `peer`. Compression would only cost time within one process.
    fn features(&self, peer: PeerId) -> ContentMessage {
        let shared = &self.inventory.blob_dir.shared_blobs;
        let uplink = &shared.uplink;
        let zstd = if uplink.is_local(peer) { 0 } else { ACCEPTS_ZSTD | SENDS_PATCHES | SENDS_MOVED_RANGES };
        let store = if uplink.is_store_for(self.hello.peer, peer) { IS_STORE } else { 0 };
        let long_links = HAS_LARGE_WINDOW | ACCEPTS_EXTRA_CONNECTIONS;
        ContentMessage::Features { bits: zstd | store | long_links | ZoneId::to_bits(shared.zoning().id()) }
    }

    fn responder(&self, peer: PeerId, bulk: &Bulk, responses: mpsc::Sender<Response>) -> Responder {
        Responder {
            peer,
            inventory: Arc::clone(&self.inventory),
            access: Arc::clone(&self.access),
            clearance: bulk.clearance(),
            remote_features: Arc::default(),
            meter: Arc::new(Meter::new(self.inventory.blob_dir.shared_blobs.zoning())),
            credentials: self.credentials.clone(),
            responses,
            open: Arc::default(),
        }
    }

    /// Runs a connection. `incoming` is `None` if the remote hello is still to come.
    async fn run(
        self,
        source: SourceId,
        peer: PeerId,
        (dialled, role): (Option<SocketAddr>, Role),
        bulk: Arc<Bulk>,
        incoming: Option<RecvBuffer>,
    ) {
        let (responses, response_queue) = mpsc::channel(RESPONSE_QUEUE);
        let sent_requests = Arc::new(SentRequests::default());
        let responder = self.responder(peer, &bulk, responses);
        let (outgoing, outgoing_queue) = mpsc::channel(OUTGOING_QUEUE);
        let abort = self.token.child_token();
        let mut link = Link {
            peer,
            clearance: bulk.clearance(),
            dialled,
            role,
            outgoing,
            sent_requests: Arc::clone(&sent_requests),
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
        let writer = Writer {
            bulk: Arc::clone(&bulk),
            outgoing: outgoing_queue,
            shared_blobs: self.inventory.blob_dir.shared_blobs.clone(),
            remote_features: Arc::clone(&responder.remote_features),
            responses: response_queue,
            open: Arc::clone(&responder.open),
            up: Arc::clone(&self.up),
            compression: Compression::default(),
            patched: None,
            meter: Arc::clone(&responder.meter),
            out: Vec::new(),
        };
        let read = async {
            let incoming = match incoming {
                Some(incoming) => incoming,
                None => self.greet(&bulk, Some(peer)).await?.2,
            };
            Ok(Reader { source, incoming, sent_requests, responder, events: self.events.clone() }.run().await)
        };
        let reason = tokio::select! {
            reason = read => reason.unwrap_or_else(identity),
            written = writer.run() => written.err().unwrap_or(LinkError::Closed),
            () = abort.cancelled() => LinkError::Closed,
            () = self.credentials.parted(bulk.member()) => LinkError::Revoked,
        };
        drop(self.events.send(Event::Down { source, reason }).await);
    }
}

/// Begins the handshake of a dialled connection.
pub(super) async fn send_hello(own: &ContentHello, bulk: &Bulk, role: Role) -> Result<(), LinkError> {
    let first_byte = if role == Role::Extra { EXTRA_FIRST_BYTE } else { FIRST_BYTE };
    Ok(bulk.write_all(&[&[first_byte][..], &encode(&ContentMessage::Hello(own.clone()))?].concat()).await?)
}

/// Validates the remote peer's hello, answers it unless this side has `dialled`, and returns its ID and the role that it
/// has asked for.
pub(super) async fn receive_hello(
    own: &ContentHello,
    bulk: &Bulk,
    incoming: &mut RecvBuffer,
    dialled: bool,
) -> Result<(PeerId, Role), LinkError> {
    let mut role = Role::Main;
    if !dialled {
        while incoming.buffered().is_empty() {
            incoming.fill(1).await?;
        }
        if incoming.first(1) == [EXTRA_FIRST_BYTE] {
            role = Role::Extra;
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
        return Ok((theirs.peer, role));
    } else {
        bulk.write_all(&encode(&ContentMessage::Hello(own.clone()))?).await?;
        return Ok((theirs.peer, role));
    };
    bulk.write_all(&encode(&ContentMessage::Goodbye { reason: error.to_string() })?).await?;
    Err(error)
}
