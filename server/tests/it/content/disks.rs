//! Blob storage under power loss, separate mounts, duplicate content and quotas.

use std::fs;
use std::os::unix::fs::symlink;

use futures_util::future::join_all;
use shared::wire::rest::FileOut;

use super::{MIB, Peer, random_bytes, wait_for_replicas};
use crate::pipeline::Server;
use crate::support::app::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn empty_manifest_is_rebuilt() {
    let server = Server::start(0, &[]);
    let bytes = random_bytes(40, 3 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    fs::write(server.dir().join("contents/manifests").join(&file.content_hash), "").unwrap();
    Peer::start(&[server.peer_port().await]).wait_for_file(&file, &bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn local_peers_replicate_across_mounts() {
    let mut server = Server::start(3, &[]);
    server.stop();
    let (contents, mount) = (server.dir().join("contents"), tempfile::tempdir_in("/dev/shm").unwrap());
    fs::remove_dir_all(&contents).unwrap();
    symlink(mount.path(), &contents).unwrap();
    server.restart();
    for (name, bytes) in [("small", b"grapevine".to_vec()), ("large", random_bytes(41, 3 * MIB))] {
        let file = server.upload(name.to_owned(), bytes).await.unwrap();
        wait_for_replicas(&server, 3, &file.id).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_with_identical_content_are_all_held() {
    let server = Server::start(3, &[]);
    let uploads = (0..20).map(|number| server.upload(number.to_string(), b"the same".to_vec()));
    for file in join_all(uploads).await {
        wait_for_replicas(&server, 3, &file.unwrap().id).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_version_is_kept_until_new_one_arrives_across_a_crash() {
    let server = Server::start(0, &[]);
    let mut peer = Peer::with(&[server.peer_port().await], &["--download-limit", "4MiB"]);
    let (old, new) = (random_bytes(17, MIB), random_bytes(18, 24 * MIB));
    let first = server.upload("a".to_owned(), old.clone()).await.unwrap();
    peer.wait_for_file(&first, &old);
    let second = server.put(&first.id, 1, new.clone()).await;
    let partial = peer.dir.path().join("contents/partial");
    eventually("the download starts", async || fs::read_dir(&partial).unwrap().next().is_some()).await;
    peer.kill();
    peer.restart();
    let is_there = async || {
        let is_former_there = peer.blob_path(&first).exists();
        let is_new_there = peer.blob_path(&second).exists();
        assert!(is_former_there || is_new_there, "neither version is stored");
        is_new_there
    };
    eventually("the new version is stored", is_there).await;
    eventually("the old version is removed", async || !peer.blob_path(&first).exists()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_version_is_kept_when_new_one_exceeds_quota() {
    let server = Server::start(0, &[]);
    let mut peer = Peer::with(&[server.peer_port().await], &["--disk-quota", "16MiB"]);
    let mut former = Vec::new();
    for (seed, name) in [(60, "a"), (61, "b")] {
        let bytes = random_bytes(seed, 6 * MIB);
        let file = server.upload(name.to_owned(), bytes.clone()).await.unwrap();
        peer.wait_for_file(&file, &bytes);
        former.push(file);
    }
    peer.kill();
    let (one, other) = (random_bytes(62, 9 * MIB), random_bytes(63, 9 * MIB));
    let new = [server.put(&former[0].id, 1, one).await, server.put(&former[1].id, 1, other).await];
    peer.restart();
    let has = |files: &[FileOut]| files.iter().filter(|file| peer.blob_path(file).exists()).count();
    eventually("one new version is stored", async || has(&new) == 1).await;
    peer.process().wait_for_log("not enough disk space or quota");
    assert_eq!((has(&new), has(&former)), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn old_version_is_kept_while_new_one_has_no_source() {
    let mut server = Server::start(0, &[]);
    let port = server.peer_port().await;
    let metadata_peer = Peer::with(&[port], &["--content", "none"]);
    let mut peer = Peer::with(&[port], &["--disk-quota", "16MiB"]);
    let old = random_bytes(64, 8 * MIB);
    let first = server.upload("a".to_owned(), old.clone()).await.unwrap();
    peer.wait_for_file(&first, &old);
    peer.kill();
    server.put(&first.id, 1, random_bytes(65, 12 * MIB)).await;
    let applied_line = format!("event applied {} -> v2", first.id);
    metadata_peer.process().wait_for_log(&applied_line);
    server.kill();
    peer.contacts = vec![metadata_peer.port];
    peer.restart();
    peer.process().wait_for_logs(&[&applied_line, "cannot download"]);
    assert!(peer.blob_path(&first).exists(), "neither version is stored");
}
