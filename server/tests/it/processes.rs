//! Standalone peer processes that are killed, frozen and restarted under load, observed through their logs.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::{Duration, Instant};

use grapevine_base::log_lines::Line;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::support::peer_client::PeerClient;
use crate::support::ports::free_ports;
use crate::support::process::{Process, TIMEOUT, applied};

const PEERS: usize = 6;
/// Number of changes per batch.
const CHANGES: usize = 50;
/// Generous timeout for detecting a frozen peer. Under traffic, detection takes about 4 s, plus up to 3 s on links that
/// only carry announcements.
const LOST_WITHIN: Duration = Duration::from_secs(30);

/// How long a peer stays frozen while connections queue up.
const FREEZE_TIME: Duration = Duration::from_secs(2);

/// A restartable `grapevine peer` process with its own data directory.
struct Peer {
    process: Option<Process>,
    args: Vec<String>,
    addr: SocketAddr,
    dir: TempDir,
}

impl Peer {
    fn start(contact: Option<&Self>, more: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [port] = free_ports();
        let addr = SocketAddr::from(([127, 0, 0, 1], port));
        let mut args = vec!["peer".to_owned(), "--port".to_owned(), port.to_string()];
        args.extend(["--data-dir".to_owned(), dir.path().to_str().unwrap().to_owned()]);
        if let Some(contact) = contact {
            args.extend(["--peer".to_owned(), contact.addr.to_string()]);
        }
        args.extend(more.iter().map(|word| (*word).to_owned()));
        let mut peer = Self { process: None, args, addr, dir };
        peer.restart();
        peer
    }

    fn restart(&mut self) {
        let args: Vec<&str> = self.args.iter().map(String::as_str).collect();
        self.process = Some(Process::start(&args));
        self.process().wait_for_log(Line::Listening(self.addr));
    }

    fn kill(&mut self) {
        self.process.take().unwrap().kill();
    }

    fn process(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    /// The short ID under which other peers log this one.
    fn name(&self) -> String {
        let line = self.process().wait_for_log(Line::Listening(self.addr));
        let (_, name) = line.split_once("peer.id=").unwrap();
        name.split_whitespace().next().unwrap().to_owned()
    }

    /// Waits until the peer has logged all of `files` as applied.
    fn wait_for_updates(&self, files: &[String]) {
        let lines: Vec<String> = files.iter().map(|file| applied(file)).collect();
        self.process().wait_for_logs(&lines);
    }

    fn has_applied(&self, file: &str) -> bool {
        self.process().count(applied(file)) > 0
    }

    /// Submits changes and waits until the peer has persisted them.
    async fn submit(&self, files: &[String]) {
        let mut client = PeerClient::client(self.addr).await;
        client.submit(files).await;
        client.wait_for_accepted(files.len()).await;
    }
}

/// Starts [`PEERS`] peers whose only contact is the first one.
fn overlay() -> Vec<Peer> {
    let first = Peer::start(None, &[]);
    let others: Vec<Peer> = (1..PEERS).map(|_| Peer::start(Some(&first), &[])).collect();
    for peer in &others {
        peer.process().wait_for_log(Line::Connected(first.addr));
    }
    std::iter::once(first).chain(others).collect()
}

/// Generates file IDs of which none is a substring of another.
fn files(about: &str) -> Vec<String> {
    (0..CHANGES).map(|number| format!("{about}-{number:03}")).collect()
}

/// Waits until all peers have the same catalogue fingerprint.
async fn wait_for_convergence(peers: &[Peer]) {
    let end = Instant::now() + TIMEOUT;
    loop {
        let mut catalogues = Vec::new();
        for peer in peers {
            catalogues.push(PeerClient::client(peer.addr).await.catalogue_fingerprint().await);
        }
        if catalogues.windows(2).all(|pair| pair[0] == pair[1]) {
            return;
        }
        assert!(Instant::now() < end, "the catalogues did not converge: {catalogues:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_peers_do_not_block_others_and_catch_up() {
    let mut peers = overlay();
    let (before, meanwhile, after) = (files("before"), files("meanwhile"), files("after"));
    let killed = [2, 4];
    peers[0].submit(&before).await;
    for peer in &peers {
        peer.wait_for_updates(&before);
    }
    for index in killed {
        // Accepting this marker also persists all earlier updates.
        peers[index].submit(&[format!("mark-{index}")]).await;
    }
    let names = killed.map(|index| peers[index].name());

    let mut client = PeerClient::client(peers[0].addr).await;
    client.submit(&meanwhile).await;
    for index in killed {
        peers[index].kill();
    }
    client.wait_for_accepted(CHANGES).await;
    peers[0].submit(&after).await;
    for index in [0, 1, 3, 5] {
        peers[index].wait_for_updates(&meanwhile);
        peers[index].wait_for_updates(&after);
    }

    for index in killed {
        peers[index].restart();
        peers[index].wait_for_updates(&after);
    }
    wait_for_convergence(&peers).await;
    assert_eq!(killed.map(|index| peers[index].name()), names, "peer IDs must survive a restart");
    for index in killed {
        let again = before.iter().find(|file| peers[index].has_applied(file));
        assert_eq!(again, None, "a persisted update was applied again");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_peer_does_not_block_others_and_catches_up() {
    let peers = overlay();
    let (frozen, others) = peers.split_last().unwrap();
    let (before, meanwhile) = (files("before"), files("meanwhile"));
    others[0].submit(&before).await;
    frozen.wait_for_updates(&before);
    let name = frozen.name();

    frozen.process().freeze();
    let stopped = Instant::now();
    others[0].submit(&meanwhile).await;
    for peer in others {
        peer.wait_for_updates(&meanwhile);
    }
    let mut lost = 0;
    for peer in others {
        let links = peer.process().count(Line::Connected(frozen.addr));
        let left = LOST_WITHIN.saturating_sub(stopped.elapsed());
        peer.process().wait_for_log_count(Line::Lost(&name, frozen.addr, ""), links, left);
        lost += links;
    }
    assert!(lost > 0, "the frozen peer had no neighbours");
    assert!(!frozen.has_applied(&meanwhile[0]));

    frozen.process().thaw();
    frozen.wait_for_updates(&meanwhile);
    wait_for_convergence(&peers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_peer_joins_after_the_first_peer_is_gone() {
    let mut peers = overlay();
    let (before, after) = (files("before"), files("after"));
    peers[0].submit(&before).await;
    for peer in &peers {
        peer.wait_for_updates(&before);
    }
    let mut first = peers.remove(0);
    first.kill();
    let newcomer = Peer::start(Some(&peers[2]), &["--inject", "hello-world:1"]);
    newcomer.wait_for_updates(&before);
    for peer in &peers {
        peer.wait_for_updates(&["hello-world".to_owned()]);
    }
    newcomer.submit(&after).await;
    peers.push(newcomer);
    for peer in &peers {
        peer.wait_for_updates(&after);
    }
    wait_for_convergence(&peers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_input_is_logged_and_counted() {
    let peer = Peer::start(None, &[]);
    let mut stranger = PeerClient::connect(peer.addr).await;
    stranger.write(&[0xff; 64]).await;
    let line = peer.process().wait_for_log(Line::Refused(stranger.addr(), "bad frame: "));
    assert!(line.contains("offences=1"), "{line}");
    let mut legacy = PeerClient::connect(peer.addr).await;
    legacy.write(b"{\"type\": \n").await;
    let line = peer.process().wait_for_log(Line::Refused(legacy.addr(), "bad line: "));
    assert!(line.contains("offences=2"), "{line}");
    let mut client = PeerClient::client(peer.addr).await;
    client.write(&[0; 4]).await;
    let line = peer.process().wait_for_log(Line::Refused(client.addr(), "bad frame: empty frame"));
    assert!(line.contains("offences=3"), "{line}");
    peer.submit(&files("after")).await;
}

/// Sends one event from 127.0.0.2 and disconnects, like the legacy bridge.
async fn send_legacy_event(to: SocketAddr, file: &str) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::new(127, 0, 0, 2), 0).into()).unwrap();
    let mut stream = socket.connect(to).await.unwrap();
    let line = format!("{{\"type\": \"event\", \"file_id\": \"{file}\", \"version\": 1, \"ts\": 0}}\n");
    stream.write_all(line.as_bytes()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn bursts_of_single_event_connections_lose_nothing() {
    let peer = Peer::start(None, &[]);
    for number in 0..500 {
        send_legacy_event(peer.addr, &format!("quick-{number}")).await;
    }
    peer.process().wait_for_log_count("[P2P] event applied quick-", 500, TIMEOUT);
    peer.process().freeze();
    for number in 0..300 {
        send_legacy_event(peer.addr, &format!("waiting-{number}")).await;
    }
    tokio::time::sleep(FREEZE_TIME).await;
    peer.process().thaw();
    peer.process().wait_for_log_count("[P2P] event applied waiting-", 300, TIMEOUT);
    assert_eq!(peer.process().count("refused"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn legacy_lines_are_parsed_leniently_and_errors_are_logged() {
    let peer = Peer::start(None, &[]);
    let mut stream = TcpStream::connect(peer.addr).await.unwrap();
    let lines = concat!(
        "  {\"type\": \"event\", \"file_id\": \"spaces\", \"version\": 1.0}\n",
        "{\"type\": \"event\", \"file_id\": \"\", \"version\": 1}\n\n",
        "{\"type\": \"state\", \"files\": {\"state\": \"1\"}}\n",
        "{\"type\": \"event\", \"file_id\": \"no-end\", \"version\": \"1\"}",
    );
    stream.write_all(lines.as_bytes()).await.unwrap();
    drop(stream);
    for file in ["spaces", "state", "no-end"] {
        peer.wait_for_updates(&[file.to_owned()]);
    }
    let line =
        peer.process().wait_for_log("[P2P] invalid legacy message: 127.0.0.1: missing or invalid field \"file_id\"");
    assert!(line.contains("lines=1"), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn mixing_up_http_and_peer_ports_is_diagnosed() {
    let peer = Peer::start(None, &[]);
    let mut browser = TcpStream::connect(peer.addr).await.unwrap();
    browser.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    peer.process().wait_for_log("bad frame: received HTTP on a peer connection; check that the API");

    let api = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let lost = Peer::start(None, &["--peer", &api.local_addr().unwrap().to_string()]);
    let (mut stream, _) = api.accept().await.unwrap();
    stream.read_u8().await.unwrap();
    stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
    let text = "[P2P] failed to join through 127.0.0.1:";
    let line = lost.process().wait_for_log(text);
    assert!(line.contains("received HTTP on a peer connection; check that the API"), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_join_failure_is_logged_once_on_both_sides() {
    let strict = Peer::start(None, &[]);
    let [unused] = free_ports();
    let nowhere = format!("127.0.0.1:{unused}");
    let lost = Peer::start(Some(&strict), &["--cluster", "another", "--peer", &nowhere, "--peer", "no.such.invalid:1"]);
    let here = strict.addr;
    let reasons = [
        format!("[P2P] failed to join through {here}: cluster \"grapevine\"; this peer is in \"another\""),
        format!("[P2P] failed to join through {nowhere}: Connection refused"),
        "[P2P] failed to join through no.such.invalid:1: failed to resolve no.such.invalid".to_owned(),
    ];
    lost.process().wait_for_logs(&reasons);
    strict.process().wait_for_log("cluster \"another\"; this peer is in \"grapevine\"");
    // The condition is raised after ten seconds of failed attempts.
    lost.process().wait_for_log("isolated peer: peer ");
    for reason in &reasons {
        assert_eq!(lost.process().count(reason), 1, "{reason}");
    }
    assert_eq!(strict.process().count("[P2P] refused 127.0.0.1"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_include_advertised_and_lost_neighbour_addresses() {
    let [port] = free_ports();
    let args = ["peer", "--host", "127.0.0.3", "--port", &port.to_string(), "--advertise", "127.0.0.1:9"];
    let hidden = Process::start(&args);
    hidden.wait_for_log(format!("[P2P] listening 127.0.0.3:{port}, advertised as 127.0.0.1:9"));
    let mut first = Peer::start(None, &[]);
    let second = Peer::start(Some(&first), &[]);
    second.process().wait_for_log(format!("[P2P] connected {}", first.addr));
    let name = first.name();
    first.kill();
    second.process().wait_for_log(format!("[P2P] lost neighbour {name} at {}: ", first.addr));
}

fn copy(from: &TempDir) -> TempDir {
    let to = tempfile::tempdir().unwrap();
    let copied = Command::new("cp").arg("-r").arg(from.path().join(".")).arg(to.path()).status().unwrap();
    assert!(copied.success());
    to
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_data_directory_needs_a_new_identity() {
    let other = Peer::start(None, &[]);
    let mut first = Peer::start(Some(&other), &["--inject", "kept:1"]);
    other.wait_for_updates(&["kept".to_owned()]);
    first.submit(&["mark".to_owned()]).await;
    first.kill();
    let dir = copy(&first.dir);
    first.restart();
    first.process().wait_for_log("[P2P] connected");
    let [port] = free_ports();
    let (port, path, contact) = (port.to_string(), dir.path().to_str().unwrap(), other.addr.to_string());
    let args = ["peer", "--port", &port, "--data-dir", path, "--peer", &contact];
    let duplicate = Process::start(&args);
    duplicate.wait_for_log(
        "has the same identity: was its data directory copied? Stop one of them. \
         To get a new identity, start once with --new-identity",
    );
    first.process().wait_for_log(format!("[P2P] the peer at 127.0.0.1:{port} has the same identity as this peer"));
    assert_eq!(first.process().count("[P2P] lost neighbour"), 0, "the older peer must keep its links");
    duplicate.kill();
    let cured = Process::start(&[&args[..], &["--new-identity"]].concat());
    cured.wait_for_log("[P2P] connected");
    let mut client = PeerClient::client(SocketAddr::from(([127, 0, 0, 1], port.parse().unwrap()))).await;
    assert_eq!(client.catalogue_fingerprint().await.count, 2, "the catalogue must survive --new-identity");
    assert_eq!(cured.count("same identity"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_logs_its_counters_on_shutdown() {
    let other = Peer::start(None, &["--inject", "f:1", "--inject", "g:1"]);
    let [port] = free_ports();
    let peer = Process::start(&["peer", "--port", &port.to_string(), "--peer", &other.addr.to_string()]);
    peer.wait_for_log(applied("f"));
    peer.wait_for_log(applied("g"));
    let (_, lines) = peer.stop();
    let counted = lines.iter().find(|line| line.contains("[P2P] counters: ")).unwrap();
    for part in ["applied 2, ", "received.news 2", "neighbour_up 1", "closed.leaving 1"] {
        assert!(counted.contains(part), "{counted}");
    }
}

#[test]
fn json_log_and_filter_keep_released_targets() {
    // `Process` removes `RUST_LOG` from the command's environment, so a wrapper sets it.
    let mut command = Command::new("env");
    command.args(["RUST_LOG=server::peer=info", env!("CARGO_BIN_EXE_grapevine")]);
    let peer = Process::start_via(command, &["peer", "--port", "0", "--log-format", "json"]);
    peer.wait_for_log("[P2P] listening");
    for line in peer.stop().1 {
        let record: serde_json::Value = serde_json::from_str(&line).expect(&line);
        assert_eq!(record["target"], "server::peer::log", "{line}");
    }
}
