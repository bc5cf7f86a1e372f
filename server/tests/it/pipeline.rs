//! The upload path (REST, outbox, broker, bridge, peers) with real processes. Crashes use SIGKILL.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use grapevine_base::log_lines::Line;
use reqwest::StatusCode;
use reqwest::multipart::{Form, Part};
use shared::gossip::config::VERSION_STEP;
use shared::ids::Version;
use shared::wire::condition::Condition;
use shared::wire::event::PeerState;
use shared::wire::rest::{FileOut, PeerOut, ReadyOut, TopologyOut};

use crate::support::app::eventually;
use crate::support::ports::free_ports;
use crate::support::process::{Process, TIMEOUT, applied, forwarded};
use crate::support::rabbit::Rabbit;

/// How many files are uploaded around a crash.
const UPLOADS: usize = 200;
/// Number of concurrent uploads.
const CONCURRENCY: usize = 8;
/// The server's origin peer, which applies updates like any local peer.
const ORIGIN_PEERS: usize = 1;

/// A restartable `grapevine serve` process with its own data directory.
pub(crate) struct Server {
    process: Option<Process>,
    args: Vec<String>,
    pub(crate) url: String,
    client: reqwest::Client,
    dir: tempfile::TempDir,
}

impl Server {
    /// Starts a server with `peers` local peers and extra flags.
    pub(crate) fn start(peers: u32, more: &[&str]) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), peers, more)
    }

    /// Like [`Self::start`], with `dir` as the data directory.
    pub(crate) fn start_in(dir: tempfile::TempDir, peers: u32, more: &[&str]) -> Self {
        let [port] = free_ports();
        let mut args: Vec<String> = ["serve", "--port", &port.to_string(), "--peers", &peers.to_string()]
            .into_iter()
            .chain(["--peer-port", "0", "--data-dir", dir.path().to_str().unwrap()])
            .map(str::to_owned)
            .collect();
        args.extend(more.iter().map(|word| (*word).to_owned()));
        let client = reqwest::Client::builder().timeout(TIMEOUT).build().unwrap();
        let mut server = Self { process: None, args, url: format!("http://127.0.0.1:{port}"), client, dir };
        server.restart();
        server
    }

    pub(crate) fn restart(&mut self) {
        let args: Vec<&str> = self.args.iter().map(String::as_str).collect();
        let process = Process::start(&args);
        process.wait_for_log(Line::Ready(None));
        self.process = Some(process);
    }

    pub(crate) fn kill(&mut self) {
        self.process.take().unwrap().kill();
    }

    /// Shuts the server down gracefully and returns its log.
    pub(crate) fn stop(&mut self) -> Vec<String> {
        let (status, output) = self.process.take().unwrap().stop();
        assert!(status.success());
        output
    }

    pub(crate) fn process(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The origin peer's port, through which other peers can join.
    pub(crate) async fn peer_port(&self) -> u16 {
        let topology: TopologyOut = self.get("/topology").await;
        let own = topology.peers.into_iter().find(|peer| peer.state == PeerState::Origin);
        own.unwrap().addr.port()
    }

    /// Replaces a file's content, conditional on `version`.
    pub(crate) async fn put(&self, id: &str, version: u64, content: Vec<u8>) -> FileOut {
        let form = Form::new().part("uploaded", Part::bytes(content).file_name("a"));
        let request = self.client.put(format!("{}/files/{id}", self.url)).header("X-User-Id", "alice").multipart(form);
        let response = request.header("If-Match", format!("\"{version}\"")).send().await.unwrap();
        response.error_for_status().unwrap().json().await.unwrap()
    }

    /// Deletes a file, conditional on `version`.
    pub(crate) async fn delete(&self, id: &str, version: u64) {
        let request = self.client.delete(format!("{}/files/{id}", self.url)).header("X-User-Id", "alice");
        request.header("If-Match", format!("\"{version}\"")).send().await.unwrap().error_for_status().unwrap();
    }

    pub(crate) async fn upload(&self, name: String, content: Vec<u8>) -> reqwest::Result<FileOut> {
        let form = Form::new().part("uploaded", Part::bytes(content).file_name(name));
        let request = self.client.post(format!("{}/files", self.url)).header("X-User-Id", "alice").multipart(form);
        let response = request.send().await?.error_for_status()?;
        assert_eq!(response.status(), StatusCode::CREATED);
        response.json().await
    }

    pub(crate) async fn download(&self, id: &str) -> Vec<u8> {
        let request = self.client.get(format!("{}/files/{id}", self.url)).header("X-User-Id", "alice");
        request.send().await.unwrap().error_for_status().unwrap().bytes().await.unwrap().to_vec()
    }

    pub(crate) async fn get<T: serde::de::DeserializeOwned>(&self, path: &str) -> T {
        self.get_response(path).await.json().await.unwrap()
    }

    pub(crate) async fn post(&self, path: &str) -> reqwest::Response {
        self.client.post(format!("{}{path}", self.url)).header("X-User-Id", "alice").send().await.unwrap()
    }

    pub(crate) async fn act(&self, peer: &str, action: &str) {
        let request = self.client.post(format!("{}/peers/{peer}/actions", self.url));
        request.json(&serde_json::json!({ "action": action })).send().await.unwrap().error_for_status().unwrap();
    }

    pub(crate) async fn get_response(&self, path: &str) -> reqwest::Response {
        self.client.get(format!("{}{path}", self.url)).header("X-User-Id", "alice").send().await.unwrap()
    }

    /// Replaces a file, conditional on `version`, and returns the new version.
    async fn replace(&self, id: &str, version: u64) -> u64 {
        let form = Form::new().part("uploaded", Part::bytes(b"more".as_slice()).file_name("README.md"));
        let request = self.client.put(format!("{}/files/{id}", self.url)).header("X-User-Id", "alice").multipart(form);
        let response = request.header("If-Match", format!("\"{version}\"")).send().await.unwrap();
        let response = response.error_for_status().unwrap();
        let etag = response.headers()["etag"].to_str().unwrap().to_owned();
        let file: FileOut = response.json().await.unwrap();
        assert_eq!(etag, format!("\"{}\"", file.version));
        file.version
    }

    /// Returns the detail of the `CatalogueBehind` condition, if raised.
    pub(crate) async fn catalogue_behind(&self) -> Option<String> {
        let ready: ReadyOut = self.get("/ready").await;
        let raised = ready.conditions.into_iter().find(|raised| raised.name == Condition::CatalogueBehind);
        raised.map(|raised| raised.detail)
    }

    /// Uploads [`UPLOADS`] files and returns the acknowledged ones. Calls `meanwhile` after the first quarter.
    async fn upload_many(&mut self, meanwhile: impl AsyncFnOnce(&mut Self)) -> BTreeMap<String, Vec<u8>> {
        let mut acknowledged = BTreeMap::new();
        let mut meanwhile = Some(meanwhile);
        let names: Vec<usize> = (0..UPLOADS).collect();
        for group in names.chunks(CONCURRENCY) {
            let uploads = group.iter().map(|n| {
                let content = format!("content of file {n} ").repeat(n + 1).into_bytes();
                let upload = self.upload(format!("file-{n}"), content.clone());
                async move { upload.await.map(|file| (file.id, content)) }
            });
            for uploaded in futures_util::future::join_all(uploads).await {
                acknowledged.extend(uploaded.ok());
            }
            if acknowledged.len() >= UPLOADS / 4
                && let Some(meanwhile) = meanwhile.take()
            {
                meanwhile(self).await;
            }
        }
        acknowledged
    }

    /// Waits until each of these files is known by `peers` local peers.
    async fn wait_for_propagation(&self, peers: u32, ids: &BTreeMap<String, Vec<u8>>) {
        let reached = async {
            let mut missing: Vec<&String> = ids.keys().collect();
            while !missing.is_empty() {
                let mut still = Vec::new();
                for id in missing {
                    let file: FileOut = self.get(&format!("/files/{id}/meta")).await;
                    if file.peers_reached != Some(peers) {
                        still.push(id);
                    }
                }
                missing = still;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let reached = tokio::time::timeout(TIMEOUT * 2, reached).await;
        let ready: ReadyOut = self.get("/ready").await;
        assert!(reached.is_ok(), "not every acknowledged file reached {peers} peers; {ready:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_resync_after_losing_their_state() {
    let mut server = Server::start(2, &[]);
    let file = server.upload("a".to_owned(), b"grapevine".to_vec()).await.unwrap();
    server.stop();
    std::fs::remove_dir_all(server.dir().join("peers")).unwrap();
    server.restart();
    let is_held = async || server.get::<FileOut>(&format!("/files/{}/meta", file.id)).await.peers_holding == Some(2);
    eventually("both peers hold the file again", is_held).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_reaches_every_peer_with_legacy_log_lines() {
    let server = Server::start(5, &[]);
    let file = server.upload("README.md".to_owned(), b"hello".to_vec()).await.unwrap();
    server.process().wait_for_log(forwarded(&file.id));
    server.wait_for_propagation(5, &[(file.id.clone(), Vec::new())].into()).await;
    assert_eq!(server.process().count(applied(&file.id)), 5 + ORIGIN_PEERS);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_in_a_server_crash() {
    let mut server = Server::start(5, &[]);
    let acknowledged = server
        .upload_many(async |server: &mut Server| {
            // Kill the server with uploads in flight.
            let group: Vec<_> = (0..CONCURRENCY).map(|n| server.upload(format!("cut-{n}"), vec![7; 200_000])).collect();
            let uploads = futures_util::future::join_all(group);
            drop(tokio::time::timeout(Duration::from_millis(20), uploads).await);
            server.kill();
            server.restart();
        })
        .await;
    assert_eq!(acknowledged.len(), UPLOADS);
    for (id, content) in &acknowledged {
        assert_eq!(server.download(id).await, *content);
    }
    server.wait_for_propagation(5, &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_in_a_rabbitmq_crash() {
    let mut rabbit = Rabbit::prepare().await;
    // Uploads are accepted while the broker is unavailable.
    let mut server = Server::start(5, &["--amqp-url", &rabbit.url()]);
    let early = server.upload("early".to_owned(), b"before the broker".to_vec()).await.unwrap();
    let ready: ReadyOut = server.get("/ready").await;
    assert!(ready.ready && ready.outbox >= Some(1), "{ready:?}");
    rabbit.restart().await;
    server.wait_for_propagation(5, &[(early.id.clone(), Vec::new())].into()).await;

    let acknowledged = server
        .upload_many(async |_: &mut Server| {
            rabbit.kill().await;
            rabbit.restart().await;
        })
        .await;
    assert_eq!(acknowledged.len(), UPLOADS, "uploads must succeed during the broker outage");
    server.wait_for_propagation(5, &acknowledged).await;
    for id in acknowledged.keys() {
        let times = server.process().count(applied(id));
        assert_eq!(times, 5 + ORIGIN_PEERS, "each peer must apply {id} exactly once");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn separate_bridge_and_peer_processes_survive_crashes() {
    let rabbit = Rabbit::start().await;
    let url = rabbit.url();
    let [one, two, three] = free_ports().map(|port| port.to_string());
    let at = |port: &str| SocketAddr::from(([127, 0, 0, 1], port.parse().unwrap()));
    let [entry, other] = [&one, &two].map(|port| at(port).to_string());
    let first = || Process::start(&["peer", "--port", &one, "--inject", "track_a:1"]);
    let first_peer = first();
    first_peer.wait_for_log(Line::Listening(at(&one)));
    let second_peer = Process::start(&["peer", "--port", &two, "--peer", &entry]);
    second_peer.wait_for_log(Line::Connected(at(&one)));
    first_peer.wait_for_log(Line::Learned(at(&two)));
    let third_peer = Process::start(&["peer", "--port", &three, "--peer", &other]);
    third_peer.wait_for_logs(&[Line::Learned(at(&one)).to_string(), applied("track_a")]);

    let bridge = Process::start(&["bridge", "--peer", &entry, "--amqp-url", &url]);
    let server = Server::start(0, &["--no-bridge", "--amqp-url", &url]);
    let file = server.upload("README.md".to_owned(), b"one".to_vec()).await.unwrap();
    bridge.wait_for_log(forwarded(&file.id));
    for peer in [&first_peer, &second_peer, &third_peer] {
        peer.wait_for_log(applied(&file.id));
    }
    bridge.kill();

    let bridge = Process::start(&["bridge", "--peer", &entry, "--peer", &other, "--amqp-url", &url]);
    bridge.wait_for_log(Line::Forwarding(at(&one)));
    first_peer.freeze();
    let file = server.upload("frozen".to_owned(), b"three".to_vec()).await.unwrap();
    bridge.wait_for_log(forwarded(&file.id));
    assert_eq!(bridge.count("[Bridge] forward failed"), 0, "the bridge waited for the frozen peer to time out");
    second_peer.wait_for_log(applied(&file.id));
    first_peer.thaw();
    first_peer.kill();
    let file = server.upload("again".to_owned(), b"two".to_vec()).await.unwrap();
    bridge.wait_for_log(forwarded(&file.id));
    second_peer.wait_for_log(applied(&file.id));
    third_peer.wait_for_log(applied(&file.id));

    let first_again = first();
    first_again.wait_for_log(applied(&file.id));
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_catalogue_is_reported_and_next_version_skips_ahead() {
    let mut server = Server::start(2, &[]);
    let file = server.upload("README.md".to_owned(), b"one".to_vec()).await.unwrap();
    server.wait_for_propagation(2, &[(file.id.clone(), Vec::new())].into()).await;
    let (catalogue, copy) = (server.dir.path().join("grapevine.db"), server.dir.path().join("copy"));
    server.stop();
    std::fs::copy(&catalogue, &copy).unwrap();
    server.restart();
    assert_eq!(server.replace(&file.id, 1).await, 2);
    server.wait_for_propagation(2, &[(file.id.clone(), Vec::new())].into()).await;
    server.stop();
    std::fs::rename(&copy, &catalogue).unwrap();
    server.restart();

    let behind = format!("{} (catalogue: v1, peers: v2)", file.id);
    eventually("CatalogueBehind is raised", async || {
        server.catalogue_behind().await.is_some_and(|detail| detail.contains(&behind))
    })
    .await;
    let meta = async || server.get::<FileOut>(&format!("/files/{}/meta", file.id)).await;
    assert_eq!((meta().await.version, meta().await.peers_reached), (1, Some(0)), "no peer is at this version");
    assert_eq!(server.replace(&file.id, 1).await, 3);
    server.wait_for_propagation(2, &[(file.id.clone(), Vec::new())].into()).await;
    eventually("CatalogueBehind clears", async || server.catalogue_behind().await.is_none()).await;

    // Another peer publishes a newer version of the same file.
    let peers: Vec<PeerOut> = server.get("/peers").await;
    let (entry, injected) = (peers[0].addr.to_string(), format!("{}:9", file.id));
    let _other = Process::start(&["peer", "--port", "0", "--peer", &entry, "--inject", &injected]);
    let behind = format!("{} (catalogue: v3, peers: v9)", file.id);
    eventually("CatalogueBehind is raised", async || {
        server.catalogue_behind().await.is_some_and(|detail| detail.contains(&behind))
    })
    .await;
    // The origin peer raises the condition, possibly before the other peers have the version.
    eventually("no peer is at version 3", async || meta().await.peers_reached == Some(0)).await;
    let delete = server.client.delete(format!("{}/files/{}", server.url, file.id)).header("X-User-Id", "alice");
    assert_eq!(delete.header("if-match", "\"3\"").send().await.unwrap().status(), StatusCode::NO_CONTENT);
    eventually("CatalogueBehind clears", async || server.catalogue_behind().await.is_none()).await;
    server.process().wait_for_log(Line::Forwarded(&file.id.parse().unwrap(), Version(10)));
}

#[tokio::test(flavor = "multi_thread")]
async fn next_version_does_not_skip_beyond_the_version_step() {
    let server = Server::start(1, &[]);
    let file = server.upload("README.md".to_owned(), b"one".to_vec()).await.unwrap();
    server.wait_for_propagation(1, &[(file.id.clone(), Vec::new())].into()).await;
    let peers: Vec<PeerOut> = server.get("/peers").await;
    let (entry, last) = (peers[0].addr.to_string(), VERSION_STEP);
    let _other = Process::start(&["peer", "--port", "0", "--peer", &entry, "--inject", &format!("{}:{last}", file.id)]);
    let behind = format!("{} (catalogue: v1, peers: v{last})", file.id);
    eventually("CatalogueBehind is raised", async || {
        server.catalogue_behind().await.is_some_and(|detail| detail.contains(&behind))
    })
    .await;
    assert_eq!(server.replace(&file.id, 1).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_local_peer_rejoins_and_catches_up() {
    let server = Server::start(3, &[]);
    let peers: Vec<PeerOut> = server.get("/peers").await;
    let act = |id: String, action: &'static str| {
        let request = server.client.post(format!("{}/peers/{id}/actions", server.url)).header("X-User-Id", "alice");
        request.json(&BTreeMap::from([("action", action)])).send()
    };
    let killed = act(peers[0].id.clone(), "kill").await.unwrap();
    assert!(killed.status().is_success(), "{}", killed.text().await.unwrap());
    let file = server.upload("meanwhile".to_owned(), b"x".to_vec()).await.unwrap();
    server.wait_for_propagation(2, &[(file.id.clone(), Vec::new())].into()).await;
    let back = act(peers[0].id.clone(), "rejoin").await.unwrap();
    assert!(back.status().is_success(), "{}", back.text().await.unwrap());
    server.wait_for_propagation(3, &[(file.id, Vec::new())].into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn startup_log_is_short_and_shutdown_has_no_warnings() {
    let mut server = Server::start(5, &[]);
    let file = server.upload("README.md".to_owned(), b"hello".to_vec()).await.unwrap();
    server.wait_for_propagation(5, &[(file.id, Vec::new())].into()).await;
    let (status, lines) = server.process.take().unwrap().stop();
    assert!(status.success(), "{status}");
    let output = lines.join("\n");
    let ready = lines.iter().position(|line| line.contains(&Line::Ready(None).to_string())).unwrap();
    // Allows two lines per peer, plus the disk, bridge and broker.
    assert!(ready <= 15, "{output}");
    assert!(!lines.iter().any(|line| line.contains("WARN") || line.contains("ERROR")), "{output}");
}
