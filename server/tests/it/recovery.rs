//! Recovering lost catalogue entries and blobs from peers, with real processes.

use std::fs;
use std::path::Path;

use grapevine_base::log_lines::Line;
use reqwest::StatusCode;
use shared::ids::Version;
use shared::wire::rest::{FileOut, HoldersOut, RecoverOut};

use crate::content::Peer;
use crate::pipeline::Server;
use crate::support::app::eventually;
use crate::support::browser::Browser;

async fn recover(server: &Server, query: &str) -> RecoverOut {
    let response = server.post(&format!("/recover{query}")).await;
    assert_eq!(response.status(), StatusCode::OK, "{}", response.text().await.unwrap());
    response.json().await.unwrap()
}

/// Waits until a peer other than the origin peer holds the whole file.
async fn held_by_others(server: &Server, file: &FileOut) {
    eventually("another peer holds the file", async || {
        let reported: HoldersOut = server.get(&format!("/files/{}/holders", file.id)).await;
        reported.holders.iter().filter(|holder| holder.held_bytes == file.size_bytes).count() > 1
    })
    .await;
}

async fn is_gone(server: &Server, file: &FileOut) -> bool {
    server.get_response(&format!("/files/{}/meta", file.id)).await.status() == StatusCode::NOT_FOUND
}

fn remove_contents(dir: &Path) {
    fs::remove_dir_all(dir.join("contents")).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_catalogue_recovers_files_from_peers() {
    let mut server = Server::start(2, &[]);
    let upload = async |server: &Server, name: &str| server.upload(name.to_owned(), name.into()).await.unwrap();
    let (replaced, deleted) = (upload(&server, "replaced").await, upload(&server, "deleted").await);
    let (catalogue, copy) = (server.dir().join("grapevine.db"), server.dir().join("copy"));
    server.stop();
    fs::copy(&catalogue, &copy).unwrap();
    server.restart();
    let later = upload(&server, "later").await;
    let newer = server.put(&replaced.id, 1, b"newer".to_vec()).await;
    server.delete(&deleted.id, 1).await;
    for file in [&later, &newer] {
        held_by_others(&server, file).await;
    }
    server.stop();
    fs::rename(&copy, &catalogue).unwrap();
    // Simulate a replaced disk, so that all blobs must come from peers.
    remove_contents(server.dir());
    server.restart();

    let forgotten = format!("{} (catalogue: none, peers: v1)", later.id);
    eventually("CatalogueBehind is raised", async || {
        server.catalogue_behind().await.is_some_and(|reported| reported.contains(&forgotten))
    })
    .await;
    assert!(is_gone(&server, &later).await && !is_gone(&server, &deleted).await);

    let browser = Browser::open(&format!("{}/ui/#files", server.url)).await;
    browser.click("[data-testid='/recover']").await;
    browser.wait_for_text("notice", "Recovered this server's files").await;
    browser.find(&format!("[data-testid='file-row'][data-file-id='{}']", later.id)).await;
    eventually("CatalogueBehind clears", async || server.catalogue_behind().await.is_none()).await;
    eventually("the new file is recovered", async || {
        let back = server.get_response(&format!("/files/{}", later.id)).await;
        back.status() == StatusCode::OK && back.headers().contains_key("repr-digest")
    })
    .await;
    assert_eq!(server.download(&later.id).await, b"later");
    eventually("the replaced file is recovered", async || {
        server.get_response(&format!("/files/{}", replaced.id)).await.status().is_success()
    })
    .await;
    assert_eq!(server.download(&replaced.id).await, b"newer");
    assert!(is_gone(&server, &deleted).await);
    assert_eq!(recover(&server, "").await, RecoverOut { files: 0, elsewhere: [].into() });
    // A recovered file can be updated normally.
    assert_eq!(server.put(&later.id, 1, b"and on".to_vec()).await.version, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_server_adopts_files_of_a_lost_server() {
    let mut lost = Server::start(0, &[]);
    let peer = Peer::at(tempfile::tempdir().unwrap(), &[lost.peer_port().await], &[]);
    let file = lost.upload("README.md".to_owned(), b"hello".to_vec()).await.unwrap();
    peer.wait_for_file(&file, b"hello");
    lost.kill();

    let server = Server::start(0, &["--peer", &format!("127.0.0.1:{}", peer.port)]);
    eventually("the server learns about the files", async || !recover(&server, "").await.elsewhere.is_empty()).await;
    assert!(is_gone(&server, &file).await);
    let known = recover(&server, "").await.elsewhere;
    let (former, count) = known.first_key_value().unwrap();
    assert_eq!(*count, 1);
    let taken = recover(&server, &format!("?origin={former}")).await;
    assert_eq!(taken.files, 1);
    eventually("the blob is fetched", async || {
        server.get_response(&format!("/files/{}", file.id)).await.status().is_success()
    })
    .await;
    assert_eq!(server.download(&file.id).await, b"hello");
    let refused = server.post("/recover?origin=nobody").await;
    assert_eq!(refused.status(), StatusCode::UNPROCESSABLE_ENTITY);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_without_local_peers_keeps_the_last_available_blob() {
    let peer = Peer::at(tempfile::tempdir().unwrap(), &[], &["--content", "none"]);
    let mut server = Server::start(0, &["--keep-versions", "1", "--peer", &format!("127.0.0.1:{}", peer.port)]);
    let upload = async |server: &Server, name: &str| server.upload(name.to_owned(), name.into()).await.unwrap();
    let [precious, deleted, changed] =
        [upload(&server, "precious").await, upload(&server, "deleted").await, upload(&server, "changed").await];
    let content = |file: &FileOut| server.dir().join("contents").join(&file.content_hash);
    let (catalogue, copy) = (server.dir().join("grapevine.db"), server.dir().join("copy"));
    let (bytes, its_copy) = (content(&precious), server.dir().join("precious"));
    server.stop();
    fs::copy(&catalogue, &copy).unwrap();
    fs::copy(&bytes, &its_copy).unwrap();
    server.restart();
    let lost = server.put(&precious.id, 1, b"nobody has it".to_vec()).await;
    server.put(&changed.id, 1, b"two".to_vec()).await;
    server.put(&changed.id, 2, b"three".to_vec()).await;
    server.delete(&deleted.id, 1).await;
    peer.process().wait_for_log(Line::Applied(&deleted.id.parse().unwrap(), Version(2)));
    server.stop();
    fs::rename(&copy, &catalogue).unwrap();
    fs::rename(&its_copy, &bytes).unwrap();
    fs::remove_file(server.dir().join("contents").join(&lost.content_hash)).unwrap();
    // The origin peer's state was on the lost disk too.
    fs::remove_dir_all(server.dir().join("peers")).unwrap();
    server.restart();

    let reported = async |file: &FileOut, ahead: &str| {
        let line = format!("{} ({ahead})", file.id);
        eventually("CatalogueBehind is raised", async || {
            server.catalogue_behind().await.is_some_and(|reported| reported.contains(&line))
        })
        .await;
    };
    reported(&precious, "catalogue: v1, peers: v2").await;
    reported(&deleted, "catalogue: v1, peers: v2").await;
    reported(&changed, "catalogue: v1, peers: v3").await;
    server.delete(&changed.id, 1).await;
    server.process().wait_for_log(Line::Forwarded(&changed.id.parse().unwrap(), Version(4)));
    assert_eq!(recover(&server, "").await.files, 2);
    assert!(server.catalogue_behind().await.is_none() && is_gone(&server, &deleted).await);
    assert_eq!(fs::read(bytes).unwrap(), b"precious", "the only surviving version must be kept");
}
