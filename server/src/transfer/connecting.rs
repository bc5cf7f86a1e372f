//! Establishes transfer connections: peer selection, dial backoff and the hello exchange.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use shared::backoff::Backoff;
use shared::content::io::SourceId;
use shared::ids::PeerId;
use shared::rng::Rng;
use shared::wire::content::frame::encode;
use shared::wire::content::{ContentHello, ContentMessage, FIRST_BYTE};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::broker::explain;
use crate::cluster::certificates::Speaker;
use crate::cluster::credentials::Credentials;
use crate::connection::bulk::{Bulk, Detached};
use crate::connection::{Connection, HELLO_LIMIT};
use crate::dial::Resolver;
use crate::fault_injection::Faults;
use crate::transfer::answering::{ANSWER_QUEUE, Answering, Open};
use crate::transfer::holdings::Holdings;
use crate::transfer::incoming::Incoming;
use crate::transfer::reader::Reader;
use crate::transfer::talk::{Asked, Event, Link, LinkError, TALK_QUEUE};
use crate::transfer::throttle::Throttle;
use crate::transfer::writer::Writer;

/// Backoff for redialling an unreachable peer.
const AGAIN: Backoff = Backoff { first: Duration::from_millis(200), longest: Duration::from_secs(30) };
/// Number of non-neighbours dialled at once when searching for a blob.
const SOUGHT: usize = 3;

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
    pub(super) fn neighbour(&mut self, peer: PeerId, addr: Option<SocketAddr>) {
        self.failed.remove(&peer);
        put(&mut self.neighbours, peer, addr);
    }

    /// Sets the address of a peer from the census, or removes the peer if `addr` is `None`.
    pub(super) fn other(&mut self, peer: PeerId, addr: Option<SocketAddr>) {
        put(&mut self.others, peer, addr);
        if addr.is_none() {
            self.failed.remove(&peer);
        }
    }

    pub(super) fn is_dialling_neighbours(&self) -> bool {
        self.dialling.iter().any(|peer| self.neighbours.contains_key(peer))
    }

    /// Returns the neighbours to dial now and marks them as being dialled. Skips peers that match `is_out`.
    pub(super) fn due(&mut self, now: Instant, is_out: impl Fn(PeerId) -> bool) -> Vec<(PeerId, SocketAddr)> {
        let may_be = |peer: &PeerId| {
            let waits = self.failed.get(peer).is_some_and(|(_, at)| *at > now);
            !self.dialling.contains(peer) && !waits && !is_out(*peer)
        };
        let due: Vec<_> = self.neighbours.iter().filter(|(peer, _)| may_be(peer)).map(|(a, b)| (*a, *b)).collect();
        self.dialling.extend(due.iter().map(|(peer, _)| *peer));
        due
    }

    /// Returns the earliest time at which an unreachable neighbour may be redialled.
    pub(super) fn next_due(&self, is_out: impl Fn(PeerId) -> bool) -> Option<Instant> {
        let may_be = |peer: &PeerId| self.neighbours.contains_key(peer) && !self.dialling.contains(peer);
        let waiting = self.failed.iter().filter(|(peer, _)| may_be(peer) && !is_out(**peer));
        waiting.map(|(_, (_, at))| *at).min()
    }

    /// Selects peers to dial for a blob that no neighbour has: its origin, then random peers.
    pub(super) fn seek(
        &mut self,
        origin: PeerId,
        is_out: impl Fn(PeerId) -> bool,
        rng: &mut Rng,
    ) -> Vec<(PeerId, SocketAddr)> {
        let may_be = |peer: PeerId| !self.dialling.contains(&peer) && !is_out(peer);
        let mut found: Vec<_> = self.others.get_key_value(&origin).into_iter().map(|(a, b)| (*a, *b)).collect();
        found.retain(|(peer, _)| may_be(*peer));
        let mut rest: Vec<_> = self.others.iter().filter(|(peer, _)| **peer != origin && may_be(**peer)).collect();
        while found.len() < SOUGHT && !rest.is_empty() {
            let place = usize::try_from(rng.below(u64::try_from(rest.len()).unwrap_or(u64::MAX))).unwrap_or(0);
            let (peer, addr) = rest.swap_remove(place);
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
            let (times, at) = self.failed.entry(peer).or_insert((0, Instant::now()));
            *at = Instant::now() + AGAIN.delay(*times, rng);
            *times = times.saturating_add(1);
        }
    }
}

fn put(places: &mut BTreeMap<PeerId, SocketAddr>, peer: PeerId, addr: Option<SocketAddr>) {
    match addr {
        Some(addr) => drop(places.insert(peer, addr)),
        None => drop(places.remove(&peer)),
    }
}

/// State shared by all transfer connections of a peer.
#[derive(Debug, Clone)]
pub(super) struct Context {
    pub(super) hello: ContentHello,
    pub(super) credentials: Credentials,
    pub(super) faults: Faults,
    pub(super) holdings: Arc<Holdings>,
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
            Err(error) => drop(self.events.send(Event::Unreached { peer, reason: explain(&error) }).await),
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
        let (answers, answer_queue) = mpsc::channel(ANSWER_QUEUE);
        let (open, asked) = (Arc::new(Open::default()), Arc::new(Asked::default()));
        let mut reader = Reader {
            source,
            incoming: Incoming::new(Arc::clone(&bulk), self.down, self.faults),
            asked: Arc::clone(&asked),
            answering: Answering {
                holdings: Arc::clone(&self.holdings),
                credentials: self.credentials.clone(),
                answers,
                open: Arc::clone(&open),
            },
            events: self.events.clone(),
        };
        let greeted = timeout(HELLO_LIMIT, greet(&self.hello, &bulk, &mut reader.incoming, dialled.is_some())).await;
        let greeted = match greeted.unwrap_or(Err(LinkError::NoHello)) {
            // The address may belong to a different peer by now.
            Ok(peer) if dialled.is_some_and(|(dialled, _)| dialled != peer) => Err(LinkError::Another),
            greeted => greeted,
        };
        let peer = match greeted {
            Ok(peer) => peer,
            Err(error) => {
                if let Some((peer, _)) = dialled {
                    drop(self.events.send(Event::Unreached { peer, reason: explain(&error) }).await);
                }
                return;
            }
        };
        let (talk, said) = mpsc::channel(TALK_QUEUE);
        let cut = self.token.child_token();
        let link =
            Link { peer, dialled: dialled.map(|(_, addr)| addr), talk, asked: Arc::clone(&asked), cut: cut.clone() };
        if self.events.send(Event::Up { source, link }).await.is_err() {
            return;
        }
        let member = bulk.member();
        let writer = Writer { bulk, talk: said, asked, answers: answer_queue, open, up: self.up, out: Vec::new() };
        let reason = tokio::select! {
            reason = reader.run() => reason,
            written = writer.run() => written.err().unwrap_or(LinkError::Closed),
            () = cut.cancelled() => LinkError::Closed,
            () = self.credentials.parted(member) => LinkError::Revoked,
        };
        drop(self.events.send(Event::Down { source, reason }).await);
    }
}

/// Exchanges and validates hello messages. Returns the remote peer's ID.
pub(super) async fn greet(
    own: &ContentHello,
    bulk: &Bulk,
    incoming: &mut Incoming,
    dialled: bool,
) -> Result<PeerId, LinkError> {
    let hello = encode(&ContentMessage::Hello(own.clone()))?;
    if dialled {
        bulk.write_all(&[&[FIRST_BYTE][..], &hello].concat()).await?;
    } else {
        while incoming.get().is_empty() {
            incoming.more(1).await?;
        }
        incoming.use_up(1);
    }
    let theirs = match incoming.message().await? {
        ContentMessage::Hello(theirs) => theirs,
        ContentMessage::Goodbye { reason } => return Err(LinkError::Goodbye(reason)),
        _ => return Err(LinkError::NoHello),
    };
    if bulk.member().is_some_and(|member| member.disagrees(theirs.peer, Speaker::Peer).is_some()) {
        return Err(LinkError::Another);
    }
    incoming.comes_from(theirs.peer, own.peer).await;
    let error = if (theirs.major, &theirs.cluster) != (own.major, &own.cluster) {
        LinkError::Stranger
    } else if theirs.peer == own.peer {
        LinkError::Myself
    } else if dialled {
        return Ok(theirs.peer);
    } else {
        bulk.write_all(&hello).await?;
        return Ok(theirs.peer);
    };
    bulk.write_all(&encode(&ContentMessage::Goodbye { reason: error.to_string() })?).await?;
    Err(error)
}
