//! A peer's event loop. It passes events to [`Node::handle`], which makes all protocol decisions, and performs the
//! resulting I/O.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::clock;
use grapevine_base::shutdown::Tasks;
use grapevine_base::transfer_policy::{Follow, TransferPolicy};
use grapevine_net::connection::Connection;
use grapevine_net::connection::codec::Codec;
use grapevine_net::dial::{HostPort, wildcard_to_loopback};
use grapevine_net::enclosure::OwnListener;
use grapevine_net::pki::certificates::LeafKind;
use grapevine_net::pki::credentials::Credentials;
use shared::gossip::config::Config;
use shared::gossip::io::{HostName, Identity, Input, JournalSeq, LinkId, NodeEvent, Output};
use shared::gossip::node::Node;
use shared::hybrid_clock::Clock;
use shared::time::Instant;
use shared::wire::event::PeerState;
use shared::wire::json_lines::Line;
use shared::wire::peer::PeerMessage;
use shared::wire::revocations::RevocationList;
use shared::wire::update::FileUpdate;
use shared::wire::zone::ZoneId;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tracing::{error, warn};

use crate::host::HostRoster;
pub use crate::peer::actor::commands::Command;
use crate::peer::confidential::{self, Confidential};
use crate::peer::conn::{Conn, ConnContext, ConnEvent};
use crate::peer::downloads::{self, Downloads};
use crate::peer::listener::{PeerAcceptor, PendingConnection};
use crate::peer::observer::{Observer as _, Observers, PeerEndpoint};
use crate::peer::send_buffers::SendBuffers;
use crate::peer::state::{Change, Journal, PersistedState, Record};
use crate::peer::{PeerConfig, PeerError, dialling};
use crate::transfer::Transfer;
use crate::transfer::events::{Listeners, Reporter};

mod commands;
mod selection;
mod trust;

/// Capacity of the connection event queue; an event holds at most one 16 KiB read. A full queue applies backpressure to
/// remote peers.
const EVENT_QUEUE: usize = 128;
/// Maximum messages handled between flushes. Batches writes under load without adding latency when idle.
const MAX_BATCH_MESSAGES: usize = 1024;
/// Delay before changes to the known peer addresses are persisted.
const SAVE_ADDRS_DELAY: Duration = Duration::from_secs(1);
/// Polling interval while links are backlogged. Far shorter than the time needed to drain their queues.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Interval between wall clock readings. Well below the threshold for reporting clock skew.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);
/// Backoff after `accept` fails, usually because file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// Owns a peer's protocol state, connections and journal.
#[derive(Debug)]
pub struct Actor {
    endpoint: PeerEndpoint,
    config: PeerConfig,
    node: Node,
    started_at: tokio::time::Instant,
    /// Dropped before the listener, whose port another process may then take.
    _own_listener: Option<OwnListener>,
    listener: TcpListener,
    acceptor: PeerAcceptor,
    /// End of the backoff after a failed `accept`.
    accept_after: Option<tokio::time::Instant>,
    /// Bootstrap contacts given as host names.
    names: BTreeMap<HostName, HostPort>,
    links: SendBuffers,
    opened: u64,
    context: ConnContext,
    inbox: mpsc::Receiver<ConnEvent>,
    /// Closes once every connection has sent its queued data.
    drained: mpsc::Receiver<Infallible>,
    journal: Option<Journal>,
    /// Updates to send to the journal at the next flush.
    changes: Vec<(JournalSeq, Record)>,
    /// Without a journal: the sequence number to acknowledge as persisted at the next flush.
    pending_ack: Option<JournalSeq>,
    /// The peer addresses most recently persisted.
    known: Vec<SocketAddr>,
    save_addrs_at: Option<tokio::time::Instant>,
    /// When the wall clock was last read.
    clock_read: tokio::time::Instant,
    revoked: Option<watch::Receiver<Option<Arc<RevocationList>>>>,
    /// Addresses used for certificate renewal, which also serve as bootstrap contacts.
    contacts: Option<watch::Receiver<Vec<HostPort>>>,
    selection: Option<watch::Receiver<Option<Follow>>>,
    /// The policy and the zone in the peer's census record. `None` if it stores no content.
    advertised: Option<(TransferPolicy, Option<ZoneId>)>,
    /// Whether the peer runs in a server's process. Its advert then never changes.
    is_hosted: bool,
    confidential: Confidential,
    observers: Observers,
    tasks: Tasks,
}

enum Next {
    Accepted(PendingConnection),
    Conn(ConnEvent),
    Command(Option<Command>),
    Stored(JournalSeq),
    /// The signature policy, the revocation list or the CA key changed.
    TrustChanged,
    /// The certificate renewal addresses changed.
    Contacts(Vec<HostPort>),
    Selection(Follow),
    Confidential(confidential::Change),
    Wake,
    Killed,
}

impl Actor {
    /// Creates an actor that passes inbound status connections to `fleet`.
    pub(super) fn new(
        listener: TcpListener,
        config: PeerConfig,
        persisted: PersistedState,
        observers: Observers,
        tasks: Tasks,
        fleet: Option<Arc<dyn HostRoster>>,
    ) -> Result<Self, PeerError> {
        let bound = listener.local_addr().map_err(PeerError::Listen)?;
        let own_listener = config.cluster.enclosure().map(|enclosure| enclosure.listen(bound));
        let listen = config.advertise.unwrap_or(bound);
        let me = config.cluster.credentials(&persisted.key, LeafKind::Peer)?;
        let endpoint = PeerEndpoint { peer: me.peer(), addr: wildcard_to_loopback(listen), bound };
        if let Some(verifier) = config.cluster.verifier() {
            observers.trust_changed(&verifier);
        }
        let loaded = (&persisted.catalogue, if me.uses_tls() { &persisted.signatures[..] } else { &[] });
        let confidential = Confidential::load(endpoint, &config, fleet.is_some(), loaded, &observers);
        let is_origin = fleet.as_ref().is_some_and(|fleet| fleet.server() == endpoint.peer);
        let identity = Identity {
            peer: endpoint.peer,
            listen,
            durable: persisted.journal.is_some(),
            content: config.transfer.is_some(),
            began_ms: clock::now_ms(),
            version: downloads::advert(&config, fleet.is_some()).tag(env!("CARGO_PKG_VERSION"), is_origin),
        };
        let gossip = Config { cluster: config.cluster.name().clone(), ..config.gossip.clone() };
        let original = gossip.original && !me.uses_tls();
        let node = Node::new(identity, gossip, persisted.catalogue, getrandom::u64()?, Instant::START);
        let host = fleet.as_ref().map(|fleet| fleet.server());
        let node = if me.uses_tls() { node.with_signatures(persisted.signatures) } else { node.with_affiliation(host) };
        let node = if config.transfer.is_some() { node.with_prompt_record() } else { node };
        let (events, inbox) = mpsc::channel(EVENT_QUEUE);
        let (open, drained) = mpsc::channel(1);
        let started_at = tokio::time::Instant::now();
        let links = SendBuffers::new(config.traffic.clone());
        let revoked = config.cluster.revocations().map(|revocations| revocations.watch());
        let contacts = config.cluster.watch_peers();
        let (traffic, pool) = (config.traffic.clone(), config.pool.clone());
        let (faults, transfer) = (config.faults.clone(), None);
        let context = ConnContext { me, faults, events, open, tasks: tasks.clone(), traffic, original, pool, transfer };
        Ok(Self {
            endpoint,
            selection: None,
            is_hosted: host.is_some(),
            advertised: config.transfer.as_ref().map(|it| (it.rules.clone(), it.depot.zoning().id())),
            config,
            node,
            started_at,
            _own_listener: own_listener,
            listener,
            acceptor: PeerAcceptor::new(fleet),
            accept_after: None,
            names: BTreeMap::new(),
            links,
            opened: 0,
            context,
            inbox,
            drained,
            journal: persisted.journal,
            changes: Vec::new(),
            pending_ack: None,
            known: persisted.known,
            save_addrs_at: None,
            clock_read: started_at,
            revoked,
            contacts,
            confidential,
            observers,
            tasks,
        })
    }

    /// Starts the blob transfer task, if configured, and returns its handle.
    ///
    /// # Errors
    /// Fails if system randomness is unavailable.
    pub(crate) fn begin_transfers(&mut self) -> Result<Option<JoinHandle<()>>, PeerError> {
        let Some(config) = self.config.transfer.take() else { return Ok(None) };
        let observers = self.observers.clone();
        let endpoint = self.endpoint;
        let faults = self.config.faults.clone();
        let reporter = Reporter(Arc::new(move |event| observers.content(endpoint, &event)));
        let observers = self.observers.clone();
        let candidate_reporter = Reporter(Arc::new(move |event| observers.candidate_content(&event)));
        let observers = self.observers.clone();
        let destination = Box::new(move |update: &FileUpdate| observers.destination(update));
        let observers = self.observers.clone();
        let request_room =
            Box::new(move |update: &FileUpdate, bytes, device| observers.request_room(update, bytes, device));
        let observers = self.observers.clone();
        let stalled = Box::new(move |update: &_, stalled: &_| observers.stalled(endpoint, update, stalled));
        let observers = self.observers.clone();
        let candidate_stalled = Box::new(move |update: &_, stalled: &_| observers.candidate_stalled(update, stalled));
        let listeners =
            Listeners { reporter, candidate_reporter, stalled, candidate_stalled, destination, request_room };
        let me = self.context.me.clone();
        let cluster = self.config.cluster.name();
        let known = self.node.catalogue().iter().map(|update| self.confidential.for_transfer(update));
        let known: Vec<_> = known.filter(|update| has_content(update)).collect();
        let store = config.depot.store.clone();
        let (transfer, end) = Transfer::spawn((me, cluster, faults), config, known, listeners, &self.tasks)?;
        self.confidential.start(endpoint.peer, &self.config.cluster, &transfer, store, &self.tasks);
        self.context.transfer = Some(transfer);
        Ok(Some(end))
    }

    pub(super) fn downloads(&self) -> Option<Downloads> {
        Some(Downloads { transfer: self.context.transfer.clone()?, unsealer: Arc::clone(&self.confidential.unsealer) })
    }

    /// Watches the last persisted sequence number. `None` without a journal.
    pub(super) fn watch_journal(&self) -> Option<watch::Receiver<JournalSeq>> {
        self.journal.as_ref().map(|journal| journal.stored.clone())
    }

    pub(super) fn credentials(&self) -> Credentials {
        self.context.me.clone()
    }

    pub(crate) fn place(&self) -> PeerEndpoint {
        self.endpoint
    }

    /// Runs until [`Command::Leave`] (graceful shutdown) or cancellation (immediate stop).
    pub(crate) async fn run(mut self: Box<Self>, mut commands: mpsc::Receiver<Command>) {
        self.bootstrap();
        let mut timer = pin!(tokio::time::sleep_until(self.started_at));
        let token = self.tasks.token().clone();
        let mut killed = pin!(token.cancelled());
        loop {
            self.refresh_clock();
            self.flush().await;
            let wake_at = self.wake_at();
            if timer.deadline() != wake_at {
                timer.as_mut().reset(wake_at);
            }
            let next = tokio::select! {
                biased;
                () = &mut killed => Next::Killed,
                next = self.next(&mut commands) => next,
                () = &mut timer => Next::Wake,
            };
            if self.config.faults.is_frozen(&self.endpoint.peer) {
                let thawed = token.run_until_cancelled(self.config.faults.thawed(&self.endpoint.peer)).await;
                if thawed.is_none() {
                    return self.stopped(PeerState::Killed);
                }
            }
            match next {
                Next::Accepted(pending) => self.acceptor.look_at(pending, &self.context),
                Next::Conn(event) => self.handle_events(event),
                Next::Stored(seq) => self.feed(Input::Persisted { seq }),
                Next::TrustChanged => self.apply_trust(),
                Next::Contacts(contacts) => self.join_through(contacts),
                Next::Selection(follow) => self.select(follow),
                Next::Confidential(change) => self.confidential.handle(change),
                Next::Wake => self.feed(Input::Wake),
                Next::Command(Some(command)) => {
                    if self.handle_commands(command, &mut commands) {
                        return self.leave().await;
                    }
                }
                Next::Command(None) | Next::Killed => return self.stopped(PeerState::Killed),
            }
        }
    }

    /// Rereads the wall clock, which can jump, for example when NTP synchronises after boot.
    fn refresh_clock(&mut self) {
        if self.clock_read.elapsed() >= CLOCK_INTERVAL {
            self.clock_read = tokio::time::Instant::now();
            self.feed(Input::Clock { wall_ms: clock::now_ms() });
        }
    }

    fn bootstrap(&mut self) {
        self.apply_trust();
        if !self.known.is_empty() {
            self.feed(Input::Recall { addrs: self.known.clone() });
        }
        let contacts = std::mem::take(&mut self.config.contacts);
        self.join_through(contacts);
        let mut clock = Clock::default();
        for (file, version) in std::mem::take(&mut self.config.inject) {
            let is_newer = self.node.catalogue().of_file(&file).is_none_or(|known| known.version < version);
            // Under enforcement, the node logs a rejection for any version.
            if is_newer || self.config.cluster.requires_signatures() {
                let update = FileUpdate::injected(file, version, clock.tick(clock::now_ms()), self.endpoint.peer);
                self.feed(Input::Publish { update: update.into() });
            }
        }
    }

    fn join_through(&mut self, contacts: Vec<HostPort>) {
        for contact in contacts {
            if let Some(addr) = contact.addr() {
                self.feed(Input::Contact { addr });
                continue;
            }
            let name = HostName(contact.to_string().into());
            self.names.insert(name.clone(), contact);
            self.feed(Input::Name { name });
        }
    }

    fn wake_at(&self) -> tokio::time::Instant {
        let wake_at = self.started_at + (self.node.next_wake() - Instant::START);
        self.save_addrs_at.map_or(wake_at, |save_at| wake_at.min(save_at))
    }

    async fn next(&mut self, commands: &mut mpsc::Receiver<Command>) -> Next {
        let busy = self.links.are_busy();
        let stored = self.journal.as_mut().map(|journal| &mut journal.stored);
        tokio::select! {
            Some(event) = self.inbox.recv() => Next::Conn(event),
            command = commands.recv(), if !busy => Next::Command(command),
            () = tokio::time::sleep(BUSY_POLL_INTERVAL), if busy => Next::Wake,
            seq = next_value(stored) => Next::Stored(seq),
            _list = next_value(self.revoked.as_mut()) => Next::TrustChanged,
            contacts = next_value(self.contacts.as_mut()) => Next::Contacts(contacts),
            follow = next_value(self.selection.as_mut()) => follow.map_or(Next::Wake, Next::Selection),
            change = self.confidential.next_change() => Next::Confidential(change),
            accepted = accept(&self.acceptor, &self.listener, self.accept_after) => match accepted {
                Ok(pending) => {
                    self.accept_after = None;
                    Next::Accepted(pending)
                }
                Err(error) => {
                    warn!(%error, "[P2P] failed to accept a connection; retrying in {ACCEPT_BACKOFF:?}");
                    self.accept_after = Some(tokio::time::Instant::now() + ACCEPT_BACKOFF);
                    Next::Wake
                }
            },
        }
    }

    /// Handles `event` and a batch of queued connection events.
    fn handle_events(&mut self, event: ConnEvent) {
        let mut handled = self.conn_event(event);
        while handled < MAX_BATCH_MESSAGES
            && let Ok(event) = self.inbox.try_recv()
        {
            handled += self.conn_event(event);
        }
    }

    /// Handles one connection event and returns the number of messages it counts as.
    fn conn_event(&mut self, event: ConnEvent) -> usize {
        self.refresh_trust();
        match event {
            ConnEvent::Dialled { addr, connection: Ok(connection) } => {
                let remote = connection.remote();
                let link = self.open(connection, self.initial_codec());
                self.feed(Input::LinkUp { link, remote, dialled: Some(addr) });
            }
            ConnEvent::Dialled { addr, connection: Err(error) } => {
                self.feed(Input::DialFailed { addr, reason: error.to_string() });
            }
            ConnEvent::Named { name, connection: Ok(connection) } => {
                let addr = connection.remote();
                let link = self.open(connection, self.initial_codec());
                self.feed(Input::NameReached { name, link, addr });
            }
            ConnEvent::Named { name, connection: Err(error) } => {
                self.feed(Input::NameFailed { name, reason: error.to_string() });
            }
            ConnEvent::Came { connection, codec } => {
                let (remote, speaks_lines) = (connection.remote(), matches!(codec, Codec::Lines(_)));
                let link = self.open(connection, codec);
                self.feed(if speaks_lines {
                    Input::OriginalUp { link, remote }
                } else {
                    Input::LinkUp { link, remote, dialled: None }
                });
            }
            ConnEvent::Brought { remote, lines } => {
                let count = lines.len();
                self.feed(Input::Brought { remote, lines });
                return count;
            }
            ConnEvent::TurnedAway { remote, reason } => self.feed(Input::TurnedAway { remote, reason }),
            ConnEvent::Received { link, decoded } => {
                let count = decoded.count();
                self.feed(decoded.on(link));
                if let Some(addr) = self.node.take_refused_fleet() {
                    self.observers.refused_fleet(addr);
                }
                return count;
            }
            ConnEvent::Drained { link } => self.feed(Input::Drained { link }),
            ConnEvent::Closed { link, reason } => {
                self.links.close(link);
                self.feed(Input::LinkDown { link, reason });
            }
            ConnEvent::Unreadable { link, reason } => {
                // Every protocol version can decode a goodbye. The link closes whether or not it is sent.
                self.send(
                    &[link],
                    &PeerMessage::Goodbye { reason: reason.clone(), leaving: false, others: Vec::new() },
                );
                self.links.write(link);
                self.links.close(link);
                self.feed(Input::Unreadable { link, reason });
            }
        }
        1
    }

    fn open(&mut self, connection: Connection, codec: Codec) -> LinkId {
        self.opened += 1;
        let link = LinkId(self.opened);
        self.links.open(link, Conn::open(link, connection, codec, &self.context));
        self.send_revocations(&[link]);
        link
    }

    /// Returns the codec for a connection whose protocol is not yet known.
    fn initial_codec(&self) -> Codec {
        Codec::Unknown { original: self.context.original }
    }

    /// Passes an input to the node and executes its outputs, feeding back any inputs they produce.
    fn feed(&mut self, input: Input) {
        let (mut first, mut inputs) = (Some(input), VecDeque::new());
        while let Some(input) = first.take().or_else(|| inputs.pop_front()) {
            self.node.handle(Instant::START + self.started_at.elapsed(), input);
            while let Some(output) = self.node.poll_output() {
                match output {
                    Output::Dial { addr } => self.dial(addr),
                    Output::DialName { name } => self.dial_name(name),
                    Output::Send { to, message } => inputs.extend(self.send(&to, &message)),
                    Output::SendLines { to, lines } => inputs.extend(self.send_lines(&to, &lines)),
                    Output::Close { link } => {
                        inputs.extend(self.links.write(link));
                        self.links.close(link);
                    }
                    Output::Persist { seq, update } => self.store(seq, Record::unsigned(update)),
                    Output::PersistSigned { seq, signed } => {
                        self.confidential.signed(&signed);
                        self.store(seq, Record::signed(&signed));
                    }
                    Output::Event(event) => self.emit(&event),
                }
            }
        }
    }

    fn send(&mut self, to: &[LinkId], message: &PeerMessage) -> Vec<Input> {
        let result = self.links.append(to, message);
        result.unwrap_or_else(|error| {
            error!(%error, peer.addr = %self.endpoint.addr, "[P2P] failed to encode a peer message");
            Vec::new()
        })
    }

    fn send_lines(&mut self, to: &[LinkId], lines: &[Line]) -> Vec<Input> {
        let result = self.links.append_lines(to, lines);
        result.unwrap_or_else(|error| {
            error!(%error, peer.addr = %self.endpoint.addr, "[P2P] failed to encode a legacy JSON-lines message");
            Vec::new()
        })
    }

    fn dial(&self, addr: SocketAddr) {
        let ConnContext { me, events, tasks, .. } = &self.context;
        self.tasks.spawn(dialling::dial(addr, me.clone(), events.clone(), tasks.token().clone()));
    }

    fn dial_name(&self, name: HostName) {
        if let Some(contact) = self.names.get(&name) {
            let ConnContext { me, events, tasks, .. } = &self.context;
            let (resolver, token) = (self.config.resolver.clone(), tasks.token().clone());
            let dialling = dialling::dial_name(name, contact.clone(), me.clone(), resolver, events.clone(), token);
            self.tasks.spawn(dialling);
        }
    }

    /// Queues an update for the journal. Without a journal, it is acknowledged at the next flush.
    fn store(&mut self, seq: JournalSeq, record: Record) {
        // If only the signature is new, the transfer task just confirms the blob, which the exporter may be waiting for.
        if let Some(transfer) = self.context.transfer.as_ref().filter(|_| has_content(&record.update)) {
            transfer.news().changed(&record.update);
        }
        if self.journal.is_some() {
            self.changes.push((seq, record));
        } else {
            self.pending_ack = Some(seq);
        }
    }

    fn emit(&mut self, event: &NodeEvent) {
        if self.journal.is_some() && matches!(event, NodeEvent::Learned { .. } | NodeEvent::NeighbourDown { .. }) {
            self.save_addrs_at.get_or_insert_with(|| tokio::time::Instant::now() + SAVE_ADDRS_DELAY);
        }
        if let Some(transfer) = &self.context.transfer {
            downloads::notify(transfer, &self.confidential.unsealer, &self.node, event);
        }
        if let NodeEvent::Applied { update, files } = event
            && let Some(update) = self.confidential.apply(update)
        {
            return self.observers.observe(self.endpoint, &NodeEvent::Applied { update, files: *files });
        }
        self.observers.observe(self.endpoint, event);
    }

    /// Flushes the links and the downloads first, then the journal, which may have to wait for the disk.
    async fn flush(&mut self) {
        if let Some(seq) = self.pending_ack.take() {
            self.feed(Input::Persisted { seq });
        }
        while let Some(input) = self.links.write_all() {
            self.feed(input);
        }
        if let Some(transfer) = &self.context.transfer {
            transfer.news().end_batch();
        }
        if self.journal.is_some() {
            self.flush_journal().await;
        }
    }

    async fn flush_journal(&mut self) {
        let Some(journal) = &self.journal else { return };
        // The journal outlives the peer, so sending cannot fail.
        if !self.changes.is_empty() {
            drop(journal.changes.send(Change::Records(std::mem::take(&mut self.changes))).await);
        }
        let now = tokio::time::Instant::now();
        if self.save_addrs_at.take_if(|save_at| *save_at <= now).is_none() {
            return;
        }
        let known: Vec<SocketAddr> = self.node.known().collect();
        if known != self.known {
            self.known.clone_from(&known);
            drop(journal.changes.send(Change::Known(known)).await);
        }
    }

    async fn leave(mut self: Box<Self>) {
        // Save the neighbours' addresses for the next start, because leaving clears them.
        self.save_addrs_at = Some(tokio::time::Instant::now());
        self.flush_journal().await;
        self.feed(Input::Leave);
        self.flush().await;
        let Self { links, context, journal, drained, tasks, .. } = &mut *self;
        links.clear();
        drop(std::mem::replace(&mut context.open, mpsc::channel(1).0));
        while drained.recv().await.is_some() {}
        if let Some(Journal { changes, stored }) = journal.take() {
            drop(changes);
            // Cancellable, so that a failing disk cannot block shutdown.
            tasks.token().run_until_cancelled(flushed(stored)).await;
        }
        self.stopped(PeerState::Left);
    }

    fn stopped(&self, state: PeerState) {
        self.observers.stopped(self.endpoint, state, &self.node.stats());
    }
}

/// Whether an update adds or removes a blob. Injected updates do neither.
fn has_content(update: &FileUpdate) -> bool {
    update.manifest.is_some() || update.deleted || update.owner.is_some()
}

async fn accept(
    acceptor: &PeerAcceptor,
    listener: &TcpListener,
    after: Option<tokio::time::Instant>,
) -> std::io::Result<PendingConnection> {
    if let Some(after) = after {
        tokio::time::sleep_until(after).await;
    }
    acceptor.accept(listener).await
}

/// Waits until the journal task has written everything and exited.
pub(super) async fn flushed(mut stored: watch::Receiver<JournalSeq>) {
    while stored.changed().await.is_ok() {}
}

/// Waits for the next value. Never completes if the channel is absent or closed.
async fn next_value<T: Clone>(values: Option<&mut watch::Receiver<T>>) -> T {
    let Some(values) = values else { return pending().await };
    match values.changed().await {
        Ok(()) => values.borrow_and_update().clone(),
        Err(_no_more) => pending().await,
    }
}
