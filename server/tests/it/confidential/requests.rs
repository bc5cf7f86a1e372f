//! What a holder answers to a member that already knows the hash of a confidential manifest.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use grapevine_net::pki::{self, Cluster};
use grapevine_p2p::transfer::blob_client::{BlobClient, BlobClientError, client_identity};
use grapevine_testbed::fleet::{Fleet, cluster_command};
use grapevine_testbed::wait::eventually;
use shared::ids::{ManifestHash, PeerId};
use shared::wire::event::PeerState;
use shared::wire::rest::TopologyOut;
use shared::wire::seal::Opening;

use super::Teams;

async fn connect(member: &Path, (addr, peer): (SocketAddr, PeerId)) -> Result<BlobClient, BlobClientError> {
    BlobClient::open(addr, peer, &client_identity(&Cluster::of(member).unwrap().unwrap())?).await
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn holders_answer_only_current_readers() {
        let fleet = Fleet::cluster(0, &[]);
        let teams = Teams::new(&fleet);
        let db = teams.machine(&fleet, "db", "role=db").await;
        teams.push("1", " --readers role=db --wait 1m");
        let openings = db.dir().join("openings");
        eventually("the reader has saved the opening", async || openings.exists()).await;
        let saved = std::fs::read(openings).unwrap();
        let (digest, opening) = saved.split_first_chunk().unwrap();
        let name = Opening::decode(opening).unwrap().manifest;
        let topology: TopologyOut = fleet.get("/topology").await;
        let origin = topology.peers.iter().find(|peer| peer.state == PeerState::Origin).unwrap();
        let machine = fleet.machines().await.into_iter().find(|machine| machine.name == "db").unwrap();
        let holders = [
            (db.socket_addr(), machine.id),
            ((Ipv4Addr::LOCALHOST, origin.addr.port()).into(), origin.id.parse().unwrap()),
        ];

        let reader = fleet.enrol(&["--label", "role=db"]);
        let outsiders = [fleet.enrol(&[]), fleet.enrol(&["--label", "role=db2"])];
        for holder in holders {
            let manifest = connect(reader.path(), holder).await.unwrap().manifest(name).await.unwrap();
            for outsider in &outsiders {
                let mut client = connect(outsider.path(), holder).await.unwrap();
                assert!(matches!(client.manifest(name).await, Err(BlobClientError::Lacks)));
                assert!(matches!(client.manifest(ManifestHash(*digest)).await, Err(BlobClientError::Lacks)));
                assert!(matches!(client.receipt(name).await, Err(BlobClientError::Lacks)));
                assert_eq!(client.held_bytes(&manifest).await.unwrap(), 0);
                let first = futures_util::StreamExt::next(&mut Box::pin(client.read(manifest.clone()))).await;
                assert!(matches!(first, Some(Err(BlobClientError::Lacks))), "{first:?}");
            }
        }

        let open = connect(reader.path(), holders[0]).await.unwrap();
        let open = tokio::sync::Mutex::new(open);
        cluster_command(fleet.server.dir(), &["revoke", &pki::status(reader.path()).unwrap().machine.to_string()]);
        eventually("an open connection is refused", async || open.lock().await.manifest(name).await.is_err()).await;
        for holder in holders {
            let request = async { connect(reader.path(), holder).await?.manifest(name).await };
            assert!(matches!(request.await, Err(BlobClientError::Unreachable(_))));
        }
    }
}
