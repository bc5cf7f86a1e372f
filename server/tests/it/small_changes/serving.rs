//! Downloads a blob from one peer, as another would.

use futures_util::TryStreamExt as _;
use grapevine_net::pki::Cluster;
use grapevine_p2p::transfer::blob_client::{BlobClient, BlobClientError, client_identity};
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use shared::content::scanner::Scanner;
use shared::ids::ContentHash;
use shared::wire::fleet::MachineState;

/// Returns whether the machine `web` serves all of `content`. Panics if it sends a wrong chunk.
pub(super) async fn serves(fleet: &Fleet, peer: &Node, content: &[u8]) -> bool {
    let mut scanner = Scanner::default();
    scanner.push(content).unwrap();
    let name = scanner.finish(ContentHash(blake3::hash(content).into())).unwrap().name;
    let id = fleet.wait_for_machine("web", MachineState::Online).await.id;
    let identity = client_identity(&Cluster::of(peer.dir()).unwrap().unwrap()).unwrap();
    let download = async {
        let mut client = BlobClient::open(peer.socket_addr(), id, &identity).await?;
        let manifest = client.manifest(name).await?;
        client.read(manifest).try_collect::<Vec<_>>().await
    };
    match download.await {
        Ok(chunks) => assert!(chunks.concat() == content),
        Err(BlobClientError::Wrong) => panic!("the peer has served a wrong chunk"),
        Err(_) => return false,
    }
    true
}
