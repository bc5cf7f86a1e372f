//! Blob replication with real processes, sockets and disks. Crashes use SIGKILL.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use grapevine_base::log_lines::Line;
use shared::ids::Version;
use shared::rng::Rng;
use shared::wire::event::PeerState;
use shared::wire::rest::{FileOut, HoldersOut, TopologyOut};
use tempfile::TempDir;

use crate::durability::grapevine;
use crate::pipeline::Server;
use crate::support::app::{assert_problem, eventually};
use crate::support::ports::free_ports;
use crate::support::process::Process;
use crate::support::rabbit::Rabbit;

mod bad_input;
mod bit_rot;
mod disks;
mod efficiency;
mod exports;
mod huge_blob;
mod partial_downloads;
mod portability;
mod refusals;

const MIB: usize = 1 << 20;

/// Returns deterministic pseudo-random bytes.
pub(crate) fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut rng = Rng::from_seed(seed);
    std::iter::from_fn(|| Some(rng.any().to_le_bytes())).flatten().take(len).collect()
}

/// A restartable `grapevine peer` process with its own data directory.
pub(crate) struct Peer {
    process: Option<Process>,
    pub(crate) port: u16,
    contacts: Vec<u16>,
    flags: Vec<String>,
    dir: TempDir,
}

impl Peer {
    fn start(contacts: &[u16]) -> Self {
        Self::with(contacts, &[])
    }

    fn with(contacts: &[u16], flags: &[&str]) -> Self {
        Self::at(tempfile::tempdir().unwrap(), contacts, flags)
    }

    pub(crate) fn at(dir: TempDir, contacts: &[u16], flags: &[&str]) -> Self {
        let [port] = free_ports();
        let flags = flags.iter().map(ToString::to_string).collect();
        let mut peer = Self { process: None, port, contacts: contacts.to_vec(), flags, dir };
        peer.restart();
        peer
    }

    fn restart(&mut self) {
        let (port, dir) = (self.port.to_string(), self.dir.path().to_str().unwrap().to_owned());
        let contacts: Vec<String> = self.contacts.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let mut args = vec!["peer", "--port", &port, "--data-dir", &dir];
        args.extend(contacts.iter().flat_map(|contact| ["--peer", contact]));
        args.extend(self.flags.iter().map(String::as_str));
        let process = Process::start(&args);
        process.wait_for_log(Line::Listening(([127, 0, 0, 1], self.port).into()));
        self.process = Some(process);
    }

    pub(crate) fn process(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    fn kill(&mut self) {
        self.process.take().unwrap().kill();
    }

    fn blob_path(&self, file: &FileOut) -> PathBuf {
        self.dir.path().join("contents").join(&file.content_hash)
    }

    /// Waits until the peer holds the file, verifies it and returns the number of bytes fetched.
    pub(crate) fn wait_for_file(&self, file: &FileOut, bytes: &[u8]) -> usize {
        let line = self.process().wait_for_log(Line::Holds(&file.id.parse().unwrap(), Version(file.version)));
        let fetched = line.split("fetched_bytes=").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap();
        self.wait_for_blob(file, bytes);
        fetched
    }

    /// Waits for the blob to get its final name, which happens once it is durable, and verifies it.
    fn wait_for_blob(&self, file: &FileOut, bytes: &[u8]) {
        let end = std::time::Instant::now() + crate::support::process::TIMEOUT;
        while !self.blob_path(file).exists() {
            assert!(std::time::Instant::now() < end, "{} was not stored", file.filename);
            std::thread::yield_now();
        }
        assert!(fs::read(self.blob_path(file)).unwrap() == bytes, "{} has the wrong content", file.filename);
    }
}

/// Returns the number of paths to a blob in a server's data directory, and their distinct inodes.
fn copies(dir: &Path, content: &str) -> (usize, BTreeSet<u64>) {
    let peers = fs::read_dir(dir.join("peers")).unwrap().map(|peer| peer.unwrap().path());
    let folders = peers.chain([dir.to_owned()]).map(|folder| folder.join("contents").join(content));
    let found: Vec<u64> = folders.filter_map(|path| Some(path.metadata().ok()?.ino())).collect();
    (found.len(), found.into_iter().collect())
}

async fn wait_for_replicas(server: &Server, peers: u32, id: &str) {
    let is_held = async || server.get::<FileOut>(&format!("/files/{id}/meta")).await.peers_holding == Some(peers);
    eventually("every peer holds the file", is_held).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verified_blob_is_shared_by_local_peers() {
    let server = Server::start(3, &[]);
    for (name, bytes) in [("small", b"grapevine".to_vec()), ("large", random_bytes(1, 3 * MIB)), ("empty", Vec::new())]
    {
        let file = server.upload(name.to_owned(), bytes).await.unwrap();
        wait_for_replicas(&server, 3, &file.id).await;
        let on_the_disk = || copies(server.dir(), &file.content_hash);
        eventually("each peer has a link to the blob", async || on_the_disk().0 == 4).await;
        assert_eq!(on_the_disk().1.len(), 1, "{name}: one copy");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn own_copies_stores_one_copy_per_peer() {
    let server = Server::start(2, &["--own-copies"]);
    let file = server.upload("a".to_owned(), random_bytes(1, MIB)).await.unwrap();
    wait_for_replicas(&server, 2, &file.id).await;
    eventually("each peer has a copy", async || copies(server.dir(), &file.content_hash).1.len() == 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_is_found_when_neighbours_store_no_content() {
    let server = Server::start(1, &["--content", "none"]);
    let peer = Peer::start(&[server.peer_port().await]);
    let bytes = random_bytes(2, 2 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    peer.wait_for_file(&file, &bytes);
    wait_for_replicas(&server, 1, &file.id).await;
    assert_eq!(copies(server.dir(), &file.content_hash).0, 1, "the local peer stored the blob");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_version_transfers_only_changes_and_replaces_old_blob() {
    let server = Server::start(1, &[]);
    let peer = Peer::start(&[server.peer_port().await]);
    let mut bytes = random_bytes(3, 16 * MIB);
    let first = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    assert_eq!(peer.wait_for_file(&first, &bytes), bytes.len());
    // Insert 4 KiB in the middle. The shifted data after it must be reused.
    bytes.splice(5 * MIB..5 * MIB, random_bytes(4, 4096));
    let second = server.put(&first.id, 1, bytes.clone()).await;
    let fetched = peer.wait_for_file(&second, &bytes);
    assert!(fetched < MIB, "fetched {fetched} bytes for a 4 KiB insertion");
    eventually("the old blob is removed", async || !peer.blob_path(&first).exists()).await;
    // Each changed byte costs only the surrounding 4 KiB.
    let changed: Vec<usize> = (0..bytes.len()).step_by(400_000).collect();
    for offset in &changed {
        bytes[*offset] = !bytes[*offset];
    }
    let third = server.put(&first.id, 2, bytes.clone()).await;
    let fetched = peer.wait_for_file(&third, &bytes);
    assert!(fetched <= changed.len() * 4096, "fetched {fetched} bytes for {} changed bytes", changed.len());
    server.delete(&first.id, 3).await;
    eventually("the deleted file's blob is removed", async || !peer.blob_path(&third).exists()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_restores_missing_blob_from_a_peer() {
    let server = Server::start(0, &[]);
    let peer = Peer::start(&[server.peer_port().await]);
    let bytes = random_bytes(13, 2 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    peer.wait_for_file(&file, &bytes);
    let contents = server.dir().join("contents");
    fs::remove_file(contents.join("manifests").join(&file.content_hash)).unwrap();
    fs::remove_file(contents.join(&file.content_hash)).unwrap();
    let path = format!("/files/{}", file.id);
    assert_eq!(server.get_response(&path).await.status().as_u16(), 500, "the first download detects the loss");
    let is_back = async || server.get_response(&path).await.bytes().await.is_ok_and(|found| found == bytes);
    eventually("the file is served again", is_back).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_blob_is_kept_while_another_file_uses_it() {
    let server = Server::start(0, &[]);
    let peer = Peer::with(&[server.peer_port().await], &["--download-limit", "4MiB"]);
    let (old, new) = (random_bytes(14, 5000), random_bytes(15, 6 * MIB));
    let first = server.upload("a".to_owned(), old.clone()).await.unwrap();
    peer.wait_for_file(&first, &old);
    let second = server.put(&first.id, 1, new.clone()).await;
    // Upload the copy while the new version is still downloading.
    let copy = server.upload("a.old".to_owned(), old.clone()).await.unwrap();
    peer.wait_for_file(&second, &new);
    server.delete(&first.id, 2).await;
    eventually("the new version is removed", async || !peer.blob_path(&second).exists()).await;
    peer.wait_for_blob(&copy, &old);
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_blob_is_repaired_from_another_peer() {
    let server = Server::start(0, &[]);
    let port = server.peer_port().await;
    let mut late = Peer::start(&[port]);
    late.kill();
    let holder = Peer::start(&[port]);
    let bytes = random_bytes(16, 2 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    holder.wait_for_file(&file, &bytes);
    let path = server.dir().join("contents").join(&file.content_hash);
    fs::File::options().write(true).open(&path).unwrap().write_all_at(&[!bytes[9]], 9).unwrap();
    late.restart();
    late.wait_for_file(&file, &bytes);
    let other = server.upload("b".to_owned(), bytes[1..].to_vec()).await.unwrap();
    late.wait_for_file(&other, &bytes[1..]);
    // Any read detects the corruption, whether by a peer or by this download.
    let path = format!("/files/{}", file.id);
    let is_repaired = async || server.get_response(&path).await.bytes().await.is_ok_and(|found| found == bytes);
    eventually("the server's copy is repaired", is_repaired).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_once_replicated() {
    let mut server = Server::start(0, &[]);
    let first = Peer::start(&[server.peer_port().await]);
    let bytes = random_bytes(5, 8 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    first.wait_for_file(&file, &bytes);
    server.kill();
    let second = Peer::start(&[first.port]);
    second.wait_for_file(&file, &bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_refetches_blob_after_fsck_repair() {
    let server = Server::start(0, &[]);
    let mut peer = Peer::start(&[server.peer_port().await]);
    let bytes = random_bytes(10, 2 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    peer.wait_for_file(&file, &bytes);
    peer.kill();
    let fsck = |more: &[&str]| grapevine(&[&["fsck", "--data-dir", peer.dir.path().to_str().unwrap()], more].concat());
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
async fn running_peer_refetches_removed_blob() {
    let server = Server::start(0, &[]);
    let peer = Peer::start(&[server.peer_port().await]);
    let bytes = random_bytes(12, 2 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    peer.wait_for_file(&file, &bytes);
    fs::remove_file(peer.blob_path(&file)).unwrap();
    peer.wait_for_blob(&file, &bytes);
    fs::File::options().write(true).open(peer.blob_path(&file)).unwrap().set_len(9).unwrap();
    let is_whole = async || fs::read(peer.blob_path(&file)).is_ok_and(|found| found == bytes);
    eventually("the truncated blob is repaired", is_whole).await;
    let manifest = peer.dir.path().join("contents/manifests").join(&file.content_hash);
    eventually("the manifest exists", async || manifest.exists()).await;
    fs::remove_file(&manifest).unwrap();
    eventually("the manifest is rebuilt", async || manifest.exists()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holders_are_listed_and_serve_downloads() {
    let server = Server::start(1, &["--content", "*.txt"]);
    let mut peer = Peer::start(&[server.peer_port().await]);
    let bytes = random_bytes(9, 3 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    peer.wait_for_file(&file, &bytes);
    wait_for_replicas(&server, 1, &file.id).await;
    let report: HoldersOut = server.get(&format!("/files/{}/holders", file.id)).await;
    assert_eq!((report.asked, report.silent, report.size_bytes), (3, 0, file.size_bytes));
    assert_eq!(report.holders.len(), 2, "expected the origin peer and the remote peer: {report:?}");
    for holder in &report.holders {
        assert_eq!(holder.held_bytes, file.size_bytes);
        let got = server.get_response(&format!("/peers/{}/files/{}", holder.peer_id, file.id)).await;
        assert_eq!(got.status().as_u16(), 200);
        assert!(got.bytes().await.unwrap() == bytes);
    }
    let topology: TopologyOut = server.get("/topology").await;
    let local = topology.peers.iter().find(|peer| peer.state == PeerState::Up).unwrap();
    assert_problem(server.get_response(&format!("/peers/{}/files/{}", local.id, file.id)).await, 409, "conflict").await;
    let elsewhere = report.holders.iter().find(|holder| holder.addr.port() == peer.port).unwrap();
    peer.kill();
    // The status depends on whether the server has noticed the crash yet.
    let gone = server.get_response(&format!("/peers/{}/files/{}", elsewhere.peer_id, file.id)).await;
    assert!([404, 502].contains(&gone.status().as_u16()), "{gone:?}");
    wait_for_replicas(&server, 0, &file.id).await;
    let report: HoldersOut = server.get(&format!("/files/{}/holders", file.id)).await;
    assert_eq!(report.holders.len(), 1, "{report:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn download_resumes_after_a_crash() {
    let server = Server::start(0, &[]);
    let mut peer = Peer::start(&[server.peer_port().await]);
    let bytes = random_bytes(6, 192 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    let partial = peer.dir.path().join("contents/partial");
    let is_noted =
        || fs::read_dir(&partial).unwrap().any(|entry| entry.unwrap().path().extension().is_some_and(|e| e == "have"));
    eventually("progress is saved or the download completes", async || is_noted() || peer.blob_path(&file).exists())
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
    let server = Server::start(0, &[]);
    let port = server.peer_port().await;
    let mut relay = Peer::start(&[port]);
    let bytes = random_bytes(11, 192 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    relay.wait_for_file(&file, &bytes);
    let peer = Peer::start(&[relay.port]);
    let has_begun =
        || fs::read_dir(peer.dir.path().join("contents/partial")).is_ok_and(|mut entries| entries.next().is_some());
    eventually("the download starts", async || has_begun() || peer.blob_path(&file).exists()).await;
    relay.kill();
    peer.wait_for_file(&file, &bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_verified_chunks_are_accepted_from_a_corrupt_source() {
    let mut server = Server::start(0, &[]);
    let port = server.peer_port().await;
    let bytes = random_bytes(7, 2 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    // Corruption on disk goes unnoticed until the blob is read.
    let path = server.dir().join("contents").join(&file.content_hash);
    fs::File::options().write(true).open(&path).unwrap().write_all_at(&[!bytes[MIB]], MIB as u64).unwrap();
    let peer = Peer::start(&[port]);
    peer.process().wait_for_log("sent corrupt data; temporarily excluded");
    server.process().wait_for_log("is corrupt on disk");
    assert!(!peer.blob_path(&file).exists());
    // Uploading the same content repairs the blob.
    let again = server.upload("b".to_owned(), bytes.clone()).await.unwrap();
    assert_eq!(again.content_hash, file.content_hash);
    let other = Peer::start(&[port]);
    other.wait_for_file(&file, &bytes);
    server.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn separate_overlay_fetches_blobs_announced_through_rabbitmq() {
    let rabbit = Rabbit::start().await;
    let peer = Peer::start(&[]);
    let other = Peer::start(&[peer.port]);
    let (url, entry) = (rabbit.url(), format!("127.0.0.1:{}", peer.port));
    let _bridge = Process::start(&["bridge", "--peer", &entry, "--amqp-url", &url]);
    let server = Server::start(0, &["--no-bridge", "--amqp-url", &url]);
    let bytes = random_bytes(8, MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    peer.wait_for_file(&file, &bytes);
    other.wait_for_file(&file, &bytes);
}
