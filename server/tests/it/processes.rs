//! Standalone peer processes that are killed, frozen and restarted under load, observed through their logs.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use grapevine_base::log_lines::Line;
use grapevine_testbed::node::Node;
use grapevine_testbed::ports::free_ports;
use grapevine_testbed::process::{Process, applied};
use grapevine_testbed::wait::TIMEOUT;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::support::peer_client::PeerClient;

const PEERS: usize = 6;
/// Number of changes per batch.
const CHANGES: usize = 50;
/// Generous timeout for detecting a frozen peer. Under traffic, detection takes about 4 s, plus up to 3 s on links that
/// only carry announcements.
const LOST_WITHIN: Duration = Duration::from_secs(30);

/// How long a peer stays frozen while connections queue up.
const FREEZE_TIME: Duration = Duration::from_secs(2);

/// The short ID under which other peers log this one.
fn logged_id(peer: &Node) -> String {
    let line = peer.process().wait_for_log(Line::Listening(peer.socket_addr()));
    let (_, name) = line.split_once("peer.id=").unwrap();
    name.split_whitespace().next().unwrap().to_owned()
}

/// Waits until the peer has logged all of `files` as applied.
fn wait_for_updates(peer: &Node, files: &[String]) {
    let lines: Vec<String> = files.iter().map(|file| applied(file)).collect();
    peer.process().wait_for_logs(&lines);
}

fn has_applied(peer: &Node, file: &str) -> bool {
    peer.process().count(applied(file)) > 0
}

/// Submits changes and waits until the peer has persisted them.
async fn submit(peer: &Node, files: &[String]) {
    let mut client = PeerClient::client(peer.socket_addr()).await;
    client.submit(files).await;
    client.wait_for_accepted(files.len()).await;
}

/// Starts [`PEERS`] peers whose only contact is the first one.
fn overlay() -> Vec<Node> {
    let first = Node::join(&[], &[]);
    let others: Vec<Node> = (1..PEERS).map(|_| Node::join(&[first.port], &[])).collect();
    for peer in &others {
        peer.process().wait_for_log(Line::Connected(first.socket_addr()));
    }
    std::iter::once(first).chain(others).collect()
}

/// Generates file IDs of which none is a substring of another.
fn files(about: &str) -> Vec<String> {
    (0..CHANGES).map(|number| format!("{about}-{number:03}")).collect()
}

/// Waits until all peers have the same catalogue fingerprint.
async fn wait_for_convergence(peers: &[Node]) {
    let end = Instant::now() + TIMEOUT;
    loop {
        let mut catalogues = Vec::new();
        for peer in peers {
            catalogues.push(PeerClient::client(peer.socket_addr()).await.catalogue_fingerprint().await);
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
    submit(&peers[0], &before).await;
    for peer in &peers {
        wait_for_updates(peer, &before);
    }
    for index in killed {
        // Accepting this marker also persists all earlier updates.
        submit(&peers[index], &[format!("mark-{index}")]).await;
    }
    let names = killed.map(|index| logged_id(&peers[index]));

    let mut client = PeerClient::client(peers[0].socket_addr()).await;
    client.submit(&meanwhile).await;
    for index in killed {
        peers[index].kill();
    }
    client.wait_for_accepted(CHANGES).await;
    submit(&peers[0], &after).await;
    for index in [0, 1, 3, 5] {
        wait_for_updates(&peers[index], &meanwhile);
        wait_for_updates(&peers[index], &after);
    }

    for index in killed {
        peers[index].restart();
        wait_for_updates(&peers[index], &after);
    }
    wait_for_convergence(&peers).await;
    assert_eq!(killed.map(|index| logged_id(&peers[index])), names, "peer IDs must survive a restart");
    for index in killed {
        let again = before.iter().find(|file| has_applied(&peers[index], file));
        assert_eq!(again, None, "a persisted update was applied again");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_peer_joins_after_the_first_peer_is_gone() {
    let mut peers = overlay();
    let (before, after) = (files("before"), files("after"));
    submit(&peers[0], &before).await;
    for peer in &peers {
        wait_for_updates(peer, &before);
    }
    let mut first = peers.remove(0);
    first.kill();
    let newcomer = Node::join(&[peers[2].port], &["--inject", "hello-world:1"]);
    wait_for_updates(&newcomer, &before);
    for peer in &peers {
        wait_for_updates(peer, &["hello-world".to_owned()]);
    }
    submit(&newcomer, &after).await;
    peers.push(newcomer);
    for peer in &peers {
        wait_for_updates(peer, &after);
    }
    wait_for_convergence(&peers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_input_is_logged_and_counted() {
    let peer = Node::join(&[], &[]);
    let mut stranger = PeerClient::connect(peer.socket_addr()).await;
    stranger.write(&[0xff; 64]).await;
    let line = peer.process().wait_for_log(Line::Refused(stranger.addr(), "bad frame: "));
    assert!(line.contains("offences=1"), "{line}");
    let mut legacy = PeerClient::connect(peer.socket_addr()).await;
    legacy.write(b"{\"type\": \n").await;
    let line = peer.process().wait_for_log(Line::Refused(legacy.addr(), "bad line: "));
    assert!(line.contains("offences=2"), "{line}");
    let mut client = PeerClient::client(peer.socket_addr()).await;
    client.write(&[0; 4]).await;
    let line = peer.process().wait_for_log(Line::Refused(client.addr(), "bad frame: empty frame"));
    assert!(line.contains("offences=3"), "{line}");
    submit(&peer, &files("after")).await;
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
async fn legacy_lines_are_parsed_leniently_and_errors_are_logged() {
    let peer = Node::join(&[], &[]);
    let mut stream = TcpStream::connect(peer.socket_addr()).await.unwrap();
    let lines = concat!(
        "  {\"type\": \"event\", \"file_id\": \"spaces\", \"version\": 1.0}\n",
        "{\"type\": \"event\", \"file_id\": \"\", \"version\": 1}\n\n",
        "{\"type\": \"state\", \"files\": {\"state\": \"1\"}}\n",
        "{\"type\": \"event\", \"file_id\": \"no-end\", \"version\": \"1\"}",
    );
    stream.write_all(lines.as_bytes()).await.unwrap();
    drop(stream);
    for file in ["spaces", "state", "no-end"] {
        wait_for_updates(&peer, &[file.to_owned()]);
    }
    let line =
        peer.process().wait_for_log("[P2P] invalid legacy message: 127.0.0.1: missing or invalid field \"file_id\"");
    assert!(line.contains("lines=1"), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn mixing_up_http_and_peer_ports_is_diagnosed() {
    let peer = Node::join(&[], &[]);
    let mut browser = TcpStream::connect(peer.socket_addr()).await.unwrap();
    browser.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    peer.process().wait_for_log("bad frame: received HTTP on a peer connection; check that the API");

    let api = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let lost = Node::join(&[], &["--peer", &api.local_addr().unwrap().to_string()]);
    let (mut stream, _) = api.accept().await.unwrap();
    stream.read_u8().await.unwrap();
    stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
    let text = "[P2P] failed to join through 127.0.0.1:";
    let line = lost.process().wait_for_log(text);
    assert!(line.contains("received HTTP on a peer connection; check that the API"), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_include_advertised_and_lost_neighbour_addresses() {
    let [port] = free_ports();
    let args = ["peer", "--host", "127.0.0.3", "--port", &port.to_string(), "--advertise", "127.0.0.1:9"];
    let hidden = Process::start(&args);
    hidden.wait_for_log(format!("[P2P] listening 127.0.0.3:{port}, advertised as 127.0.0.1:9"));
    let mut first = Node::join(&[], &[]);
    let second = Node::join(&[first.port], &[]);
    second.process().wait_for_log(format!("[P2P] connected {}", first.addr));
    let name = logged_id(&first);
    first.kill();
    second.process().wait_for_log(format!("[P2P] lost neighbour {name} at {}: ", first.addr));
}

fn copy(from: &Path) -> TempDir {
    let to = tempfile::tempdir().unwrap();
    let copied = Command::new("cp").arg("-r").arg(from.join(".")).arg(to.path()).status().unwrap();
    assert!(copied.success());
    to
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_data_directory_needs_a_new_identity() {
    let other = Node::join(&[], &[]);
    let mut first = Node::join(&[other.port], &["--inject", "kept:1"]);
    wait_for_updates(&other, &["kept".to_owned()]);
    submit(&first, &["mark".to_owned()]).await;
    first.kill();
    let dir = copy(first.dir());
    first.restart();
    first.process().wait_for_log("[P2P] connected");
    let [port] = free_ports();
    let port = port.to_string();
    let path = dir.path().to_str().unwrap();
    let contact = other.addr.clone();
    let args = ["peer", "--port", &port, "--data-dir", path, "--peer", &contact];
    let duplicate = Process::start(&args);
    duplicate.wait_for_log(
        "has the same identity: was its data directory copied? Stop one of them. \
         To get a new identity, start once with --new-identity",
    );
    first.process().wait_for_log(format!("[P2P] the peer at 127.0.0.1:{port} has the same identity as this peer"));
    // After the restart, `first` and `other` may have dialled each other at once and kept one of the two links.
    let replaced = first.process().count("another link is in use");
    assert_eq!(first.process().count("[P2P] lost neighbour"), replaced, "the older peer must keep its links");
    duplicate.kill();
    let cured = Process::start(&[&args[..], &["--new-identity"]].concat());
    cured.wait_for_log("[P2P] connected");
    let mut client = PeerClient::client(SocketAddr::from(([127, 0, 0, 1], port.parse().unwrap()))).await;
    assert_eq!(client.catalogue_fingerprint().await.count, 2, "the catalogue must survive --new-identity");
    assert_eq!(cured.count("same identity"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_logs_its_counters_on_shutdown() {
    let other = Node::join(&[], &["--inject", "f:1", "--inject", "g:1"]);
    let [port] = free_ports();
    let peer = Process::start(&["peer", "--port", &port.to_string(), "--peer", &other.addr]);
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

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn frozen_peer_does_not_block_others_and_catches_up() {
        let peers = overlay();
        let (frozen, others) = peers.split_last().unwrap();
        let (before, meanwhile) = (files("before"), files("meanwhile"));
        submit(&others[0], &before).await;
        wait_for_updates(frozen, &before);
        let name = logged_id(frozen);

        frozen.process().freeze();
        let stopped = Instant::now();
        submit(&others[0], &meanwhile).await;
        for peer in others {
            wait_for_updates(peer, &meanwhile);
        }
        let mut lost = 0;
        for peer in others {
            let links = peer.process().count(Line::Connected(frozen.socket_addr()));
            let left = LOST_WITHIN.saturating_sub(stopped.elapsed());
            peer.process().wait_for_log_count(Line::Lost(&name, frozen.socket_addr(), ""), links, left);
            lost += links;
        }
        assert!(lost > 0, "the frozen peer had no neighbours");
        assert!(!has_applied(frozen, &meanwhile[0]));

        frozen.process().thaw();
        wait_for_updates(frozen, &meanwhile);
        wait_for_convergence(&peers).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn bursts_of_single_event_connections_lose_nothing() {
        let peer = Node::join(&[], &[]);
        for number in 0..500 {
            send_legacy_event(peer.socket_addr(), &format!("quick-{number}")).await;
        }
        peer.process().wait_for_log_count("[P2P] event applied quick-", 500, TIMEOUT);
        peer.process().freeze();
        for number in 0..300 {
            send_legacy_event(peer.socket_addr(), &format!("waiting-{number}")).await;
        }
        tokio::time::sleep(FREEZE_TIME).await;
        peer.process().thaw();
        peer.process().wait_for_log_count("[P2P] event applied waiting-", 300, TIMEOUT);
        assert_eq!(peer.process().count("refused"), 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn each_join_failure_is_logged_once_on_both_sides() {
        let strict = Node::join(&[], &[]);
        let [unused] = free_ports();
        let nowhere = format!("127.0.0.1:{unused}");
        let lost =
            Node::join(&[strict.port], &["--cluster", "another", "--peer", &nowhere, "--peer", "no.such.invalid:1"]);
        let here = strict.socket_addr();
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
}
