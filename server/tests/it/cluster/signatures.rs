//! Only members with the role `api` can change files on other machines. Each machine is a separate process.

mod deployment;

use std::fs;
use std::path::Path;
use std::sync::Arc;

use grapevine_base::identity::Key;
use grapevine_base::log_lines::Line;
use grapevine_net::peer_client::Link;
use grapevine_net::pki::certificates::LeafKind;
use grapevine_net::pki::{self, Cluster};
use grapevine_testbed::fleet::{Fleet, cluster_command};
use grapevine_testbed::node::Node;
use grapevine_testbed::process::applied;
use grapevine_testbed::wait::{TIMEOUT, eventually};
use rcgen::SigningKey as _;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use shared::gossip::close_reason::Refusal;
use shared::ids::Version;
use shared::wire::peer::PeerMessage;
use shared::wire::signed::{Signature, SignedUpdate, signed_part};
use shared::wire::update::FileUpdate;
use tokio::time::timeout;

use crate::cluster::signatures::deployment::{Deployment, NAME};

/// The highest version that a peer accepts for a file that it does not know.
const HIGH_VERSION: Version = Version(1 << 32);

/// Runs `member` without its credentials for the duration of `visit`, then returns it to the cluster.
async fn outside_cluster(member: &mut Node, flags: &[&str], visit: impl AsyncFnOnce(&Node)) {
    let (credentials, hidden) = (member.dir().join("cluster"), member.dir().join("hidden"));
    member.stop();
    fs::rename(&credentials, &hidden).unwrap();
    member.restart_with(flags);
    visit(member).await;
    member.stop();
    fs::rename(&hidden, &credentials).unwrap();
    member.restart();
}

/// Signs with the machine key in `dir`, whatever the machine's role.
fn sign(dir: &Path, update: &FileUpdate) -> SignedUpdate {
    let (cluster, admission) = (Cluster::of(dir).unwrap().unwrap(), pki::admission(dir).unwrap().unwrap());
    let message = signed_part(update, cluster.name(), &cluster.ca_key().unwrap()).unwrap();
    let bytes = Key::of(dir, false).unwrap().pair().sign(&message).unwrap().into();
    let certificate = CertificateDer::from_pem_slice(admission.certificate.as_bytes()).unwrap().to_vec().into();
    SignedUpdate { update: Arc::new(update.clone()), signature: Signature { certificate, bytes } }
}

/// Submits an update to the machine `web` as a newly enrolled bridge. Returns the reason if it is refused.
async fn submit(deployment: &Deployment, signed: SignedUpdate) -> Result<(), String> {
    let dir = deployment.fleet.enrol(&["--role", "bridge"]);
    let cluster = Cluster::of(dir.path()).unwrap().unwrap();
    let (entry, credentials) = (deployment.web().addr.parse().unwrap(), cluster.passing(LeafKind::Bridge).unwrap());
    let mut link = Link::open(entry, &credentials, cluster.name().as_str()).await.unwrap();
    link.send(&PeerMessage::SignedSubmit { request: 1, signed: Arc::new(signed), content_at: None }).await.unwrap();
    loop {
        match timeout(TIMEOUT, link.receive()).await.unwrap().unwrap() {
            PeerMessage::Accepted { .. } => return Ok(()),
            PeerMessage::Refused { reason, .. } => return Err(reason),
            _ => {}
        }
    }
}

async fn assert_refused(deployment: &Deployment, signed: SignedUpdate, refusal: Refusal) {
    let prefix = format!("[P2P] rejected {} v{} from ", signed.update.file, signed.update.version.0);
    assert_eq!(submit(deployment, signed).await, Err(refusal.to_string()));
    deployment.web().process().wait_for_log(prefix);
}

/// Returns the next version of `update` under another name, with the same timestamp.
fn renamed(update: &FileUpdate) -> FileUpdate {
    FileUpdate { version: Version(update.version.0 + 1), name: "forged.conf".to_owned(), ..update.clone() }
}

async fn assert_flipped_bit_is_repaired(fleet: Fleet) {
    let mut deployment = Deployment::start(fleet).await;
    deployment.member.stop();
    let path = deployment.member.dir().join("peer.sqlite");
    let mut bytes = fs::read(&path).unwrap();
    // The damaged name, `oginx.conf`, would win the tie. Free space may hold further copies of the record.
    while let Some(offset) = bytes.windows(NAME.len()).position(|window| window == NAME.as_bytes()) {
        bytes[offset] ^= 1;
    }
    fs::write(path, bytes).unwrap();
    deployment.member.restart();
    deployment.member.process().wait_for_log(applied(deployment.update().file.as_str()));
    deployment.assert_only_uploads_were_deployed().await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn file_from_a_private_open_server_does_not_spread() {
        let mut deployment = Deployment::start(Fleet::cluster(0, &[])).await;
        let private = Fleet::open(0, &[]);
        outside_cluster(&mut deployment.member, &["--peer", &private.server.addr], async |_| {
            let forged = private.upload(NAME, b"forged").await;
            private.wait_for_rollout(&forged, |rollout| rollout.counts.done == 1).await;
        })
        .await;
        deployment.assert_only_uploads_were_deployed().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn injected_version_does_not_freeze_a_file() {
        let mut deployment = Deployment::start(Fleet::cluster(0, &[])).await;
        let file = deployment.update().file;
        let inject = ["--inject", &format!("{file}:{}", HIGH_VERSION.0)];
        deployment.member.stop();
        deployment.member.restart_with(&inject);
        deployment.member.process().wait_for_log(Refusal::Unsigned);
        deployment.replace().await;

        outside_cluster(&mut deployment.member, &inject, async |member| {
            member.process().wait_for_log(Line::Applied(&file, HIGH_VERSION));
        })
        .await;
        deployment.replace().await;
        deployment.assert_only_uploads_were_deployed().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn flipped_bit_does_not_spread_in_a_cluster() {
        assert_flipped_bit_is_repaired(Fleet::cluster(0, &[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn flipped_bit_does_not_spread_in_an_open_overlay() {
        assert_flipped_bit_is_repaired(Fleet::open(0, &[])).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn replayed_older_version_changes_nothing() {
        let mut deployment = Deployment::start(Fleet::cluster(0, &[])).await;
        let mut replayed = sign(deployment.fleet.server.dir(), &deployment.update());
        deployment.replace().await;
        // A valid but outdated update is acknowledged, like any redelivery.
        assert_eq!(submit(&deployment, replayed.clone()).await, Ok(()));
        Arc::make_mut(&mut replayed.update).version = Version(3);
        assert_refused(&deployment, replayed, Refusal::BadSignature).await;
        deployment.assert_only_uploads_were_deployed().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn update_signed_for_another_cluster_of_the_same_name_is_rejected() {
        let (deployment, other) = (Deployment::start(Fleet::cluster(0, &[])).await, tempfile::tempdir().unwrap());
        cluster_command(other.path(), &["init"]);
        assert_refused(&deployment, sign(other.path(), &renamed(&deployment.update())), Refusal::UnknownSigner).await;
        deployment.assert_only_uploads_were_deployed().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn deletion_signed_by_a_peer_member_is_rejected() {
        let deployment = Deployment::start(Fleet::cluster(0, &[])).await;
        let deletion =
            FileUpdate { version: Version(2), deleted: true, content: None, manifest: None, ..deployment.update() };
        assert_refused(&deployment, sign(deployment.member.dir(), &deletion), Refusal::NotPublisher).await;
        deployment.assert_only_uploads_were_deployed().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn revoked_publisher_cannot_backdate_an_update() {
        let fleet = Fleet::cluster(0, &[]);
        let publisher = fleet.enrol(&["--role", "api"]);
        let deployment = Deployment::start(fleet).await;
        let update = deployment.update();
        let (current, backdated) = (sign(publisher.path(), &update), sign(publisher.path(), &renamed(&update)));
        assert_eq!(submit(&deployment, current.clone()).await, Ok(()));

        let id = pki::status(publisher.path()).unwrap().machine.to_string();
        cluster_command(deployment.fleet.server.dir(), &["revoke", &id]);
        eventually("the revocation arrives", async || submit(&deployment, current.clone()).await.is_err()).await;
        assert_eq!(submit(&deployment, backdated).await, Err(Refusal::RevokedSigner.to_string()));
        deployment.assert_only_uploads_were_deployed().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn newcomer_catches_up_from_a_restarted_peer_while_the_server_is_down() {
        let mut deployment = Deployment::start(Fleet::cluster(0, &[])).await;
        deployment.replace().await;
        deployment.assert_only_uploads_were_deployed().await;
    }
}
