//! TCP transport for lapin, with TLS for `amqps` URLs.

use std::io;

use async_compat::Compat;
use grapevine_net::dial::{self, HostPort, Resolver};
use grapevine_net::tls::{self, Trust};
use lapin::tcp::RustlsConnector;
use lapin::uri::{AMQPScheme, AMQPUri};
use lapin::{AsyncTcpStream, Connection, ConnectionProperties};

use crate::broker::amqp::CONNECT_TIMEOUT;

/// Connects to the broker at `uri`, resolving its host name afresh and trying every address.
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
    let open_stream = async move |uri: AMQPUri, _runtime| {
        let stream = AsyncTcpStream::Plain(Compat::new(dial(&uri).await?));
        let Some(connector) = &connector else { return Ok(stream) };
        let host = tls::strip_brackets(&uri.authority.host);
        let encrypted = stream.into_rustls(connector, host).await;
        Ok(encrypted.map_err(|error| tls::handshake_error(host, &error))?)
    };
    Connection::connector(uri, lapin::runtime::default_runtime()?, open_stream, properties).await
}

/// Opens a plain TCP connection to the broker at `uri`.
pub(super) async fn dial(uri: &AMQPUri) -> io::Result<tokio::net::TcpStream> {
    let authority = &uri.authority;
    let broker = HostPort::new(tls::strip_brackets(&authority.host), authority.port);
    let broker = broker.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    let (stream, _addr) = dial::connect(&broker, &Resolver::System, CONNECT_TIMEOUT).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
