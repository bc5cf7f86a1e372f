//! Opens outgoing gossip connections.

use std::net::SocketAddr;

use grapevine_net::connection::Connection;
use grapevine_net::dial::{HostPort, Resolver};
use grapevine_net::pki::credentials::Credentials;
use shared::gossip::io::HostName;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::peer::conn::ConnEvent;

pub(super) async fn dial(addr: SocketAddr, me: Credentials, events: mpsc::Sender<ConnEvent>, token: CancellationToken) {
    let (target, resolver) = (addr.into(), Resolver::System);
    let dialling = Connection::dial(&target, &resolver, &me);
    let Some(connection) = token.run_until_cancelled(dialling).await else { return };
    // The peer may have stopped.
    drop(events.send(ConnEvent::Dialled { addr, connection }).await);
}

/// Resolves a host name, connects and sends the result to `events`.
pub(super) async fn dial_name(
    name: HostName,
    target: HostPort,
    me: Credentials,
    resolver: Resolver,
    events: mpsc::Sender<ConnEvent>,
    token: CancellationToken,
) {
    let dialling = Connection::dial(&target, &resolver, &me);
    let Some(connection) = token.run_until_cancelled(dialling).await else { return };
    drop(events.send(ConnEvent::Named { name, connection }).await);
}
