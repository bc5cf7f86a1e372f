//! Interoperability with the legacy JSON-lines protocol over real TCP.
//!
//! The mock mirrors the legacy implementation. It dials every known address and never reads from those connections,
//! greets inbound connections, sends its full state every two seconds, and disconnects on an invalid line or one longer
//! than 64 KiB.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_p2p::peer::event_publisher::EventPublisher;
use grapevine_p2p::peer::observer::Observers;
use grapevine_p2p::peer::status::StatusConfig;
use grapevine_p2p::peer::{self, PeerConfig, PeerHandle};
use grapevine_testbed::wait::{TIMEOUT, eventually};
use serde_json::{Value, json};
use shared::gossip::config::Config;
use shared::ids::{FileId, Version};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::{TcpListener, TcpStream};

/// The default line limit of asyncio's `StreamReader`.
const LINE_LIMIT: u64 = 64 * 1024;
const DIAL_EVERY: Duration = Duration::from_millis(500);
const GOSSIP_EVERY: Duration = Duration::from_secs(2);
/// More files than fit into one line of [`LINE_LIMIT`] bytes.
const MANY: usize = 2500;

#[derive(Default)]
struct LegacyState {
    files: BTreeMap<String, u64>,
    peers: BTreeSet<String>,
    /// Number of connections closed because of invalid input.
    refused: usize,
}

#[derive(Clone)]
struct MockLegacyPeer {
    addr: SocketAddr,
    known: Arc<Mutex<LegacyState>>,
}

impl MockLegacyPeer {
    async fn start(tasks: &Tasks, peers: &[SocketAddr], files: &[(&str, u64)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let known = LegacyState {
            files: files.iter().map(|(file, version)| ((*file).to_owned(), *version)).collect(),
            peers: peers.iter().map(SocketAddr::to_string).collect(),
            refused: 0,
        };
        let legacy = Self { addr: listener.local_addr().unwrap(), known: Arc::new(Mutex::new(known)) };
        let token = tasks.token().clone();
        tasks.spawn(token.clone().run_until_cancelled_owned(legacy.clone().accept(listener, tasks.clone())));
        tasks.spawn(token.run_until_cancelled_owned(legacy.clone().gossip()));
        legacy
    }

    fn read<T>(&self, read: impl FnOnce(&LegacyState) -> T) -> T {
        read(&self.known.lock().unwrap())
    }

    fn version(&self, file: &str) -> Option<u64> {
        self.read(|known| known.files.get(file).copied())
    }

    fn knows_peer(&self, addr: SocketAddr) -> bool {
        self.read(|known| known.peers.contains(&addr.to_string()))
    }

    async fn accept(self, listener: TcpListener, tasks: Tasks) {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let serve = tasks.token().clone().run_until_cancelled_owned(self.clone().serve(stream));
            tasks.spawn(serve);
        }
    }

    async fn serve(self, stream: TcpStream) {
        let (input, mut output) = stream.into_split();
        if !send_line(&mut output, &self.hello()).await {
            return;
        }
        let mut input = BufReader::new(input);
        loop {
            let mut line = Vec::new();
            match (&mut input).take(LINE_LIMIT).read_until(b'\n', &mut line).await {
                Ok(0) | Err(_) => return,
                Ok(_) if line.last() == Some(&b'\n') && self.apply_line(&line).is_some() => {}
                Ok(_) => return self.known.lock().unwrap().refused += 1,
            }
        }
    }

    /// Applies one line. Returns `None` where the legacy implementation raises an exception.
    fn apply_line(&self, line: &[u8]) -> Option<()> {
        let message: Value = serde_json::from_slice(line).ok()?;
        let known = &mut *self.known.lock().unwrap();
        match message.as_object()?.get("type")?.as_str()? {
            "hello" => self.learn(known, message["from"].as_str()?),
            "state" => {
                for (file, version) in message["files"].as_object()? {
                    merge(known, file, version.as_u64()?);
                }
                message["peers"].as_array()?.iter().try_for_each(|addr| self.learn(known, addr.as_str()?))
            }
            "event" => {
                merge(known, message["file_id"].as_str()?, message["version"].as_u64()?);
                Some(())
            }
            _ => Some(()),
        }
    }

    fn learn(&self, known: &mut LegacyState, addr: &str) -> Option<()> {
        // `host, port = addr.split(":")` fails with more than one colon.
        let (host, port) = addr.split_once(':')?;
        let usable = !host.is_empty() && port.parse::<u16>().is_ok();
        if usable && addr != self.addr.to_string() {
            known.peers.insert(addr.to_owned());
        }
        usable.then_some(())
    }

    fn hello(&self) -> Value {
        json!({"type": "hello", "from": self.addr.to_string(), "ts": 1})
    }

    async fn gossip(self) {
        let mut dialled: BTreeMap<String, TcpStream> = BTreeMap::new();
        let mut dial = tokio::time::interval(DIAL_EVERY);
        let mut gossip_timer = tokio::time::interval(GOSSIP_EVERY);
        loop {
            let is_gossip_tick = tokio::select! {
                _ = dial.tick() => false,
                _ = gossip_timer.tick() => true,
            };
            let peers: Vec<String> = self.read(|known| known.peers.iter().cloned().collect());
            for addr in peers.into_iter().filter(|_| !is_gossip_tick) {
                if !dialled.contains_key(&addr)
                    && let Ok(mut stream) = TcpStream::connect(&addr).await
                    && send_line(&mut stream, &self.hello()).await
                {
                    dialled.insert(addr, stream);
                }
            }
            let state = self.read(|known| {
                let from = self.addr.to_string();
                json!({"type": "state", "from": from, "files": known.files, "peers": known.peers, "ts": 3})
            });
            let all: Vec<String> = dialled.keys().filter(|_| is_gossip_tick).cloned().collect();
            for addr in all {
                let Some(stream) = dialled.get_mut(&addr) else { continue };
                if !send_line(stream, &state).await {
                    dialled.remove(&addr);
                }
            }
        }
    }
}

fn merge(known: &mut LegacyState, file: &str, version: u64) {
    let mine = known.files.entry(file.to_owned()).or_default();
    *mine = version.max(*mine);
}

trait LineSink: AsyncWriteExt + Unpin {}
impl LineSink for OwnedWriteHalf {}
impl LineSink for TcpStream {}

async fn send_line(output: &mut impl LineSink, message: &Value) -> bool {
    output.write_all(format!("{message}\n").as_bytes()).await.is_ok()
}

struct Overlay {
    hub: Hub,
    tasks: Tasks,
}

impl Overlay {
    fn new() -> Self {
        Self { hub: Hub::new(10_000, false), tasks: Tasks::default() }
    }

    async fn peer(&self, contacts: &[SocketAddr], config: PeerConfig) -> PeerHandle {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = PeerConfig { contacts: contacts.iter().map(|contact| (*contact).into()).collect(), ..config };
        let observers = Observers::default().and(Arc::new(EventPublisher::new(self.hub.clone(), None)));
        peer::spawn(listener, config, StatusConfig::default(), observers, &[], &self.tasks).await.unwrap()
    }

    async fn known_by(&self, count: u32, file: &str, version: u64) {
        let id: FileId = file.parse().unwrap();
        let reached = async || self.hub.read(|overview| overview.reached(&id, Version(version))) == Some(count);
        eventually(&format!("{file} v{version} known by {count}"), reached).await;
    }
}

impl Drop for Overlay {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}

fn injecting(files: impl IntoIterator<Item = String>) -> PeerConfig {
    let inject = files.into_iter().map(|file| (file.parse().unwrap(), Version(1))).collect();
    PeerConfig { inject, ..PeerConfig::default() }
}

fn uuid(number: usize) -> String {
    format!("0193a5c0-7b1e-7000-8000-{number:012}")
}

#[tokio::test(flavor = "multi_thread")]
async fn legacy_bridge_events_survive_immediate_close() {
    let cluster = Overlay::new();
    let first = cluster.peer(&[], PeerConfig::default()).await;
    let _second = cluster.peer(&[first.addr], PeerConfig::default()).await;
    for number in 1..=20 {
        let mut bridge = TcpStream::connect(first.addr).await.unwrap();
        let line = format!("{{\"type\": \"event\", \"file_id\": \"f\", \"version\": {number}, \"ts\": 0}}\n");
        bridge.write_all(line.as_bytes()).await.unwrap();
        drop(bridge);
        cluster.known_by(2, "f", number).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_lines_close_only_the_offending_link() {
    let cluster = Overlay::new();
    let first = cluster.peer(&[], injecting(["before".to_owned()])).await;
    let legacy = MockLegacyPeer::start(&cluster.tasks, &[first.addr], &[]).await;
    eventually("the legacy peer learns the first file", async || legacy.version("before") == Some(1)).await;
    for junk in ["{]\n", "{\"type\":\n", &"{".repeat(2 << 20)] {
        assert!(is_closed_after(first.addr, junk.as_bytes()).await);
    }
    let _second = cluster.peer(&[first.addr], injecting(["after".to_owned()])).await;
    cluster.known_by(2, "after", 1).await;
    eventually("the legacy peer learns the second file", async || legacy.version("after") == Some(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn json_lines_are_rejected_when_disabled() {
    let cluster = Overlay::new();
    let gossip = Config { original: false, ..Config::default() };
    let peer = cluster.peer(&[], PeerConfig { gossip, ..PeerConfig::default() }).await;
    let line = b"{\"type\": \"event\", \"file_id\": \"f\", \"version\": 1, \"ts\": 0}\n";
    assert!(is_closed_after(peer.addr, line).await);
    assert_eq!(cluster.hub.read(|overview| overview.reached(&"f".parse().unwrap(), Version(1))), None);
}

/// Returns whether the peer closes the connection after these bytes. A reset, caused by unread input, also counts.
async fn is_closed_after(addr: SocketAddr, bytes: &[u8]) -> bool {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    // The peer may close the connection before the write completes.
    drop(stream.write_all(bytes).await);
    let mut ignored = tokio::io::sink();
    tokio::time::timeout(TIMEOUT, tokio::io::copy(&mut stream, &mut ignored)).await.is_ok()
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn legacy_peer_joins_and_exchanges_files_and_peers() {
        let cluster = Overlay::new();
        let first = cluster.peer(&[], injecting((0..MANY).map(uuid))).await;
        let second = cluster.peer(&[first.addr], PeerConfig::default()).await;
        let legacy = MockLegacyPeer::start(&cluster.tasks, &[second.addr], &[("theirs", 4)]).await;
        cluster.known_by(2, "theirs", 4).await;
        let all = (0..MANY).map(uuid).collect::<Vec<_>>();
        eventually("the legacy peer learns all files", async || all.iter().all(|file| legacy.version(file) == Some(1)))
            .await;
        eventually("the legacy peer learns all peers", async || {
            [&first, &second].iter().all(|o| legacy.knows_peer(o.addr))
        })
        .await;
        // The legacy peer's state now exceeds 64 KiB. Grapevine still accepts the line.
        legacy.known.lock().unwrap().files.insert("late".to_owned(), 2);
        cluster.known_by(2, "late", 2).await;
        assert_eq!(legacy.read(|known| known.refused), 0, "the legacy peer could not parse a line");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn peer_can_join_through_a_legacy_peer() {
        let cluster = Overlay::new();
        let far = cluster.peer(&[], injecting(["ours".to_owned()])).await;
        let legacy = MockLegacyPeer::start(&cluster.tasks, &[far.addr], &[("theirs", 4)]).await;
        let near = cluster.peer(&[legacy.addr], PeerConfig::default()).await;
        cluster.known_by(2, "theirs", 4).await;
        cluster.known_by(2, "ours", 1).await;
        let linked = |o: &shared::wire::overview::Overview| o.peers[&near.id()].neighbours.contains(&far.id());
        eventually("the Grapevine peers become neighbours", async || cluster.hub.read(linked)).await;
        eventually("the legacy peer learns the file", async || legacy.version("ours") == Some(1)).await;
        assert_eq!(legacy.read(|known| known.refused), 1, "only the initial binary Hello may be rejected");
    }
}
