//! The simulator's event loop, which drives one [`Node`] per host. See `actions` for scenario actions, `links` for
//! message delivery and `convergence` for convergence checks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::gossip::io::{Input, JournalSeq, LinkId, NodeEvent, Output};
use crate::gossip::node::Node;
use crate::ids::{FileId, Version};
use crate::rng::Rng;
use crate::sim::event_log::{EventLog, SimEvent};
use crate::sim::host::{Host, HostIncarnation, host_at};
use crate::sim::invariants::{self, Violation};
use crate::sim::network::Connections;
use crate::sim::queue::Queue;
use crate::sim::report::{MetricsCollector, Report, Survivor};
use crate::sim::scenario::{Action, Scenario};
use crate::time::Instant;
use crate::wire::frame::Decoder;
use crate::wire::update::FileUpdate;

mod actions;
mod convergence;
mod links;

/// Time until a dial to a stopped host is refused.
const DIAL_FAILS_AFTER: Duration = Duration::from_millis(5);
/// Dial timeout across a partition. Matches the server's.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Unix time in milliseconds at the start of a run. Large enough that no subtraction saturates.
const START_UNIX_MS: u64 = 1_700_000_000_000;

#[derive(Debug)]
enum Scheduled {
    Act(Action),
    Dialled { from: HostIncarnation, addr: SocketAddr },
    Arrives { link: LinkId, to: HostIncarnation, frame: Arc<[u8]> },
    Closed { link: LinkId, to: HostIncarnation },
    Committed { host: HostIncarnation, seq: JournalSeq },
    Wake { host: HostIncarnation },
}

/// A running simulation: hosts, network and virtual clock.
#[derive(Debug)]
pub struct World {
    scenario: Scenario,
    rng: Rng,
    now: Instant,
    queue: Queue<Scheduled>,
    hosts: Vec<Host>,
    connections: Connections,
    decoder: Decoder,
    /// Reusable buffer for node outputs.
    outputs: Vec<Output>,
    published: BTreeMap<(FileId, Version), Vec<FileUpdate>>,
    /// Events queued for paused hosts.
    waiting: BTreeMap<usize, Vec<Scheduled>>,
    metrics: MetricsCollector,
    /// Event log for the dashboard. Optional, because it processes every node event.
    event_log: Option<EventLog>,
    trace: blake3::Hasher,
}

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
            connections: Connections::default(),
            decoder: Decoder::default(),
            outputs: Vec::new(),
            published: BTreeMap::new(),
            waiting: BTreeMap::new(),
            metrics: MetricsCollector::new(Instant::START + scenario.measured_from),
            event_log: None,
            trace: blake3::Hasher::new(),
            queue,
            scenario,
        }
    }

    /// Records events for [`World::take_story`], treating the hosts in `ours` as one server's local peers. Other hosts
    /// are visible only through them.
    #[must_use]
    pub fn with_story(self, ours: Range<usize>) -> Self {
        Self { event_log: Some(EventLog::new(ours)), ..self }
    }

    /// Drains the event log, which grows without bound between calls. Empty unless [`World::with_story`] was called.
    pub fn take_story(&mut self) -> Vec<SimEvent> {
        self.event_log.as_mut().map(EventLog::take).unwrap_or_default()
    }

    /// Computes the metrics of the run so far.
    pub fn report(&self) -> Report {
        let overlays = self.overlays();
        let alive = self.nodes().map(|(host, node)| {
            let overlay = overlays.get(&host).copied().unwrap_or(host);
            Survivor { host, overlay, catalogue: node.catalogue() }
        });
        self.metrics.report(alive, Instant::START + self.scenario.fault_at)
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
        while let Some((at, event)) = self.queue.pop_before(end) {
            self.now = at;
            self.dispatch(event)?;
        }
        self.now = end;
        Ok(())
    }

    fn dispatch(&mut self, event: Scheduled) -> Result<(), Violation> {
        let Some(event) = self.unless_paused(event) else { return Ok(()) };
        match event {
            Scheduled::Act(action) => self.act(action),
            Scheduled::Dialled { from, addr } => self.finish_dial(from, addr),
            Scheduled::Arrives { link, to, frame } => self.deliver(link, to, &frame),
            Scheduled::Closed { link, to } => self.on_remote_close(link, to),
            Scheduled::Committed { host, seq } => self.committed(host, seq),
            Scheduled::Wake { host } => self.wake(host),
        }
    }

    /// Queues the event if its host is paused, and returns it otherwise.
    fn unless_paused(&mut self, event: Scheduled) -> Option<Scheduled> {
        let to = match &event {
            Scheduled::Act(_) => return Some(event),
            Scheduled::Dialled { from: to, .. }
            | Scheduled::Arrives { to, .. }
            | Scheduled::Closed { to, .. }
            | Scheduled::Committed { host: to, .. }
            | Scheduled::Wake { host: to } => to.host,
        };
        if self.hosts.get(to).is_some_and(|host| host.paused) {
            self.waiting.entry(to).or_default().push(event);
            return None;
        }
        Some(event)
    }

    /// Returns the simulated Unix time in milliseconds.
    fn wall_ms(&self) -> u64 {
        START_UNIX_MS + self.now.as_micros() / 1000
    }

    fn incarnation(&self, index: usize) -> Option<HostIncarnation> {
        let host = self.hosts.get(index)?;
        host.node.as_ref().map(|_| HostIncarnation { host: index, start: host.starts })
    }

    fn feed(&mut self, incarnation: HostIncarnation, input: Input) -> Result<(), Violation> {
        if self.incarnation(incarnation.host) != Some(incarnation) {
            return Ok(());
        }
        let Some(node) = self.hosts.get_mut(incarnation.host).and_then(|host| host.node.as_mut()) else {
            return Ok(());
        };
        node.handle(self.now, input);
        let wake = node.next_wake();
        let mut outputs = std::mem::take(&mut self.outputs);
        outputs.extend(std::iter::from_fn(|| node.poll_output()));
        for output in outputs.drain(..) {
            self.execute(incarnation, output)?;
        }
        self.outputs = outputs;
        self.schedule_wake(incarnation, wake);
        Ok(())
    }

    /// Schedules a wake-up unless an earlier one is pending, which will reschedule when it fires.
    fn schedule_wake(&mut self, incarnation: HostIncarnation, at: Instant) {
        let at = at.max(self.now + Duration::from_micros(1));
        let host = self.hosts.get_mut(incarnation.host);
        if let Some(host) = host.filter(|host| host.wake_at.is_none_or(|planned| at < planned)) {
            host.wake_at = Some(at);
            self.queue.push(at, Scheduled::Wake { host: incarnation });
        }
    }

    /// Wakes a node unless its deadline has moved or this wake-up was superseded.
    fn wake(&mut self, incarnation: HostIncarnation) -> Result<(), Violation> {
        if self.incarnation(incarnation.host) != Some(incarnation) {
            return Ok(());
        }
        let Some(host) = self.hosts.get_mut(incarnation.host) else { return Ok(()) };
        if host.wake_at.take_if(|planned| *planned <= self.now).is_none() {
            return Ok(());
        }
        match host.node.as_ref().map(|node| node.next_wake()).filter(|at| *at > self.now) {
            Some(later) => self.schedule_wake(incarnation, later),
            None => self.feed(incarnation, Input::Wake)?,
        }
        Ok(())
    }

    fn execute(&mut self, incarnation: HostIncarnation, output: Output) -> Result<(), Violation> {
        match output {
            Output::Dial { addr } => {
                let to = host_at(addr);
                let silent = to < self.hosts.len() && self.are_partitioned(incarnation.host, to);
                let running = self.incarnation(to).is_some();
                let after = match (silent, running) {
                    (true, _) => DIAL_TIMEOUT,
                    (false, true) => {
                        self.rng.duration(self.scenario.network.latency.0, self.scenario.network.latency.1)
                    }
                    (false, false) => DIAL_FAILS_AFTER,
                };
                self.queue.push(self.now + after, Scheduled::Dialled { from: incarnation, addr });
            }
            // The simulator has no DNS.
            Output::DialName { name } => self.feed(incarnation, Input::NameFailed { name, reason: String::new() })?,
            Output::Send { to, message } => self.send(incarnation, &to, &message),
            Output::SendLines { to, lines } => self.send_lines(incarnation, &to, &lines),
            Output::Close { link } => self.close(link, incarnation),
            Output::Persist { seq, update } => {
                let at = self.now + self.rng.duration(Duration::ZERO, self.scenario.commit);
                if let Some(host) = self.hosts.get_mut(incarnation.host) {
                    host.uncommitted.push((seq, update));
                }
                self.queue.push(at, Scheduled::Committed { host: incarnation, seq });
            }
            // Simulated disks keep no signatures.
            Output::PersistSigned { seq, signed } => {
                self.execute(incarnation, Output::Persist { seq, update: signed.update.clone() })?;
            }
            Output::Event(event) => self.on_node_event(incarnation, &event)?,
        }
        Ok(())
    }

    fn on_node_event(&mut self, incarnation: HostIncarnation, event: &NodeEvent) -> Result<(), Violation> {
        let at_ms = self.wall_ms();
        if let Some(log) = &mut self.event_log {
            log.on_node_event(incarnation.host, event, at_ms);
        }
        match event {
            NodeEvent::Applied { update, .. } => {
                let file = &update.file;
                let Some(host) = self.hosts.get_mut(incarnation.host) else { return Ok(()) };
                let Some(node) = host.node.as_deref() else { return Ok(()) };
                let before = host.applied.get(file).copied();
                if let Some(update) = invariants::applied(incarnation.host, node, file, before, &self.published)? {
                    host.applied.insert(file.clone(), update.version);
                    self.metrics.applied(incarnation.host, &update, self.now);
                }
            }
            NodeEvent::Received { update, hops, fresh, .. } => {
                self.metrics.received(&update.file, update.version, *hops, *fresh);
            }
            NodeEvent::Learned { .. }
            | NodeEvent::NeighbourUp { .. }
            | NodeEvent::NeighbourDown { .. }
            | NodeEvent::Suspected { .. }
            | NodeEvent::Slow { .. }
            | NodeEvent::KeepsUp { .. }
            | NodeEvent::Unverified { .. }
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

    fn committed(&mut self, incarnation: HostIncarnation, seq: JournalSeq) -> Result<(), Violation> {
        if self.incarnation(incarnation.host) != Some(incarnation) {
            return Ok(());
        }
        let Some(host) = self.hosts.get_mut(incarnation.host) else { return Ok(()) };
        let (done, waiting): (Vec<_>, Vec<_>) = host.uncommitted.drain(..).partition(|(at, _)| *at <= seq);
        host.uncommitted = waiting;
        for (_, update) in done {
            host.disk.merge(update);
        }
        self.feed(incarnation, Input::Persisted { seq })
    }
}
