//! Forward compatibility: peers of a newer minor version send extra hello fields and unknown broadcast kinds through an
//! overlay of current peers. No message may be lost.

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shared::gossip::catalogue::Catalogue;
use shared::gossip::config::Config;
use shared::gossip::io::{Identity, Input, JournalSeq, LinkId, NodeEvent, Output};
use shared::gossip::node::Node;
use shared::hybrid_clock::Stamp;
use shared::ids::Version;
use shared::rng::Rng;
use shared::sim::host::{addr, host_at, peer_id};
use shared::time::Instant;
use shared::wire::broadcast::{MessageId, Source};
use shared::wire::frame::{decode, encode};
use shared::wire::peer::{
    Feature, Hello, MAJOR, MAX_PAYLOAD_BYTES, MINOR, Partner, Payload, PeerMessage, Purpose, Unknown,
};
use shared::wire::update::FileUpdate;

use crate::seeds::seeds;

/// Number of seeds to run.
const SEEDS: u64 = 10;
const PEERS: usize = 30;
/// Indices of the peers that run the newer version.
const NEWER_PEERS: [usize; 3] = [3, 14, 22];
/// Broadcasts per newer peer, and also the total number of file updates.
const ROUNDS: u64 = 40;
/// A broadcast kind unknown to the current version.
const KIND: u8 = 200;
/// Size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;
/// Latency between a node and its extension.
const EXTENSION_LATENCY: Duration = Duration::from_millis(1);
/// Maximum grafts for unknown broadcasts, out of 120 × 29 deliveries. Some are expected while the tree forms. Measured
/// over 10 seeds: 2 to 58.
const MAX_GRAFTS: u64 = 150;
const START_UNIX_MS: u64 = 1_700_000_000_000;

/// Models a newer peer's extra features as a private neighbour attached to an ordinary [`Node`].
#[derive(Default)]
struct Extension {
    link: Option<LinkId>,
    sent: Vec<PeerMessage>,
    received: BTreeSet<(MessageId, Box<[u8]>)>,
}

/// Real nodes on simulated links that use the real codec.
struct Overlay {
    rng: Rng,
    now: Instant,
    nodes: Vec<Node>,
    extensions: BTreeMap<usize, Extension>,
    queue: BTreeMap<(Instant, u64), (usize, Input)>,
    /// Maps each end of a link to the other.
    ends: BTreeMap<(usize, LinkId), (usize, LinkId)>,
    count: u64,
    /// Number of grafts for unknown broadcasts.
    grafts: u64,
    offences: Vec<String>,
}

impl Overlay {
    fn new(seed: u64) -> Self {
        Self {
            rng: Rng::from_seed(seed),
            now: Instant::START,
            nodes: Vec::new(),
            extensions: BTreeMap::new(),
            queue: BTreeMap::new(),
            ends: BTreeMap::new(),
            count: 0,
            grafts: 0,
            offences: Vec::new(),
        }
    }

    /// Adds a peer that joins through a random existing one.
    fn join(&mut self) {
        let host = self.nodes.len();
        let began_ms = START_UNIX_MS + self.now.as_micros() / 1000;
        let me = Identity {
            peer: peer_id(host),
            listen: addr(host),
            durable: true,
            content: false,
            began_ms,
            version: String::new(),
        };
        self.nodes.push(Node::new(me, Config::default(), Catalogue::default(), self.rng.any(), self.now));
        if let Some(contact) = self.rng.pick((0..host).collect::<Vec<_>>()) {
            self.feed(host, Input::Contact { addr: addr(contact) });
        }
        if NEWER_PEERS.contains(&host) {
            self.extensions.insert(host, Extension::default());
            self.connect_extension(host);
        }
    }

    fn feed(&mut self, host: usize, input: Input) {
        self.nodes[host].handle(self.now, input);
        while let Some(output) = self.nodes[host].poll_output() {
            self.execute(host, output);
        }
    }

    fn schedule(&mut self, after: Duration, host: usize, input: Input) {
        self.count += 1;
        self.queue.insert((self.now + after, self.count), (host, input));
    }

    /// Returns the latency between two peers. It is constant, so messages stay in order.
    fn latency(one: usize, other: usize) -> Duration {
        Duration::from_millis(1 + u64::try_from(one * other % 17).unwrap())
    }

    fn execute(&mut self, host: usize, output: Output) {
        match output {
            Output::Dial { addr } => self.dial(host, host_at(addr)),
            Output::Send { to, message } => {
                for link in to {
                    self.send(host, link, &message);
                }
            }
            Output::Close { link } => {
                if let Some((far, far_link)) = self.ends.remove(&(host, link)) {
                    let reason = "closed".to_owned();
                    self.schedule(Self::latency(host, far), far, Input::LinkDown { link: far_link, reason });
                } else if self.extensions.get(&host).is_some_and(|extension| extension.link == Some(link)) {
                    self.connect_extension(host);
                }
            }
            Output::Persist { seq: JournalSeq(seq), .. } | Output::PersistSigned { seq: JournalSeq(seq), .. } => {
                self.schedule(Duration::from_millis(2), host, Input::Persisted { seq: JournalSeq(seq) });
            }
            Output::Event(NodeEvent::Misbehaved { reason, .. }) => self.offences.push(reason.to_string()),
            Output::Event(_) | Output::DialName { .. } | Output::SendLines { .. } => {}
        }
    }

    fn dial(&mut self, from: usize, to: usize) {
        let latency = Self::latency(from, to);
        if to >= self.nodes.len() {
            return self.schedule(latency, from, Input::DialFailed { addr: addr(to), reason: "refused".to_owned() });
        }
        self.count += 2;
        let (near, far) = (LinkId(self.count - 1), LinkId(self.count));
        self.ends.extend([((from, near), (to, far)), ((to, far), (from, near))]);
        self.schedule(latency, to, Input::LinkUp { link: far, remote: addr(from), dialled: None });
        self.schedule(latency, from, Input::LinkUp { link: near, remote: addr(to), dialled: Some(addr(to)) });
    }

    fn send(&mut self, from: usize, link: LinkId, message: &PeerMessage) {
        if let PeerMessage::Graft(ranges) = message {
            let unknown = ranges.iter().filter(|range| NEWER_PEERS.map(source_of).contains(&range.source));
            self.grafts += u64::try_from(unknown.count()).unwrap();
        }
        let Some((to, far)) = self.ends.get(&(from, link)).copied() else {
            return self.deliver_to_extension(from, link, message);
        };
        let mut frame = match message {
            PeerMessage::Hello(hello) if self.extensions.contains_key(&from) => newer_hello(hello),
            message => encode(message).unwrap(),
        };
        let message = decode(&frame.split_off(LENGTH_BYTES)).unwrap();
        self.schedule(Self::latency(from, to), to, Input::Messages { link: far, messages: vec![message] });
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let event = self.queue.first_entry().filter(|event| event.key().0 <= end);
            let event_at = event.as_ref().map(|event| event.key().0);
            let wakes = self.nodes.iter().enumerate().map(|(host, node)| (node.next_wake(), host));
            let wake = wakes.min().filter(|(at, _)| *at <= end && event_at.is_none_or(|event_at| *at < event_at));
            if let Some((at, host)) = wake {
                self.now = self.now.max(at) + Duration::from_micros(1);
                self.feed(host, Input::Wake);
            } else if let Some(((at, _), (host, input))) = event.map(OccupiedEntry::remove_entry) {
                self.now = self.now.max(at);
                self.deliver(host, input);
            } else {
                break;
            }
        }
        self.now = end;
    }

    /// Delivers an input unless its link has closed.
    fn deliver(&mut self, host: usize, input: Input) {
        let is_open = match &input {
            Input::LinkUp { link, .. } | Input::Messages { link, .. } => {
                self.ends.contains_key(&(host, *link)) || self.is_extension_link(host, *link)
            }
            Input::LinkDown { link, .. } => self.ends.remove(&(host, *link)).is_some(),
            _ => true,
        };
        if is_open {
            self.feed(host, input);
        }
    }

    fn is_extension_link(&self, host: usize, link: LinkId) -> bool {
        self.extensions.get(&host).is_some_and(|extension| extension.link == Some(link))
    }

    fn connect_extension(&mut self, host: usize) {
        self.count += 1;
        let link = LinkId(self.count);
        let extension = self.extensions.get_mut(&host).unwrap();
        extension.link = Some(link);
        let sent = extension.sent.clone();
        let own = PEERS + host;
        let hello = Hello {
            major: MAJOR,
            minor: MINOR + 1,
            cluster: Config::default().cluster.to_string(),
            peer: peer_id(own),
            listen: Some(addr(own)),
            purpose: Purpose::Neighbour,
            presence: None,
            features: Vec::new(),
        };
        // Make the link eager, and resend broadcasts that may have been lost with a previous link.
        let messages = [PeerMessage::Hello(hello), PeerMessage::Graft(Vec::new())].into_iter().chain(sent).collect();
        self.schedule(EXTENSION_LATENCY, host, Input::LinkUp { link, remote: addr(own), dialled: None });
        self.schedule(EXTENSION_LATENCY, host, Input::Messages { link, messages });
    }

    fn deliver_to_extension(&mut self, host: usize, link: LinkId, message: &PeerMessage) {
        if !self.is_extension_link(host, link) {
            return;
        }
        let extension = self.extensions.get_mut(&host).unwrap();
        let mut answers = Vec::new();
        match message {
            PeerMessage::Broadcast { id, payload: Payload::Unknown(unknown), .. } => {
                assert_eq!(unknown.kind, KIND);
                extension.received.insert((*id, unknown.body.clone()));
            }
            PeerMessage::Ping { nonce, catalogue, .. } => {
                answers.push(PeerMessage::Pong { nonce: *nonce, catalogue: *catalogue, partner: Partner::Another });
            }
            PeerMessage::Graft(ranges) if !ranges.is_empty() => answers.clone_from(&extension.sent),
            _ => {}
        }
        if !answers.is_empty() {
            self.schedule(EXTENSION_LATENCY, host, Input::Messages { link, messages: answers });
        }
    }

    fn broadcast_unknown(&mut self, host: usize) {
        let length = self.rng.below(u64::try_from(MAX_PAYLOAD_BYTES).unwrap() + 1);
        let body: Box<[u8]> = (0..length).map(|_| u8::try_from(self.rng.below(256)).unwrap()).collect();
        let extension = self.extensions.get_mut(&host).unwrap();
        let id = MessageId { source: source_of(host), seq: u64::try_from(extension.sent.len()).unwrap() + 1 };
        extension.received.insert((id, body.clone()));
        let payload = Payload::Unknown(Unknown { kind: KIND, body }.into());
        let broadcast = PeerMessage::Broadcast { id, hops: 0, payload };
        extension.sent.push(broadcast.clone());
        if let Some(link) = extension.link {
            self.schedule(EXTENSION_LATENCY, host, Input::Messages { link, messages: vec![broadcast] });
        }
    }

    fn publish_file(&mut self, host: usize, number: u64) {
        let stamp = Stamp((START_UNIX_MS << 16) + self.now.as_micros());
        let file = format!("file-{number}").parse().unwrap();
        let update = FileUpdate::injected(file, Version::FIRST, stamp, peer_id(host));
        self.feed(host, Input::Publish { update: update.into() });
    }
}

fn source_of(extension: usize) -> Source {
    Source(1_000_000 + u64::try_from(extension).unwrap())
}

/// Encodes a hello with a newer minor version, an unknown feature version and trailing bytes.
fn newer_hello(hello: &Hello) -> Vec<u8> {
    let feature = Feature { name: "content".to_owned(), version: 3 };
    let features = hello.features.iter().cloned().chain([feature]).collect();
    let mut frame = encode(&PeerMessage::Hello(Hello { minor: MINOR + 1, features, ..hello.clone() })).unwrap();
    frame.extend_from_slice(b"more");
    frame
}

fn check(seed: u64) {
    let mut overlay = Overlay::new(seed);
    for _ in 0..PEERS {
        overlay.join();
        overlay.run(Duration::from_millis(50));
    }
    overlay.run(Duration::from_secs(10));
    overlay.grafts = 0;
    for number in 0..ROUNDS {
        let host = usize::try_from(overlay.rng.below(u64::try_from(PEERS).unwrap())).unwrap();
        overlay.publish_file(host, number);
        for host in NEWER_PEERS {
            overlay.broadcast_unknown(host);
        }
        overlay.run(Duration::from_millis(100));
    }
    overlay.run(Duration::from_secs(5));

    let replay = format!("replay with GRAPEVINE_SEED={seed} cargo test -p shared newer_peers");
    assert_eq!(overlay.offences, Vec::<String>::new(), "{replay}");
    for (host, node) in overlay.nodes.iter().enumerate() {
        assert_eq!(node.catalogue().len(), usize::try_from(ROUNDS).unwrap(), "peer {host} is missing files; {replay}");
        assert!(node.neighbours().count() >= 3, "peer {host} has too few neighbours; {replay}");
    }
    let sent: usize = overlay.extensions.values().map(|extension| extension.sent.len()).sum();
    let received: BTreeSet<_> = overlay.extensions.values().map(|extension| &extension.received).collect();
    assert_eq!(received.len(), 1, "newer peers received different broadcasts; {replay}");
    assert!(received.iter().all(|received| received.len() == sent), "broadcasts were lost; {replay}");
    println!("seed {seed}: {} grafts for unknown broadcasts", overlay.grafts);
    assert!(overlay.grafts <= MAX_GRAFTS, "{} grafts for unknown broadcasts; {replay}", overlay.grafts);
}

mod slow {
    use super::*;

    #[test]
    fn newer_peers_interoperate_without_loss() {
        for seed in seeds(SEEDS) {
            check(seed);
        }
    }
}
