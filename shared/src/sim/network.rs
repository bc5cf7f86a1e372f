//! The simulated network: latency, bandwidth, loss, duplication and reordering.

use std::time::Duration;

use crate::gossip::io::LinkId;
use crate::rng::Rng;
use crate::sim::host::HostIncarnation;
use crate::time::Instant;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// Range from which each link's base latency is drawn.
    pub latency: (Duration, Duration),
    /// Maximum random delay added to each message.
    pub jitter: Duration,
    /// Messages dropped per 1,000. Harsher than TCP, which would retransmit them.
    pub lost: u64,
    /// Messages duplicated per 1,000.
    pub duplicated: u64,
    /// Messages per 1,000 that take ten times as long, which reorders them.
    pub delayed: u64,
    /// Bytes per second per link; 0 means unlimited.
    pub bandwidth: u64,
}

impl Network {
    /// Returns a reliable network with 10 to 50 ms latency.
    pub fn good() -> Self {
        let ms = Duration::from_millis;
        Self { latency: (ms(10), ms(50)), jitter: ms(1), lost: 0, duplicated: 0, delayed: 0, bandwidth: 0 }
    }
}

#[derive(Debug)]
pub struct Connection {
    pub ends: [HostIncarnation; 2],
    /// Whether each end of the connection is still open.
    pub open: [bool; 2],
    latency: Duration,
    /// When `Hello` arrives at each end of the connection. No other message may arrive earlier.
    first_at: [Option<Instant>; 2],
    /// When the last scheduled message arrives at each end of the connection. A close may not overtake it.
    last_at: [Instant; 2],
    /// When each direction finishes transmitting its queued bytes.
    free_at: [Instant; 2],
}

impl Connection {
    /// Opens a connection with a random base latency.
    pub fn new(ends: [HostIncarnation; 2], network: &Network, rng: &mut Rng, now: Instant) -> Self {
        let latency = rng.duration(network.latency.0, network.latency.1);
        Self { ends, open: [true; 2], latency, first_at: [None; 2], last_at: [now; 2], free_at: [now; 2] }
    }

    pub(super) fn is_open_at(&self, host: HostIncarnation) -> bool {
        self.ends.into_iter().zip(self.open).any(|(end, open)| end == host && open)
    }

    /// Returns the index (0 or 1) of the connection's remote end, as seen from `incarnation`.
    pub(crate) fn peer_end(&self, incarnation: HostIncarnation) -> Option<usize> {
        self.ends.iter().position(|end| *end != incarnation)
    }

    /// Returns a message's arrival times at end `to`: none if lost, two if duplicated.
    ///
    /// An `ordered` message is never duplicated and never overtakes another, which would be a protocol violation.
    /// `slow` is the extra latency of both hosts.
    pub(crate) fn arrivals(
        &mut self,
        to: usize,
        (bytes, ordered, slow): (usize, bool, Duration),
        network: &Network,
        rng: &mut Rng,
        now: Instant,
    ) -> Vec<Instant> {
        if rng.chance(network.lost, 1000) {
            return Vec::new();
        }
        let copies = if !ordered && rng.chance(network.duplicated, 1000) { 2 } else { 1 };
        let reorders = network.delayed > 0;
        let mut arrivals = Vec::with_capacity(copies);
        for _ in 0..copies {
            let (Some(first_at), Some(last_at), Some(free_at)) =
                (self.first_at.get_mut(to), self.last_at.get_mut(to), self.free_at.get_mut(to))
            else {
                return Vec::new();
            };
            let transmit_micros = u64::try_from(bytes).unwrap_or(u64::MAX).saturating_mul(1_000_000);
            let transmit_micros = transmit_micros.checked_div(network.bandwidth).unwrap_or(0);
            *free_at = (*free_at).max(now) + Duration::from_micros(transmit_micros);
            let mut latency = self.latency + slow + rng.duration(Duration::ZERO, network.jitter);
            if rng.chance(network.delayed, 1000) {
                latency *= 10;
            }
            let earliest = if ordered || !reorders { *last_at } else { first_at.unwrap_or(*last_at) };
            let at = (*free_at + latency).max(earliest);
            first_at.get_or_insert(at);
            *last_at = at.max(*last_at);
            arrivals.push(at);
        }
        arrivals
    }

    /// Returns when end `to` observes that the connection closed.
    pub(crate) fn end_arrives(&self, to: usize, now: Instant) -> Instant {
        self.last_at.get(to).map_or(now, |last_at| (*last_at).max(now + self.latency))
    }
}

/// All connections, indexed by link ID. IDs start at 1 and are never reused.
#[derive(Debug, Default)]
pub struct Connections(Vec<Option<Connection>>);

impl Connections {
    pub fn open(&mut self, conn: Connection) -> LinkId {
        self.0.push(Some(conn));
        LinkId(u64::try_from(self.0.len()).unwrap_or(u64::MAX))
    }

    pub fn get(&self, link: LinkId) -> Option<&Connection> {
        self.0.get(index_of(link)?)?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, link: LinkId) -> Option<&mut Connection> {
        self.0.get_mut(index_of(link)?)?.as_mut()
    }

    /// Removes a connection that both ends have closed.
    pub(crate) fn close(&mut self, link: LinkId) {
        if let Some(conn) = index_of(link).and_then(|index| self.0.get_mut(index)) {
            *conn = None;
        }
    }
}

fn index_of(link: LinkId) -> Option<usize> {
    usize::try_from(link.0.checked_sub(1)?).ok()
}
