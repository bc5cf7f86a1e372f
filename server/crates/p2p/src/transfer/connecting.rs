//! Establishes transfer connections: peer selection, dial backoff and the hello exchange.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_net::connection::bulk::{Bulk, Detached};
use grapevine_net::connection::{Connection, HELLO_TIMEOUT};
use grapevine_net::dial::Resolver;
use grapevine_net::pki::certificates::LeafKind;
use grapevine_net::pki::credentials::Credentials;
use shared::backoff::Backoff;
use shared::content::io::SourceId;
use shared::ids::PeerId;
use shared::rng::Rng;
use shared::wire::content::frame::encode;
use shared::wire::content::{ContentHello, ContentMessage, FIRST_BYTE};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::fault_injection::InjectedFaults;
use crate::transfer::inventory::BlobInventory;
use crate::transfer::reader::Reader;
use crate::transfer::recv_buffer::RecvBuffer;
use crate::transfer::responder::{OpenRequests, RESPONSE_QUEUE, Responder};
use crate::transfer::session::{Event, Link, LinkError, OUTGOING_QUEUE, SentRequests};
use crate::transfer::throttle::Throttle;
use crate::transfer::writer::Writer;

const DIAL_BACKOFF: Backoff = Backoff { first: Duration::from_millis(200), longest: Duration::from_secs(30) };
/// Number of non-neighbours dialled at once when searching for a blob.
const SEARCH_FANOUT: usize = 3;

/// Addresses and dial state of potential blob sources.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    neighbours: BTreeMap<PeerId, SocketAddr>,
    others: BTreeMap<PeerId, SocketAddr>,
    dialling: BTreeSet<PeerId>,
    /// Failure count and next retry time of each unreachable peer.
    failed: BTreeMap<PeerId, (u32, Instant)>,
}

impl Contacts {
    /// Sets a neighbour's address, or removes the neighbour if `addr` is `None`.
    pub(super) fn set_neighbour(&mut self, peer: PeerId, addr: Option<SocketAddr>) {
        self.failed.remove(&peer);
        set_addr(&mut self.neighbours, peer, addr);
    }

    /// Sets the address of a peer from the census, or removes the peer if `addr` is `None`.
    pub(super) fn set_other(&mut self, peer: PeerId, addr: Option<SocketAddr>) {
        set_addr(&mut self.others, peer, addr);
        if addr.is_none() {
            self.failed.remove(&peer);
        }
    }

    pub(super) fn is_dialling_neighbours(&self) -> bool {
        self.dialling.iter().any(|peer| self.neighbours.contains_key(peer))
    }

    /// Returns the neighbours to dial now and marks them as being dialled. Skips peers that match `exclude`.
    pub(super) fn due(&mut self, now: Instant, exclude: impl Fn(PeerId) -> bool) -> Vec<(PeerId, SocketAddr)> {
        let is_eligible = |peer: &PeerId| {
            let waits = self.failed.get(peer).is_some_and(|(_, at)| *at > now);
            !self.dialling.contains(peer) && !waits && !exclude(*peer)
        };
        let due: Vec<_> = self.neighbours.iter().filter(|(peer, _)| is_eligible(peer)).map(|(a, b)| (*a, *b)).collect();
        self.dialling.extend(due.iter().map(|(peer, _)| *peer));
        due
    }

    /// Returns the earliest time at which an unreachable neighbour may be redialled.
    pub(super) fn next_due(&self, exclude: impl Fn(PeerId) -> bool) -> Option<Instant> {
        let is_eligible = |peer: &PeerId| self.neighbours.contains_key(peer) && !self.dialling.contains(peer);
        let waiting = self.failed.iter().filter(|(peer, _)| is_eligible(peer) && !exclude(**peer));
        waiting.map(|(_, (_, at))| *at).min()
    }

    /// Selects peers to dial for a blob that no neighbour has: its origin, then random peers.
    pub(super) fn seek(
        &mut self,
        origin: PeerId,
        exclude: impl Fn(PeerId) -> bool,
        rng: &mut Rng,
    ) -> Vec<(PeerId, SocketAddr)> {
        let is_eligible = |peer: PeerId| !self.dialling.contains(&peer) && !exclude(peer);
        let mut found: Vec<_> = self.others.get_key_value(&origin).into_iter().map(|(a, b)| (*a, *b)).collect();
        found.retain(|(peer, _)| is_eligible(*peer));
        let mut rest: Vec<_> = self.others.iter().filter(|(peer, _)| **peer != origin && is_eligible(**peer)).collect();
        while found.len() < SEARCH_FANOUT && !rest.is_empty() {
            let index = usize::try_from(rng.below(u64::try_from(rest.len()).unwrap_or(u64::MAX))).unwrap_or(0);
            let (peer, addr) = rest.swap_remove(index);
            found.push((*peer, *addr));
        }
        self.dialling.extend(found.iter().map(|(peer, _)| *peer));
        found
    }

    /// Records the result of a dial and updates the peer's backoff.
    pub(super) fn dialled(&mut self, peer: PeerId, is_reached: bool, rng: &mut Rng) {
        self.dialling.remove(&peer);
        if is_reached {
            self.failed.remove(&peer);
        } else if self.neighbours.contains_key(&peer) || self.others.contains_key(&peer) {
            let (attempts, at) = self.failed.entry(peer).or_insert((0, Instant::now()));
            *at = Instant::now() + DIAL_BACKOFF.delay(*attempts, rng);
            *attempts = attempts.saturating_add(1);
        }
    }
}

fn set_addr(addrs: &mut BTreeMap<PeerId, SocketAddr>, peer: PeerId, addr: Option<SocketAddr>) {
    match addr {
        Some(addr) => drop(addrs.insert(peer, addr)),
        None => drop(addrs.remove(&peer)),
    }
}

#[derive(Debug, Clone)]
pub(super) struct Context {
    pub(super) hello: ContentHello,
    pub(super) credentials: Credentials,
    pub(super) faults: InjectedFaults,
    pub(super) inventory: Arc<BlobInventory>,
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
        let (responses, response_queue) = mpsc::channel(RESPONSE_QUEUE);
        let (open, sent_requests) = (Arc::new(OpenRequests::default()), Arc::new(SentRequests::default()));
        let mut reader = Reader {
            source,
            incoming: RecvBuffer::new(Arc::clone(&bulk), self.down, self.faults),
            sent_requests: Arc::clone(&sent_requests),
            responder: Responder {
                inventory: Arc::clone(&self.inventory),
                credentials: self.credentials.clone(),
                responses,
                open: Arc::clone(&open),
            },
            events: self.events.clone(),
        };
        let greeted =
            timeout(HELLO_TIMEOUT, handshake(&self.hello, &bulk, &mut reader.incoming, dialled.is_some())).await;
        let greeted = match greeted.unwrap_or(Err(LinkError::NoHello)) {
            // The address may belong to a different peer by now.
            Ok(peer) if dialled.is_some_and(|(dialled, _)| dialled != peer) => Err(LinkError::WrongPeer),
            greeted => greeted,
        };
        let peer = match greeted {
            Ok(peer) => peer,
            Err(error) => {
                if let Some((peer, _)) = dialled {
                    drop(self.events.send(Event::DialFailed { peer, reason: explain(&error) }).await);
                }
                return;
            }
        };
        let (outgoing, outgoing_queue) = mpsc::channel(OUTGOING_QUEUE);
        let abort = self.token.child_token();
        let link = Link {
            peer,
            dialled: dialled.map(|(_, addr)| addr),
            outgoing,
            sent_requests: Arc::clone(&sent_requests),
            abort: abort.clone(),
        };
        if self.events.send(Event::Up { source, link }).await.is_err() {
            return;
        }
        let member = bulk.member();
        let writer = Writer {
            bulk,
            outgoing: outgoing_queue,
            sent_requests,
            responses: response_queue,
            open,
            up: self.up,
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
