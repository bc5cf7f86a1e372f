//! The simulator's event loop, which drives one [`Node`] per host. See [`actions`] for scenario actions, [`links`] for
//! message delivery and [`agreement`] for convergence checks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::gossip::io::{Input, JournalSeq, LinkId, NodeEvent, Output};
use crate::gossip::node::Node;
use crate::ids::{FileId, Version};
use crate::rng::Rng;
use crate::sim::check::{self, Violation};
use crate::sim::host::{Host, Life, host_at};
use crate::sim::network::Wires;
use crate::sim::queue::Queue;
use crate::sim::report::{Report, Survivor, Tally};
use crate::sim::scenario::{Action, Scenario};
use crate::sim::story::{Story, Told};
use crate::time::Instant;
use crate::wire::frame::Decoder;
use crate::wire::update::FileUpdate;

mod actions;
mod agreement;
mod links;

/// Time until a dial to a stopped host is refused.
const DIAL_FAILS_AFTER: Duration = Duration::from_millis(5);
/// Dial timeout across a partition. Matches the server's.
const DIAL_LIMIT: Duration = Duration::from_secs(2);
/// Unix time in milliseconds at the start of a run. Large enough that no subtraction saturates.
const BEGAN_MS: u64 = 1_700_000_000_000;

#[derive(Debug)]
enum Scheduled {
    Act(Action),
    Dialled { from: Life, addr: SocketAddr },
    Arrives { link: LinkId, to: Life, frame: Arc<[u8]> },
    Closed { link: LinkId, to: Life },
    Committed { host: Life, seq: JournalSeq },
    Wake { host: Life },
}

/// A running simulation: hosts, network and virtual clock.
#[derive(Debug)]
pub struct World {
    scenario: Scenario,
    rng: Rng,
    now: Instant,
    queue: Queue<Scheduled>,
    hosts: Vec<Host>,
    wires: Wires,
    decoder: Decoder,
    /// Reusable buffer for node outputs.
    outputs: Vec<Output>,
    published: BTreeMap<(FileId, Version), Vec<FileUpdate>>,
    /// Events queued for paused hosts.
    waiting: BTreeMap<usize, Vec<Scheduled>>,
    tally: Tally,
    /// Event log for the dashboard. Optional, because it processes every node event.
    story: Option<Story>,
    trace: blake3::Hasher,
}

/// A summary of the active faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Faults {
    /// Number of hosts partitioned from the default group.
    pub parted: usize,
    /// Number of hosts with extra latency.
    pub slow: usize,
    /// Messages dropped per 1,000.
    pub lost_per_mille: u64,
}

impl World {
    /// Creates a simulation and schedules the scenario's actions.
    pub fn new(scenario: Scenario) -> Self {
        let mut queue = Queue::new();
        for (at, action) in &scenario.actions {
            queue.push(Instant::START + *at, Scheduled::Act(*action));
        }
        Self {
            rng: Rng::from_seed(scenario.seed ^ 0x5eed),
            now: Instant::START,
            hosts: (0..scenario.hosts).map(|_| Host::default()).collect(),
            wires: Wires::default(),
            decoder: Decoder::default(),
            outputs: Vec::new(),
            published: BTreeMap::new(),
            waiting: BTreeMap::new(),
            tally: Tally::new(Instant::START + scenario.measured_from),
            story: None,
            trace: blake3::Hasher::new(),
            queue,
            scenario,
        }
    }

    /// Records events for [`World::take_story`], treating the hosts in `ours` as one server's local peers. Other hosts
    /// are visible only through them.
    #[must_use]
    pub fn with_story(self, ours: Range<usize>) -> Self {
        Self { story: Some(Story::of(ours)), ..self }
    }

    /// Drains the event log, which grows without bound between calls. Empty unless [`World::with_story`] was called.
    pub fn take_story(&mut self) -> Vec<Told> {
        self.story.as_mut().map(Story::take).unwrap_or_default()
    }

    /// Computes the metrics of the run so far.
    pub fn report(&self) -> Report {
        let overlays = self.overlays();
        let alive = self.nodes().map(|(host, node)| {
            let overlay = overlays.get(&host).copied().unwrap_or(host);
            Survivor { host, overlay, catalogue: node.catalogue() }
        });
        self.tally.report(alive, Instant::START + self.scenario.fault_at)
    }

    /// Returns a hash of every delivered message and its arrival time. A seed gives the same digest on every platform.
    pub fn digest(&self) -> String {
        self.trace.finalize().to_hex().to_string()
    }

    /// Iterates over running nodes and their host indices.
    pub fn nodes(&self) -> impl Iterator<Item = (usize, &Node)> {
        self.hosts.iter().enumerate().filter_map(|(index, host)| Some((index, host.node.as_deref()?)))
    }

    /// Advances virtual time to `end`.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn run_until(&mut self, end: Instant) -> Result<(), Violation> {
        while let Some((at, happening)) = self.queue.pop_before(end) {
            self.now = at;
            self.happen(happening)?;
        }
        self.now = end;
        Ok(())
    }

    fn happen(&mut self, happening: Scheduled) -> Result<(), Violation> {
        let Some(happening) = self.unless_paused(happening) else { return Ok(()) };
        match happening {
            Scheduled::Act(action) => self.act(action),
            Scheduled::Dialled { from, addr } => self.dialled(from, addr),
            Scheduled::Arrives { link, to, frame } => self.arrives(link, to, &frame),
            Scheduled::Closed { link, to } => self.closed(link, to),
            Scheduled::Committed { host, seq } => self.committed(host, seq),
            Scheduled::Wake { host } => self.wake(host),
        }
    }

    /// Queues the event if its host is paused, and returns it otherwise.
    fn unless_paused(&mut self, happening: Scheduled) -> Option<Scheduled> {
        let to = match &happening {
            Scheduled::Act(_) => return Some(happening),
            Scheduled::Dialled { from: to, .. }
            | Scheduled::Arrives { to, .. }
            | Scheduled::Closed { to, .. }
            | Scheduled::Committed { host: to, .. }
            | Scheduled::Wake { host: to } => to.host,
        };
        if self.hosts.get(to).is_some_and(|host| host.paused) {
            self.waiting.entry(to).or_default().push(happening);
            return None;
        }
        Some(happening)
    }

    /// Returns the simulated Unix time in milliseconds.
    fn wall_ms(&self) -> u64 {
        BEGAN_MS + self.now.as_micros() / 1000
    }

    fn life(&self, index: usize) -> Option<Life> {
        let host = self.hosts.get(index)?;
        host.node.as_ref().map(|_| Life { host: index, start: host.starts })
    }

    fn feed(&mut self, life: Life, input: Input) -> Result<(), Violation> {
        if self.life(life.host) != Some(life) {
            return Ok(());
        }
        let Some(node) = self.hosts.get_mut(life.host).and_then(|host| host.node.as_mut()) else { return Ok(()) };
        node.handle(self.now, input);
        let wake = node.next_wake();
        let mut outputs = std::mem::take(&mut self.outputs);
        outputs.extend(std::iter::from_fn(|| node.poll_output()));
        for output in outputs.drain(..) {
            self.execute(life, output)?;
        }
        self.outputs = outputs;
        self.plan_wake(life, wake);
        Ok(())
    }

    /// Schedules a wake-up unless an earlier one is pending, which will reschedule when it fires.
    fn plan_wake(&mut self, life: Life, at: Instant) {
        let at = at.max(self.now + Duration::from_micros(1));
        let host = self.hosts.get_mut(life.host);
        if let Some(host) = host.filter(|host| host.wake_at.is_none_or(|planned| at < planned)) {
            host.wake_at = Some(at);
            self.queue.push(at, Scheduled::Wake { host: life });
        }
    }

    /// Wakes a node unless its deadline has moved or this wake-up was superseded.
    fn wake(&mut self, life: Life) -> Result<(), Violation> {
        if self.life(life.host) != Some(life) {
            return Ok(());
        }
        let Some(host) = self.hosts.get_mut(life.host) else { return Ok(()) };
        if host.wake_at.take_if(|planned| *planned <= self.now).is_none() {
            return Ok(());
        }
        match host.node.as_ref().map(|node| node.next_wake()).filter(|at| *at > self.now) {
            Some(later) => self.plan_wake(life, later),
            None => self.feed(life, Input::Wake)?,
        }
        Ok(())
    }

    fn execute(&mut self, life: Life, output: Output) -> Result<(), Violation> {
        match output {
            Output::Dial { addr } => {
                let to = host_at(addr);
                let silent = to < self.hosts.len() && self.are_apart(life.host, to);
                let running = self.life(to).is_some();
                let after = match (silent, running) {
                    (true, _) => DIAL_LIMIT,
                    (false, true) => {
                        self.rng.duration(self.scenario.network.latency.0, self.scenario.network.latency.1)
                    }
                    (false, false) => DIAL_FAILS_AFTER,
                };
                self.queue.push(self.now + after, Scheduled::Dialled { from: life, addr });
            }
            // The simulator has no DNS.
            Output::DialName { name } => self.feed(life, Input::NameFailed { name, reason: String::new() })?,
            Output::Send { to, message } => self.send(life, &to, &message),
            Output::SendLines { to, lines } => self.send_lines(life, &to, &lines),
            Output::Close { link } => self.close(link, life),
            Output::Persist { seq, update } => {
                let at = self.now + self.rng.duration(Duration::ZERO, self.scenario.commit);
                if let Some(host) = self.hosts.get_mut(life.host) {
                    host.uncommitted.push((seq, update));
                }
                self.queue.push(at, Scheduled::Committed { host: life, seq });
            }
            Output::Event(event) => self.heard_of(life, &event)?,
        }
        Ok(())
    }

    fn heard_of(&mut self, life: Life, event: &NodeEvent) -> Result<(), Violation> {
        let at_ms = self.wall_ms();
        if let Some(story) = &mut self.story {
            story.heard(life.host, event, at_ms);
        }
        match event {
            NodeEvent::Applied { update, .. } => {
                let file = &update.file;
                let Some(host) = self.hosts.get_mut(life.host) else { return Ok(()) };
                let Some(node) = host.node.as_deref() else { return Ok(()) };
                let before = host.applied.get(file).copied();
                if let Some(update) = check::applied(life.host, node, file, before, &self.published)? {
                    host.applied.insert(file.clone(), update.version);
                    self.tally.applied(life.host, &update, self.now);
                }
            }
            NodeEvent::Received { update, hops, fresh, .. } => {
                self.tally.received(&update.file, update.version, *hops, *fresh);
            }
            NodeEvent::Learned { .. }
            | NodeEvent::NeighbourUp { .. }
            | NodeEvent::NeighbourDown { .. }
            | NodeEvent::Suspected { .. }
            | NodeEvent::Slow { .. }
            | NodeEvent::KeepsUp { .. }
            | NodeEvent::Rejected { .. }
            | NodeEvent::ClockWrong { .. }
            | NodeEvent::ClocksAgree
            | NodeEvent::Unreached { .. }
            | NodeEvent::Alone { .. }
            | NodeEvent::SeenAt { .. }
            | NodeEvent::Twin { .. }
            | NodeEvent::NoTwin
            | NodeEvent::Recorded { .. }
            | NodeEvent::Unrecorded { .. }
            | NodeEvent::Twins { .. }
            | NodeEvent::NotUnderstood { .. }
            | NodeEvent::Misbehaved { .. } => {}
        }
        Ok(())
    }

    fn committed(&mut self, life: Life, seq: JournalSeq) -> Result<(), Violation> {
        if self.life(life.host) != Some(life) {
            return Ok(());
        }
        let Some(host) = self.hosts.get_mut(life.host) else { return Ok(()) };
        let (done, waiting): (Vec<_>, Vec<_>) = host.uncommitted.drain(..).partition(|(at, _)| *at <= seq);
        host.uncommitted = waiting;
        for (_, update) in done {
            host.disk.merge(update);
        }
        self.feed(life, Input::Persisted { seq })
    }
}
