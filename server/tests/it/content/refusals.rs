//! A client reports why a peer refused its connection.

use grapevine_net::pki::Cluster;
use grapevine_p2p::transfer::blob_client::{BlobClient, client_identity};
use grapevine_testbed::node::Node;
use shared::ids::PeerId;

#[tokio::test(flavor = "multi_thread")]
async fn wrong_cluster_name_is_not_reported_as_a_missing_version() {
    let peer = Node::join(&[], &[]);
    let identity = ("other".parse().unwrap(), client_identity(&Cluster::default()).unwrap().1);
    let error = BlobClient::open(([127, 0, 0, 1], peer.port).into(), PeerId([1; 32]), &identity).await.unwrap_err();
    assert!(error.to_string().contains("cluster name or protocol version mismatch"), "{error}");
}
