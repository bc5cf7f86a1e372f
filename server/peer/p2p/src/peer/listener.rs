//! Accepts connections on the peer port and detects their protocol from the first byte.
//!
//! - `22`: TLS. A member authenticates and detection restarts, or a machine asks to enrol.
//! - `0`: binary frames. The connection becomes a gossip link.
//! - `C`: blob transfer. The connection goes to the transfer task, bypassing the node.
//! - `S`: status reports. The connection goes to the server's roster; a standalone peer closes it.
//! - `{` or whitespace: legacy JSON lines, delivered as they arrive. Becomes a link only if it stays open.
//! - Anything else is rejected with a reason.
//!
//! Detection is limited in concurrency and duration. Further connections wait in the listen backlog without losing
//! data.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_net::connection::codec::{Codec, Decoded};
use grapevine_net::connection::{Arrival, Connection, HELLO_TIMEOUT, TLS_HANDSHAKE_BYTE};
use grapevine_net::dial::network;
use grapevine_net::pki::credentials::Credentials;
use grapevine_net::pki::enrolment::Application;
use grapevine_net::rate_limit::RateLimiter;
use parking_lot::Mutex;
use shared::wire::content::{EXTRA_FIRST_BYTE, FIRST_BYTE};
use shared::wire::json_lines::Line;
use shared::wire::status;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{debug, info, warn};

use crate::host::HostRoster;
use crate::peer::conn::{ConnContext, ConnEvent};
use crate::transfer::{self, Transfer};

/// Maximum connections in protocol detection at once. Equals a node's link limit.
const MAX_PENDING: usize = 64;
/// Shorter [`HELLO_TIMEOUT`], used while all handshake slots are taken. Allows a few intercontinental round trips.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);
/// Pending connections per address that get the full timeout. Beyond this the timeout shrinks proportionally, so that
/// one address cannot hold all slots with idle connections.
const FAIR_SHARE: u32 = 8;
/// Failed handshakes allowed per address and [`FAILURE_WINDOW`]; each costs 0.5 ms of CPU. Further connections are
/// dropped until the window ends. Sized for a machine with dozens of peers and an outdated certificate.
const MAX_FAILURES: u32 = 100;
const FAILURE_WINDOW: Duration = Duration::from_secs(1);
/// How long an address is exempt from the failure limit after a member authenticates from it, since other hosts may
/// share that address.
const MEMBER_EXEMPTION: Duration = Duration::from_hours(24);
/// Bytes after which a legacy connection becomes a link, so that link rate limits apply.
const MAX_UNLINKED_BYTES: usize = 64 * 1024;

/// Rejection reason when the handshake times out.
const NO_HELLO: &str = "no hello";

/// Listen backlog. Larger than the usual 128, so that a stall of a few seconds loses no connections.
const BACKLOG: u32 = 1024;

/// Binds a peer listener to `addr`.
///
/// # Errors
/// Fails if the address is in use or not local.
pub fn bind(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Lets a restarted peer bind while old connections are in `TIME_WAIT`.
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Admission control for a peer's incoming connections.
#[derive(Debug)]
pub(crate) struct PeerAcceptor {
    slots: Arc<Semaphore>,
    pending_by_addr: Arc<Mutex<HashMap<IpAddr, u32>>>,
    /// Whether all handshake slots are taken.
    saturated: watch::Sender<bool>,
    history: Arc<HandshakeHistory>,
    fleet: Option<Arc<dyn HostRoster>>,
}

/// Recent handshake outcomes per remote address.
#[derive(Debug)]
struct HandshakeHistory {
    failures: RateLimiter,
    /// Addresses from which a cluster member has authenticated.
    members: RateLimiter,
}

impl HandshakeHistory {
    fn is_blocked(&self, address: IpAddr) -> bool {
        self.failures.is_full(address) && !self.members.is_full(address)
    }
}

/// An accepted connection whose protocol is not yet known.
#[derive(Debug)]
pub(crate) struct PendingConnection {
    connection: Connection,
    slot: Slot,
}

/// A handshake slot, released on drop.
#[derive(Debug)]
struct Slot {
    address: IpAddr,
    pending_by_addr: Arc<Mutex<HashMap<IpAddr, u32>>>,
    _permit: OwnedSemaphorePermit,
}

impl Slot {
    fn new(address: IpAddr, pending_by_addr: Arc<Mutex<HashMap<IpAddr, u32>>>, permit: OwnedSemaphorePermit) -> Self {
        let address = network(address);
        *pending_by_addr.lock().entry(address).or_default() += 1;
        Self { address, pending_by_addr, _permit: permit }
    }

    /// Returns this connection's handshake timeout while all slots are taken.
    fn busy_timeout(&self) -> Duration {
        let pending = self.pending_by_addr.lock().get(&self.address).copied().unwrap_or(1);
        BUSY_TIMEOUT * FAIR_SHARE / pending.max(FAIR_SHARE)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut pending_by_addr = self.pending_by_addr.lock();
        if let Some(count) = pending_by_addr.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                pending_by_addr.remove(&self.address);
            }
        }
    }
}

enum Detection {
    Link,
    Closed,
    Rejected(String),
}

impl Default for PeerAcceptor {
    fn default() -> Self {
        Self {
            slots: Arc::new(Semaphore::new(MAX_PENDING)),
            pending_by_addr: Arc::default(),
            saturated: watch::channel(false).0,
            fleet: None,
            history: Arc::new(HandshakeHistory {
                failures: RateLimiter::new(MAX_FAILURES, FAILURE_WINDOW),
                members: RateLimiter::new(1, MEMBER_EXEMPTION),
            }),
        }
    }
}

impl PeerAcceptor {
    /// Creates an acceptor that passes status connections to `fleet`.
    pub(super) fn new(fleet: Option<Arc<dyn HostRoster>>) -> Self {
        Self { fleet, ..Self::default() }
    }

    /// Waits for a free handshake slot and accepts a connection. Cancel safe.
    ///
    /// # Errors
    /// Fails if the `accept` system call fails.
    pub(crate) async fn accept(&self, listener: &TcpListener) -> io::Result<PendingConnection> {
        let full = self.slots.available_permits() == 0;
        self.saturated.send_if_modified(|saturated| std::mem::replace(saturated, full) != full);
        // The semaphore is never closed.
        let permit = self.slots.clone().acquire_owned().await.map_err(io::Error::other)?;
        self.saturated.send_if_modified(std::mem::take);
        let connection = loop {
            let connection = Connection::accept(listener).await?;
            if !self.history.is_blocked(connection.remote().ip()) {
                break connection;
            }
        };
        let slot = Slot::new(connection.remote().ip(), Arc::clone(&self.pending_by_addr), permit);
        Ok(PendingConnection { connection, slot })
    }

    /// Spawns a task that detects the connection's protocol and reports the result to the peer.
    pub(crate) fn look_at(&self, pending: PendingConnection, context: &ConnContext) {
        let detection_context = DetectionContext {
            me: context.me.clone(),
            allow_legacy: context.original,
            transfer: context.transfer.clone(),
            fleet: self.fleet.clone(),
            events: context.events.clone(),
            saturated: self.saturated.subscribe(),
            history: Arc::clone(&self.history),
        };
        context.tasks.spawn(
            context.tasks.token().clone().run_until_cancelled_owned(detect_protocol(pending, detection_context)),
        );
    }
}

struct DetectionContext {
    me: Credentials,
    allow_legacy: bool,
    /// Receives blob transfer connections.
    transfer: Option<Transfer>,
    /// Receives status connections.
    fleet: Option<Arc<dyn HostRoster>>,
    events: mpsc::Sender<ConnEvent>,
    saturated: watch::Receiver<bool>,
    history: Arc<HandshakeHistory>,
}

async fn detect_protocol(pending: PendingConnection, detection_context: DetectionContext) {
    let PendingConnection { connection, slot } = pending;
    let DetectionContext { me, allow_legacy, transfer, fleet, events, saturated, history } = detection_context;
    let remote = connection.remote();
    let mut deadline = Box::pin(handshake_timeout(saturated, &slot));
    let identified = tokio::select! {
        biased;
        identified = identify(connection, &me, &history) => identified,
        () = deadline.as_mut() => {
            history.failures.count(remote.ip());
            Err(NO_HELLO.to_owned())
        }
    };
    let (mut connection, first) = match identified {
        Ok(None) => return,
        Ok(Some((Arrival::Member(connection), first))) => (connection, first),
        Ok(Some((Arrival::Applicant(applicant), _))) => {
            let application = tokio::select! {
                application = applicant.receive() => application,
                () = deadline => Err(io::ErrorKind::TimedOut.into()),
            };
            // The CA has a queue of its own, which must not keep members out.
            drop(slot);
            if !admit(remote, application).await {
                history.failures.count(remote.ip());
            }
            return;
        }
        // The peer may have stopped.
        Err(reason) => return drop(events.send(ConnEvent::TurnedAway { remote, reason }).await),
    };
    if first == Some(status::FIRST_BYTE) {
        return fleet.map_or((), |fleet| fleet.accept(connection));
    }
    if matches!(first, Some(FIRST_BYTE | EXTRA_FIRST_BYTE)) {
        return match transfer {
            Some(transfer) => transfer.take(connection),
            None => transfer::decline(connection).await,
        };
    }
    let (mut codec, mut bytes) = (Codec::Unknown { original: allow_legacy }, 0);
    let detection = loop {
        let Some(read) = read(&mut connection, &mut codec, deadline.as_mut()).await else { break on_timeout(&codec) };
        bytes += read;
        let (lines, detection) = decode(&mut codec, read, bytes);
        // No timeout: these lines have left the socket and would be lost.
        if !lines.is_empty() && events.send(ConnEvent::Brought { remote, lines }).await.is_err() {
            return;
        }
        if let Some(detection) = detection {
            break detection;
        }
    };
    let event = match detection {
        Detection::Link => ConnEvent::Came { connection, codec },
        Detection::Rejected(reason) => ConnEvent::TurnedAway { remote, reason },
        Detection::Closed => return,
    };
    // The peer may have stopped.
    drop(events.send(event).await);
}

/// Authenticates the remote end and peeks at its first application byte. Returns `None` if it closed without sending
/// anything, or the rejection reason as an error.
async fn identify(
    connection: Connection,
    me: &Credentials,
    history: &HandshakeHistory,
) -> Result<Option<(Arrival, Option<u8>)>, String> {
    let remote = connection.remote().ip();
    let Some(first) = connection.first_byte().await else {
        connection.abandon(me);
        return Ok(None);
    };
    let arrival = connection.identify(me).await.map_err(|error| {
        // Only TLS handshakes are expensive enough to rate-limit.
        if first == TLS_HANDSHAKE_BYTE {
            history.failures.count(remote);
        }
        error.to_string()
    })?;
    let first = match &arrival {
        Arrival::Member(connection) => {
            if connection.member().is_some() {
                history.members.begin(remote);
            }
            connection.first_byte().await
        }
        Arrival::Applicant(_) => None,
    };
    Ok(Some((arrival, first)))
}

/// Handles an enrolment or certificate renewal request. Returns whether it succeeded.
async fn admit(remote: SocketAddr, application: io::Result<Application>) -> bool {
    match async { application?.answer().await }.await {
        Ok((machine, Ok(true))) => info!("[Cluster] enrolled machine {} at {remote}", machine.short()),
        Ok((machine, Ok(false))) => {
            debug!("[Cluster] renewed the certificate of machine {} at {remote}", machine.short());
        }
        Ok((machine, Err(error))) => {
            warn!("[Cluster] refused to enrol machine {} at {remote}: {}", machine.short(), explain(&error));
            return false;
        }
        // Either another CA holder was only checking this machine's key, or the client is hostile.
        Err(error) => {
            debug!("[Cluster] {remote} aborted enrolment: {error}");
            return false;
        }
    }
    true
}

/// Returns the number of bytes read, 0 at EOF, or `None` on timeout. Available data wins over the timeout, since both
/// are ready after the process was suspended.
async fn read(
    connection: &mut Connection,
    codec: &mut Codec,
    deadline: Pin<&mut impl Future<Output = ()>>,
) -> Option<usize> {
    tokio::select! {
        biased;
        read = connection.hear(codec) => Some(read.unwrap_or(0)),
        () = deadline => None,
    }
}

/// Decodes legacy lines after a read of `read` bytes (`bytes` in total). Also returns the detection result, once known.
fn decode(codec: &mut Codec, read: usize, bytes: usize) -> (Vec<Line>, Option<Detection>) {
    if matches!(codec, Codec::Frames(_)) {
        return (Vec::new(), Some(Detection::Link));
    }
    let (decoded, failure) = if read == 0 { codec.end() } else { codec.take() };
    let lines = match decoded {
        Decoded::Lines(lines) => lines,
        Decoded::Messages(_) => Vec::new(),
    };
    let detection = match failure {
        Some(reason) => Some(Detection::Rejected(reason)),
        None if read == 0 => Some(Detection::Closed),
        None if matches!(codec, Codec::Lines(_)) && bytes > MAX_UNLINKED_BYTES => Some(Detection::Link),
        None => None,
    };
    (lines, detection)
}

fn on_timeout(codec: &Codec) -> Detection {
    match codec {
        Codec::Lines(_) => Detection::Link,
        Codec::Unknown { .. } | Codec::Frames(_) | Codec::Neither(_) => Detection::Rejected(NO_HELLO.to_owned()),
    }
}

/// Completes when the handshake times out, which is sooner while all slots are taken.
async fn handshake_timeout(mut saturated: watch::Receiver<bool>, slot: &Slot) {
    let accepted_at = Instant::now();
    let others_wait = async {
        drop(saturated.wait_for(|saturated| *saturated).await);
        sleep_until(accepted_at + slot.busy_timeout()).await;
    };
    drop(timeout_at(accepted_at + HELLO_TIMEOUT, others_wait).await);
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::TcpStream as Client;

    use shared::gossip::io::LinkId;
    use shared::ids::PeerId;
    use tokio::task::{JoinSet, yield_now};

    use super::*;

    const LINE: &[u8] = b"{\"type\":\"event\",\"file_id\":\"f\",\"version\":1,\"from\":\"127.0.0.1:9001\",\"ts\":1}\n";

    /// Opens `count` connections and returns their detection tasks and client sockets.
    async fn connect_clients(count: usize, events: &mpsc::Sender<ConnEvent>) -> (JoinSet<()>, Vec<Client>) {
        let listener = bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (acceptor, mut accepted, mut clients) = (PeerAcceptor::default(), Vec::new(), Vec::new());
        for _ in 0..count {
            clients.push(Client::connect(listener.local_addr().unwrap()).unwrap());
            accepted.push(acceptor.accept(&listener).await.unwrap());
        }
        let detection_context = || DetectionContext {
            me: Credentials::of_nobody(PeerId([1; 32])),
            allow_legacy: true,
            fleet: None,
            transfer: None,
            events: events.clone(),
            saturated: acceptor.saturated.subscribe(),
            history: Arc::clone(&acceptor.history),
        };
        let detect = |pending| detect_protocol(pending, detection_context());
        let tasks = accepted.into_iter().map(detect).collect();
        // Let every task start waiting.
        yield_now().await;
        (tasks, clients)
    }

    /// Simulates a suspended process: data arrives and the timeout expires before either is polled.
    #[tokio::test(start_paused = true)]
    async fn available_data_wins_over_expired_timeout() {
        const COUNT: usize = 32;
        let (events, mut inbox) = mpsc::channel(2 * COUNT);
        let (tasks, clients) = connect_clients(COUNT, &events).await;
        for mut client in clients {
            client.write_all(LINE).unwrap();
        }
        tokio::time::advance(HELLO_TIMEOUT * 2).await;
        tasks.join_all().await;
        drop(events);
        for _ in 0..COUNT {
            let event = inbox.recv().await;
            assert!(matches!(&event, Some(ConnEvent::Brought { lines, .. }) if lines.len() == 1), "{event:?}");
        }
        assert!(inbox.recv().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn lines_are_delivered_when_the_peer_is_busy() {
        let (events, mut inbox) = mpsc::channel(1);
        events.send(ConnEvent::Drained { link: LinkId(1) }).await.unwrap();
        let (tasks, mut clients) = connect_clients(1, &events).await;
        clients[0].write_all(LINE).unwrap();
        tokio::time::sleep(HELLO_TIMEOUT * 2).await;
        assert!(matches!(inbox.recv().await, Some(ConnEvent::Drained { .. })));
        assert!(matches!(inbox.recv().await, Some(ConnEvent::Brought { .. })));
        assert!(matches!(inbox.recv().await, Some(ConnEvent::Came { .. })), "an open connection becomes a link");
        tasks.join_all().await;
    }
}
