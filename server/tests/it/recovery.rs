//! Recovering lost catalogue entries and blobs from peers, with real processes.

use std::fs;
use std::path::Path;

use grapevine_base::log_lines::Line;
use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::wait::eventually;
use reqwest::StatusCode;
use shared::ids::Version;
use shared::wire::rest::{FileOut, HoldersOut, RecoverOut};

use crate::pipeline::{catalogue_behind, wait_until_behind};
use crate::support::browser::Browser;

async fn recover(fleet: &Fleet, query: &str) -> RecoverOut {
    let response = fleet.post(&format!("/recover{query}")).await;
    assert_eq!(response.status(), StatusCode::OK, "{}", response.text().await.unwrap());
    response.json().await.unwrap()
}

/// Waits until a peer other than the origin peer holds the whole file.
async fn held_by_others(fleet: &Fleet, file: &FileOut) {
    eventually("another peer holds the file", async || {
        let reported: HoldersOut = fleet.get(&format!("/files/{}/holders", file.id)).await;
        reported.holders.iter().filter(|holder| holder.held_bytes == file.size_bytes).count() > 1
    })
    .await;
}

async fn is_gone(fleet: &Fleet, file: &FileOut) -> bool {
    fleet.get_response(&format!("/files/{}/meta", file.id)).await.status() == StatusCode::NOT_FOUND
}

fn remove_contents(dir: &Path) {
    fs::remove_dir_all(dir.join("contents")).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn new_server_adopts_files_of_a_lost_server() {
    let mut lost = Fleet::open(0, &[]);
    let peer = Node::join_in(tempfile::tempdir().unwrap(), &[lost.origin_port().await], &[]);
    let file = lost.upload("README.md", b"hello").await;
    peer.wait_for_file(&file, b"hello");
    lost.server.kill();

    let fleet = Fleet::open(0, &["--peer", &format!("127.0.0.1:{}", peer.port)]);
    eventually("the server learns about the files", async || !recover(&fleet, "").await.elsewhere.is_empty()).await;
    assert!(is_gone(&fleet, &file).await);
    let known = recover(&fleet, "").await.elsewhere;
    let (former, count) = known.first_key_value().unwrap();
    assert_eq!(*count, 1);
    let taken = recover(&fleet, &format!("?origin={former}")).await;
    assert_eq!(taken.files, 1);
    eventually("the blob is fetched", async || {
        fleet.get_response(&format!("/files/{}", file.id)).await.status().is_success()
    })
    .await;
    assert_eq!(fleet.download(&file.id).await, b"hello");
    let refused = fleet.post("/recover?origin=nobody").await;
    assert_eq!(refused.status(), StatusCode::UNPROCESSABLE_ENTITY);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn stale_catalogue_recovers_files_from_peers() {
        let mut fleet = Fleet::open(2, &[]);
        let upload = async |fleet: &Fleet, name: &str| fleet.upload(name, name.as_bytes()).await;
        let replaced = upload(&fleet, "replaced").await;
        let deleted = upload(&fleet, "deleted").await;
        let catalogue = fleet.server.dir().join("grapevine.db");
        let copy = fleet.server.dir().join("copy");
        fleet.server.stop();
        fs::copy(&catalogue, &copy).unwrap();
        fleet.server.restart();
        let later = upload(&fleet, "later").await;
        let newer = fleet.put(&replaced.id, 1, "a", b"newer").await;
        fleet.delete(&deleted.id, 1).await;
        for file in [&later, &newer] {
            held_by_others(&fleet, file).await;
        }
        fleet.server.stop();
        fs::rename(&copy, &catalogue).unwrap();
        // Simulate a replaced disk, so that all blobs must come from peers.
        remove_contents(fleet.server.dir());
        fleet.server.restart();

        let forgotten = format!("{} (catalogue: none, peers: v1)", later.id);
        wait_until_behind(&fleet, &forgotten).await;
        assert!(is_gone(&fleet, &later).await && !is_gone(&fleet, &deleted).await);

        let browser = Browser::open(&format!("{}/ui/#files", fleet.url)).await;
        browser.click("[data-testid='problems-link']").await;
        browser.click("[data-testid='/recover']").await;
        browser.wait_for_text("notice", "Recovered this server's files").await;
        browser.find(&format!("[data-testid='file-row'][data-file-id='{}']", later.id)).await;
        eventually("CatalogueBehind clears", async || catalogue_behind(&fleet).await.is_none()).await;
        eventually("the new file is recovered", async || {
            let back = fleet.get_response(&format!("/files/{}", later.id)).await;
            back.status() == StatusCode::OK && back.headers().contains_key("repr-digest")
        })
        .await;
        assert_eq!(fleet.download(&later.id).await, b"later");
        eventually("the replaced file is recovered", async || {
            fleet.get_response(&format!("/files/{}", replaced.id)).await.status().is_success()
        })
        .await;
        assert_eq!(fleet.download(&replaced.id).await, b"newer");
        assert!(is_gone(&fleet, &deleted).await);
        assert_eq!(recover(&fleet, "").await, RecoverOut { files: 0, elsewhere: [].into() });
        // A recovered file can be updated normally.
        assert_eq!(fleet.put(&later.id, 1, "a", b"and on").await.version, 2);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn recovery_without_local_peers_keeps_the_last_available_blob() {
        let peer = Node::join_in(tempfile::tempdir().unwrap(), &[], &["--content", "none"]);
        let mut fleet = Fleet::open(0, &["--keep-versions", "1", "--peer", &format!("127.0.0.1:{}", peer.port)]);
        let upload = async |fleet: &Fleet, name: &str| fleet.upload(name, name.as_bytes()).await;
        let [precious, deleted, changed] =
            [upload(&fleet, "precious").await, upload(&fleet, "deleted").await, upload(&fleet, "changed").await];
        let content = |file: &FileOut| fleet.server.dir().join("contents").join(&file.content_hash);
        let catalogue = fleet.server.dir().join("grapevine.db");
        let copy = fleet.server.dir().join("copy");
        let bytes = content(&precious);
        let its_copy = fleet.server.dir().join("precious");
        fleet.server.stop();
        fs::copy(&catalogue, &copy).unwrap();
        fs::copy(&bytes, &its_copy).unwrap();
        fleet.server.restart();
        let lost = fleet.put(&precious.id, 1, "a", b"nobody has it").await;
        fleet.put(&changed.id, 1, "a", b"two").await;
        fleet.put(&changed.id, 2, "a", b"three").await;
        fleet.delete(&deleted.id, 1).await;
        peer.process().wait_for_log(Line::Applied(&deleted.id.parse().unwrap(), Version(2)));
        fleet.server.stop();
        fs::rename(&copy, &catalogue).unwrap();
        fs::rename(&its_copy, &bytes).unwrap();
        fs::remove_file(fleet.server.dir().join("contents").join(&lost.content_hash)).unwrap();
        // The origin peer's state was on the lost disk too.
        fs::remove_dir_all(fleet.server.dir().join("peers")).unwrap();
        fleet.server.restart();

        let reported = async |file: &FileOut, ahead: &str| {
            let line = format!("{} ({ahead})", file.id);
            wait_until_behind(&fleet, &line).await;
        };
        reported(&precious, "catalogue: v1, peers: v2").await;
        reported(&deleted, "catalogue: v1, peers: v2").await;
        reported(&changed, "catalogue: v1, peers: v3").await;
        fleet.delete(&changed.id, 1).await;
        fleet.server.process().wait_for_log(Line::Forwarded(&changed.id.parse().unwrap(), Version(4)));
        assert_eq!(recover(&fleet, "").await.files, 2);
        assert!(catalogue_behind(&fleet).await.is_none() && is_gone(&fleet, &deleted).await);
        assert_eq!(fs::read(bytes).unwrap(), b"precious", "the only surviving version must be kept");
    }
}
