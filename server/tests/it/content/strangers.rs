//! Invalid input on a content connection is rejected without affecting other clients.

use std::net::SocketAddr;

use server::transfer::MOST_GUESTS;
use shared::content::scanner::Scanner;
use shared::ids::{ManifestHash, PeerId};
use shared::wire::content::frame::{encode, read};
use shared::wire::content::{ContentHello, ContentMessage, FIRST_BYTE, Held, MAX_INTERESTS, Refusal, Run};
use shared::wire::peer::{MAJOR, MINOR};
use shared::wire::rest::TopologyOut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::content::{Peer, noise};
use crate::pipeline::Server;
use crate::support::app::{PATIENCE, eventually};

const NOBODYS: ManifestHash = ManifestHash([7; 32]);
const SOMEBODY: PeerId = PeerId([9; 32]);

/// A scripted client of the content protocol.
pub(super) struct Guest {
    stream: TcpStream,
    heard: Vec<u8>,
}

impl Guest {
    async fn dial(addr: SocketAddr, cluster: &str, peer: PeerId) -> Self {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        stream.write_all(&[FIRST_BYTE]).await.unwrap();
        let mut guest = Self { stream, heard: Vec::new() };
        let hello = ContentHello { major: MAJOR, minor: MINOR, cluster: cluster.to_owned(), peer };
        guest.say(&ContentMessage::Hello(hello)).await;
        guest
    }

    /// Connects and completes the handshake.
    pub(super) async fn enter(addr: SocketAddr) -> Self {
        let mut guest = Self::dial(addr, "grapevine", SOMEBODY).await;
        assert!(matches!(guest.hears().await, Some(ContentMessage::Hello(_))));
        guest
    }

    pub(super) async fn say(&mut self, message: &ContentMessage) {
        self.write(&encode(message).unwrap()).await;
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) {
        // The peer may already have closed the connection.
        drop(self.stream.write_all(bytes).await);
    }

    /// Returns the next message, or `None` once the connection is closed.
    pub(super) async fn hears(&mut self) -> Option<ContentMessage> {
        loop {
            if let Some((message, taken)) = read(&self.heard).unwrap() {
                self.heard.drain(..taken);
                return Some(message);
            }
            let came = timeout(PATIENCE, self.stream.read_buf(&mut self.heard))
                .await
                .expect("the peer neither responded nor closed");
            if came.unwrap_or(0) == 0 {
                return None;
            }
        }
    }

    /// Discards messages until the connection is closed.
    async fn ends(mut self) {
        while self.hears().await.is_some() {}
    }
}

fn ask(request: u32, manifest: ManifestHash, first: u32, count: u32) -> ContentMessage {
    ContentMessage::AskChunks { request, manifest, chunks: Run { first, count }, near: Vec::new() }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_on_content_connections_is_rejected() {
    let server = Server::start(1, &[]);
    let addr = SocketAddr::from(([127, 0, 0, 1], server.peer_port().await));
    let file = server.upload("a".to_owned(), noise(1, 1 << 20)).await.unwrap();

    let mut other = Guest::dial(addr, "others", SOMEBODY).await;
    assert!(matches!(other.hears().await, Some(ContentMessage::Goodbye { .. })));
    other.ends().await;

    let mut guest = Guest::enter(addr).await;
    guest.say(&ask(1, NOBODYS, 0, 1)).await;
    assert_eq!(guest.hears().await, Some(ContentMessage::Refused { request: 1, why: Refusal::Lacks }));
    guest.say(&ContentMessage::Interest { manifest: NOBODYS }).await;
    let nothing = ContentMessage::Have { manifest: NOBODYS, held: Held::Runs(Vec::new()) };
    assert_eq!(guest.hears().await, Some(nothing));
    guest.say(&ContentMessage::Unknown { kind: 99, len_bytes: 0 }).await;
    guest.say(&ask(2, NOBODYS, 0, 1)).await;
    assert_eq!(guest.hears().await, Some(ContentMessage::Refused { request: 2, why: Refusal::Lacks }));

    // An oversized frame.
    guest.stream.write_all(&u32::MAX.to_be_bytes()).await.unwrap();
    guest.ends().await;

    let mut giver = Guest::enter(addr).await;
    giver.say(&ContentMessage::Chunks { len_bytes: 100, request: 5, chunks: Run { first: 0, count: 1 } }).await;
    giver.ends().await;

    let mut curious = Guest::enter(addr).await;
    for number in 0..=MAX_INTERESTS {
        let manifest = ManifestHash(*blake3::hash(&number.to_be_bytes()).as_bytes());
        curious.say(&ContentMessage::Interest { manifest }).await;
    }
    curious.ends().await;

    let mut silent = TcpStream::connect(addr).await.unwrap();
    silent.write_all(&[FIRST_BYTE]).await.unwrap();
    let mut end = [0];
    let ended = timeout(PATIENCE, silent.read(&mut end)).await.expect("the idle connection was not closed");
    assert_eq!(ended.unwrap_or(0), 0);

    super::held_by_all(&server, 1, &file.id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn false_corruption_report_does_not_remove_a_blob() {
    let server = Server::start(1, &["--own-copies"]);
    let bytes = noise(1, 1 << 20);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    super::held_by_all(&server, 1, &file.id).await;
    let mut scanner = Scanner::default();
    scanner.push(&bytes).unwrap();
    let manifest = scanner.finish(file.content_hash.parse().unwrap()).unwrap().name;
    let topology: TopologyOut = server.get("/topology").await;
    for peer in topology.peers {
        let mut guest = Guest::enter(peer.addr).await;
        for chunk in [0, 1 << 20, u32::MAX] {
            guest.say(&ContentMessage::Damaged { manifest, chunk }).await;
            guest.say(&ContentMessage::Interest { manifest }).await;
            assert_eq!(guest.hears().await, Some(ContentMessage::Have { manifest, held: Held::All }), "{chunk}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn content_connections_are_limited() {
    let peer = Peer::start(&[]);
    let addr = SocketAddr::from(([127, 0, 0, 1], peer.port));
    let guest = async |number: usize| {
        let id = PeerId(*blake3::hash(&number.to_be_bytes()).as_bytes());
        let mut guest = Guest::dial(addr, "grapevine", id).await;
        guest.hears().await.map(|_greeted| guest)
    };
    let mut guests = Vec::new();
    for number in 0..MOST_GUESTS {
        guests.push(guest(number).await.expect("rejected below the connection limit"));
    }
    assert!(guest(MOST_GUESTS).await.is_none(), "accepted above the connection limit");
    guests.pop();
    eventually("a connection slot is free", async || guest(MOST_GUESTS).await.is_some()).await;
}
