//! Test harness with one node, an honest neighbour and any number of attackers. Messages go through the real codec.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use shared::gossip::catalogue::Catalogue;
use shared::gossip::config::Config;
use shared::gossip::io::{Identity, Input, LinkId, NodeEvent, Output};
use shared::gossip::node::Node;
use shared::hybrid_clock::Stamp;
use shared::ids::{PeerId, Version};
use shared::time::Instant;
use shared::wire::broadcast::{MessageId, Source};
use shared::wire::frame::{self, Decoder};
use shared::wire::peer::{Hello, MAJOR, MINOR, Partner, Payload, PeerMessage, Purpose, Unknown};
use shared::wire::update::FileUpdate;

/// Unix time in milliseconds at the start of a test.
pub(super) const START_UNIX_MS: u64 = 1_700_000_000_000;
/// An idle node that wakes more often than this is busy-looping.
const WAKES_PER_SECOND: u64 = 2000;
/// The honest neighbour's number for [`peer`] and [`addr`].
const HONEST: u32 = 0x00ff_ff01;

/// Drives the node under attack.
pub(super) struct Harness {
    pub(super) node: Node,
    pub(super) now: Instant,
    links: u64,
    honest: LinkId,
    /// Dials that have not completed.
    pub(super) dials: Vec<SocketAddr>,
    closed: BTreeSet<LinkId>,
    honest_seq: u64,
}

pub(super) fn own_addr() -> SocketAddr {
    "10.0.0.1:9001".parse().unwrap()
}

/// Returns a distinct address for each number.
pub(super) fn addr(number: u32) -> SocketAddr {
    SocketAddr::from(((0x1400_0000 + number).to_be_bytes(), 9001))
}

/// Returns a distinct peer ID for each number.
pub(super) fn peer(number: u32) -> PeerId {
    PeerId(*blake3::hash(&number.to_be_bytes()).as_bytes())
}

pub(super) fn hello(number: u32, purpose: Purpose) -> Hello {
    let (cluster, listen) = (Config::default().cluster.to_string(), Some(addr(number)));
    let (peer, features) = (peer(number), Vec::new());
    Hello { major: MAJOR, minor: MINOR, cluster, peer, listen, purpose, presence: None, features }
}

/// Builds an update stamped with the test's start time.
pub(super) fn update(file: &str, version: u64) -> FileUpdate {
    FileUpdate::injected(file.parse().unwrap(), Version(version), Stamp(START_UNIX_MS << 16), peer(9))
}

pub(super) fn broadcast(source: u64, seq: u64, payload: Payload) -> PeerMessage {
    PeerMessage::Broadcast { id: MessageId { source: Source(source), seq }, hops: 0, payload }
}

/// Wraps a file update in a broadcast.
pub(super) fn update_broadcast(source: u64, seq: u64, update: FileUpdate) -> PeerMessage {
    broadcast(source, seq, Payload::Update(update.into()))
}

/// Builds a broadcast of a kind from a future protocol version.
pub(super) fn unknown(source: u64, seq: u64) -> PeerMessage {
    broadcast(source, seq, Payload::Unknown(Unknown { kind: 200, body: [1, 2, 3].into() }.into()))
}

/// Extracts the sent messages and their destination links.
pub(super) fn sent(outputs: &[Output]) -> impl Iterator<Item = (&[LinkId], &PeerMessage)> {
    outputs.iter().filter_map(|output| match output {
        Output::Send { to, message } => Some((to.as_slice(), message)),
        _ => None,
    })
}

/// Returns the total encoded size of the sent messages.
pub(super) fn bytes(outputs: &[Output]) -> usize {
    sent(outputs).map(|(to, message)| to.len() * frame::encode(message).unwrap().len()).sum()
}

/// Extracts the reasons for protocol violations that closed links.
pub(super) fn offences(outputs: &[Output]) -> Vec<String> {
    let mut reasons = Vec::new();
    for output in outputs {
        if let Output::Event(NodeEvent::Misbehaved { reason, .. }) = output {
            reasons.push(reason.to_string());
        }
    }
    reasons
}

impl Harness {
    pub(super) fn new(config: Config) -> Self {
        let me = Identity {
            peer: peer(0),
            listen: own_addr(),
            durable: true,
            content: false,
            began_ms: START_UNIX_MS,
            version: "0.1.0".to_owned(),
        };
        let node = Node::new(me, config, Catalogue::default(), 1, Instant::START);
        let (dials, closed) = (Vec::new(), BTreeSet::new());
        let mut harness = Self { node, now: Instant::START, links: 0, honest: LinkId(0), dials, closed, honest_seq: 0 };
        harness.honest = harness.neighbour(HONEST);
        harness
    }

    /// Handles one input, acknowledging disk writes and responding to pings immediately.
    pub(super) fn feed(&mut self, input: Input) -> Vec<Output> {
        let mut inputs = vec![input];
        let mut outputs = Vec::new();
        while let Some(input) = inputs.pop() {
            self.node.handle(self.now, input);
            while let Some(output) = self.node.poll_output() {
                match &output {
                    Output::Dial { addr } => self.dials.push(*addr),
                    Output::Close { link } => drop(self.closed.insert(*link)),
                    Output::Persist { seq, .. } | Output::PersistSigned { seq, .. } => {
                        inputs.push(Input::Persisted { seq: *seq });
                    }
                    Output::Send { to, message: PeerMessage::Ping { nonce, .. } } => {
                        let catalogue = self.node.catalogue().total();
                        let pong = PeerMessage::Pong { nonce: *nonce, catalogue, partner: Partner::You };
                        inputs.extend(
                            to.iter().map(|link| Input::Messages { link: *link, messages: vec![pong.clone()] }),
                        );
                    }
                    Output::Send { .. } | Output::SendLines { .. } | Output::DialName { .. } | Output::Event(_) => {}
                }
                outputs.push(output);
            }
        }
        outputs
    }

    /// Opens an inbound connection from `remote`.
    pub(super) fn open_from(&mut self, remote: SocketAddr) -> (LinkId, Vec<Output>) {
        self.links += 1;
        let link = LinkId(self.links);
        (link, self.feed(Input::LinkUp { link, remote, dialled: None }))
    }

    /// Opens an inbound connection and delivers `hello`.
    pub(super) fn greet(&mut self, number: u32, hello: Hello) -> (LinkId, Vec<Output>) {
        let (link, _) = self.open_from(addr(number));
        (link, self.deliver(link, PeerMessage::Hello(hello)))
    }

    /// Connects peer `number` as a neighbour.
    pub(super) fn neighbour(&mut self, number: u32) -> LinkId {
        let (link, outputs) = self.greet(number, hello(number, Purpose::Join));
        assert!(sent(&outputs).any(|(_, message)| matches!(message, PeerMessage::Welcome { .. })), "{outputs:?}");
        link
    }

    /// Connects a submit-only client, such as the bridge.
    pub(super) fn client(&mut self, number: u32) -> LinkId {
        let hello = Hello { listen: None, ..hello(number, Purpose::Submit) };
        self.greet(number, hello).0
    }

    /// Delivers a message to the node.
    pub(super) fn deliver(&mut self, link: LinkId, message: PeerMessage) -> Vec<Output> {
        self.deliver_all(link, vec![message])
    }

    /// Delivers messages to the node in one batch.
    pub(super) fn deliver_all(&mut self, link: LinkId, messages: Vec<PeerMessage>) -> Vec<Output> {
        let mut decoder = Decoder::default();
        let mut arrived = Vec::with_capacity(messages.len());
        for message in messages {
            decoder.push(&frame::encode(&message).unwrap());
            arrived.push(decoder.next_message().unwrap().unwrap());
        }
        self.feed(Input::Messages { link, messages: arrived })
    }

    /// Advances time, firing the node's timers.
    pub(super) fn advance(&mut self, time: Duration) -> Vec<Output> {
        let end = self.now + time;
        let mut outputs = Vec::new();
        let limit = (time.as_secs() + 1) * WAKES_PER_SECOND;
        for _ in 0..limit {
            self.now = self.node.next_wake().max(self.now + Duration::from_micros(1)).min(end);
            outputs.extend(self.feed(Input::Wake));
            if self.now == end {
                return outputs;
            }
        }
        panic!("node busy-loops: woken {limit} times in {time:?}");
    }

    /// Fails all pending dials.
    pub(super) fn fail_dials(&mut self) {
        for addr in std::mem::take(&mut self.dials) {
            self.feed(Input::DialFailed { addr, reason: "refused".to_owned() });
        }
    }

    pub(super) fn is_closed(&self, link: LinkId) -> bool {
        self.closed.contains(&link)
    }

    /// Returns the honest neighbour's link, reconnecting if it was evicted.
    pub(super) fn honest(&mut self) -> LinkId {
        if self.is_closed(self.honest) {
            self.honest = self.neighbour(HONEST);
        }
        self.honest
    }

    /// Asserts that the node still applies the honest neighbour's updates and responds to its pings.
    pub(super) fn assert_healthy(&mut self) {
        let link = self.honest();
        self.honest_seq += 1;
        let update = update(&format!("honest-{}", self.honest_seq), 1);
        let name = update.file.clone();
        self.deliver(link, update_broadcast(u64::from(HONEST), self.honest_seq, update));
        assert!(self.node.catalogue().of_file(&name).is_some(), "the honest neighbour's update was lost");
        let (nonce, catalogue) = (77, self.node.catalogue().total());
        let answers = self.deliver(link, PeerMessage::Ping { nonce, catalogue, partner: Partner::Another });
        let is_pong = |message: &PeerMessage| matches!(message, PeerMessage::Pong { nonce: 77, catalogue: told, .. } if *told == catalogue);
        assert!(sent(&answers).any(|(to, message)| to == [link] && is_pong(message)), "no pong in {answers:?}");
    }
}
