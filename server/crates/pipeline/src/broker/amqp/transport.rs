//! TCP transport for lapin, with TLS for `amqps` URLs.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd as _;

use async_compat::Compat;
use grapevine_net::dial::{self, HostPort, Resolver};
use grapevine_net::tls::{self, Trust};
use lapin::tcp::RustlsConnector;
use lapin::uri::{AMQPScheme, AMQPUri};
use lapin::{AsyncTcpStream, Connection, ConnectionProperties};
use parking_lot::Mutex;

use crate::broker::amqp::CONNECT_TIMEOUT;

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
    let mut guard = ShutdownGuard(Some(socket.as_fd().try_clone_to_owned()?.into()));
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
    let connection = Connection::connector(uri, lapin::runtime::default_runtime()?, take_stream, properties).await?;
    guard.0 = None;
    Ok(connection)
}

/// Shuts a socket down when dropped. Nothing else ends lapin's I/O thread during the AMQP handshake.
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
