//! Rejections by the server's origin peer, which is not in the roster.

use std::sync::Arc;

use grapevine_control::wire::readiness::ReadyOut;
use grapevine_net::peer_client::Link;
use grapevine_net::pki::Cluster;
use grapevine_net::pki::certificates::LeafKind;
use grapevine_testbed::fleet::Fleet;
use shared::hybrid_clock::Stamp;
use shared::ids::Version;
use shared::wire::condition::Condition;
use shared::wire::peer::PeerMessage;
use shared::wire::update::FileUpdate;

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn unsigned_submission_to_the_origin_raises_a_condition() {
        let fleet = Fleet::cluster(0, &[]);
        let dir = fleet.enrol(&["--role", "bridge"]);
        let cluster = Cluster::of(dir.path()).unwrap().unwrap();
        let bridge = cluster.passing(LeafKind::Bridge).unwrap();
        let mut link = Link::open(fleet.server.addr.parse().unwrap(), &bridge, cluster.name().as_str()).await.unwrap();
        let update = Arc::new(FileUpdate::injected("f".parse().unwrap(), Version(1), Stamp(1), bridge.peer()));
        link.send(&PeerMessage::Submit { request: 1, update, content_at: None }).await.unwrap();

        let expected = format!("the server rejected 1 update, most recently from {}", bridge.peer().short());
        let is_raised = |ready: &ReadyOut| {
            let mut conditions = ready.conditions.iter();
            conditions.any(|active| active.name == Condition::UpdatesRejected && active.detail.starts_with(&expected))
        };
        fleet.wait_for("/ready", is_raised).await;
    }
}
