//! Interoperability with the legacy JSON-lines protocol. [`RECORDED`] was captured from an unmodified legacy peer and
//! its bridge.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use shared::gossip::catalogue::Catalogue;
use shared::gossip::config::{Config, Limits};
use shared::gossip::io::{Identity, Input, LinkId, NodeEvent, Output};
use shared::gossip::node::Node;
use shared::hybrid_clock::Stamp;
use shared::ids::{FileId, PeerId, Version};
use shared::time::Instant;
use shared::wire::json_lines::{self, Decoder, Line};
use shared::wire::peer::{Hello, MAJOR, MINOR, PeerMessage, Purpose};
use shared::wire::update::FileUpdate;

pub(crate) const RECORDED: [&str; 3] = [
    r#"{"type": "hello", "from": "127.0.0.1:29021", "ts": 1}"#,
    r#"{"type": "state", "from": "127.0.0.1:29021", "files": {"a": 3, "f1": 2}, "peers": ["127.0.0.1:29022"], "ts": 3}"#,
    r#"{"type": "event", "file_id": "f1", "version": 2, "ts": 0}"#,
];
const LEGACY_ADDR: &str = "127.0.0.1:29021";
const HELLO: &str = RECORDED[0];
const ACCEPTED: LinkId = LinkId(1);
const DIALLED: LinkId = LinkId(2);

fn addr(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn file(text: &str) -> FileId {
    text.parse().unwrap()
}

fn parsed(lines: &[&str]) -> Vec<Line> {
    let mut decoder = Decoder::default();
    decoder.push((lines.join("\n") + "\n").as_bytes());
    std::iter::from_fn(|| decoder.next_line().unwrap()).collect()
}

fn written(line: &Line) -> String {
    let bytes = json_lines::encode(line).unwrap();
    String::from_utf8(bytes).unwrap().strip_suffix('\n').unwrap().to_owned()
}

/// A node at 127.0.0.1:9001 with a manual clock.
struct Peer {
    node: Node,
    now: Instant,
}

impl Peer {
    fn with(config: Config, files: &[(&str, u64)]) -> Self {
        let me = Identity {
            peer: PeerId([5; 32]),
            listen: addr("127.0.0.1:9001"),
            durable: false,
            content: false,
            began_ms: 1_700_000_000_000,
            version: String::new(),
        };
        let update = |(name, number): &(&str, u64)| {
            Arc::new(FileUpdate::injected(file(name), Version(*number), Stamp(7), PeerId([5; 32])))
        };
        let catalogue: Catalogue = files.iter().map(update).collect();
        Self { node: Node::new(me, config, catalogue, 1, Instant::START), now: Instant::START }
    }

    fn new(files: &[(&str, u64)]) -> Self {
        Self::with(Config::default(), files)
    }

    fn feed(&mut self, input: Input) -> Vec<Output> {
        self.node.handle(self.now, input);
        std::iter::from_fn(|| self.node.poll_output()).collect()
    }

    fn up(&mut self, link: LinkId, dialled: Option<&str>) -> Vec<Output> {
        let remote = dialled.map_or(addr("127.0.0.1:50001"), addr);
        self.feed(Input::LinkUp { link, remote, dialled: dialled.map(addr) })
    }

    fn down(&mut self, link: LinkId) -> Vec<Output> {
        self.feed(Input::LinkDown { link, reason: "closed".to_owned() })
    }

    fn receive(&mut self, link: LinkId, lines: &[&str]) -> Vec<Output> {
        self.feed(Input::Lines { link, lines: parsed(lines) })
    }

    /// Completes a legacy handshake: an inbound hello, a dial back and a second hello.
    fn connect_legacy_peer(&mut self) -> Vec<Output> {
        self.up(ACCEPTED, None);
        assert_eq!(dialled(&self.receive(ACCEPTED, &[HELLO])), [addr(LEGACY_ADDR)]);
        assert_eq!(self.up(DIALLED, Some(LEGACY_ADDR)), [], "the legacy peer sends the first line");
        self.receive(DIALLED, &[HELLO])
    }

    fn version(&self, name: &str) -> Option<u64> {
        self.node.catalogue().of_file(&file(name)).map(|known| known.version.0)
    }

    /// Advances time, failing every dial.
    fn wait(&mut self, limit: Duration) -> Vec<Output> {
        let end = self.now + limit;
        let mut all = Vec::new();
        while self.node.next_wake() < end {
            self.now = self.now.max(self.node.next_wake());
            let outputs = self.feed(Input::Wake);
            for addr in dialled(&outputs) {
                self.feed(Input::DialFailed { addr, reason: "refused".to_owned() });
            }
            all.extend(outputs);
        }
        self.now = end;
        all
    }
}

fn dialled(outputs: &[Output]) -> Vec<SocketAddr> {
    let dialled = |output: &Output| if let Output::Dial { addr } = output { Some(*addr) } else { None };
    outputs.iter().filter_map(dialled).collect()
}

fn sent_lines(outputs: &[Output], link: LinkId) -> Vec<String> {
    let lines = outputs.iter().filter_map(|output| match output {
        Output::SendLines { to, lines } if to.contains(&link) => Some(lines),
        _ => None,
    });
    lines.flatten().map(written).collect()
}

fn learned(outputs: &[Output]) -> Vec<SocketAddr> {
    let learned = |output: &Output| match output {
        Output::Event(NodeEvent::Learned { addr }) => Some(*addr),
        _ => None,
    };
    outputs.iter().filter_map(learned).collect()
}

#[test]
fn recorded_lines_round_trip_exactly() {
    let lines = parsed(&RECORDED);
    assert_eq!(lines.iter().map(written).collect::<Vec<_>>(), RECORDED);
}

#[test]
fn recorded_state_adds_files_and_peers() {
    let mut peer = Peer::new(&[]);
    peer.up(ACCEPTED, None);
    let outputs = peer.receive(ACCEPTED, &RECORDED);
    assert_eq!((peer.version("a"), peer.version("f1")), (Some(3), Some(2)));
    assert_eq!(learned(&outputs), [addr(LEGACY_ADDR), addr("127.0.0.1:29022")]);
}

#[test]
fn legacy_peer_receives_state_then_updates() {
    let mut peer = Peer::new(&[("a", 3), ("f1", 2)]);
    let outputs = peer.connect_legacy_peer();
    assert_eq!(
        sent_lines(&outputs, DIALLED),
        [
            r#"{"type": "hello", "from": "127.0.0.1:9001", "ts": 4}"#,
            r#"{"type": "state", "from": "127.0.0.1:9001", "files": {"a": 3, "f1": 2}, "peers": ["127.0.0.1:9001"], "ts": 5}"#,
        ]
    );
    let update = FileUpdate::injected(file("f1"), Version(3), Stamp(9), PeerId([5; 32]));
    let outputs = peer.feed(Input::Publish { update: update.into() });
    assert_eq!(sent_lines(&outputs, DIALLED), [r#"{"type": "event", "file_id": "f1", "version": 3, "ts": 6}"#]);
    assert_eq!(sent_lines(&outputs, ACCEPTED), [""; 0], "legacy peers do not read from links they dialled");
}

#[test]
fn updates_are_not_echoed_to_legacy_sender() {
    let mut peer = Peer::new(&[]);
    peer.connect_legacy_peer();
    let outputs = peer.receive(ACCEPTED, &[RECORDED[1]]);
    assert_eq!(peer.version("a"), Some(3));
    assert_eq!(sent_lines(&outputs, DIALLED), [""; 0]);
}

#[test]
fn legacy_bridge_event_is_applied_and_forwarded() {
    let mut peer = Peer::new(&[]);
    peer.connect_legacy_peer();
    let bridge = LinkId(3);
    peer.up(bridge, None);
    let outputs = peer.receive(bridge, &[RECORDED[2]]);
    peer.down(bridge);
    assert_eq!(peer.version("f1"), Some(2));
    assert_eq!(sent_lines(&outputs, DIALLED), [r#"{"type": "event", "file_id": "f1", "version": 2, "ts": 7}"#]);
}

#[test]
fn convergence_legacy_updates_are_deterministic_and_rank_below_native_ones() {
    let of = |peer: &Peer| peer.node.catalogue().of_file(&file("f1")).cloned().unwrap();
    let (mut one, mut other, mut ours) = (Peer::new(&[]), Peer::new(&[]), Peer::new(&[("f1", 2)]));
    let before = of(&ours);
    for peer in [&mut one, &mut other, &mut ours] {
        peer.now = peer.now + Duration::from_secs(3);
        peer.up(ACCEPTED, None);
        peer.receive(ACCEPTED, &[RECORDED[2]]);
    }
    let made = of(&one);
    assert_eq!(made, of(&other));
    assert_eq!(of(&ours), before);
    assert!(before.rank() > made.rank());
}

#[test]
fn legacy_version_cannot_regress_or_jump() {
    let mut peer = Peer::new(&[("f1", 5)]);
    peer.up(ACCEPTED, None);
    let outputs = peer
        .receive(ACCEPTED, &[RECORDED[2], r#"{"type": "event", "file_id": "f1", "version": 1000000000000, "ts": 0}"#]);
    assert_eq!(peer.version("f1"), Some(5));
    let rejected = |output: &Output| matches!(output, Output::Event(NodeEvent::Rejected { .. }));
    assert_eq!(outputs.iter().filter(|output| rejected(output)).count(), 1);
}

#[test]
fn contact_replying_in_json_is_redialled_as_legacy() {
    let mut peer = Peer::new(&[("a", 1)]);
    assert_eq!(dialled(&peer.feed(Input::Contact { addr: addr(LEGACY_ADDR) })), [addr(LEGACY_ADDR)]);
    let outputs = peer.up(ACCEPTED, Some(LEGACY_ADDR));
    assert!(matches!(&outputs[..], [Output::Send { message: PeerMessage::Hello(_), .. }]));
    let outputs = peer.receive(ACCEPTED, &[HELLO]);
    assert_eq!(outputs, [Output::Close { link: ACCEPTED }, Output::Dial { addr: addr(LEGACY_ADDR) }]);
    assert_eq!(peer.up(DIALLED, Some(LEGACY_ADDR)), []);
    assert!(sent_lines(&peer.receive(DIALLED, &[HELLO]), DIALLED)[0].contains("hello"));
    assert_eq!(peer.node.known().count(), 0, "legacy peers must not enter the address book");
}

#[test]
fn lost_legacy_peer_is_retried_then_forgotten_unless_configured() {
    let mut peer = Peer::new(&[]);
    peer.connect_legacy_peer();
    peer.down(ACCEPTED);
    peer.down(DIALLED);
    let dials = dialled(&peer.wait(Duration::from_hours(1)));
    assert!((2..20).contains(&dials.len()), "{dials:?}");
    let mut peer = Peer::new(&[]);
    peer.feed(Input::Contact { addr: addr(LEGACY_ADDR) });
    peer.up(ACCEPTED, Some(LEGACY_ADDR));
    peer.receive(ACCEPTED, &[HELLO]);
    peer.feed(Input::DialFailed { addr: addr(LEGACY_ADDR), reason: "refused".to_owned() });
    peer.wait(Duration::from_hours(1));
    assert_ne!(dialled(&peer.wait(Duration::from_mins(5))).len(), 0);
}

#[test]
fn supposed_legacy_peer_sending_frames_is_treated_as_native() {
    let mut peer = Peer::new(&[]);
    peer.up(ACCEPTED, None);
    peer.receive(ACCEPTED, &[HELLO]);
    peer.up(DIALLED, Some(LEGACY_ADDR));
    let hello = Hello {
        major: MAJOR,
        minor: MINOR,
        cluster: "grapevine".to_owned(),
        peer: PeerId([6; 32]),
        listen: Some(addr(LEGACY_ADDR)),
        purpose: Purpose::Answer,
        presence: None,
        features: Vec::new(),
    };
    let outputs = peer.feed(Input::Messages { link: DIALLED, messages: vec![PeerMessage::Hello(hello)] });
    assert!(outputs.contains(&Output::Close { link: DIALLED }));
    assert_eq!(peer.node.known().collect::<Vec<_>>(), [addr(LEGACY_ADDR)]);
}

#[test]
fn silent_supposed_legacy_peer_is_retried_as_native() {
    let mut peer = Peer::new(&[]);
    peer.up(ACCEPTED, None);
    peer.receive(ACCEPTED, &[HELLO]);
    peer.up(DIALLED, Some(LEGACY_ADDR));
    assert!(peer.wait(Duration::from_secs(6)).contains(&Output::Close { link: DIALLED }));
    assert_eq!(peer.node.known().collect::<Vec<_>>(), [addr(LEGACY_ADDR)]);
}

#[test]
fn legacy_peer_list_does_not_reset_dial_backoff() {
    let dials = |again: bool| {
        let mut peer = Peer::new(&[]);
        peer.up(ACCEPTED, None);
        assert_eq!(learned(&peer.receive(ACCEPTED, &[RECORDED[1]])), [addr("127.0.0.1:29022")]);
        let mut dials = 0;
        for _ in 0..15 {
            dials += dialled(&peer.wait(Duration::from_secs(2))).len();
            if again {
                assert_eq!(learned(&peer.receive(ACCEPTED, &[RECORDED[1]])), []);
            }
        }
        dials
    };
    assert!(dials(false) > 0);
    assert_eq!(dials(true), dials(false));
}

#[test]
fn bounded_memory_legacy_dials() {
    let mut peer = Peer::new(&[]);
    peer.up(ACCEPTED, None);
    let hellos: Vec<String> =
        (1..100).map(|port| format!(r#"{{"type": "hello", "from": "10.0.0.1:{port}", "ts": 1}}"#)).collect();
    let hellos: Vec<&str> = hellos.iter().map(String::as_str).collect();
    let at_once = dialled(&peer.receive(ACCEPTED, &hellos));
    assert_eq!(at_once.len(), 1, "forged hellos must not trigger a dial flood");
    let mut all: BTreeSet<SocketAddr> = at_once.into_iter().collect();
    all.extend(dialled(&peer.wait(Duration::from_mins(10))));
    assert_eq!(all.len(), 16);
}

#[test]
fn legacy_hostname_is_replaced_by_remote_ip() {
    let mut peer = Peer::new(&[]);
    peer.up(ACCEPTED, None);
    let outputs = peer.receive(ACCEPTED, &[r#"{"type": "hello", "from": "localhost:29021", "ts": 1}"#]);
    assert_eq!(dialled(&outputs), [addr(LEGACY_ADDR)]);
}

#[test]
fn disabled_legacy_protocol_closes_link() {
    let mut peer = Peer::with(Config { original: false, ..Config::default() }, &[]);
    peer.up(ACCEPTED, None);
    let outputs = peer.receive(ACCEPTED, &RECORDED);
    assert!(outputs.contains(&Output::Close { link: ACCEPTED }));
    assert_eq!(peer.version("f1"), None);
}

#[test]
fn exceeding_line_rate_closes_link() {
    for line in [RECORDED[2], r#"{"type": "bye"}"#] {
        let limits = Limits { burst: 20, messages_per_second: 10, ..Limits::default() };
        let mut peer = Peer::with(Config { limits, ..Config::default() }, &[]);
        peer.up(ACCEPTED, None);
        let is_closed = |outputs: &[Output]| outputs.contains(&Output::Close { link: ACCEPTED });
        assert!(!is_closed(&peer.receive(ACCEPTED, &[line; 20])), "a burst is allowed");
        peer.wait(Duration::from_secs(1));
        assert!(!is_closed(&peer.receive(ACCEPTED, &[line; 10])), "the allowance should refill");
        let outputs = peer.receive(ACCEPTED, &[line]);
        assert!(is_closed(&outputs), "{line}");
        let reason = |output: &Output| match output {
            Output::Event(NodeEvent::Misbehaved { reason, .. }) => Some(reason.to_string()),
            _ => None,
        };
        assert_eq!(outputs.iter().find_map(reason).as_deref(), Some("too many lines per second"));
    }
}

#[test]
fn idle_legacy_link_is_closed() {
    let mut peer = Peer::new(&[]);
    peer.up(ACCEPTED, None);
    peer.receive(ACCEPTED, &[RECORDED[2]]);
    let outputs = peer.wait(Duration::from_secs(61));
    assert!(outputs.contains(&Output::Close { link: ACCEPTED }));
}
