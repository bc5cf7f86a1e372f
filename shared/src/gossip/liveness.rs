//! Failure detection across all links: schedules pings, raises suspicions and finds dead links.

use std::time::Duration;

use crate::gossip::close_reason::Reason;
use crate::gossip::config;
use crate::gossip::deadlines::Deadline;
use crate::gossip::failure_detector::{Verdict, suspicion_timeout};
use crate::gossip::io::{LinkId, NodeEvent};
use crate::gossip::links::{Link, Links, Role};
use crate::gossip::liveness::local_health::{LAG_TOLERANCE, LocalHealth};
use crate::gossip::runtime::Runtime;
use crate::ids::PeerId;
use crate::time::Instant;
use crate::wire::peer::{Fingerprint, Partner, PeerMessage};

pub(crate) mod local_health;

/// Runs heartbeats and handshake timeouts for a node's links.
#[derive(Debug)]
pub struct Liveness {
    config: config::Liveness,
    health: LocalHealth,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct LivenessReport {
    /// Peers whose ping timed out. The node broadcasts a suspicion for each.
    pub suspects: Vec<PeerId>,
    pub dead: Vec<(LinkId, Reason)>,
}

impl Liveness {
    pub fn new(config: config::Liveness, rt: &mut Runtime) -> Self {
        rt.deadlines.set(Deadline::Links, rt.now + config.busy_ping);
        Self { config, health: LocalHealth::default() }
    }

    /// Measures how late the node woke after `planned` and extends link timeouts to match, so that a local stall does
    /// not make neighbours look dead.
    pub(crate) fn woken(&mut self, planned: Instant, rt: &mut Runtime) {
        let late = rt.now - planned;
        if late > LAG_TOLERANCE {
            self.health.woken(planned, rt.now);
            rt.links.discount(late);
        }
    }

    /// Returns this node's recent scheduling lag, which timeouts must allow for.
    pub(crate) fn slowness(&self, now: Instant) -> Duration {
        self.health.slowness(now)
    }

    /// Returns the fraction of its uptime that this node was stalled, in thousandths.
    pub(crate) fn load(&self, now: Instant) -> u16 {
        self.health.load(now)
    }

    /// Returns how long a low-latency link stays open after an unanswered ping.
    pub(crate) fn longest_silence(&self) -> Duration {
        self.config.probe_timeout + suspicion_timeout(self.config.probe_timeout, &self.config)
    }

    /// Schedules the handshake timeout of a new link.
    pub fn opened(&self, rt: &mut Runtime) {
        rt.deadlines.hasten(Deadline::Links, rt.now + self.config.hello);
    }

    /// Schedules the idle timeout of an inbound link from a legacy peer, which should send its state every 2 s.
    pub(crate) fn opened_by_original(&self, rt: &mut Runtime) {
        rt.deadlines.hasten(Deadline::Links, rt.now + self.config.idle_ping);
    }

    /// Sends due pings, which carry the `catalogue` fingerprint. Returns the suspected peers and timed-out links.
    pub fn check(&self, catalogue: Fingerprint, rt: &mut Runtime) -> LivenessReport {
        let partner = partner(&rt.links, rt.me.peer);
        let lag = self.health.slowness(rt.now);
        let (mut to_ping, mut suspect, mut report) = (Vec::new(), Vec::new(), LivenessReport::default());
        let mut next = rt.now + self.config.idle_ping;
        for (id, link) in rt.links.iter_mut() {
            match self.timeout_policy(link) {
                TimeoutPolicy::None => {}
                TimeoutPolicy::Until(limit, reason) if rt.now >= limit => report.dead.push((id, reason)),
                TimeoutPolicy::Until(limit, _) => next = next.min(limit),
                TimeoutPolicy::Heartbeat => {
                    let interval = self.ping_interval(link, Some(id) == partner, rt.me.peer);
                    match link.detector.check(rt.now, interval, &self.config, lag) {
                        Verdict::Fine(until) => next = next.min(until),
                        Verdict::Ask(nonce) => to_ping.push((id, nonce)),
                        Verdict::Suspect(nonce) => suspect.push((id, nonce, link.role)),
                        Verdict::Dead => report.dead.push((id, Reason::Silent)),
                    }
                }
            }
        }
        let soon = if to_ping.is_empty() && suspect.is_empty() { next } else { rt.now + self.config.probe_timeout };
        rt.deadlines.set(Deadline::Links, next.min(soon));
        for (id, nonce) in to_ping {
            let partner = local_partner_status(id, rt);
            rt.send(vec![id], PeerMessage::Ping { nonce, catalogue, partner });
        }
        for (id, nonce, role) in suspect {
            let partner = local_partner_status(id, rt);
            rt.send(vec![id], PeerMessage::Ping { nonce, catalogue, partner });
            if let Some((peer, addr)) = role.peer() {
                rt.event(NodeEvent::Suspected { peer, addr });
                report.suspects.push(peer);
            }
        }
        report
    }

    fn timeout_policy(&self, link: &Link) -> TimeoutPolicy {
        match link.role {
            Role::Stranger | Role::Asked { .. } | Role::Expected { .. } => {
                TimeoutPolicy::Until(link.opened + self.config.hello, Reason::NoHello)
            }
            // Legacy peers send state every 2 s. A dead one must not hold on to a connection slot.
            Role::Original { dialled: None } => {
                TimeoutPolicy::Until(link.detector.last_heard() + self.config.idle_ping, Reason::Silent)
            }
            // Legacy peers send only their hello on a link that this node dialled.
            Role::Original { dialled: Some(_) } => TimeoutPolicy::None,
            Role::Neighbour { .. } | Role::Client => TimeoutPolicy::Heartbeat,
        }
    }

    /// Returns the ping interval of an idle link.
    fn ping_interval(&self, link: &Link, is_partner: bool, me: PeerId) -> Duration {
        let watched = is_partner || link.partner == Partner::You;
        let interval = if watched { self.config.partner_ping } else { self.config.idle_ping };
        // One ping serves both sides, so the peer with the larger ID always pings first.
        let first = link.role.peer().is_some_and(|(peer, _)| peer < me);
        if first { interval.saturating_sub(self.config.asks_first) } else { interval }
    }
}

enum TimeoutPolicy {
    None,
    /// Close the link at this time, with this reason.
    Until(Instant, Reason),
    /// Keep the link while it responds to pings.
    Heartbeat,
}

/// Schedules an immediate ping, to verify a suspicion or measure the round-trip time.
pub fn probe(link: LinkId, rt: &mut Runtime) {
    if let Some(link) = rt.links.get_mut(link) {
        link.detector.probe_now(rt.now);
        rt.deadlines.set(Deadline::Links, rt.now);
    }
}

/// Pings the neighbours that have no round-trip sample yet. On an idle link only one side pings, so the other may have
/// none.
pub fn measure(rt: &mut Runtime) {
    for link in rt.links.neighbour_links() {
        if rt.links.get(link).is_some_and(|link| link.detector.round_trip().is_none()) {
            probe(link, rt);
        }
    }
}

/// Handles a broadcast suspicion by pinging `peer` if it is linked. Unlike in SWIM (section 4.2), a suspicion is only a
/// hint, so a false one is harmless and needs no refutation.
pub(crate) fn on_suspicion(peer: PeerId, rt: &mut Runtime) {
    if let Some(link) = rt.links.with(peer) {
        probe(link, rt);
    }
}

pub(crate) fn on_ping(link: LinkId, nonce: u32, partner: Partner, catalogue: Fingerprint, rt: &mut Runtime) {
    store_partner_status(link, partner, rt);
    let partner = local_partner_status(link, rt);
    rt.answer(link, PeerMessage::Pong { nonce, catalogue, partner });
}

/// Handles a `Pong` and returns the link's updated round-trip timeout.
pub(crate) fn on_pong(link: LinkId, nonce: u32, partner: Partner, rt: &mut Runtime) -> Option<Duration> {
    store_partner_status(link, partner, rt);
    let link = rt.links.get_mut(link)?;
    link.detector.answered(nonce, rt.now);
    link.detector.usual_wait()
}

/// Chooses the heartbeat partner: the one neighbour that this node pings frequently while idle.
///
/// Prefers neighbours that chose this node, then unpaired ones, and breaks ties by XOR distance between IDs. The
/// distance is symmetric, so most peers pair up and share one ping per interval (a stable matching: Gale and Shapley,
/// 1962). An unpaired node is still monitored by the neighbour it chose.
fn partner(links: &Links, me: PeerId) -> Option<LinkId> {
    let distance = |peer: PeerId| peer.0.into_iter().zip(me.0).map(|(a, b)| a ^ b);
    let nearest = links.neighbours().min_by(|one, other| {
        let by_status = remote_partner_status(one.link, links).cmp(&remote_partner_status(other.link, links));
        by_status.then_with(|| distance(one.peer).cmp(distance(other.peer)))
    });
    nearest.map(|nearest| nearest.link)
}

/// Returns the heartbeat partner status that a neighbour last reported.
fn remote_partner_status(link: LinkId, links: &Links) -> Partner {
    links.get(link).map(|link| link.partner).unwrap_or_default()
}

/// Stores a neighbour's heartbeat partner status and reschedules pings if it changed.
fn store_partner_status(link: LinkId, partner: Partner, rt: &mut Runtime) {
    if let Some(link) = rt.links.get_mut(link).filter(|link| link.partner != partner) {
        link.partner = partner;
        rt.deadlines.set(Deadline::Links, rt.now);
    }
}

/// Returns the heartbeat partner status to send on `link`.
fn local_partner_status(link: LinkId, rt: &Runtime) -> Partner {
    match partner(&rt.links, rt.me.peer) {
        Some(partner) if partner == link => Partner::You,
        Some(partner) if remote_partner_status(partner, &rt.links) == Partner::You => Partner::Another,
        _ => Partner::Open,
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    const CATALOGUE: Fingerprint = Fingerprint { count: 0, sum: 0 };

    fn new_liveness(rt: &mut Runtime) -> Liveness {
        Liveness::new(config::Liveness::default(), rt)
    }

    /// Advances time until a liveness check reports a suspect or a dead link.
    fn next_report(liveness: &Liveness, rt: &mut Runtime) -> LivenessReport {
        for _ in 0..100 {
            rt.now = rt.deadlines.next(false).unwrap();
            let report = liveness.check(CATALOGUE, rt);
            if report != LivenessReport::default() {
                return report;
            }
        }
        LivenessReport::default()
    }

    #[test]
    fn silent_neighbour_is_pinged_suspected_and_dropped() {
        let mut rt = Runtime::with_neighbours(1);
        let (liveness, start) = (new_liveness(&mut rt), rt.now);
        assert_eq!(next_report(&liveness, &mut rt).suspects, [PeerId([1; 32])]);
        let pings = rt.sent();
        assert!(pings.iter().all(|(to, message)| *to == LinkId(1) && matches!(message, PeerMessage::Ping { .. })));
        assert_eq!(pings.len(), 2);
        let suspected = rt.now;
        assert_eq!(next_report(&liveness, &mut rt).dead, [(LinkId(1), Reason::Silent)]);
        let config::Liveness { probe_timeout, .. } = config::Liveness::default();
        assert_eq!(rt.now - suspected + probe_timeout, liveness.longest_silence());
        assert!(rt.now - start < Duration::from_secs(5));
    }

    #[test]
    fn handshake_times_out_without_hello() {
        let mut rt = Runtime::with_neighbours(0);
        let liveness = new_liveness(&mut rt);
        rt.links.open(LinkId(1), SocketAddr::from(([10, 0, 0, 1], 1)), None, rt.now);
        liveness.opened(&mut rt);
        let start = rt.now;
        assert_eq!(next_report(&liveness, &mut rt).dead, [(LinkId(1), Reason::NoHello)]);
        assert_eq!(rt.now - start, config::Liveness::default().hello);
    }

    #[test]
    fn round_trip_is_measured_once() {
        let mut rt = Runtime::with_neighbours(1);
        let liveness = new_liveness(&mut rt);
        measure(&mut rt);
        assert_eq!(liveness.check(CATALOGUE, &mut rt), LivenessReport::default());
        let Some((_, PeerMessage::Ping { nonce, .. })) = rt.sent().pop() else { panic!("expected a ping") };
        rt.pass(Duration::from_millis(40));
        rt.links.heard(LinkId(1), rt.now);
        let wait = on_pong(LinkId(1), nonce, Partner::You, &mut rt).unwrap();
        assert!(wait >= Duration::from_millis(40));
        measure(&mut rt);
        liveness.check(CATALOGUE, &mut rt);
        assert_eq!(rt.sent(), []);
    }

    #[test]
    fn partner_choice_prefers_mutual_over_nearest() {
        let mut rt = Runtime::with_neighbours(2);
        for (link, partner) in [(1, Partner::You), (2, Partner::Open)] {
            on_ping(LinkId(link), 7, Partner::Open, CATALOGUE, &mut rt);
            assert_eq!(rt.sent(), [(LinkId(link), PeerMessage::Pong { nonce: 7, catalogue: CATALOGUE, partner })]);
        }
        on_ping(LinkId(2), 8, Partner::You, CATALOGUE, &mut rt);
        let partner = Partner::You;
        let pong = PeerMessage::Pong { nonce: 8, catalogue: CATALOGUE, partner };
        assert_eq!(rt.sent(), [(LinkId(2), pong)]);
    }

    #[test]
    fn local_stall_extends_timeouts() {
        let mut rt = Runtime::with_neighbours(1);
        let mut liveness = new_liveness(&mut rt);
        let planned = rt.now;
        rt.pass(Duration::from_secs(3));
        liveness.woken(planned, &mut rt);
        assert_eq!(liveness.slowness(rt.now), Duration::from_secs(3));
        liveness.check(CATALOGUE, &mut rt);
        assert_eq!(rt.sent(), [], "a local stall must not count as the neighbour's silence");
    }
}
