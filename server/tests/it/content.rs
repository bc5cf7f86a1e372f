//! Blob replication with real processes, sockets and disks. Crashes use SIGKILL.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use server::log_lines::Line;
use shared::ids::Version;
use shared::rng::Rng;
use shared::wire::event::PeerState;
use shared::wire::rest::{FileOut, HoldersOut, TopologyOut};
use tempfile::TempDir;

use crate::data::grapevine;
use crate::pipeline::Server;
use crate::support::app::{assert_problem, eventually};
use crate::support::ports::free_ports;
use crate::support::process::Process;
use crate::support::rabbit::Rabbit;

mod disks;
mod exports;
mod giant;
mod strangers;

const MIB: usize = 1 << 20;

/// Returns deterministic pseudo-random bytes.
fn noise(seed: u64, len: usize) -> Vec<u8> {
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
        let mut words = vec!["peer", "--port", &port, "--data-dir", &dir];
        words.extend(contacts.iter().flat_map(|contact| ["--peer", contact]));
        words.extend(self.flags.iter().map(String::as_str));
        let process = Process::start(&words);
        process.says(Line::Listening(([127, 0, 0, 1], self.port).into()));
        self.process = Some(process);
    }

    pub(crate) fn process(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    fn kill(&mut self) {
        self.process.take().unwrap().kill();
    }

    fn content(&self, file: &FileOut) -> PathBuf {
        self.dir.path().join("contents").join(&file.content_hash)
    }

    /// Waits until the peer holds the file, verifies it and returns the number of bytes fetched.
    pub(crate) fn holds(&self, file: &FileOut, bytes: &[u8]) -> usize {
        let line = self.process().says(Line::Holds(&file.id.parse().unwrap(), Version(file.version)));
        let fetched = line.split("fetched_bytes=").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap();
        self.is_kept(file, bytes);
        fetched
    }

    /// Waits for the blob to get its final name, which happens once it is durable, and verifies it.
    fn is_kept(&self, file: &FileOut, bytes: &[u8]) {
        let end = std::time::Instant::now() + crate::support::process::PATIENCE;
        while !self.content(file).exists() {
            assert!(std::time::Instant::now() < end, "{} was not stored", file.filename);
            std::thread::yield_now();
        }
        assert!(fs::read(self.content(file)).unwrap() == bytes, "{} has the wrong content", file.filename);
    }
}

/// Returns the number of paths to a blob in a server's data directory, and their distinct inodes.
fn copies(dir: &Path, content: &str) -> (usize, BTreeSet<u64>) {
    let peers = fs::read_dir(dir.join("peers")).unwrap().map(|peer| peer.unwrap().path());
    let folders = peers.chain([dir.to_owned()]).map(|folder| folder.join("contents").join(content));
    let found: Vec<u64> = folders.filter_map(|path| Some(path.metadata().ok()?.ino())).collect();
    (found.len(), found.into_iter().collect())
}

async fn held_by_all(server: &Server, peers: u32, id: &str) {
    let is_held = async || server.get::<FileOut>(&format!("/files/{id}/meta")).await.peers_holding == Some(peers);
    eventually("every peer holds the file", is_held).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn verified_blob_is_shared_by_local_peers() {
    let server = Server::start(3, &[]);
    for (name, bytes) in [("small", b"grapevine".to_vec()), ("large", noise(1, 3 * MIB)), ("empty", Vec::new())] {
        let file = server.upload(name.to_owned(), bytes).await.unwrap();
        held_by_all(&server, 3, &file.id).await;
        let on_the_disk = || copies(server.dir(), &file.content_hash);
        eventually("each peer has a link to the blob", async || on_the_disk().0 == 4).await;
        assert_eq!(on_the_disk().1.len(), 1, "{name}: one copy");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn own_copies_stores_one_copy_per_peer() {
    let server = Server::start(2, &["--own-copies"]);
    let file = server.upload("a".to_owned(), noise(1, MIB)).await.unwrap();
    held_by_all(&server, 2, &file.id).await;
    eventually("each peer has a copy", async || copies(server.dir(), &file.content_hash).1.len() == 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blob_is_found_when_neighbours_store_no_content() {
    let server = Server::start(1, &["--content", "none"]);
    let peer = Peer::start(&[server.peer_port().await]);
    let bytes = noise(2, 2 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    peer.holds(&file, &bytes);
    assert_eq!(server.get::<FileOut>(&format!("/files/{}/meta", file.id)).await.peers_holding, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_version_transfers_only_changes_and_replaces_old_blob() {
    let server = Server::start(1, &[]);
    let peer = Peer::start(&[server.peer_port().await]);
    let mut bytes = noise(3, 16 * MIB);
    let first = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    assert_eq!(peer.holds(&first, &bytes), bytes.len());
    // Insert 4 KiB in the middle. The shifted data after it must be reused.
    bytes.splice(5 * MIB..5 * MIB, noise(4, 4096));
    let second = server.put(&first.id, 1, bytes.clone()).await;
    let fetched = peer.holds(&second, &bytes);
    assert!(fetched < MIB, "fetched {fetched} bytes for a 4 KiB insertion");
    eventually("the old blob is removed", async || !peer.content(&first).exists()).await;
    // Each changed byte costs only the surrounding 4 KiB.
    let changed: Vec<usize> = (0..bytes.len()).step_by(400_000).collect();
    for place in &changed {
        bytes[*place] = !bytes[*place];
    }
    let third = server.put(&first.id, 2, bytes.clone()).await;
    let fetched = peer.holds(&third, &bytes);
    assert!(fetched <= changed.len() * 4096, "fetched {fetched} bytes for {} changed bytes", changed.len());
    server.delete(&first.id, 3).await;
    eventually("the deleted file's blob is removed", async || !peer.content(&third).exists()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_restores_missing_blob_from_a_peer() {
    let server = Server::start(0, &[]);
    let peer = Peer::start(&[server.peer_port().await]);
    let bytes = noise(13, 2 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    peer.holds(&file, &bytes);
    let contents = server.dir().join("contents");
    fs::remove_file(contents.join("manifests").join(&file.content_hash)).unwrap();
    fs::remove_file(contents.join(&file.content_hash)).unwrap();
    let path = format!("/files/{}", file.id);
    assert_eq!(server.call(&path).await.status().as_u16(), 500, "the first download detects the loss");
    let is_back = async || server.call(&path).await.bytes().await.is_ok_and(|found| found == bytes);
    eventually("the file is served again", is_back).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_blob_is_kept_while_another_file_uses_it() {
    let server = Server::start(0, &[]);
    let peer = Peer::with(&[server.peer_port().await], &["--download-limit", "4MiB"]);
    let (old, new) = (noise(14, 5000), noise(15, 6 * MIB));
    let first = server.upload("a".to_owned(), old.clone()).await.unwrap();
    peer.holds(&first, &old);
    let second = server.put(&first.id, 1, new.clone()).await;
    // Upload the copy while the new version is still downloading.
    let copy = server.upload("a.old".to_owned(), old.clone()).await.unwrap();
    peer.holds(&second, &new);
    server.delete(&first.id, 2).await;
    eventually("the new version is removed", async || !peer.content(&second).exists()).await;
    peer.is_kept(&copy, &old);
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_blob_is_repaired_from_another_peer() {
    let server = Server::start(0, &[]);
    let port = server.peer_port().await;
    let mut late = Peer::start(&[port]);
    late.kill();
    let holder = Peer::start(&[port]);
    let bytes = noise(16, 2 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    holder.holds(&file, &bytes);
    let path = server.dir().join("contents").join(&file.content_hash);
    fs::File::options().write(true).open(&path).unwrap().write_all_at(&[!bytes[9]], 9).unwrap();
    late.restart();
    late.holds(&file, &bytes);
    let other = server.upload("b".to_owned(), bytes[1..].to_vec()).await.unwrap();
    late.holds(&other, &bytes[1..]);
    // Any read detects the corruption, whether by a peer or by this download.
    let path = format!("/files/{}", file.id);
    let is_mended = async || server.call(&path).await.bytes().await.is_ok_and(|found| found == bytes);
    eventually("the server's copy is repaired", is_mended).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_once_replicated() {
    let mut server = Server::start(0, &[]);
    let first = Peer::start(&[server.peer_port().await]);
    let bytes = noise(5, 8 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    first.holds(&file, &bytes);
    server.kill();
    let second = Peer::start(&[first.port]);
    second.holds(&file, &bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_refetches_blob_after_fsck_repair() {
    let server = Server::start(0, &[]);
    let mut peer = Peer::start(&[server.peer_port().await]);
    let bytes = noise(10, 2 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    peer.holds(&file, &bytes);
    peer.kill();
    let fsck = |more: &[&str]| grapevine(&[&["fsck", "--data-dir", peer.dir.path().to_str().unwrap()], more].concat());
    assert_eq!(fsck(&[]).0, 0);
    fs::File::options().write(true).open(peer.content(&file)).unwrap().write_all_at(&[!bytes[9]], 9).unwrap();
    let (code, said, _) = fsck(&[]);
    assert!(code == 1 && said.contains(&file.content_hash), "{said}");
    let (code, said, _) = fsck(&["--repair"]);
    assert!(code == 0 && said.contains("the peer fetches it again"), "{said}");
    peer.restart();
    peer.is_kept(&file, &bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn running_peer_refetches_removed_blob() {
    let server = Server::start(0, &[]);
    let peer = Peer::start(&[server.peer_port().await]);
    let bytes = noise(12, 2 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    peer.holds(&file, &bytes);
    fs::remove_file(peer.content(&file)).unwrap();
    peer.is_kept(&file, &bytes);
    fs::File::options().write(true).open(peer.content(&file)).unwrap().set_len(9).unwrap();
    let is_whole = async || fs::read(peer.content(&file)).is_ok_and(|found| found == bytes);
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
    let bytes = noise(9, 3 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    peer.holds(&file, &bytes);
    let said: HoldersOut = server.get(&format!("/files/{}/holders", file.id)).await;
    assert_eq!((said.asked, said.silent, said.size_bytes), (3, 0, file.size_bytes));
    assert_eq!(said.holders.len(), 2, "expected the origin peer and the remote peer: {said:?}");
    for holder in &said.holders {
        assert_eq!(holder.held_bytes, file.size_bytes);
        let got = server.call(&format!("/peers/{}/files/{}", holder.peer_id, file.id)).await;
        assert_eq!(got.status().as_u16(), 200);
        assert!(got.bytes().await.unwrap() == bytes);
    }
    let topology: TopologyOut = server.get("/topology").await;
    let local = topology.peers.iter().find(|peer| peer.state == PeerState::Up).unwrap();
    assert_problem(server.call(&format!("/peers/{}/files/{}", local.id, file.id)).await, 409, "conflict").await;
    let elsewhere = said.holders.iter().find(|holder| holder.addr.port() == peer.port).unwrap();
    peer.kill();
    // The status depends on whether the server has noticed the crash yet.
    let gone = server.call(&format!("/peers/{}/files/{}", elsewhere.peer_id, file.id)).await;
    assert!([404, 502].contains(&gone.status().as_u16()), "{gone:?}");
    let said: HoldersOut = server.get(&format!("/files/{}/holders", file.id)).await;
    assert_eq!(said.holders.len(), 1, "{said:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn download_resumes_after_a_crash() {
    let server = Server::start(0, &[]);
    let mut peer = Peer::start(&[server.peer_port().await]);
    let bytes = noise(6, 192 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    let partial = peer.dir.path().join("contents/partial");
    let is_noted =
        || fs::read_dir(&partial).unwrap().any(|entry| entry.unwrap().path().extension().is_some_and(|e| e == "have"));
    eventually("progress is saved or the download completes", async || is_noted() || peer.content(&file).exists())
        .await;
    let was_whole = peer.content(&file).exists();
    peer.kill();
    peer.restart();
    if was_whole {
        return peer.is_kept(&file, &bytes);
    }
    let fetched = peer.holds(&file, &bytes);
    assert!(fetched < bytes.len(), "the download restarted from the beginning");
}

#[tokio::test(flavor = "multi_thread")]
async fn download_fails_over_when_source_crashes() {
    let server = Server::start(0, &[]);
    let port = server.peer_port().await;
    let mut relay = Peer::start(&[port]);
    let bytes = noise(11, 192 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    relay.holds(&file, &bytes);
    let peer = Peer::start(&[relay.port]);
    let has_begun =
        || fs::read_dir(peer.dir.path().join("contents/partial")).is_ok_and(|mut entries| entries.next().is_some());
    eventually("the download starts", async || has_begun() || peer.content(&file).exists()).await;
    relay.kill();
    peer.holds(&file, &bytes);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_verified_chunks_are_accepted_from_a_corrupt_source() {
    let mut server = Server::start(0, &[]);
    let port = server.peer_port().await;
    let bytes = noise(7, 2 * MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    // Corruption on disk goes unnoticed until the blob is read.
    let path = server.dir().join("contents").join(&file.content_hash);
    fs::File::options().write(true).open(&path).unwrap().write_all_at(&[!bytes[MIB]], MIB as u64).unwrap();
    let peer = Peer::start(&[port]);
    peer.process().says("sends contents that aren't right");
    server.process().says("damaged on the disk");
    assert!(!peer.content(&file).exists());
    // Uploading the same content repairs the blob.
    let again = server.upload("b".to_owned(), bytes.clone()).await.unwrap();
    assert_eq!(again.content_hash, file.content_hash);
    let other = Peer::start(&[port]);
    other.holds(&file, &bytes);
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
    let bytes = noise(8, MIB);
    let file = server.upload("a".to_owned(), bytes.clone()).await.unwrap();
    peer.holds(&file, &bytes);
    other.holds(&file, &bytes);
}
