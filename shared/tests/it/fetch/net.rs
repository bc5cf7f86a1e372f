//! A simulated network of fetchers with latency, shared uplinks and faulty sources. Messages use the real codec; chunk
//! data is only counted. Scheduling invariants are checked at each step.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::time::Duration;

use shared::content::bitset::BitSet;
use shared::content::fetch::Fetcher;
use shared::content::io::{Input, RequestId, SourceFault, SourceId, State};
use shared::content::sent_chunks::SentChunks;
use shared::ids::{ManifestHash, PeerId};
use shared::rng::Rng;
use shared::time::Instant;
use shared::wire::content::frame::{encode, read};
use shared::wire::content::{Blob, ContentMessage, Held, Run};

use self::zones::{Member, Zones};
use super::content::Content;

mod driver;
mod serving;
mod zones;

/// A fault injected into a simulated peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Misbehaviour {
    None,
    /// Corrupts one chunk in `one_of` on average.
    Corrupts {
        one_of: u64,
    },
    /// Stops sending but keeps its connections open.
    Silent {
        from: Instant,
    },
    /// Disconnects permanently.
    Vanishes {
        at: Instant,
    },
    /// Rejects chunk requests as busy.
    Busy {
        until: Instant,
    },
    /// Discards all its blobs.
    Discards {
        at: Instant,
    },
}

pub(super) struct Node {
    pub(super) peer: PeerId,
    fetcher: Fetcher,
    /// Stored chunks of each blob.
    pub(super) holds: BTreeMap<ManifestHash, BitSet>,
    pub(super) misbehaviour: Misbehaviour,
    /// Upload bandwidth in bytes per second.
    pub(super) upload_rate: u64,
    /// Chunk bytes sent.
    pub(super) sent: u64,
    /// Chunk bytes received.
    pub(super) received: u64,
    sends_until: Instant,
    /// Round-robin counter for sharing the uplink.
    turn: usize,
    links: BTreeMap<SourceId, Link>,
    /// Peers this node disconnected, and why.
    pub(super) disconnected: Vec<(PeerId, SourceFault)>,
    pub(super) states: BTreeMap<ManifestHash, (State, Instant)>,
    pub(super) seeks: u32,
    /// Outstanding chunk requests.
    open: BTreeMap<RequestId, (SourceId, ManifestHash, BTreeSet<u32>)>,
    is_gone: bool,
    is_store: bool,
    /// Whether its receivers count its chunks as small patches.
    pub(super) sends_patches: bool,
    /// Set for a store, and for a node in a zone.
    sent_chunks: Option<SentChunks>,
    /// The earliest pending [`Event::Wake`].
    wake_at: Option<Instant>,
    /// Set for a node that plans its connections from the census.
    member: Option<Member>,
}

/// One end of a connection.
struct Link {
    other: usize,
    remote_id: SourceId,
    /// The blobs the remote end subscribed to, and the chunks still to be advertised to it.
    unadvertised: BTreeMap<ManifestHash, Vec<Run>>,
    advertise_pending: bool,
    /// Chunks the remote end has requested.
    queue: VecDeque<(RequestId, ManifestHash, u32)>,
    /// Chunks the remote end has advertised.
    remote_chunks: BTreeMap<ManifestHash, BitSet>,
}

/// A chunk in flight.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Arrival {
    request: RequestId,
    manifest: ManifestHash,
    chunk: u32,
    is_right: bool,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Wake(usize),
    Message { node: usize, source: SourceId, bytes: Vec<u8> },
    Arrives { node: usize, source: SourceId, arrival: Arrival },
    Closed { node: usize, source: SourceId },
    Send(usize),
    Advertise { node: usize, source: SourceId },
    Connect(usize, usize),
    Fail(usize),
    Plan { node: usize, is_periodic: bool },
    Dialled(usize, usize),
}

/// The simulated peers and their event queue.
pub(super) struct Net {
    pub(super) now: Instant,
    pub(super) nodes: Vec<Node>,
    pub(super) contents: BTreeMap<ManifestHash, Content>,
    pub(super) latency: Duration,
    rng: Rng,
    events: BinaryHeap<Reverse<(Instant, u64, Event)>>,
    count: u64,
    sources: u64,
    /// Immediate driver responses waiting to be fed to the current fetcher.
    answers: VecDeque<Input>,
    /// Whether `Output::Seek` connects the node to a random new peer.
    pub(super) discovery: bool,
    pub(super) zones: Zones,
}

impl Net {
    pub(super) fn new(seed: u64, nodes: usize, upload_rate: u64, latency: Duration) -> Self {
        let node = |number: usize| {
            let peer = PeerId(*blake3::hash(&(seed + 1000 * number as u64).to_be_bytes()).as_bytes());
            Node {
                peer,
                fetcher: Fetcher::new(peer, seed ^ number as u64, Instant::START),
                holds: BTreeMap::new(),
                misbehaviour: Misbehaviour::None,
                upload_rate,
                sent: 0,
                received: 0,
                sends_until: Instant::START,
                turn: 0,
                links: BTreeMap::new(),
                disconnected: Vec::new(),
                states: BTreeMap::new(),
                seeks: 0,
                open: BTreeMap::new(),
                is_gone: false,
                is_store: false,
                sends_patches: false,
                sent_chunks: None,
                wake_at: None,
                member: None,
            }
        };
        Self {
            now: Instant::START,
            nodes: (0..nodes).map(node).collect(),
            contents: BTreeMap::new(),
            latency,
            rng: Rng::from_seed(seed),
            events: BinaryHeap::new(),
            count: 0,
            sources: 0,
            answers: VecDeque::new(),
            discovery: false,
            zones: Zones::default(),
        }
    }

    /// Gives `node` a complete copy of a blob.
    pub(super) fn publish(&mut self, node: usize, content: Content) -> ManifestHash {
        let (name, count) = (content.name, content.count());
        self.contents.insert(name, content);
        self.nodes[node].holds.insert(name, BitSet::below(count));
        name
    }

    /// Makes `node` announce itself as a store on the connections that open from now on.
    pub(super) fn make_store(&mut self, node: usize) {
        self.nodes[node].is_store = true;
        self.nodes[node].sent_chunks = Some(SentChunks::default());
    }

    /// Declares a download limit to the idle fetcher of `node`. The network does not enforce it.
    pub(super) fn declare_rate_limit(&mut self, node: usize, bytes_per_second: u64) {
        let node = &mut self.nodes[node];
        node.fetcher = Fetcher::new(node.peer, 0, self.now).with_rate_limit(Some(bytes_per_second));
    }

    pub(super) fn want(&mut self, node: usize, manifest: ManifestHash) {
        let Content { hash: content, size_bytes, .. } = self.contents[&manifest];
        self.feed(node, Input::Want { manifest, content, size_bytes, is_near: false });
        if self.nodes[node].member.is_some() {
            self.plan(node, true);
        }
    }

    /// Cancels a download, keeping the chunks already received.
    pub(super) fn forget(&mut self, node: usize, manifest: ManifestHash) {
        self.feed(node, Input::Forget { manifest });
    }

    /// Sets a node's free disk space.
    pub(super) fn set_free_space(&mut self, node: usize, bytes: u64) {
        self.feed(node, Input::Room { bytes });
    }

    pub(super) fn connect(&mut self, a: usize, b: usize) {
        if self.nodes[a].is_gone || self.nodes[b].is_gone || a == b || self.is_connected(a, b) {
            return;
        }
        self.sources += 2;
        let (here, remote_id) = (SourceId(self.sources), SourceId(self.sources + 1));
        for (node, other, here, remote_id) in [(a, b, here, remote_id), (b, a, remote_id, here)] {
            let link = Link {
                other,
                remote_id,
                unadvertised: BTreeMap::new(),
                advertise_pending: false,
                queue: VecDeque::new(),
                remote_chunks: BTreeMap::new(),
            };
            self.nodes[node].links.insert(here, link);
        }
        for (node, other, source) in [(a, b, here), (b, a, remote_id)] {
            let peer = self.nodes[other].peer;
            self.feed(node, Input::SourceUp { source, peer });
            if self.nodes[other].is_store {
                self.feed(node, Input::IsStore { source });
            }
            let sends_patches = self.nodes[other].sends_patches;
            self.nodes[node].fetcher.set_patching(source, sends_patches);
            if self.zone(node).is_some() && self.zone(node) == self.zone(other) {
                self.drive(node, |fetcher, now| fetcher.mark_as_nearby(now, source));
            }
        }
    }

    pub(super) fn connect_all(&mut self) {
        for a in 0..self.nodes.len() {
            (0..a).for_each(|b| self.connect(a, b));
        }
    }

    fn is_connected(&self, a: usize, b: usize) -> bool {
        self.nodes[a].links.values().any(|link| link.other == b)
    }

    pub(super) fn set_misbehaviour(&mut self, node: usize, misbehaviour: Misbehaviour) {
        self.nodes[node].misbehaviour = misbehaviour;
        match misbehaviour {
            Misbehaviour::Vanishes { at } | Misbehaviour::Discards { at } => self.schedule(at, Event::Fail(node)),
            Misbehaviour::None
            | Misbehaviour::Corrupts { .. }
            | Misbehaviour::Silent { .. }
            | Misbehaviour::Busy { .. } => {}
        }
    }

    pub(super) fn state(&self, node: usize, manifest: ManifestHash) -> Option<&State> {
        self.nodes[node].states.get(&manifest).map(|(state, _)| state)
    }

    pub(super) fn is_done(&self, node: usize, manifest: ManifestHash) -> bool {
        self.state(node, manifest) == Some(&State::Done)
    }

    /// Runs until the condition holds. Returns `false` if `limit` elapses or events run out first.
    pub(super) fn run_until(&mut self, limit: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + limit;
        while !condition(self) {
            let Some(Reverse((at, _, _))) = self.events.peek() else { return false };
            if *at > end {
                self.now = end;
                return false;
            }
            let Some(Reverse((at, _, event))) = self.events.pop() else { return false };
            self.now = at;
            self.dispatch(event);
        }
        true
    }

    fn schedule(&mut self, at: Instant, event: Event) {
        self.count += 1;
        self.events.push(Reverse((at.max(self.now), self.count, event)));
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Wake(node) => {
                if self.nodes[node].wake_at.take_if(|at| *at <= self.now).is_none() {
                    return;
                }
                if self.nodes[node].fetcher.next_wake().is_some_and(|at| at <= self.now) {
                    self.feed(node, Input::Wake);
                }
                self.schedule_wake(node);
            }
            Event::Message { node, source, bytes } => self.receive_message(node, source, &bytes),
            Event::Arrives { node, source, arrival } => self.arrive(node, source, &arrival),
            Event::Closed { node, source } => {
                if self.nodes[node].links.remove(&source).is_some() {
                    self.nodes[node].open.retain(|_, (asked, _, _)| *asked != source);
                    self.feed(node, Input::SourceDown { source });
                    self.request_plan(node);
                }
            }
            Event::Send(node) => self.send(node),
            Event::Advertise { node, source } => self.advertise(node, source),
            Event::Connect(a, b) => self.connect(a, b),
            Event::Fail(node) => self.trigger_fault(node),
            Event::Plan { node, is_periodic } => self.plan(node, is_periodic),
            Event::Dialled(node, other) => self.finish_dial(node, other),
        }
    }

    fn trigger_fault(&mut self, node: usize) {
        let links: Vec<_> = self.nodes[node].links.keys().copied().collect();
        match self.nodes[node].misbehaviour {
            Misbehaviour::Vanishes { .. } => {
                self.nodes[node].is_gone = true;
                for source in links {
                    self.close(node, source);
                }
            }
            Misbehaviour::Discards { .. } => {
                let names: Vec<_> = std::mem::take(&mut self.nodes[node].holds).into_keys().collect();
                self.nodes[node].open.clear();
                for source in links {
                    self.nodes[node].links.get_mut(&source).unwrap().queue.clear();
                    for manifest in &names {
                        self.send_message(node, source, &ContentMessage::Gone { manifest: *manifest });
                    }
                }
                for manifest in names {
                    self.forget(node, manifest);
                }
            }
            Misbehaviour::None
            | Misbehaviour::Corrupts { .. }
            | Misbehaviour::Silent { .. }
            | Misbehaviour::Busy { .. } => {}
        }
    }

    fn close(&mut self, node: usize, source: SourceId) {
        if let Some(link) = self.nodes[node].links.remove(&source) {
            let at = self.now + self.latency;
            self.schedule(at, Event::Closed { node: link.other, source: link.remote_id });
        }
    }

    fn is_silent(&self, node: usize) -> bool {
        self.nodes[node].is_gone
            || matches!(self.nodes[node].misbehaviour, Misbehaviour::Silent { from } if from <= self.now)
    }

    fn send_message(&mut self, node: usize, source: SourceId, message: &ContentMessage) {
        if self.is_silent(node) {
            return;
        }
        let Some(link) = self.nodes[node].links.get(&source) else { return };
        let (node, source) = (link.other, link.remote_id);
        let bytes = encode(message).unwrap();
        self.schedule(self.now + self.latency, Event::Message { node, source, bytes });
    }

    fn receive_message(&mut self, node: usize, source: SourceId, bytes: &[u8]) {
        let (message, taken) = read(bytes).unwrap().unwrap();
        assert_eq!(taken, bytes.len());
        let Some(link) = self.nodes[node].links.get_mut(&source) else { return };
        let count = |contents: &BTreeMap<ManifestHash, Content>, name| contents[&name].count();
        match message {
            ContentMessage::Interest { manifest } => {
                link.unadvertised.insert(manifest, Vec::new());
                self.advertise_initial(node, source, manifest);
            }
            ContentMessage::NoInterest { manifest } => {
                link.unadvertised.remove(&manifest);
            }
            ContentMessage::Have { manifest, held } => {
                let remote_chunks = link.remote_chunks.entry(manifest).or_default();
                match &held {
                    Held::All => *remote_chunks = BitSet::below(count(&self.contents, manifest)),
                    Held::Runs(runs) => runs.iter().for_each(|run| {
                        remote_chunks.insert_run(*run);
                    }),
                }
                self.feed(node, Input::Have { source, manifest, held });
            }
            ContentMessage::Gone { manifest } => {
                self.nodes[node].open.retain(|_, (asked, of, _)| (*asked, *of) != (source, manifest));
                self.feed(node, Input::Gone { source, manifest });
            }
            ContentMessage::AskRoot { request, manifest } => self.answer_root(node, source, request, manifest),
            ContentMessage::AskPages { request, manifest, pages } => {
                for number in pages.first..pages.end() {
                    let bytes = Blob(self.contents[&manifest].pages[number as usize].clone());
                    self.send_message(node, source, &ContentMessage::Page { request, number, bytes });
                }
            }
            ContentMessage::Root { request, bytes } => {
                self.feed(node, Input::Root { source, request: RequestId(request), bytes: bytes.0 });
            }
            ContentMessage::Page { request, number, bytes } => {
                self.feed(node, Input::Page { source, request: RequestId(request), number, bytes: bytes.0 });
            }
            ContentMessage::AskChunks { request, manifest, chunks, near: _ } => {
                self.answer_chunks(node, source, RequestId(request), manifest, chunks);
            }
            ContentMessage::AskUnsent { request, manifest, chunks, near: _ } => {
                match self.nodes[node].sent_chunks.as_mut().unwrap().claim(manifest, chunks, self.now) {
                    Ok(()) => self.answer_chunks(node, source, RequestId(request), manifest, chunks),
                    Err(chunks) => self.send_message(node, source, &ContentMessage::AlreadySent { request, chunks }),
                }
            }
            ContentMessage::AlreadySent { request, chunks } => {
                self.nodes[node].open.remove(&RequestId(request));
                self.feed(node, Input::AlreadySent { source, request: RequestId(request), chunks });
            }
            ContentMessage::Cancel { request } => link.queue.retain(|(name, _, _)| *name != RequestId(request)),
            ContentMessage::Refused { request, why } => {
                self.nodes[node].open.remove(&RequestId(request));
                self.feed(node, Input::Refused { source, request: RequestId(request), why });
            }
            other => panic!("{other:?}"),
        }
    }
}
