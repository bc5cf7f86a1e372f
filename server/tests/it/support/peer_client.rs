//! A scripted client of the peer protocol.

use std::net::SocketAddr;

use grapevine_base::clock;
use grapevine_testbed::wait::TIMEOUT;
use shared::hybrid_clock::Clock;
use shared::ids::{PeerId, Version};
use shared::wire::frame::{self, Decoder};
use shared::wire::peer::{Fingerprint, Hello, MAJOR, MINOR, Partner, PeerMessage, Purpose};
use shared::wire::update::FileUpdate;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const ID: PeerId = PeerId([7; 32]);

/// A connection to a peer on which a test sends arbitrary messages or bytes.
pub(crate) struct PeerClient {
    stream: TcpStream,
    decoder: Decoder,
}

impl PeerClient {
    pub(crate) async fn connect(addr: SocketAddr) -> Self {
        Self { stream: TcpStream::connect(addr).await.unwrap(), decoder: Decoder::default() }
    }

    /// Connects and sends a client `Hello`.
    pub(crate) async fn client(addr: SocketAddr) -> Self {
        let mut client = Self::connect(addr).await;
        client.send(&hello(MAJOR, "grapevine")).await;
        client
    }

    /// The local address, as the peer sees it.
    pub(crate) fn addr(&self) -> SocketAddr {
        self.stream.local_addr().unwrap()
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.unwrap();
    }

    pub(crate) async fn send(&mut self, message: &PeerMessage) {
        self.write(&frame::encode(message).unwrap()).await;
    }

    /// Returns the first message that satisfies `is_match`, or `None` if the peer closes the connection.
    pub(crate) async fn receive_until(&mut self, is_match: impl Fn(&PeerMessage) -> bool) -> Option<PeerMessage> {
        let receiving = async {
            let mut bytes = [0; 4096];
            loop {
                while let Some(message) = self.decoder.next_message().unwrap() {
                    if is_match(&message) {
                        return Some(message);
                    }
                }
                match self.stream.read(&mut bytes).await {
                    Ok(0) | Err(_) => return None,
                    Ok(count) => self.decoder.push(&bytes[..count]),
                }
            }
        };
        tokio::time::timeout(TIMEOUT, receiving).await.expect("the peer neither responded nor closed")
    }

    pub(crate) async fn goodbye_reason(&mut self) -> String {
        match self.receive_until(|message| matches!(message, PeerMessage::Goodbye { .. })).await {
            Some(PeerMessage::Goodbye { reason, .. }) => reason,
            _ => panic!("the connection closed without a Goodbye"),
        }
    }

    /// Submits version 1 of each file without waiting for responses.
    pub(crate) async fn submit(&mut self, files: &[String]) {
        let mut clock = Clock::default();
        for (request, file) in (0..).zip(files) {
            let stamp = clock.tick(clock::now_ms());
            let update = FileUpdate::injected(file.parse().unwrap(), Version::FIRST, stamp, ID);
            self.send(&PeerMessage::Submit { request, update: update.into(), content_at: None }).await;
        }
    }

    /// Waits for `count` acceptances, which mean that the peer has persisted these and all earlier updates.
    pub(crate) async fn wait_for_accepted(&mut self, count: usize) {
        for _ in 0..count {
            let is_answer =
                |message: &PeerMessage| matches!(message, PeerMessage::Accepted { .. } | PeerMessage::Refused { .. });
            let response = self.receive_until(is_answer).await;
            assert!(matches!(response, Some(PeerMessage::Accepted { .. })), "{response:?}");
        }
    }

    /// Fetches the peer's catalogue fingerprint.
    pub(crate) async fn catalogue_fingerprint(&mut self) -> Fingerprint {
        self.send(&PeerMessage::Ping { nonce: 1, catalogue: Fingerprint::default(), partner: Partner::You }).await;
        match self.receive_until(|message| matches!(message, PeerMessage::Pong { .. })).await {
            Some(PeerMessage::Pong { catalogue, .. }) => catalogue,
            _ => panic!("the connection closed without a Pong"),
        }
    }
}

/// Builds the `Hello` of a client that submits changes.
pub(crate) fn hello(major: u16, cluster: &str) -> PeerMessage {
    PeerMessage::Hello(Hello {
        major,
        minor: MINOR,
        cluster: cluster.to_owned(),
        peer: ID,
        listen: None,
        purpose: Purpose::Submit,
        presence: None,
        features: Vec::new(),
    })
}
