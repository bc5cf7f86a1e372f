//! Memory use for a blob with the maximum chunk count, five times the average for 64 GiB.

use std::net::{Ipv4Addr, SocketAddr};

use grapevine_base::clock;
use grapevine_testbed::node::Node;
use shared::hybrid_clock::Clock;
use shared::ids::{ChunkHash, ContentHash, ManifestHash, PeerId, Version};
use shared::wire::content::{Blob, ContentMessage, Held, Refusal, Run};
use shared::wire::manifest::{Chunk, MAX_CHUNKS, MAX_PAGE_CHUNKS, Root, encode_page};
use shared::wire::peer::PeerMessage;
use shared::wire::update::FileUpdate;

use crate::content::bad_input::ContentClient;
use crate::support::peer_client::PeerClient;

/// Number of chunks that the mock source can serve.
const HELD: u32 = 1000;
/// Chunk length in bytes.
const CHUNK: u32 = 1024;

/// A mock source that holds the first chunks of the blob.
struct MockSource {
    name: ManifestHash,
    root: Vec<u8>,
    pages: Vec<Vec<u8>>,
}

/// Never all zeros, which a peer would not request.
fn chunk(number: u32) -> Vec<u8> {
    (number + 1).to_be_bytes().repeat(CHUNK as usize / 4)
}

impl MockSource {
    fn new() -> Self {
        let hash = |number| ChunkHash(*blake3::hash(&chunk(number)).as_bytes());
        let chunks: Vec<_> = (0..MAX_CHUNKS).map(|number| Chunk { hash: hash(number), len_bytes: CHUNK }).collect();
        let (bytes, pages) = chunks.chunks(MAX_PAGE_CHUNKS).map(|page| encode_page(page).unwrap()).unzip();
        let size_bytes = u64::from(MAX_CHUNKS) * u64::from(CHUNK);
        let root = Root { size_bytes, content: ContentHash([1; 32]), pages }.encode().unwrap();
        Self { name: Root::name(&root), root, pages: bytes }
    }

    /// Builds a file update that refers to the blob.
    fn update(&self) -> FileUpdate {
        let stamp = Clock::default().tick(clock::now_ms());
        let update = FileUpdate::injected("giant".parse().unwrap(), Version::FIRST, stamp, PeerId([7; 32]));
        let root = Root::verify(self.name, &self.root).unwrap();
        FileUpdate { size_bytes: root.size_bytes, content: Some(root.content), manifest: Some(self.name), ..update }
    }

    /// Serves requests until every held chunk has been sent.
    async fn serve(&self, guest: &mut ContentClient) {
        let mut left = HELD;
        while left > 0 {
            match guest.receive().await.expect("the peer closed the connection") {
                ContentMessage::Interest { manifest } if manifest == self.name => {
                    let held = Held::Runs(vec![Run { first: 0, count: HELD }]);
                    guest.send(&ContentMessage::Have { manifest, held }).await;
                }
                ContentMessage::AskRoot { request, .. } => {
                    guest.send(&ContentMessage::Root { request, bytes: Blob(self.root.clone()) }).await;
                }
                ContentMessage::AskPages { request, pages, .. } => {
                    for number in pages.first..pages.end() {
                        let bytes = Blob(self.pages[number as usize].clone());
                        guest.send(&ContentMessage::Page { request, number, bytes }).await;
                    }
                }
                ContentMessage::AskChunks { request, chunks, .. } if chunks.end() <= HELD => {
                    let len_bytes = chunks.count * CHUNK;
                    guest.send(&ContentMessage::Chunks { len_bytes, request, chunks }).await;
                    guest.write(&(chunks.first..chunks.end()).flat_map(chunk).collect::<Vec<_>>()).await;
                    left -= chunks.count;
                }
                ContentMessage::AskChunks { request, .. } => {
                    guest.send(&ContentMessage::Refused { request, why: Refusal::Lacks }).await;
                }
                _ => {}
            }
        }
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn maximum_chunk_count_uses_bounded_memory() {
        let peer = Node::join(&[], &[]);
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, peer.port));
        let source = MockSource::new();
        let before = peer.process().memory_kib();
        let mut guest = ContentClient::connect(addr).await;
        let mut client = PeerClient::client(addr).await;
        let update = source.update().into();
        client.send(&PeerMessage::Submit { request: 0, update, content_at: None }).await;
        client.wait_for_accepted(1).await;
        source.serve(&mut guest).await;
        let rise = peer.process().memory_kib() - before;
        println!("{MAX_CHUNKS} chunks: memory grew by {rise} KiB");
        assert!(rise < 64 * 1024, "{rise} KiB");
    }
}
