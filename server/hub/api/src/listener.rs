//! The HTTP/1 listener, which enforces the timeouts and connection caps in [`Limits`].
//!
//! At capacity, it evicts the connection that has waited longest for a request. If all connections are busy, it accepts
//! a few more for health checks only.

mod connections;
mod malformed_request;
mod service;
mod socket;

use std::future::poll_fn;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::Router;
use grapevine_base::shutdown::Tasks;
use grapevine_net::tls::{ServerCertificate, Stream};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::select;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::limits::Limits;
use crate::listener::connections::{ConnectionSlot, ConnectionTracker};
use crate::listener::service::ConnectionService;
use crate::listener::socket::Socket;

/// How long to drain a client's input before closing, so that it can read an early response.
const LINGER_TIME: Duration = Duration::from_secs(5);
/// Maximum input to discard before closing a connection. More than most clients send before checking for a response.
const LINGER_BYTES: usize = 256 << 20;
const LINGER_BUFFER_BYTES: usize = 16 * 1024;
/// Lower bound for hyper's maximum read buffer size.
const READ_BYTES: usize = 64 * 1024;
/// Backoff after a failed `accept`, and the longest wait for evicted connections to close. Not tuned.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

pub fn start(
    listener: TcpListener,
    router: Router,
    limits: Limits,
    certificate: Option<ServerCertificate>,
    tasks: &Tasks,
) {
    tasks.spawn(serve(listener, router, limits, certificate, tasks.clone()));
}

/// Accepts connections until shutdown and serves each in its own task.
pub async fn serve(
    listener: TcpListener,
    router: Router,
    limits: Limits,
    certificate: Option<ServerCertificate>,
    tasks: Tasks,
) {
    let server = HttpListener {
        router,
        limits,
        certificate,
        connections: ConnectionTracker::new(limits),
        token: tasks.token().clone(),
    };
    let mut accept_failing = false;
    loop {
        let _settled = timeout(ACCEPT_PAUSE, server.connections.wait_for_evictions()).await;
        let accepted = select! {
            () = server.token.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((tcp, from)) => {
                accept_failing = false;
                if let Some(slot) = server.connections.admit(from.ip(), server.token.child_token()) {
                    drop(tasks.spawn(server.clone().handle_connection(tcp, from, slot)));
                }
            }
            // The client disconnected before it was accepted.
            Err(error) if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::Interrupted) => {}
            Err(error) => {
                if !std::mem::replace(&mut accept_failing, true) {
                    warn!(%error, "failed to accept a connection; closing the longest-idle one");
                }
                server.connections.evict_idle();
                let _stopped = server.token.run_until_cancelled(sleep(ACCEPT_PAUSE)).await;
            }
        }
    }
}

#[derive(Clone)]
struct HttpListener {
    router: Router,
    limits: Limits,
    /// The TLS certificate, or `None` for plain HTTP.
    certificate: Option<ServerCertificate>,
    connections: ConnectionTracker,
    token: CancellationToken,
}

enum End {
    /// The connection completed or failed.
    Done(hyper::Result<()>),
    /// The connection timed out or was evicted.
    Closed,
}

type Connection = http1::UpgradeableConnection<TokioIo<Socket>, ConnectionService>;

impl HttpListener {
    async fn handle_connection(self, tcp: TcpStream, from: SocketAddr, slot: Arc<ConnectionSlot>) {
        // Otherwise Nagle's algorithm and delayed ACKs hold back the end of a response for 40 ms.
        if let Err(error) = tcp.set_nodelay(true) {
            debug!(%from, %error, "failed to set TCP_NODELAY; dropping the connection");
            return;
        }
        let tcp = match &self.certificate {
            Some(certificate) => {
                let handshake = timeout(self.limits.head_time, certificate.encrypt(tcp));
                let Some(Ok(Ok(tcp))) = slot.cancel.run_until_cancelled(handshake).await else {
                    return debug!(%from, "TLS handshake failed or timed out");
                };
                tcp
            }
            None => Stream::Plain(tcp),
        };
        let mut connection = self.serve(Socket::new(tcp, Arc::clone(&slot), self.limits.pace()), &slot, from);
        let mut is_closing = false;
        let mut timer = pin!(sleep(self.limits.head_time));
        let end = loop {
            let step = poll_fn(|context| {
                if let Poll::Ready(done) = Pin::new(&mut connection).poll(context) {
                    return Poll::Ready(End::Done(done));
                }
                // Polling the connection may have moved its deadline.
                let Some(deadline) = slot.deadline(&self.limits) else { return Poll::Pending };
                if timer.deadline() != deadline {
                    timer.as_mut().reset(deadline);
                }
                timer.as_mut().poll(context).map(|()| End::Closed)
            });
            select! {
                biased;
                end = step => break end,
                () = slot.cancel.cancelled(), if !is_closing => is_closing = true,
            }
            if slot.is_waiting() {
                break End::Closed;
            }
            Pin::new(&mut connection).graceful_shutdown();
        };
        if let Some(socket) = socket_to_drain(connection, end, from) {
            // A lingering connection still counts towards the limits and can be evicted.
            let _ended = slot.cancel.run_until_cancelled(timeout(LINGER_TIME, linger(socket))).await;
        }
    }

    fn serve(&self, socket: Socket, slot: &Arc<ConnectionSlot>, from: SocketAddr) -> Connection {
        let service = ConnectionService::new(self.router.clone(), Arc::clone(slot), from);
        http1::Builder::new()
            // Unlike hyper's timeout, ours distinguishes an idle connection from incomplete headers.
            .header_read_timeout(None)
            .max_header_size(self.limits.head_bytes)
            .max_headers(self.limits.headers)
            .max_buf_size(self.limits.head_bytes.saturating_mul(2).max(READ_BYTES))
            .keep_alive(!slot.is_health_only())
            .serve_connection(TokioIo::new(socket), service)
            .with_upgrades()
    }
}

/// Returns the socket if the client may still need to read a response.
fn socket_to_drain(connection: Connection, end: End, from: SocketAddr) -> Option<Socket> {
    match end {
        End::Done(Ok(())) => {}
        // hyper also responds to malformed requests.
        End::Done(Err(error)) if error.is_parse() => debug!(%from, %error, "received a malformed HTTP request"),
        End::Done(Err(error)) => {
            debug!(%from, error = &error as &dyn std::error::Error, "HTTP connection failed");
            return None;
        }
        End::Closed => return None,
    }
    connection.into_parts().map(|parts| parts.io.into_inner())
}

/// Drains the client's input. Closing with unread data would send a TCP reset, which discards the response.
async fn linger(mut socket: Socket) {
    if socket.shutdown().await.is_err() {
        return;
    }
    let mut buffer = vec![0; LINGER_BUFFER_BYTES];
    let mut left = LINGER_BYTES;
    while let Ok(bytes) = socket.read(&mut buffer).await
        && bytes > 0
        && bytes < left
    {
        left -= bytes;
    }
}
