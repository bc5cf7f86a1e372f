//! Invalid input on a content connection is rejected without affecting other clients.

use std::net::SocketAddr;

use grapevine_p2p::transfer::MAX_INBOUND_CONNECTIONS;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::{TIMEOUT, eventually};
use shared::content::manifest::Manifest;
use shared::content::patch::Base;
use shared::content::scanner::Scanner;
use shared::content::sharing::Matches;
use shared::ids::{ContentHash, ManifestHash, PeerId};
use shared::wire::content::frame::{encode, read};
use shared::wire::content::{
    ACCEPTS_ZSTD, Blob, ContentHello, ContentMessage, EXTRA_FIRST_BYTE, FIRST_BYTE, HAS_LARGE_WINDOW, Held,
    MAX_EXTRA_CONNECTIONS, MAX_INTERESTS, Near, Refusal, Run,
};
use shared::wire::peer::{MAJOR, MINOR};
use shared::wire::rest::TopologyOut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::content::random_bytes;
use crate::swarm::patches::stamped;

const UNKNOWN_MANIFEST: ManifestHash = ManifestHash([7; 32]);
const CLIENT_ID: PeerId = PeerId([9; 32]);

/// A scripted client of the content protocol.
pub(super) struct ContentClient {
    stream: TcpStream,
    buffer: Vec<u8>,
}

impl ContentClient {
    async fn dial(addr: SocketAddr, cluster: &str, peer: PeerId) -> Self {
        Self::dial_as(FIRST_BYTE, addr, cluster, peer).await
    }

    async fn dial_as(first_byte: u8, addr: SocketAddr, cluster: &str, peer: PeerId) -> Self {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        stream.write_all(&[first_byte]).await.unwrap();
        let mut guest = Self { stream, buffer: Vec::new() };
        let hello = ContentHello { major: MAJOR, minor: MINOR, cluster: cluster.to_owned(), peer };
        guest.send(&ContentMessage::Hello(hello)).await;
        guest
    }

    /// Connects and completes the handshake.
    pub(super) async fn connect(addr: SocketAddr) -> Self {
        let mut guest = Self::dial(addr, "grapevine", CLIENT_ID).await;
        assert!(matches!(guest.receive().await, Some(ContentMessage::Hello(_))));
        guest
    }

    pub(super) async fn send(&mut self, message: &ContentMessage) {
        self.write(&encode(message).unwrap()).await;
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) {
        // The peer may already have closed the connection.
        drop(self.stream.write_all(bytes).await);
    }

    /// Returns the next message, or `None` once the connection is closed.
    pub(super) async fn receive(&mut self) -> Option<ContentMessage> {
        loop {
            if let Some((message, taken)) = read(&self.buffer).unwrap() {
                self.buffer.drain(..taken);
                return Some(message);
            }
            let came = timeout(TIMEOUT, self.stream.read_buf(&mut self.buffer))
                .await
                .expect("the peer neither responded nor closed");
            if came.unwrap_or(0) == 0 {
                return None;
            }
        }
    }

    /// Discards messages until the connection is closed.
    async fn wait_for_close(mut self) {
        while self.receive().await.is_some() {}
    }
}

fn chunk_request(request: u32, manifest: ManifestHash, first: u32, count: u32) -> ContentMessage {
    ContentMessage::AskChunks { request, manifest, chunks: Run { first, count }, near: Vec::new() }
}

#[tokio::test(flavor = "multi_thread")]
async fn false_corruption_report_does_not_remove_a_blob() {
    let fleet = Fleet::open(1, &["--own-copies"]);
    let bytes = random_bytes(1, 1 << 20);
    let file = fleet.upload("a", &bytes).await;
    crate::content::wait_for_replicas(&fleet, 1, &file.id).await;
    let mut scanner = Scanner::default();
    scanner.push(&bytes).unwrap();
    let manifest = scanner.finish(file.content_hash.parse().unwrap()).unwrap().name;
    let topology: TopologyOut = fleet.get("/topology").await;
    for peer in topology.peers {
        let mut guest = ContentClient::connect(peer.addr).await;
        for chunk in [0, 1 << 20, u32::MAX] {
            guest.send(&ContentMessage::Damaged { manifest, chunk }).await;
            guest.send(&ContentMessage::Interest { manifest }).await;
            assert_eq!(guest.receive().await, Some(ContentMessage::Have { manifest, held: Held::All }), "{chunk}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn extra_connections_are_limited_and_replace_no_other() {
    let peer = Node::join(&[], &[]);
    let addr = SocketAddr::from(([127, 0, 0, 1], peer.port));
    let is_served = async |guest: &mut ContentClient| {
        guest.send(&ContentMessage::Interest { manifest: UNKNOWN_MANIFEST }).await;
        matches!(guest.receive().await, Some(ContentMessage::Have { .. }))
    };

    let mut guests = vec![ContentClient::connect(addr).await];
    for number in 0..=MAX_EXTRA_CONNECTIONS {
        let mut extra = ContentClient::dial_as(EXTRA_FIRST_BYTE, addr, "grapevine", CLIENT_ID).await;
        assert!(matches!(extra.receive().await, Some(ContentMessage::Hello(_))));
        assert_eq!(is_served(&mut extra).await, number < MAX_EXTRA_CONNECTIONS, "{number}");
        guests.push(extra);
    }
    guests.pop();
    for guest in &mut guests {
        assert!(is_served(guest).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn content_connections_are_limited() {
    let peer = Node::join(&[], &[]);
    let addr = SocketAddr::from(([127, 0, 0, 1], peer.port));
    let guest = async |number: usize| {
        let id = PeerId(*blake3::hash(&number.to_be_bytes()).as_bytes());
        let mut guest = ContentClient::dial(addr, "grapevine", id).await;
        guest.receive().await.map(|_greeted| guest)
    };
    let mut guests = Vec::new();
    for number in 0..MAX_INBOUND_CONNECTIONS {
        guests.push(guest(number).await.expect("rejected below the connection limit"));
    }
    assert!(guest(MAX_INBOUND_CONNECTIONS).await.is_none(), "accepted above the connection limit");
    guests.pop();
    eventually("a connection slot is free", async || guest(MAX_INBOUND_CONNECTIONS).await.is_some()).await;
}

fn manifest_of(content: &[u8]) -> Manifest {
    let mut scanner = Scanner::default();
    scanner.push(content).unwrap();
    let finished = scanner.finish(ContentHash(*blake3::hash(content).as_bytes())).unwrap();
    Manifest::from_bytes(finished.name, &finished.bytes).unwrap()
}

/// Returns the first response to `request` on a new connection with these features, once the blob is offered.
async fn first_response(fleet: &Fleet, bits: u32, manifest: ManifestHash, request: ContentMessage) -> ContentMessage {
    let mut guest = ContentClient::connect(SocketAddr::from(([127, 0, 0, 1], fleet.origin_port().await))).await;
    guest.send(&ContentMessage::Features { bits }).await;
    guest.send(&ContentMessage::Interest { manifest }).await;
    while guest.receive().await.unwrap() != (ContentMessage::Have { manifest, held: Held::All }) {}
    guest.send(&request).await;
    guest.receive().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn patch_needs_proof_of_its_base() {
    let fleet = Fleet::open(0, &[]);
    let one = random_bytes(1, 1 << 20);
    let two = [&[!one[0]], &one[1..]].concat();
    fleet.replace(&fleet.upload("a", &one).await, &two).await;
    let [old, new] = [&one, &two].map(|content| manifest_of(content));
    let chunk = new.chunk(0).unwrap();
    let ask = async |base: Vec<u8>| {
        let near = vec![Near { chunk: 0, base: Blob(base) }];
        let chunks = Run { first: 0, count: 1 };
        let request = ContentMessage::AskChunks { request: 1, manifest: new.name(), chunks, near };
        first_response(&fleet, ACCEPTS_ZSTD, new.name(), request).await.follow_bytes()
    };
    let base = Base::choose(&chunk, new.size_bytes(), &old, &Matches::default()).unwrap().encode();
    assert!((1..100).contains(&ask(base.clone()).await));
    // Its hash, offset, length and proof.
    for place in [0, 32, 40, 59] {
        let mut wrong = base.clone();
        wrong[place] ^= 0x80;
        assert_eq!(ask(wrong).await, chunk.len_bytes, "byte {place}");
    }
    assert_eq!(ask(vec![0; 16]).await, chunk.len_bytes, "no base at all");
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_ranges_need_proof_of_the_whole_old_version() {
    let fleet = Fleet::open(0, &[]);
    let one = stamped(1, 1 << 20);
    let mut two = stamped(2, 1 << 20);
    two.rotate_left(1 << 19);
    fleet.replace(&fleet.upload("a", &one).await, &two).await;
    let [old, new] = [&one, &two].map(|content| manifest_of(content));
    let chunk = new.chunk(0).unwrap();
    let ask = async |base: Base| {
        let near = vec![Near { chunk: 0, base: Blob(base.encode()) }];
        let chunks = Run { first: 0, count: 1 };
        let request = ContentMessage::AskChunks { request: 1, manifest: new.name(), chunks, near };
        first_response(&fleet, ACCEPTS_ZSTD, new.name(), request).await.follow_bytes()
    };

    let base = Base::choose(&chunk, new.size_bytes(), &old, &Matches::default()).unwrap();
    assert!((1..500).contains(&ask(base.with_moves(&old, chunk.hash)).await));
    // That patch is cached now.
    for unproven in [base, base.with_moves(&new, chunk.hash), base.with_moves(&old, new.chunk(1).unwrap().hash)] {
        assert_eq!(ask(unproven).await, chunk.len_bytes, "{unproven:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn window_is_large_only_if_both_sides_announce_it() {
    let fleet = Fleet::open(0, &[]);
    let content = random_bytes(1, 10 << 20);
    fleet.upload("a", &content).await;
    let manifest = manifest_of(&content);
    let ask = async |bits| {
        first_response(&fleet, bits, manifest.name(), chunk_request(1, manifest.name(), 0, manifest.chunks())).await
    };
    assert_eq!(ask(0).await, ContentMessage::Refused { request: 1, why: Refusal::NotAllowed });
    assert!(matches!(ask(HAS_LARGE_WINDOW).await, ContentMessage::Chunks { .. }));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn bad_input_on_content_connections_is_rejected() {
        let fleet = Fleet::open(1, &[]);
        let addr = SocketAddr::from(([127, 0, 0, 1], fleet.origin_port().await));
        let file = fleet.upload("a", &random_bytes(1, 1 << 20)).await;

        let mut other = ContentClient::dial(addr, "others", CLIENT_ID).await;
        assert!(matches!(other.receive().await, Some(ContentMessage::Goodbye { .. })));
        other.wait_for_close().await;

        let mut guest = ContentClient::connect(addr).await;
        guest.send(&chunk_request(1, UNKNOWN_MANIFEST, 0, 1)).await;
        assert_eq!(guest.receive().await, Some(ContentMessage::Refused { request: 1, why: Refusal::Lacks }));
        guest.send(&ContentMessage::Interest { manifest: UNKNOWN_MANIFEST }).await;
        let nothing = ContentMessage::Have { manifest: UNKNOWN_MANIFEST, held: Held::Runs(Vec::new()) };
        assert_eq!(guest.receive().await, Some(nothing));
        guest.send(&ContentMessage::Unknown { kind: 99, len_bytes: 0 }).await;
        guest.send(&chunk_request(2, UNKNOWN_MANIFEST, 0, 1)).await;
        assert_eq!(guest.receive().await, Some(ContentMessage::Refused { request: 2, why: Refusal::Lacks }));

        // An oversized frame.
        guest.stream.write_all(&u32::MAX.to_be_bytes()).await.unwrap();
        guest.wait_for_close().await;

        let mut giver = ContentClient::connect(addr).await;
        giver.send(&ContentMessage::Chunks { len_bytes: 100, request: 5, chunks: Run { first: 0, count: 1 } }).await;
        giver.wait_for_close().await;

        let mut curious = ContentClient::connect(addr).await;
        for number in 0..=MAX_INTERESTS {
            let manifest = ManifestHash(*blake3::hash(&number.to_be_bytes()).as_bytes());
            curious.send(&ContentMessage::Interest { manifest }).await;
        }
        curious.wait_for_close().await;

        let mut silent = TcpStream::connect(addr).await.unwrap();
        silent.write_all(&[FIRST_BYTE]).await.unwrap();
        let mut end = [0];
        let ended = timeout(TIMEOUT, silent.read(&mut end)).await.expect("the idle connection was not closed");
        assert_eq!(ended.unwrap_or(0), 0);

        crate::content::wait_for_replicas(&fleet, 1, &file.id).await;
    }
}
