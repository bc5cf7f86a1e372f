//! A client reports why a peer refused its connection.

use grapevine_net::pki::Cluster;
use grapevine_p2p::transfer::blob_client::{BlobClient, client_identity};
use shared::ids::PeerId;

use super::Peer;

#[tokio::test(flavor = "multi_thread")]
async fn wrong_cluster_name_is_not_reported_as_a_missing_version() {
    let peer = Peer::start(&[]);
    let identity = ("other".parse().unwrap(), client_identity(&Cluster::default()).unwrap().1);
    let error = BlobClient::open(([127, 0, 0, 1], peer.port).into(), PeerId([1; 32]), &identity).await.unwrap_err();
    assert!(error.to_string().contains("cluster name or protocol version mismatch"), "{error}");
}
