//! Blob replication with real processes, sockets and disks. Crashes use SIGKILL.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use grapevine_testbed::fleet::Fleet;
use grapevine_testbed::node::Node;
use grapevine_testbed::process::{Process, grapevine};
use grapevine_testbed::rabbit::{Access, SharedRabbit};
use grapevine_testbed::wait::eventually;
use shared::rng::Rng;
use shared::wire::event::PeerState;
use shared::wire::rest::{FileOut, HoldersOut, TopologyOut};

use crate::support::app::assert_problem;

mod bad_input;
mod bit_rot;
mod disks;
mod efficiency;
mod exports;
mod huge_blob;
mod long_links;
mod partial_downloads;
mod portability;
mod refusals;

pub(crate) const MIB: usize = 1 << 20;

/// Returns deterministic pseudo-random bytes.
pub(crate) fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut rng = Rng::from_seed(seed);
    // An iterator over single bytes would take seconds in a debug build.
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        bytes.extend_from_slice(&rng.any().to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

/// Returns the number of paths to a blob in a server's data directory, and their distinct inodes.
fn copies(dir: &Path, content: &str) -> (usize, BTreeSet<u64>) {
    let peers = fs::read_dir(dir.join("peers")).unwrap().map(|peer| peer.unwrap().path());
    let folders = peers.chain([dir.to_owned()]).map(|folder| folder.join("contents").join(content));
    let found: Vec<u64> = folders.filter_map(|path| Some(path.metadata().ok()?.ino())).collect();
    (found.len(), found.into_iter().collect())
}

async fn wait_for_replicas(fleet: &Fleet, peers: u32, id: &str) {
    let is_held = async || fleet.get::<FileOut>(&format!("/files/{id}/meta")).await.peers_holding == Some(peers);
    eventually("every peer holds the file", is_held).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verified_blob_is_shared_by_local_peers() {
    let fleet = Fleet::open(3, &[]);
    for (name, bytes) in [("small", b"grapevine".to_vec()), ("large", random_bytes(1, 3 * MIB)), ("empty", Vec::new())]
    {
        let file = fleet.upload(name, &bytes).await;
        wait_for_replicas(&fleet, 3, &file.id).await;
        let on_the_disk = || copies(fleet.server.dir(), &file.content_hash);
        eventually("each peer has a link to the blob", async || on_the_disk().0 == 4).await;
        assert_eq!(on_the_disk().1.len(), 1, "{name}: one copy");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn own_copies_stores_one_copy_per_peer() {
    let fleet = Fleet::open(2, &["--own-copies"]);
    let file = fleet.upload("a", &random_bytes(1, MIB)).await;
    wait_for_replicas(&fleet, 2, &file.id).await;
    eventually("each peer has a copy", async || copies(fleet.server.dir(), &file.content_hash).1.len() == 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_is_found_when_neighbours_store_no_content() {
    let fleet = Fleet::open(1, &["--content", "none"]);
    let peer = Node::join(&[fleet.origin_port().await], &[]);
    let bytes = random_bytes(2, 2 * MIB);
    let file = fleet.upload("a", &bytes).await;
    peer.wait_for_file(&file, &bytes);
    wait_for_replicas(&fleet, 1, &file.id).await;
    assert_eq!(copies(fleet.server.dir(), &file.content_hash).0, 1, "the local peer stored the blob");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_version_transfers_only_changes_and_replaces_old_blob() {
    let fleet = Fleet::open(1, &[]);
    let peer = Node::join(&[fleet.origin_port().await], &[]);
    let mut bytes = random_bytes(3, 16 * MIB);
    let first = fleet.upload("a", &bytes).await;
    assert_eq!(peer.wait_for_file(&first, &bytes), bytes.len());
    // Insert 4 KiB in the middle. The shifted data after it must be reused.
    bytes.splice(5 * MIB..5 * MIB, random_bytes(4, 4096));
    let second = fleet.put(&first.id, 1, "a", &bytes).await;
    let fetched = peer.wait_for_file(&second, &bytes);
    assert!(fetched < MIB, "fetched {fetched} bytes for a 4 KiB insertion");
    eventually("the old blob is removed", async || !peer.blob_path(&first).exists()).await;
    // Each changed byte costs only a small patch.
    let changed: Vec<usize> = (0..bytes.len()).step_by(400_000).collect();
    for offset in &changed {
        bytes[*offset] = !bytes[*offset];
    }
    let third = fleet.put(&first.id, 2, "a", &bytes).await;
    let fetched = peer.wait_for_file(&third, &bytes);
    assert!(fetched <= changed.len() * 256, "fetched {fetched} bytes for {} changed bytes", changed.len());
    fleet.delete(&first.id, 3).await;
    eventually("the deleted file's blob is removed", async || !peer.blob_path(&third).exists()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_once_replicated() {
    let mut fleet = Fleet::open(0, &[]);
    let first = Node::join(&[fleet.origin_port().await], &[]);
    let bytes = random_bytes(5, 8 * MIB);
    let file = fleet.upload("a", &bytes).await;
    first.wait_for_file(&file, &bytes);
    fleet.server.kill();
    let second = Node::join(&[first.port], &[]);
    second.wait_for_file(&file, &bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_refetches_blob_after_fsck_repair() {
    let fleet = Fleet::open(0, &[]);
    let mut peer = Node::join(&[fleet.origin_port().await], &[]);
    let bytes = random_bytes(10, 2 * MIB);
    let file = fleet.upload("a", &bytes).await;
    peer.wait_for_file(&file, &bytes);
    peer.kill();
    let fsck = |more: &[&str]| grapevine(&[&["fsck", "--data-dir", peer.dir().to_str().unwrap()], more].concat());
    assert_eq!(fsck(&[]).0, 0);
    fs::File::options().write(true).open(peer.blob_path(&file)).unwrap().write_all_at(&[!bytes[9]], 9).unwrap();
    let (code, report, _) = fsck(&[]);
    assert!(code == 1 && report.contains(&file.content_hash), "{report}");
    let (code, report, _) = fsck(&["--repair"]);
    assert!(code == 0 && report.contains("the peer will download it again"), "{report}");
    peer.restart();
    peer.wait_for_blob(&file, &bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn holders_are_listed_and_serve_downloads() {
    let fleet = Fleet::open(1, &["--content", "*.txt"]);
    let mut peer = Node::join(&[fleet.origin_port().await], &[]);
    let bytes = random_bytes(9, 3 * MIB);
    let file = fleet.upload("a", &bytes).await;
    peer.wait_for_file(&file, &bytes);
    wait_for_replicas(&fleet, 1, &file.id).await;
    let report: HoldersOut = fleet.get(&format!("/files/{}/holders", file.id)).await;
    assert_eq!((report.asked, report.silent, report.size_bytes), (3, 0, file.size_bytes));
    assert_eq!(report.holders.len(), 2, "expected the origin peer and the remote peer: {report:?}");
    for holder in &report.holders {
        assert_eq!(holder.held_bytes, file.size_bytes);
        let got = fleet.get_response(&format!("/peers/{}/files/{}", holder.peer_id, file.id)).await;
        assert_eq!(got.status().as_u16(), 200);
        assert!(got.bytes().await.unwrap() == bytes);
    }
    let topology: TopologyOut = fleet.get("/topology").await;
    let local = topology.peers.iter().find(|peer| peer.state == PeerState::Up).unwrap();
    assert_problem(fleet.get_response(&format!("/peers/{}/files/{}", local.id, file.id)).await, 409, "conflict").await;
    let elsewhere = report.holders.iter().find(|holder| holder.addr.port() == peer.port).unwrap();
    peer.kill();
    // The status depends on whether the server has noticed the crash yet.
    let gone = fleet.get_response(&format!("/peers/{}/files/{}", elsewhere.peer_id, file.id)).await;
    assert!([404, 502].contains(&gone.status().as_u16()), "{gone:?}");
    wait_for_replicas(&fleet, 0, &file.id).await;
    let report: HoldersOut = fleet.get(&format!("/files/{}/holders", file.id)).await;
    assert_eq!(report.holders.len(), 1, "{report:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_verified_chunks_are_accepted_from_a_corrupt_source() {
    let mut fleet = Fleet::open(0, &[]);
    let port = fleet.origin_port().await;
    let bytes = random_bytes(7, 2 * MIB);
    let file = fleet.upload("a", &bytes).await;
    // Corruption on disk goes unnoticed until the blob is read.
    let path = fleet.server.dir().join("contents").join(&file.content_hash);
    fs::File::options().write(true).open(&path).unwrap().write_all_at(&[!bytes[MIB]], MIB as u64).unwrap();
    let peer = Node::join(&[port], &[]);
    peer.process().wait_for_log("sent corrupt data; temporarily excluded");
    fleet.server.process().wait_for_log("is corrupt on disk");
    assert!(!peer.blob_path(&file).exists());
    // Uploading the same content repairs the blob.
    let again = fleet.upload("b", &bytes).await;
    assert_eq!(again.content_hash, file.content_hash);
    let other = Node::join(&[port], &[]);
    other.wait_for_file(&file, &bytes);
    fleet.server.stop();
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn server_restores_missing_blob_from_a_peer() {
        let fleet = Fleet::open(0, &[]);
        let peer = Node::join(&[fleet.origin_port().await], &[]);
        let bytes = random_bytes(13, 2 * MIB);
        let file = fleet.upload("a", &bytes).await;
        peer.wait_for_file(&file, &bytes);
        let contents = fleet.server.dir().join("contents");
        fs::remove_file(contents.join("manifests").join(&file.content_hash)).unwrap();
        fs::remove_file(contents.join(&file.content_hash)).unwrap();
        let path = format!("/files/{}", file.id);
        assert_eq!(fleet.get_response(&path).await.status().as_u16(), 500, "the first download detects the loss");
        let is_back = async || fleet.get_response(&path).await.bytes().await.is_ok_and(|found| found == bytes);
        eventually("the file is served again", is_back).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn old_blob_is_kept_while_another_file_uses_it() {
        let fleet = Fleet::open(0, &[]);
        let peer = Node::join(&[fleet.origin_port().await], &["--download-limit", "4MiB"]);
        let (old, new) = (random_bytes(14, 5000), random_bytes(15, 6 * MIB));
        let first = fleet.upload("a", &old).await;
        peer.wait_for_file(&first, &old);
        let second = fleet.put(&first.id, 1, "a", &new).await;
        // Upload the copy while the new version is still downloading.
        let copy = fleet.upload("a.old", &old).await;
        peer.wait_for_file(&second, &new);
        fleet.delete(&first.id, 2).await;
        eventually("the new version is removed", async || !peer.blob_path(&second).exists()).await;
        peer.wait_for_blob(&copy, &old);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn corrupt_blob_is_repaired_from_another_peer() {
        let fleet = Fleet::open(0, &[]);
        let port = fleet.origin_port().await;
        let mut late = Node::join(&[port], &[]);
        late.kill();
        let holder = Node::join(&[port], &[]);
        let bytes = random_bytes(16, 2 * MIB);
        let file = fleet.upload("a", &bytes).await;
        holder.wait_for_file(&file, &bytes);
        let path = fleet.server.dir().join("contents").join(&file.content_hash);
        fs::File::options().write(true).open(&path).unwrap().write_all_at(&[!bytes[9]], 9).unwrap();
        late.restart();
        late.wait_for_file(&file, &bytes);
        let other = fleet.upload("b", &bytes[1..]).await;
        late.wait_for_file(&other, &bytes[1..]);
        // Any read detects the corruption, whether by a peer or by this download.
        let path = format!("/files/{}", file.id);
        let is_repaired = async || fleet.get_response(&path).await.bytes().await.is_ok_and(|found| found == bytes);
        eventually("the server's copy is repaired", is_repaired).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn running_peer_refetches_removed_blob() {
        let fleet = Fleet::open(0, &[]);
        let peer = Node::join(&[fleet.origin_port().await], &[]);
        let bytes = random_bytes(12, 2 * MIB);
        let file = fleet.upload("a", &bytes).await;
        peer.wait_for_file(&file, &bytes);
        fs::remove_file(peer.blob_path(&file)).unwrap();
        peer.wait_for_blob(&file, &bytes);
        fs::File::options().write(true).open(peer.blob_path(&file)).unwrap().set_len(9).unwrap();
        let is_whole = async || fs::read(peer.blob_path(&file)).is_ok_and(|found| found == bytes);
        eventually("the truncated blob is repaired", is_whole).await;
        let manifest = peer.dir().join("contents/manifests").join(&file.content_hash);
        eventually("the manifest exists", async || manifest.exists()).await;
        fs::remove_file(&manifest).unwrap();
        eventually("the manifest is rebuilt", async || manifest.exists()).await;
    }

    /// Otherwise the manifest would stay for ever if a new version arrived before the blob was downloaded again.
    #[tokio::test(flavor = "multi_thread")]
    async fn manifest_does_not_outlast_its_lost_blob() {
        for is_lost_while_stopped in [false, true] {
            let mut fleet = Fleet::open(0, &[]);
            let mut peer = Node::join(&[fleet.origin_port().await], &[]);
            let bytes = random_bytes(12, 2 * MIB);
            let file = fleet.upload("a", &bytes).await;
            peer.wait_for_file(&file, &bytes);
            let manifest = peer.dir().join("contents/manifests").join(&file.content_hash);
            assert!(manifest.exists());

            fleet.server.stop();
            if is_lost_while_stopped {
                peer.stop();
            }
            fs::remove_file(peer.blob_path(&file)).unwrap();
            if is_lost_while_stopped {
                peer.restart();
            }
            eventually("the manifest is deleted", async || !manifest.exists()).await;

            fleet.server.restart();
            peer.wait_for_blob(&file, &bytes);
            assert!(manifest.exists());
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn download_resumes_after_a_crash() {
        let fleet = Fleet::open(0, &[]);
        let mut peer = Node::join(&[fleet.origin_port().await], &[]);
        let bytes = random_bytes(6, 192 * MIB);
        let file = fleet.upload("a", &bytes).await;
        let partial = peer.dir().join("contents/partial");
        let is_noted = || {
            fs::read_dir(&partial).unwrap().any(|entry| entry.unwrap().path().extension().is_some_and(|e| e == "have"))
        };
        eventually("progress is saved or the download completes", async || {
            is_noted() || peer.blob_path(&file).exists()
        })
        .await;
        let was_whole = peer.blob_path(&file).exists();
        peer.kill();
        peer.restart();
        if was_whole {
            return peer.wait_for_blob(&file, &bytes);
        }
        let fetched = peer.wait_for_file(&file, &bytes);
        assert!(fetched < bytes.len(), "the download restarted from the beginning");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn download_fails_over_when_source_crashes() {
        let fleet = Fleet::open(0, &[]);
        let port = fleet.origin_port().await;
        let mut relay = Node::join(&[port], &[]);
        let bytes = random_bytes(11, 192 * MIB);
        let file = fleet.upload("a", &bytes).await;
        relay.wait_for_file(&file, &bytes);
        let peer = Node::join(&[relay.port], &[]);
        let has_begun =
            || fs::read_dir(peer.dir().join("contents/partial")).is_ok_and(|mut entries| entries.next().is_some());
        eventually("the download starts", async || has_begun() || peer.blob_path(&file).exists()).await;
        relay.kill();
        peer.wait_for_file(&file, &bytes);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn separate_overlay_fetches_blobs_announced_through_rabbitmq() {
        let rabbit = SharedRabbit::lease(Access::OwnQueues).await;
        let peer = Node::join(&[], &[]);
        let other = Node::join(&[peer.port], &[]);
        let (url, entry) = (rabbit.url(), format!("127.0.0.1:{}", peer.port));
        let _bridge = Process::start(&["bridge", "--peer", &entry, "--amqp-url", &url, "--queue", "separate"]);
        let fleet = Fleet::open(0, &["--no-bridge", "--amqp-url", &url, "--queue", "separate"]);
        let bytes = random_bytes(8, MIB);
        let file = fleet.upload("a", &bytes).await;
        peer.wait_for_file(&file, &bytes);
        other.wait_for_file(&file, &bytes);
    }
}
