//! TCP transport for lapin, with TLS for `amqps` URLs.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::ops::Deref;
use std::os::fd::AsFd as _;
use std::thread;
use std::time::Duration;

use async_compat::Compat;
use grapevine_net::dial::{self, HostPort, Resolver};
use grapevine_net::tls::{self, Trust};
use lapin::tcp::RustlsConnector;
use lapin::uri::{AMQPScheme, AMQPUri};
use lapin::{AsyncTcpStream, ConnectionProperties};
use parking_lot::Mutex;

use crate::broker::amqp::CONNECT_TIMEOUT;

/// Time for lapin to close a dropped connection in an orderly way, which keeps warnings out of RabbitMQ's log.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// A connection that always ends after it is dropped.
///
/// lapin's own stays open while a request awaits its response. If RabbitMQ then completes an abandoned subscription,
/// as it does when a queue regains quorum, that consumer holds messages which nobody reads.
pub(super) struct Connection {
    amqp: lapin::Connection,
    socket: ShutdownGuard,
}

impl Deref for Connection {
    type Target = lapin::Connection;

    fn deref(&self) -> &lapin::Connection {
        &self.amqp
    }
}

impl Drop for Connection {
    #[expect(clippy::disallowed_methods, reason = "a thread of its own, because the runtime may be shutting down")]
    fn drop(&mut self) {
        let socket = ShutdownGuard(self.socket.0.take());
        // If the thread cannot start, the socket is shut down at once.
        drop(thread::Builder::new().name("amqp-close".to_owned()).spawn(move || {
            thread::sleep(CLOSE_GRACE);
            drop(socket);
        }));
    }
}

/// Connects to the broker at `uri`, resolving its host name afresh and trying every address. Dropping the future
/// releases the socket and lapin's I/O thread.
pub(super) async fn connect(
    uri: AMQPUri,
    trust: Option<&Trust>,
    properties: ConnectionProperties,
) -> Result<Connection, lapin::Error> {
    let connector = match (&uri.scheme, trust) {
        (AMQPScheme::AMQP, _) => None,
        (AMQPScheme::AMQPS, Some(trust)) => Some(RustlsConnector::from(trust.config())),
        (AMQPScheme::AMQPS, None) => {
            return Err(io::Error::other("amqps requires trusted CA certificates, but none are configured").into());
        }
    };
    let socket = dial(&uri).await?;
    let guard = ShutdownGuard(Some(socket.as_fd().try_clone_to_owned()?.into()));
    let mut stream = AsyncTcpStream::Plain(Compat::new(socket));
    if let Some(connector) = &connector {
        let host = tls::strip_brackets(&uri.authority.host);
        stream = stream.into_rustls(connector, host).await.map_err(|error| tls::handshake_error(host, &error))?;
    }
    // lapin calls this closure on its own thread, where a timeout could not cancel it, so it must not wait.
    let stream = Mutex::new(Some(stream));
    let take_stream = async move |_uri, _runtime| {
        let stream = stream.lock().take();
        stream.ok_or_else(|| io::Error::from(io::ErrorKind::ConnectionAborted).into())
    };
    let amqp = lapin::Connection::connector(uri, lapin::runtime::default_runtime()?, take_stream, properties).await?;
    Ok(Connection { amqp, socket: guard })
}

/// Shuts a socket down when dropped. Nothing else ends lapin's I/O thread while it awaits the broker.
struct ShutdownGuard(Option<TcpStream>);

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        if let Some(socket) = &self.0 {
            // Fails only if the connection has already ended.
            drop(socket.shutdown(Shutdown::Both));
        }
    }
}

/// Opens a plain TCP connection to the broker at `uri`.
async fn dial(uri: &AMQPUri) -> io::Result<tokio::net::TcpStream> {
    let authority = &uri.authority;
    let broker = HostPort::new(tls::strip_brackets(&authority.host), authority.port);
    let broker = broker.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    let (stream, _addr) = dial::connect(&broker, &Resolver::System, CONNECT_TIMEOUT).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
