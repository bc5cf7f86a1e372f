//! TCP connections for the peer protocol, with mutual TLS between cluster members. Peers and the bridge connect only
//! through [`Connection::dial`] and [`Connection::accept`].
//!
//! The first plaintext byte selects the protocol:
//!
//! ```text
//! 0                binary frames (gossip, bridge)
//! { or whitespace  legacy JSON lines
//! C                blob transfer (`bulk`)
//! other            rejected
//! ```

use std::borrow::Cow;
use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use grapevine_base::os;
use rustix::net::sockopt;
use rustls::pki_types::ServerName;
use rustls::server::Acceptor;
use shared::wire::frame;
use shared::wire::peer::PeerMessage;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

use crate::connection::codec::Codec;
use crate::connection::tls_session::Session;
use crate::dial::{self, HostPort, Resolver};
use crate::enclosure::Tether;
use crate::pki::certificates::{LeafKind, Member};
use crate::pki::clearance::Clearance;
use crate::pki::credentials::{Credentials, ENROLMENT_ALPN, TlsContext};
use crate::pki::enrolment::Applicant;

pub mod bulk;
pub mod codec;
mod tls_session;

/// Connect timeout for an IP address: twice that of legacy peers.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Connect timeout for a host name, covering all its addresses.
const DIAL_NAME_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the TLS handshake and for the hello message.
pub const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a write may stall before the connection counts as broken. Slightly longer than the idle timeout of a link.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// TCP keepalive settings that detect a dead path after 6 s, about when gossip has reconnected.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(3);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_PROBES: u32 = 3;
const READ_BYTES: usize = 16 * 1024;
/// Read size when peeking at the first byte.
const PEEK_BYTES: usize = 1024;
/// First byte of a TLS connection: the handshake record type (RFC 8446, section 5.1).
pub const TLS_HANDSHAKE_BYTE: u8 = 22;

/// A peer connection, closed on drop.
#[derive(Debug)]
pub struct Connection {
    remote: SocketAddr,
    stream: TcpStream,
    /// TLS state, if both ends are cluster members.
    session: Option<Arc<Session>>,
    tether: Tether,
}

/// The read half of a connection.
#[derive(Debug)]
pub struct Input(OwnedReadHalf, Option<Arc<Session>>, #[expect(dead_code, reason = "only held")] Tether);

/// The write half of a connection. Dropping it shuts down the write direction.
#[derive(Debug)]
pub struct Output(OwnedWriteHalf, Option<Arc<Session>>, #[expect(dead_code, reason = "only held")] Tether);

/// An inbound connection after the handshake.
#[derive(Debug)]
pub enum Arrival {
    /// A peer or bridge.
    Member(Connection),
    /// A machine requesting enrolment or renewal.
    Applicant(Applicant),
}

impl Connection {
    /// Connects to `to`, trying all its addresses, and authenticates with `credentials`. Cancel safe.
    ///
    /// # Errors
    /// Fails if no address responds in time or the remote end is not a member of this cluster.
    pub async fn dial(to: &HostPort, resolver: &Resolver, credentials: &Credentials) -> io::Result<Self> {
        let limit = if to.addr().is_some() { DIAL_TIMEOUT } else { DIAL_NAME_TIMEOUT };
        let (stream, addr) = dial::connect(to, resolver, limit).await?;
        let mut connection = Self::new(stream, addr);
        if let Some(enclosure) = &credentials.enclosure {
            connection.tether = enclosure.dialled(&connection.stream)?;
        }
        let Some(tls_context) = credentials.tls_context() else { return Ok(connection) };
        let name = ServerName::try_from(LeafKind::Peer.name()).map_err(io::Error::other)?;
        let handshake = timeout(
            HELLO_TIMEOUT,
            TlsConnector::from(Arc::clone(&tls_context.client)).connect(name, connection.stream),
        );
        let handshake = handshake.await?.map_err(|error| {
            if cause(&error).is_some_and(tls_session::is_unknown_ca) {
                credentials.report_untrusted(to);
            }
            explain_handshake_error(&error)
        });
        let (stream, tls) = handshake?.into_inner();
        let connection = Self::encrypted(stream, addr, tls.into(), &tls_context)?;
        connection.check()?;
        Ok(connection)
    }

    /// Accepts the next connection from `listener`. Cancel safe.
    ///
    /// # Errors
    /// Fails if the `accept` system call fails.
    pub async fn accept(listener: &TcpListener) -> io::Result<Self> {
        let (stream, mut remote) = listener.accept().await?;
        // A dual-stack listener reports IPv4 clients as IPv4-mapped IPv6 addresses.
        remote.set_ip(remote.ip().to_canonical());
        Ok(Self::new(stream, remote))
    }

    fn new(stream: TcpStream, remote: SocketAddr) -> Self {
        // A failure only affects latency.
        drop(stream.set_nodelay(true));
        Self { remote, stream, session: None, tether: None }
    }

    fn encrypted(
        stream: TcpStream,
        remote: SocketAddr,
        tls: rustls::Connection,
        tls_context: &TlsContext,
    ) -> io::Result<Self> {
        let session = Session::new(tls, tls_context).map_err(io::Error::other)?;
        Ok(Self { remote, stream, session: Some(Arc::new(session)), tether: None })
    }

    /// Performs the server side of the TLS handshake, or none in an unauthenticated cluster. May be cancelled.
    ///
    /// # Errors
    /// Fails if only one end uses TLS or the client is not a member of this cluster.
    pub async fn identify(mut self, credentials: &Credentials) -> io::Result<Arrival> {
        let first = self.first_byte().await;
        if let Some(enclosure) = &credentials.enclosure {
            match enclosure.accepted(&self.stream, self.remote) {
                Ok(tether) => self.tether = tether,
                Err(refusal) => {
                    self.turn_away(first, refusal.to_string()).await;
                    return Err(refusal);
                }
            }
        }

        let encrypts = first == Some(TLS_HANDSHAKE_BYTE);
        let Some(tls_context) = credentials.tls_context() else {
            return if encrypts {
                Err(io::Error::other("the remote end uses TLS, but this peer belongs to no cluster"))
            } else {
                Ok(Arrival::Member(self))
            };
        };
        if !encrypts {
            self.turn_away(first, "only cluster members may connect; enrol with `grapevine cluster join`".to_owned())
                .await;
            return Err(io::Error::other("the remote end does not use TLS, which this cluster requires"));
        }
        let start = LazyConfigAcceptor::new(Acceptor::default(), self.stream)
            .await
            .map_err(|error| explain_handshake_error(&error))?;
        let is_enrolment = start
            .client_hello()
            .alpn()
            .is_some_and(|mut protocols| protocols.any(|protocol| protocol == ENROLMENT_ALPN));
        if let Some((config, authority)) = tls_context.enrolment.as_ref().filter(|_| is_enrolment) {
            let stream =
                start.into_stream(Arc::clone(config)).await.map_err(|error| explain_handshake_error(&error))?;
            return Ok(Arrival::Applicant(Applicant::new(stream, authority.clone())));
        }
        let handshake = start
            .into_stream(Arc::clone(&tls_context.server))
            .await
            .map_err(|error| explain_handshake_error(&error))?;
        let (stream, tls) = handshake.into_inner();
        let mut connection = Self::encrypted(stream, self.remote, tls.into(), &tls_context)?;
        if let Err(revoked) = connection.check() {
            connection.notify_revoked().await;
            return Err(revoked);
        }
        Ok(Arrival::Member(connection))
    }

    /// Fails if the local or remote machine was revoked, or the CA key was rotated.
    fn check(&self) -> io::Result<()> {
        self.session.as_ref().map_or(Ok(()), |session| session.check())
    }

    /// Drops an accepted connection that has ended before its first byte.
    pub fn abandon(self, credentials: &Credentials) {
        if let Some(enclosure) = &credentials.enclosure {
            enclosure.forget(&self.stream, self.remote);
        }
    }

    /// Sends a plaintext goodbye if the `first` byte is that of a peer or bridge, so that it can report why it is refused.
    async fn turn_away(&self, first: Option<u8>, reason: String) {
        if first != Some(0) {
            return;
        }
        // Closing with the hello unread would reset the connection, which can discard the goodbye.
        drop(self.stream.try_read(&mut [0; PEEK_BYTES]));
        if let Ok(goodbye) = frame::encode(&PeerMessage::Goodbye { reason, leaving: false, others: Vec::new() }) {
            // Best effort.
            drop(write_all(&self.stream, &goodbye).await);
        }
    }

    /// Sends a revoked machine the revocation list and a goodbye, so that it can report why it is refused.
    async fn notify_revoked(&mut self) {
        let reason = "this machine was revoked from the cluster".to_owned();
        let goodbye = PeerMessage::Goodbye { reason, leaving: false, others: Vec::new() };
        let Some(session) = self.session.as_ref().filter(|session| session.is_revoked()) else { return };
        let list = session.revocation_list().map(PeerMessage::Revocations);
        let frames: Vec<u8> =
            list.iter().chain([&goodbye]).filter_map(|message| frame::encode(message).ok()).flatten().collect();
        if let Ok(ciphertext) = session.encrypt(&frames) {
            // Best effort.
            drop(write_all(&self.stream, &ciphertext).await);
        }
    }

    /// Returns the authenticated remote identity, or `None` without TLS.
    pub fn member(&self) -> Option<Member> {
        self.session.as_ref().map(|session| session.member)
    }

    /// Returns whether the remote machine's certificate has the role `api`. Always false without TLS.
    pub(crate) fn is_api_member(&self) -> bool {
        self.clearance().is_server
    }

    pub fn clearance(&self) -> Clearance {
        self.session.as_ref().map_or_default(|session| session.clearance())
    }

    /// Makes the connection fail once sent data stays unacknowledged for `limit` (`TCP_USER_TIMEOUT`). Best effort: the
    /// system's retransmission timeout applies otherwise.
    pub(crate) fn limit_unacknowledged(&self, limit: Duration) {
        let limit_ms = u32::try_from(limit.as_millis()).unwrap_or(u32::MAX);
        if let Err(error) = os::set_tcp_user_timeout(&self.stream, limit_ms) {
            tracing::debug!("failed to set TCP_USER_TIMEOUT for {}: {error}", self.remote);
        }
    }

    /// Makes the connection fail if its path dies while it has nothing to send, and keeps NAT mappings open. The remote
    /// kernel responds to the probes, so a slow or rate-limited process is unaffected. Best effort.
    pub fn keep_alive(&self) {
        let enabled = sockopt::set_tcp_keepidle(&self.stream, KEEPALIVE_IDLE)
            .and_then(|()| sockopt::set_tcp_keepintvl(&self.stream, KEEPALIVE_INTERVAL))
            .and_then(|()| sockopt::set_tcp_keepcnt(&self.stream, KEEPALIVE_PROBES))
            .and_then(|()| sockopt::set_socket_keepalive(&self.stream, true));
        if let Err(error) = enabled {
            tracing::debug!("failed to enable TCP keepalive for {}: {error}", self.remote);
        }
    }

    /// Peeks at the first plaintext byte. Returns `None` if the connection closes first. Cancel safe.
    pub async fn first_byte(&self) -> Option<u8> {
        let mut first = [0];
        let Some(session) = &self.session else {
            let count = self.stream.peek(&mut first).await.ok()?;
            return first.first().copied().filter(|_| count > 0);
        };
        let mut ciphertext = [0; PEEK_BYTES];
        loop {
            if let Some(first) = session.peek() {
                return Some(first);
            }
            self.stream.readable().await.ok()?;
            match self.stream.try_read(&mut ciphertext) {
                Ok(0) => return None,
                Ok(count) => drop(session.decrypt(ciphertext.get(..count)?, &mut []).ok()?),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_broken) => return None,
            }
        }
    }

    pub fn remote(&self) -> SocketAddr {
        self.remote
    }

    /// Reads available data into `codec`. Returns the byte count, or 0 at end of stream. Cancel safe.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn hear(&mut self, codec: &mut Codec) -> io::Result<usize> {
        read_into_codec(&mut self.stream, self.session.as_deref(), codec).await
    }

    /// Writes all of `bytes`. Not cancel safe: discard the connection if the future is dropped.
    ///
    /// # Errors
    /// Fails if the write stalls for [`WRITE_TIMEOUT`] or the connection is broken.
    pub async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        write_all(&self.stream, &encrypt_if_tls(self.session.as_deref(), bytes)?).await
    }

    pub fn split(self) -> (Input, Output) {
        let (input, output) = self.stream.into_split();
        (Input(input, self.session.clone(), self.tether.clone()), Output(output, self.session, self.tether))
    }
}

impl Input {
    /// See [`Connection::hear`].
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn hear(&mut self, codec: &mut Codec) -> io::Result<usize> {
        read_into_codec(&mut self.0, self.1.as_deref(), codec).await
    }

    /// Discards incoming data until end of stream.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub async fn ignore(&mut self) -> io::Result<()> {
        tokio::io::copy(&mut self.0, &mut tokio::io::sink()).await.map(drop)
    }
}

impl Output {
    /// Encrypts `bytes` if the connection uses TLS. The results must be written in full and in order.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub fn seal<'a>(&self, bytes: &'a [u8]) -> io::Result<Cow<'a, [u8]>> {
        encrypt_if_tls(self.1.as_deref(), bytes)
    }

    /// Writes output of [`Self::seal`] without waiting. Returns the byte count.
    ///
    /// # Errors
    /// Fails if the socket buffer is full ([`io::ErrorKind::WouldBlock`]) or the connection is broken.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    /// Writes output of [`Self::seal`] once the socket is writable. Returns the byte count. Cancel safe.
    ///
    /// # Errors
    /// Fails if the write stalls for [`WRITE_TIMEOUT`] or the connection is broken.
    pub async fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        write(self.0.as_ref(), bytes).await
    }
}

async fn read_into_codec(
    stream: &mut (impl AsyncRead + Unpin),
    session: Option<&Session>,
    codec: &mut Codec,
) -> io::Result<usize> {
    poll_fn(|context| match session {
        None => poll_read(Pin::new(stream), context, |bytes| {
            codec.push(bytes);
            Ok(bytes.len())
        }),
        Some(session) => loop {
            // Drain buffered plaintext first.
            let mut read = |ciphertext: &[u8]| {
                PLAINTEXT_BUFFER.with_borrow_mut(|plain| {
                    let count = session.decrypt(ciphertext, plain)?;
                    codec.push(plain.get(..count.unwrap_or_default()).unwrap_or_default());
                    Ok(count)
                })
            };
            let mut received = read(&[])?;
            if received == Some(0) {
                let stream = Pin::new(&mut *stream);
                received = ready!(poll_read(stream, context, |ciphertext| if ciphertext.is_empty() {
                    Ok(None)
                } else {
                    read(ciphertext)
                }))?;
            }
            // A partial TLS record yields no plaintext.
            if received != Some(0) {
                return Poll::Ready(Ok(received.unwrap_or_default()));
            }
        },
    })
    .await
}

/// Reads into the thread's shared buffer and passes the bytes to `consume`.
fn poll_read<T>(
    stream: Pin<&mut impl AsyncRead>,
    context: &mut Context<'_>,
    consume: impl FnOnce(&[u8]) -> io::Result<T>,
) -> Poll<io::Result<T>> {
    READ_BUFFER.with_borrow_mut(|chunk| {
        let mut buffer = ReadBuf::new(chunk);
        ready!(stream.poll_read(context, &mut buffer))?;
        Poll::Ready(consume(buffer.filled()))
    })
}

fn encrypt_if_tls<'a>(session: Option<&Session>, bytes: &'a [u8]) -> io::Result<Cow<'a, [u8]>> {
    let Some(session) = session else { return Ok(Cow::Borrowed(bytes)) };
    session.check()?;
    Ok(Cow::Owned(session.encrypt(bytes)?))
}

/// Extracts the rustls error from a failed handshake.
fn cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Rewrites a handshake error for operators.
fn explain_handshake_error(error: &io::Error) -> io::Error {
    let message = match cause(error) {
        Some(cause) => tls_session::explain(cause),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the remote end closed the connection during the TLS handshake".to_owned()
        }
        None => error.to_string(),
    };
    io::Error::new(error.kind(), message)
}

async fn write_all(stream: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = write(stream, bytes).await?;
        bytes = bytes.get(written..).unwrap_or_default();
    }
    Ok(())
}

async fn write(stream: &TcpStream, bytes: &[u8]) -> io::Result<usize> {
    loop {
        timeout(WRITE_TIMEOUT, stream.writable()).await??;
        match stream.try_write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            written => return written,
        }
    }
}

thread_local! {
    /// Read buffer shared by the thread's connections, each of which needs it for one read only.
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
    /// Plaintext buffer, sized for one read plus a partial record from an earlier one.
    static PLAINTEXT_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; 2 * READ_BYTES]);
}

#[cfg(test)]
mod tests {
    use shared::ids::PeerId;

    use super::*;

    /// Both ends of a connection over loopback.
    async fn pair() -> (Connection, Connection) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().into();
        let credentials = Credentials::of_nobody(PeerId([1; 32]));
        let (dialled, accepted) =
            tokio::join!(Connection::dial(&addr, &Resolver::System, &credentials), Connection::accept(&listener));
        (dialled.unwrap(), accepted.unwrap())
    }

    #[tokio::test]
    async fn written_data_is_read_until_eof() {
        let (mut near, mut far) = pair().await;
        near.write_all(b"{\"type\": \"hello\", \"from\": \"127.0.0.1:9\", \"ts\": 1}\n").await.unwrap();
        let mut codec = Codec::Unknown { original: true };
        assert!(far.hear(&mut codec).await.unwrap() > 0);
        assert!(matches!(codec, Codec::Lines(_)) && codec.take().0.count() == 1);
        drop(near);
        assert_eq!(far.hear(&mut codec).await.unwrap(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_write_times_out() {
        let (near, _far) = pair().await;
        let (_input, output) = near.split();
        while output.try_write(&[0; 16_384]).is_ok() {}
        let start = tokio::time::Instant::now();
        let refused = output.write(&[0]).await.unwrap_err();
        assert_eq!((refused.kind(), start.elapsed()), (io::ErrorKind::TimedOut, WRITE_TIMEOUT));
    }
}
