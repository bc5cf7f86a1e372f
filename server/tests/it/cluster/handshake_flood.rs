//! A peer's defences against TLS handshake floods.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use grapevine_base::shutdown::Tasks;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::Process;
use grapevine_testbed::wait::TIMEOUT;
use rustls::crypto::aws_lc_rs;
use rustls::version::TLS13;
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use shared::wire::enrolment::Role;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::time::timeout;

use crate::cluster::{HOUR, first_member, member, path};

#[tokio::test(flavor = "multi_thread")]
async fn stalled_handshakes_do_not_lock_out_members() {
    let server = first_member();
    let dir = member(&server, Role::Peer).await;
    let port = server.origin_port().await;
    let tasks = Tasks::default();
    // All clients share one address and reconnect as soon as they are dropped.
    for _ in 0..200 {
        let token = tasks.token().clone();
        tasks.spawn(token.run_until_cancelled_owned(async move {
            loop {
                let socket = TcpSocket::new_v4().unwrap();
                socket.bind(([127, 0, 0, 9], 0).into()).unwrap();
                let Ok(mut stream) = socket.connect(([127, 0, 0, 1], port).into()).await else { continue };
                // Start a TLS record and never finish it.
                drop(stream.write_all(&[22, 3, 1, 2, 0]).await);
                drop(stream.read_to_end(&mut Vec::new()).await);
            }
        }));
    }
    server.server.process().wait_for_log("no hello");
    let [own] = free_ports();
    let peer = Process::start(&["peer", "--port", &own.to_string(), "--data-dir", path(&dir)]);
    peer.wait_for_log("[P2P] connected ");
    tasks.shut_down(HOUR).await;
}

/// Builds a TLS `ClientHello`, which costs more to answer than to send.
fn client_hello() -> Vec<u8> {
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_protocol_versions(&[&TLS13])
        .unwrap()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    let mut hello = Vec::new();
    let mut connection = ClientConnection::new(Arc::new(config), "peer.grapevine".try_into().unwrap()).unwrap();
    connection.write_tls(&mut hello).unwrap();
    hello
}

/// Sends `hello` from 127.0.0.`host`, abandons the handshake and returns whether the peer responded.
async fn is_answered(host: u8, peer: SocketAddr, hello: &[u8]) -> bool {
    let answered = async {
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, host], 0).into())?;
        let mut stream = socket.connect(peer).await?;
        stream.write_all(hello).await?;
        stream.read(&mut [0; 64]).await
    };
    let count: io::Result<usize> = timeout(TIMEOUT, answered).await.expect("the peer neither responded nor closed");
    count.is_ok_and(|count| count > 0)
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn failed_handshakes_are_rate_limited_per_address() {
        let server = first_member();
        let peer = SocketAddr::from(([127, 0, 0, 1], server.origin_port().await));
        let hello = client_hello();
        // Enough at once to fill a window, and too few to take every slot, which would shorten the peer's timeout.
        let attempts = stream::repeat_with(|| is_answered(9, peer, &hello)).buffer_unordered(48);
        let answers = attempts.take_while(|is_answered| std::future::ready(*is_answered)).count();
        let answers = timeout(TIMEOUT, answers).await.expect("the address was never rate-limited");
        assert!(answers >= 100, "{answers}");
        assert!(is_answered(10, peer, &hello).await, "another address was rate-limited");
        let forgiven = async { while !is_answered(9, peer, &hello).await {} };
        timeout(TIMEOUT, forgiven).await.expect("the rate limit never expired");
    }
}
