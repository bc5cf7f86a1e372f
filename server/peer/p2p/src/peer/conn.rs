//! I/O for one gossip connection. A dedicated task reads. The peer actor writes directly, and spawns a drain task only
//! when the socket would block.
//!
//! Backpressure grows with the send queue:
//!
//! - Busy: publishers wait if every link that carried the last update is busy.
//! - Congested: the node withholds all messages that can be postponed.
//! - Full: the connection is aborted.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use grapevine_base::shutdown::Tasks;
use grapevine_net::connection::codec::{Codec, Decoded};
use grapevine_net::connection::{Connection, Input, Output};
use grapevine_net::pki::certificates::Member;
use grapevine_net::pki::credentials::{Credentials, FORGED_REVOCATIONS};
use parking_lot::{Mutex, MutexGuard};
use shared::gossip::io::{HostName, LinkId};
use shared::wire::json_lines::Line;
use shared::wire::peer::{Hello, PeerMessage};
use shared::wire::revocations::RevocationList;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::fault_injection::InjectedFaults;
use crate::peer::delivery::Delivery;
use crate::peer::interner::Interner;
use crate::transfer::Transfer;

/// Send queue size above which a link is busy.
const BUSY_BYTES: usize = 128 * 1024;
/// Send queue size above which a link is congested. A stalled neighbour may cost each peer up to 8 MiB.
const CONGESTED_BYTES: usize = 4 << 20;
/// Send queue limit: the congestion threshold plus the largest outstanding responses.
const FULL_BYTES: usize = 8 << 20;
/// Broadcasts per event. Few enough that the node's outputs for one event stay in the CPU cache.
const MAX_EVENT_BROADCASTS: usize = 32;
/// How long input is discarded after a local close. Closing a socket with unread data sends a reset, which could
/// overtake the goodbye message.
const LINGER: Duration = Duration::from_millis(500);

/// Outgoing traffic counters, used by benchmarks.
#[derive(Debug, Default)]
pub struct Traffic {
    /// Number of socket writes.
    pub writes: AtomicU64,
    pub bytes: AtomicU64,
    /// Number of messages other than update broadcasts.
    pub control: AtomicU64,
}

impl Traffic {
    pub fn wrote(&self, bytes: usize) {
        self.writes.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(u64::try_from(bytes).unwrap_or(0), Ordering::Relaxed);
    }
}

/// An event sent from a connection task to the peer actor.
#[derive(Debug)]
pub(crate) enum ConnEvent {
    /// A connection attempt to an address completed.
    Dialled {
        addr: SocketAddr,
        connection: io::Result<Connection>,
    },
    /// A connection attempt to a host name completed.
    Named {
        name: HostName,
        connection: io::Result<Connection>,
    },
    /// An incoming connection is ready to become a link: it uses binary frames or is a long-lived legacy connection.
    Came {
        connection: Connection,
        /// Holds input that was read during protocol detection but not yet delivered.
        codec: Codec,
    },
    /// Legacy JSON lines arrived on a connection that is not a link.
    Brought {
        remote: SocketAddr,
        lines: Vec<Line>,
    },
    /// An incoming connection was rejected before it became a link.
    TurnedAway {
        remote: SocketAddr,
        reason: String,
    },
    /// Messages were decoded from one socket read.
    Received {
        link: LinkId,
        decoded: Decoded,
    },
    /// A congested link's send queue is empty again.
    Drained {
        link: LinkId,
    },
    Closed {
        link: LinkId,
        reason: String,
    },
    /// The connection was closed because of invalid input.
    Unreadable {
        link: LinkId,
        reason: String,
    },
}

#[derive(Debug, Clone)]
pub(crate) struct ConnContext {
    pub me: Credentials,
    pub faults: InjectedFaults,
    pub events: mpsc::Sender<ConnEvent>,
    /// Each connection holds a clone until its last byte is sent, so that shutdown can wait for it.
    pub open: mpsc::Sender<Infallible>,
    pub tasks: Tasks,
    pub traffic: Arc<Traffic>,
    /// Whether the legacy JSON-lines protocol is accepted.
    pub original: bool,
    /// Interner shared with the other peers of this process.
    pub pool: Option<Interner>,
    /// Receives blob transfer connections.
    pub transfer: Option<Transfer>,
}

/// The sending half of a connection. Dropping it closes the connection once the send queue is empty.
#[derive(Debug)]
pub(crate) struct Conn {
    sink: Arc<Sink>,
    tasks: Tasks,
}

/// State of the send queue after a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backlog {
    /// The send queue has capacity, so the sender may continue.
    Low,
    /// The sender should pause. Returned only once until [`ConnEvent::Drained`].
    Congested,
    /// The queue overflowed and data was lost. The connection must be closed.
    Full,
}

#[derive(Debug)]
struct Sink {
    link: LinkId,
    output: Output,
    queue: Mutex<Queue>,
    events: mpsc::Sender<ConnEvent>,
    /// Aborts the connection.
    cut: CancellationToken,
    /// Cancelled once the connection is dropped and its queue is drained.
    finished: CancellationToken,
    traffic: Arc<Traffic>,
    _open: mpsc::Sender<Infallible>,
}

#[derive(Debug, Default)]
struct Queue {
    bytes: Vec<u8>,
    /// Bytes that the drain task has taken but not yet written.
    writing: usize,
    /// Whether a drain task is running. Set by the sender and cleared by the task.
    draining: bool,
    congested: bool,
}

impl Queue {
    fn pending_bytes(&self) -> usize {
        self.bytes.len() + self.writing
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        self.finished.cancel();
    }
}

impl Conn {
    /// Spawns the connection's reader task. `codec` holds any input already read.
    pub(crate) fn open(link: LinkId, connection: Connection, codec: Codec, context: &ConnContext) -> Self {
        let (me, member) = (context.me.clone(), connection.member());
        let (input, output) = connection.split();
        let sink = Sink {
            link,
            output,
            queue: Mutex::default(),
            events: context.events.clone(),
            cut: context.tasks.token().child_token(),
            finished: CancellationToken::new(),
            traffic: context.traffic.clone(),
            _open: context.open.clone(),
        };
        let (events, faults) = (context.events.clone(), context.faults.clone());
        let delivery = Delivery::new(events.clone(), context.me.peer(), faults, context.tasks.clone());
        let reader = Reader { link, input, codec, me, member, events, delivery, pool: context.pool.clone() };
        let (cut, finished, open) = (sink.cut.clone(), sink.finished.clone(), context.open.clone());
        context.tasks.spawn(async move {
            reader.run(cut, finished).await;
            drop(open);
        });
        Self { sink: Arc::new(sink), tasks: context.tasks.clone() }
    }

    /// Writes `bytes`, queueing any that the socket does not accept. A broken connection discards them; its reader
    /// reports the failure.
    pub(crate) fn send(&self, bytes: &[u8]) -> Backlog {
        let Ok(bytes) = self.sink.output.seal(bytes) else {
            self.cut();
            return Backlog::Low;
        };
        let waiting = self.sink.lock().draining;
        let written = if waiting { 0 } else { self.write(&bytes) };
        let rest = bytes.get(written..).unwrap_or_default();
        if rest.is_empty() {
            return Backlog::Low;
        }
        let mut queue = self.sink.lock();
        if queue.pending_bytes() + rest.len() > FULL_BYTES {
            return Backlog::Full;
        }
        queue.bytes.extend_from_slice(rest);
        if !queue.draining {
            queue.draining = true;
            self.tasks.spawn(drain(self.sink.clone()));
        }
        if queue.pending_bytes() <= CONGESTED_BYTES || queue.congested {
            return Backlog::Low;
        }
        queue.congested = true;
        Backlog::Congested
    }

    fn write(&self, bytes: &[u8]) -> usize {
        match self.sink.output.try_write(bytes) {
            Ok(written) => {
                self.sink.traffic.wrote(written);
                written
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(_broken) => bytes.len(),
        }
    }

    /// Whether the send queue is above the busy threshold but not congested.
    pub(crate) fn is_busy(&self) -> bool {
        let queue = self.sink.lock();
        queue.pending_bytes() > BUSY_BYTES && !queue.congested
    }

    /// Aborts the connection, discarding queued data.
    pub(crate) fn cut(&self) {
        self.sink.cut.cancel();
    }
}

impl Sink {
    /// Locks the send queue. Never hold the guard across an await or a write.
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    /// Takes the queued bytes; if there are none, the drain task must exit. The flag is set when congestion has just
    /// ended.
    fn take(&self) -> (Vec<u8>, bool) {
        let mut queue = self.lock();
        let bytes = std::mem::take(&mut queue.bytes);
        queue.writing = bytes.len();
        queue.draining = !bytes.is_empty();
        let congested = queue.congested && bytes.is_empty();
        queue.congested &= !congested;
        (bytes, congested)
    }
}

/// Writes queued data until the queue is empty.
async fn drain(sink: Arc<Sink>) {
    loop {
        let (bytes, was_congested) = sink.take();
        if was_congested {
            // The peer may have stopped.
            drop(sink.events.send(ConnEvent::Drained { link: sink.link }).await);
        }
        if bytes.is_empty() {
            return;
        }
        let written = tokio::select! {
            () = sink.cut.cancelled() => return,
            written = write_all(&sink, &bytes) => written,
        };
        if written.is_err() {
            return sink.cut.cancel();
        }
    }
}

async fn write_all(sink: &Sink, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = sink.output.write(bytes).await?;
        sink.traffic.wrote(written);
        bytes = bytes.get(written..).unwrap_or_default();
        sink.lock().writing = bytes.len();
    }
    Ok(())
}

struct Reader {
    link: LinkId,
    input: Input,
    codec: Codec,
    me: Credentials,
    /// The remote end's authenticated identity, which its hello must match.
    member: Option<Member>,
    events: mpsc::Sender<ConnEvent>,
    delivery: Delivery<ConnEvent>,
    pool: Option<Interner>,
}

impl Reader {
    async fn run(mut self, cut: CancellationToken, finished: CancellationToken) {
        let over = tokio::select! {
            () = cut.cancelled() => self.closed(&"cut off"),
            // A locally closed link needs no event.
            () = finished.cancelled() => return self.linger(cut).await,
            over = self.read_to_the_end() => over,
        };
        cut.cancel();
        drop(self.events.send(over).await);
    }

    fn closed(&self, reason: &impl ToString) -> ConnEvent {
        ConnEvent::Closed { link: self.link, reason: reason.to_string() }
    }

    async fn linger(&mut self, cut: CancellationToken) {
        // The socket closes next, whether or not this times out.
        drop(timeout(LINGER, cut.run_until_cancelled(self.input.ignore())).await);
    }

    /// Reads until the connection ends and all messages are delivered, then returns the closing event.
    async fn read_to_the_end(&mut self) -> ConnEvent {
        let close_event = self.read().await;
        self.delivery.finish().await;
        close_event
    }

    async fn read(&mut self) -> ConnEvent {
        let link = self.link;
        let mut ended = None;
        loop {
            let (mut decoded, failure) =
                if ended.is_some() { self.codec.end() } else { self.codec.take_broadcasts(MAX_EVENT_BROADCASTS) };
            let may_have_more = decoded.count() >= MAX_EVENT_BROADCASTS;
            if let Some(pool) = &self.pool {
                pool.share(&mut decoded);
            }
            for list in take_revocation_lists(&mut decoded) {
                if !self.me.take(list).await {
                    return ConnEvent::Unreadable { link, reason: FORGED_REVOCATIONS.to_owned() };
                }
            }
            if let Some(hello) = hello(&decoded) {
                if let Some(reason) = self.member.and_then(|member| member.disagrees_with(hello)) {
                    return ConnEvent::Unreadable { link, reason: reason.to_owned() };
                }
                if hello.listen.is_some() {
                    self.delivery.set_remote(hello.peer);
                }
            }
            if decoded.count() > 0 && !self.delivery.send(ConnEvent::Received { link, decoded }).await {
                return self.closed(&"the peer has stopped");
            }
            if let Some(reason) = failure {
                return ConnEvent::Unreadable { link, reason };
            }
            if let Some(ended) = ended {
                return ended;
            }
            if may_have_more {
                continue;
            }
            match self.input.hear(&mut self.codec).await {
                Ok(0) => ended = Some(self.closed(&"closed by the other side")),
                Ok(_) => {}
                Err(error) => ended = Some(self.closed(&error)),
            }
        }
    }
}

/// Removes and returns the revocation lists among the decoded messages.
fn take_revocation_lists(decoded: &mut Decoded) -> Vec<Arc<RevocationList>> {
    let Decoded::Messages(messages) = decoded else { return Vec::new() };
    let is_list = |message: &mut PeerMessage| matches!(message, PeerMessage::Revocations(_));
    let lists = messages.extract_if(.., is_list).filter_map(|message| match message {
        PeerMessage::Revocations(list) => Some(list),
        _ => None,
    });
    lists.collect()
}

/// Returns the remote peer's hello, if it is the first message.
fn hello(decoded: &Decoded) -> Option<&Hello> {
    let Decoded::Messages(messages) = decoded else { return None };
    match messages.first()? {
        PeerMessage::Hello(hello) => Some(hello),
        _ => None,
    }
}
