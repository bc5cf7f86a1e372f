//! Accepts connections on the peer port and detects their protocol from the first byte.
//!
//! - `22`: TLS. A member authenticates and detection restarts, or a machine asks to enrol.
//! - `0`: binary frames. The connection becomes a gossip link.
//! - `C`: blob transfer. The connection goes to the transfer task, bypassing the node.
//! - `{` or whitespace: legacy JSON lines, delivered as they arrive. Becomes a link only if it stays open.
//! - Anything else is rejected with a reason.
//!
//! Detection is limited in concurrency and duration. Further connections wait in the listen backlog without losing
//! data.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use shared::wire::content::FIRST_BYTE;
use shared::wire::lines::Line;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{debug, info, warn};

use crate::broker::explain;
use crate::cluster::credentials::Credentials;
use crate::cluster::joining::Applicant;
use crate::connection::codec::{Codec, Decoded};
use crate::connection::{Arrival, Connection, HANDSHAKE, HELLO_LIMIT};
use crate::dial::network;
use crate::peer::conn::{ConnContext, ConnEvent};
use crate::tally::Tally;
use crate::transfer::{self, Transfer};

/// Maximum connections in protocol detection at once. Equals a node's link limit.
const MOST: usize = 64;
/// Replaces [`HELLO_LIMIT`] while all handshake slots are taken. Allows a few intercontinental round trips.
const LEAST_PATIENCE: Duration = Duration::from_secs(1);
/// Pending connections per address that get the full timeout. Beyond this the timeout shrinks proportionally, so that
/// one address cannot hold all slots with idle connections.
const FAIR_SHARE: u32 = 8;
/// Failed handshakes allowed per address and [`PERIOD`]; each costs 0.5 ms of CPU. Further connections are dropped
/// until the period ends. Sized for a machine with dozens of peers and an outdated certificate.
const FAILURES: u32 = 100;
/// Window for counting failed handshakes.
const PERIOD: Duration = Duration::from_secs(1);
/// How long an address is exempt from the failure limit after a member authenticates from it, since other hosts may
/// share that address.
const SEEN: Duration = Duration::from_hours(24);
/// Bytes after which a legacy connection becomes a link, so that link rate limits apply.
const MOST_LINE_BYTES: usize = 64 * 1024;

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
pub struct Door {
    room: Arc<Semaphore>,
    /// Number of pending connections per address.
    guests: Arc<Mutex<HashMap<IpAddr, u32>>>,
    /// Whether all handshake slots are taken.
    crowded: watch::Sender<bool>,
    callers: Arc<Callers>,
}

/// Recent handshake outcomes per remote address.
#[derive(Debug)]
struct Callers {
    failures: Tally,
    /// Addresses from which a cluster member has authenticated.
    members: Tally,
}

impl Callers {
    fn are_unwelcome(&self, address: IpAddr) -> bool {
        self.failures.is_full(address) && !self.members.is_full(address)
    }
}

/// An accepted connection whose protocol is not yet known.
#[derive(Debug)]
pub struct Guest {
    connection: Connection,
    place: Place,
}

/// A handshake slot, released on drop.
#[derive(Debug)]
struct Place {
    address: IpAddr,
    guests: Arc<Mutex<HashMap<IpAddr, u32>>>,
    _room: OwnedSemaphorePermit,
}

impl Place {
    fn new(address: IpAddr, guests: Arc<Mutex<HashMap<IpAddr, u32>>>, room: OwnedSemaphorePermit) -> Self {
        let address = network(address);
        *lock(&guests).entry(address).or_default() += 1;
        Self { address, guests, _room: room }
    }

    /// Returns this connection's handshake timeout while all slots are taken.
    fn time(&self) -> Duration {
        let guests = lock(&self.guests).get(&self.address).copied().unwrap_or(1);
        LEAST_PATIENCE * FAIR_SHARE / guests.max(FAIR_SHARE)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut guests = lock(&self.guests);
        if let Some(count) = guests.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                guests.remove(&self.address);
            }
        }
    }
}

fn lock(guests: &Mutex<HashMap<IpAddr, u32>>) -> MutexGuard<'_, HashMap<IpAddr, u32>> {
    guests.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The result of protocol detection.
enum Fate {
    Link,
    Gone,
    TurnedAway(String),
}

impl Default for Door {
    fn default() -> Self {
        Self {
            room: Arc::new(Semaphore::new(MOST)),
            guests: Arc::default(),
            crowded: watch::channel(false).0,
            callers: Arc::new(Callers { failures: Tally::new(FAILURES, PERIOD), members: Tally::new(1, SEEN) }),
        }
    }
}

impl Door {
    /// Waits for a free handshake slot and accepts a connection. Cancel safe.
    ///
    /// # Errors
    /// Fails if the `accept` system call fails.
    pub async fn accept(&self, listener: &TcpListener) -> io::Result<Guest> {
        let full = self.room.available_permits() == 0;
        self.crowded.send_if_modified(|crowded| std::mem::replace(crowded, full) != full);
        // The semaphore is never closed.
        let room = self.room.clone().acquire_owned().await.map_err(io::Error::other)?;
        self.crowded.send_if_modified(std::mem::take);
        let connection = loop {
            let connection = Connection::accept(listener).await?;
            if !self.callers.are_unwelcome(connection.remote().ip()) {
                break connection;
            }
        };
        let place = Place::new(connection.remote().ip(), Arc::clone(&self.guests), room);
        Ok(Guest { connection, place })
    }

    /// Spawns a task that detects the connection's protocol and reports the result to the peer.
    pub fn look_at(&self, guest: Guest, context: &ConnContext) {
        let host = Host {
            me: context.me.clone(),
            original: context.original,
            transfer: context.transfer.clone(),
            events: context.events.clone(),
            crowded: self.crowded.subscribe(),
            callers: Arc::clone(&self.callers),
        };
        context.tasks.spawn(context.tasks.token().clone().run_until_cancelled_owned(detect_protocol(guest, host)));
    }
}

/// State needed by a protocol detection task.
struct Host {
    me: Credentials,
    /// Whether the legacy JSON-lines protocol is accepted.
    original: bool,
    /// Receives blob transfer connections.
    transfer: Option<Transfer>,
    events: mpsc::Sender<ConnEvent>,
    crowded: watch::Receiver<bool>,
    callers: Arc<Callers>,
}

async fn detect_protocol(guest: Guest, host: Host) {
    let Guest { connection, place } = guest;
    let Host { me, original, transfer, events, crowded, callers } = host;
    let remote = connection.remote();
    let mut patience = pin!(patience(crowded, &place));
    let shown = tokio::select! {
        biased;
        shown = identify(connection, &me, &callers) => shown,
        () = patience.as_mut() => {
            callers.failures.count(remote.ip());
            Err(NO_HELLO.to_owned())
        }
    };
    let (mut connection, first) = match shown {
        Ok(None) => return,
        Ok(Some((Arrival::Member(connection), first))) => (connection, first),
        Ok(Some((Arrival::Applicant(applicant), _))) => {
            let is_let_in = tokio::select! {
                is_let_in = admit(remote, applicant) => is_let_in,
                () = patience => false,
            };
            if !is_let_in {
                callers.failures.count(remote.ip());
            }
            return;
        }
        // The peer may have stopped.
        Err(reason) => return drop(events.send(ConnEvent::TurnedAway { remote, reason }).await),
    };
    if first == Some(FIRST_BYTE) {
        return match transfer {
            Some(transfer) => transfer.take(connection),
            None => transfer::decline(connection).await,
        };
    }
    let (mut codec, mut bytes) = (Codec::Unknown { original }, 0);
    let fate = loop {
        let Some(read) = read(&mut connection, &mut codec, patience.as_mut()).await else { break unheard(&codec) };
        bytes += read;
        let (lines, fate) = hear(&mut codec, read, bytes);
        // No timeout: these lines have left the socket and would be lost.
        if !lines.is_empty() && events.send(ConnEvent::Brought { remote, lines }).await.is_err() {
            return;
        }
        if let Some(fate) = fate {
            break fate;
        }
    };
    let event = match fate {
        Fate::Link => ConnEvent::Came { connection, codec },
        Fate::TurnedAway(reason) => ConnEvent::TurnedAway { remote, reason },
        Fate::Gone => return,
    };
    // The peer may have stopped.
    drop(events.send(event).await);
}

/// Authenticates the remote end and peeks at its first application byte. Returns `None` if it closed without sending
/// anything, or the rejection reason as an error.
async fn identify(
    connection: Connection,
    me: &Credentials,
    callers: &Callers,
) -> Result<Option<(Arrival, Option<u8>)>, String> {
    let (remote, Some(first)) = (connection.remote().ip(), connection.first_byte().await) else { return Ok(None) };
    let arrival = connection.identify(me).await.map_err(|error| {
        // Only TLS handshakes are expensive enough to rate-limit.
        if first == HANDSHAKE {
            callers.failures.count(remote);
        }
        error.to_string()
    })?;
    let first = match &arrival {
        Arrival::Member(connection) => {
            if connection.member().is_some() {
                callers.members.begin(remote);
            }
            connection.first_byte().await
        }
        Arrival::Applicant(_) => None,
    };
    Ok(Some((arrival, first)))
}

/// Handles an enrolment or certificate renewal request. Returns whether it succeeded.
async fn admit(remote: SocketAddr, applicant: Applicant) -> bool {
    match applicant.admit().await {
        Ok((machine, Ok(true))) => info!("[Cluster] enrolled machine {} at {remote}", machine.short()),
        Ok((machine, Ok(false))) => {
            debug!("[Cluster] renewed the certificate of machine {} at {remote}", machine.short())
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
    patience: Pin<&mut impl Future<Output = ()>>,
) -> Option<usize> {
    tokio::select! {
        biased;
        read = connection.hear(codec) => Some(read.unwrap_or(0)),
        () = patience => None,
    }
}

/// Decodes legacy lines after a read of `read` bytes (`bytes` in total). Also returns the detection result, once known.
fn hear(codec: &mut Codec, read: usize, bytes: usize) -> (Vec<Line>, Option<Fate>) {
    if matches!(codec, Codec::Frames(_)) {
        return (Vec::new(), Some(Fate::Link));
    }
    let (decoded, failure) = if read == 0 { codec.end() } else { codec.take() };
    let lines = match decoded {
        Decoded::Lines(lines) => lines,
        Decoded::Messages(_) => Vec::new(),
    };
    let fate = match failure {
        Some(reason) => Some(Fate::TurnedAway(reason)),
        None if read == 0 => Some(Fate::Gone),
        None if matches!(codec, Codec::Lines(_)) && bytes > MOST_LINE_BYTES => Some(Fate::Link),
        None => None,
    };
    (lines, fate)
}

/// Returns the detection result for a connection that timed out.
fn unheard(codec: &Codec) -> Fate {
    match codec {
        Codec::Lines(_) => Fate::Link,
        Codec::Unknown { .. } | Codec::Frames(_) | Codec::Neither(_) => Fate::TurnedAway(NO_HELLO.to_owned()),
    }
}

/// Completes when the handshake times out, which is sooner while all slots are taken.
async fn patience(mut crowded: watch::Receiver<bool>, place: &Place) {
    let came = Instant::now();
    let others_wait = async {
        drop(crowded.wait_for(|crowded| *crowded).await);
        sleep_until(came + place.time()).await;
    };
    drop(timeout_at(came + HELLO_LIMIT, others_wait).await);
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
    async fn look_at_some(count: usize, events: &mpsc::Sender<ConnEvent>) -> (JoinSet<()>, Vec<Client>) {
        let listener = bind(([127, 0, 0, 1], 0).into()).unwrap();
        let (door, mut guests, mut clients) = (Door::default(), Vec::new(), Vec::new());
        for _ in 0..count {
            clients.push(Client::connect(listener.local_addr().unwrap()).unwrap());
            guests.push(door.accept(&listener).await.unwrap());
        }
        let host = || Host {
            me: Credentials::of_nobody(PeerId([1; 32])),
            original: true,
            transfer: None,
            events: events.clone(),
            crowded: door.crowded.subscribe(),
            callers: Arc::clone(&door.callers),
        };
        let detect = |guest| detect_protocol(guest, host());
        let looking = guests.into_iter().map(detect).collect();
        // Let every task start waiting.
        yield_now().await;
        (looking, clients)
    }

    /// Simulates a suspended process: data arrives and the timeout expires before either is polled.
    #[tokio::test(start_paused = true)]
    async fn available_data_wins_over_expired_timeout() {
        const COUNT: usize = 32;
        let (events, mut inbox) = mpsc::channel(2 * COUNT);
        let (looking, clients) = look_at_some(COUNT, &events).await;
        for mut client in clients {
            client.write_all(LINE).unwrap();
        }
        tokio::time::advance(HELLO_LIMIT * 2).await;
        looking.join_all().await;
        drop(events);
        for _ in 0..COUNT {
            let heard = inbox.recv().await;
            assert!(matches!(&heard, Some(ConnEvent::Brought { lines, .. }) if lines.len() == 1), "{heard:?}");
        }
        assert!(inbox.recv().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn lines_are_delivered_when_the_peer_is_busy() {
        let (events, mut inbox) = mpsc::channel(1);
        events.send(ConnEvent::Drained { link: LinkId(1) }).await.unwrap();
        let (looking, mut clients) = look_at_some(1, &events).await;
        clients[0].write_all(LINE).unwrap();
        tokio::time::sleep(HELLO_LIMIT * 2).await;
        assert!(matches!(inbox.recv().await, Some(ConnEvent::Drained { .. })));
        assert!(matches!(inbox.recv().await, Some(ConnEvent::Brought { .. })));
        assert!(matches!(inbox.recv().await, Some(ConnEvent::Came { .. })), "an open connection becomes a link");
        looking.join_all().await;
    }
}
