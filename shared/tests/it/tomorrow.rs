//! Forward compatibility: peers of a newer minor version send extra hello fields and unknown broadcast kinds through an
//! overlay of current peers. No message may be lost.

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shared::gossip::catalogue::Catalogue;
use shared::gossip::config::Config;
use shared::gossip::io::{Identity, Input, JournalSeq, LinkId, NodeEvent, Output};
use shared::gossip::node::Node;
use shared::ids::Version;
use shared::rng::Rng;
use shared::sim::host::{addr, host_at, peer_id};
use shared::stamp::Stamp;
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
const TOMORROWS: [usize; 3] = [3, 14, 22];
/// Broadcasts per newer peer, and also the total number of file updates.
const NEWS: u64 = 40;
/// A broadcast kind unknown to the current version.
const KIND: u8 = 200;
/// Size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;
/// Latency between a node and its extension.
const INNER_WAY: Duration = Duration::from_millis(1);
/// Maximum grafts for unknown broadcasts, out of 120 × 29 deliveries. Some are expected while the tree forms. Measured
/// over 10 seeds: 2 to 58.
const MAX_ASKED: u64 = 150;
const BEGAN_MS: u64 = 1_700_000_000_000;

/// Models a newer peer's extra features as a private neighbour attached to an ordinary [`Node`].
#[derive(Default)]
struct Tomorrow {
    link: Option<LinkId>,
    said: Vec<PeerMessage>,
    heard: BTreeSet<(MessageId, Box<[u8]>)>,
}

/// Real nodes on simulated links that use the real codec.
struct Overlay {
    rng: Rng,
    now: Instant,
    nodes: Vec<Node>,
    tomorrows: BTreeMap<usize, Tomorrow>,
    queue: BTreeMap<(Instant, u64), (usize, Input)>,
    /// Maps each end of a link to the other.
    ends: BTreeMap<(usize, LinkId), (usize, LinkId)>,
    count: u64,
    /// Number of grafts for unknown broadcasts.
    asked: u64,
    offences: Vec<String>,
}

impl Overlay {
    fn new(seed: u64) -> Self {
        Self {
            rng: Rng::from_seed(seed),
            now: Instant::START,
            nodes: Vec::new(),
            tomorrows: BTreeMap::new(),
            queue: BTreeMap::new(),
            ends: BTreeMap::new(),
            count: 0,
            asked: 0,
            offences: Vec::new(),
        }
    }

    /// Adds a peer that joins through a random existing one.
    fn join(&mut self) {
        let place = self.nodes.len();
        let began_ms = BEGAN_MS + self.now.as_micros() / 1000;
        let me = Identity {
            peer: peer_id(place),
            listen: addr(place),
            durable: true,
            content: false,
            began_ms,
            version: String::new(),
        };
        self.nodes.push(Node::new(me, Config::default(), Catalogue::default(), self.rng.any(), self.now));
        if let Some(contact) = self.rng.pick((0..place).collect::<Vec<_>>()) {
            self.feed(place, Input::Contact { addr: addr(contact) });
        }
        if TOMORROWS.contains(&place) {
            self.tomorrows.insert(place, Tomorrow::default());
            self.open_tomorrow(place);
        }
    }

    fn feed(&mut self, place: usize, input: Input) {
        self.nodes[place].handle(self.now, input);
        while let Some(output) = self.nodes[place].poll_output() {
            self.execute(place, output);
        }
    }

    fn later(&mut self, after: Duration, place: usize, input: Input) {
        self.count += 1;
        self.queue.insert((self.now + after, self.count), (place, input));
    }

    /// Returns the latency between two peers. It is constant, so messages stay in order.
    fn way(one: usize, other: usize) -> Duration {
        Duration::from_millis(1 + u64::try_from(one * other % 17).unwrap())
    }

    fn execute(&mut self, place: usize, output: Output) {
        match output {
            Output::Dial { addr } => self.dial(place, host_at(addr)),
            Output::Send { to, message } => {
                for link in to {
                    self.send(place, link, &message);
                }
            }
            Output::Close { link } => {
                if let Some((far, far_link)) = self.ends.remove(&(place, link)) {
                    let reason = "closed".to_owned();
                    self.later(Self::way(place, far), far, Input::LinkDown { link: far_link, reason });
                } else if self.tomorrows.get(&place).is_some_and(|tomorrow| tomorrow.link == Some(link)) {
                    self.open_tomorrow(place);
                }
            }
            Output::Persist { seq: JournalSeq(seq), .. } => {
                self.later(Duration::from_millis(2), place, Input::Persisted { seq: JournalSeq(seq) });
            }
            Output::Event(NodeEvent::Misbehaved { reason, .. }) => self.offences.push(reason.to_string()),
            Output::Event(_) | Output::DialName { .. } | Output::SendLines { .. } => {}
        }
    }

    fn dial(&mut self, from: usize, to: usize) {
        let way = Self::way(from, to);
        if to >= self.nodes.len() {
            return self.later(way, from, Input::DialFailed { addr: addr(to), reason: "refused".to_owned() });
        }
        self.count += 2;
        let (near, far) = (LinkId(self.count - 1), LinkId(self.count));
        self.ends.extend([((from, near), (to, far)), ((to, far), (from, near))]);
        self.later(way, to, Input::LinkUp { link: far, remote: addr(from), dialled: None });
        self.later(way, from, Input::LinkUp { link: near, remote: addr(to), dialled: Some(addr(to)) });
    }

    fn send(&mut self, from: usize, link: LinkId, message: &PeerMessage) {
        if let PeerMessage::Graft(ranges) = message {
            let unknown = ranges.iter().filter(|range| TOMORROWS.map(source_of).contains(&range.source));
            self.asked += u64::try_from(unknown.count()).unwrap();
        }
        let Some((to, far)) = self.ends.get(&(from, link)).copied() else {
            return self.tomorrow_hears(from, link, message);
        };
        let mut frame = match message {
            PeerMessage::Hello(hello) if self.tomorrows.contains_key(&from) => hello_of_tomorrow(hello),
            message => encode(message).unwrap(),
        };
        let message = decode(&frame.split_off(LENGTH_BYTES)).unwrap();
        self.later(Self::way(from, to), to, Input::Messages { link: far, messages: vec![message] });
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let event = self.queue.first_entry().filter(|event| event.key().0 <= end);
            let event_at = event.as_ref().map(|event| event.key().0);
            let wakes = self.nodes.iter().enumerate().map(|(place, node)| (node.next_wake(), place));
            let wake = wakes.min().filter(|(at, _)| *at <= end && event_at.is_none_or(|event_at| *at < event_at));
            if let Some((at, place)) = wake {
                self.now = self.now.max(at) + Duration::from_micros(1);
                self.feed(place, Input::Wake);
            } else if let Some(((at, _), (place, input))) = event.map(OccupiedEntry::remove_entry) {
                self.now = self.now.max(at);
                self.deliver(place, input);
            } else {
                break;
            }
        }
        self.now = end;
    }

    /// Delivers an input unless its link has closed.
    fn deliver(&mut self, place: usize, input: Input) {
        let is_open = match &input {
            Input::LinkUp { link, .. } | Input::Messages { link, .. } => {
                self.ends.contains_key(&(place, *link)) || self.is_of_tomorrow(place, *link)
            }
            Input::LinkDown { link, .. } => self.ends.remove(&(place, *link)).is_some(),
            _ => true,
        };
        if is_open {
            self.feed(place, input);
        }
    }

    fn is_of_tomorrow(&self, place: usize, link: LinkId) -> bool {
        self.tomorrows.get(&place).is_some_and(|tomorrow| tomorrow.link == Some(link))
    }

    fn open_tomorrow(&mut self, place: usize) {
        self.count += 1;
        let link = LinkId(self.count);
        let tomorrow = self.tomorrows.get_mut(&place).unwrap();
        tomorrow.link = Some(link);
        let said = tomorrow.said.clone();
        let own = PEERS + place;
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
        let messages = [PeerMessage::Hello(hello), PeerMessage::Graft(Vec::new())].into_iter().chain(said).collect();
        self.later(INNER_WAY, place, Input::LinkUp { link, remote: addr(own), dialled: None });
        self.later(INNER_WAY, place, Input::Messages { link, messages });
    }

    fn tomorrow_hears(&mut self, place: usize, link: LinkId, message: &PeerMessage) {
        if !self.is_of_tomorrow(place, link) {
            return;
        }
        let tomorrow = self.tomorrows.get_mut(&place).unwrap();
        let mut answers = Vec::new();
        match message {
            PeerMessage::Broadcast { id, payload: Payload::Unknown(unknown), .. } => {
                assert_eq!(unknown.kind, KIND);
                tomorrow.heard.insert((*id, unknown.body.clone()));
            }
            PeerMessage::Ping { nonce, catalogue, .. } => {
                answers.push(PeerMessage::Pong { nonce: *nonce, catalogue: *catalogue, partner: Partner::Another });
            }
            PeerMessage::Graft(ranges) if !ranges.is_empty() => answers.clone_from(&tomorrow.said),
            _ => {}
        }
        if !answers.is_empty() {
            self.later(INNER_WAY, place, Input::Messages { link, messages: answers });
        }
    }

    fn tomorrow_says(&mut self, place: usize) {
        let length = self.rng.below(u64::try_from(MAX_PAYLOAD_BYTES).unwrap() + 1);
        let body: Box<[u8]> = (0..length).map(|_| u8::try_from(self.rng.below(256)).unwrap()).collect();
        let tomorrow = self.tomorrows.get_mut(&place).unwrap();
        let id = MessageId { source: source_of(place), seq: u64::try_from(tomorrow.said.len()).unwrap() + 1 };
        tomorrow.heard.insert((id, body.clone()));
        let payload = Payload::Unknown(Unknown { kind: KIND, body }.into());
        let news = PeerMessage::Broadcast { id, hops: 0, payload };
        tomorrow.said.push(news.clone());
        if let Some(link) = tomorrow.link {
            self.later(INNER_WAY, place, Input::Messages { link, messages: vec![news] });
        }
    }

    fn today_says(&mut self, place: usize, number: u64) {
        let stamp = Stamp((BEGAN_MS << 16) + self.now.as_micros());
        let file = format!("file-{number}").parse().unwrap();
        let update = FileUpdate::injected(file, Version::FIRST, stamp, peer_id(place));
        self.feed(place, Input::Publish { update: update.into() });
    }
}

fn source_of(tomorrow: usize) -> Source {
    Source(1_000_000 + u64::try_from(tomorrow).unwrap())
}

/// Encodes a hello with a newer minor version, an unknown feature version and trailing bytes.
fn hello_of_tomorrow(hello: &Hello) -> Vec<u8> {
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
    overlay.asked = 0;
    for number in 0..NEWS {
        let place = usize::try_from(overlay.rng.below(u64::try_from(PEERS).unwrap())).unwrap();
        overlay.today_says(place, number);
        for place in TOMORROWS {
            overlay.tomorrow_says(place);
        }
        overlay.run(Duration::from_millis(100));
    }
    overlay.run(Duration::from_secs(5));

    let replay = format!("replay with GRAPEVINE_SEED={seed} cargo test -p shared newer_peers");
    assert_eq!(overlay.offences, Vec::<String>::new(), "{replay}");
    for (place, node) in overlay.nodes.iter().enumerate() {
        assert_eq!(node.catalogue().len(), usize::try_from(NEWS).unwrap(), "peer {place} is missing files; {replay}");
        assert!(node.neighbours().count() >= 3, "peer {place} has too few neighbours; {replay}");
    }
    let said: usize = overlay.tomorrows.values().map(|tomorrow| tomorrow.said.len()).sum();
    let heard: BTreeSet<_> = overlay.tomorrows.values().map(|tomorrow| &tomorrow.heard).collect();
    assert_eq!(heard.len(), 1, "newer peers received different broadcasts; {replay}");
    assert!(heard.iter().all(|heard| heard.len() == said), "broadcasts were lost; {replay}");
    println!("seed {seed}: {} grafts for unknown broadcasts", overlay.asked);
    assert!(overlay.asked <= MAX_ASKED, "{} grafts for unknown broadcasts; {replay}", overlay.asked);
}

#[test]
fn newer_peers_interoperate_without_loss() {
    for seed in seeds(SEEDS) {
        check(seed);
    }
}
