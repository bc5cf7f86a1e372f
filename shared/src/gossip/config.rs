//! Gossip protocol parameters and the reasons for their defaults.

use std::time::Duration;

use crate::backoff::Backoff;
use crate::hybrid_clock::MAX_CLOCK_SKEW;
use crate::ids::ClusterName;

/// Default limit on how far an update may advance a file's version. No real file changes this often, and a malicious
/// peer needs 2^31 messages to exhaust the version space.
pub const VERSION_STEP: u64 = 1 << 32;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Name of the overlay. Peers with a different cluster name are rejected.
    pub cluster: ClusterName,
    /// Whether to accept legacy JSON-lines peers, which support neither cluster names nor authentication.
    pub original: bool,
    pub views: Views,
    pub broadcast: Broadcast,
    pub liveness: Liveness,
    pub census: CensusRate,
    pub limits: Limits,
    /// How long a mismatch of the catalogue fingerprints in pings must stay unchanged before it triggers
    /// reconciliation. Also the age by which broadcast should have delivered an update.
    pub reconcile_after: Duration,
    /// Minimum interval between reconciliations on one link. Under load two catalogues always differ, so each round
    /// would otherwise trigger the next.
    pub reconcile_pause: Duration,
}

/// `HyParView` parameters (DSN 2007). The values in section 5.1 of the paper are for 10,000 nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Views {
    /// Target size of the active view: fan-out + 1 (`HyParView`, section 5.1).
    pub active: usize,
    /// Maximum size of the active view. This slack, absent from `HyParView`, lets a peer join without evicting another
    /// and keeps nodes from searching forever for their last neighbour.
    pub active_max: usize,
    /// Maximum size of the passive view (`HyParView`, section 5.1).
    pub passive: usize,
    /// Initial TTL of a `ForwardJoin`: the active random walk length (ARWL, section 5.1).
    pub join_walk: u8,
    /// TTL at which a `ForwardJoin` adds the joining peer to the passive view: the passive random walk length (PRWL,
    /// section 5.1).
    pub passive_walk: u8,
    pub shuffle: Shuffle,
    /// How long a joining node waits for `ForwardJoin` walks to find neighbours before it dials those of its contact
    /// node.
    pub join_patience: Duration,
    /// Backoff between dials of one address. Matches the legacy peers' 0.5 to 2 s, with a faster first retry.
    pub redial: Backoff,
    /// Backoff between dials of an address whose last connection failed.
    pub redial_lost: Backoff,
    /// Backoff between dials of a host name, capped at the DNS cache time of Kubernetes' `CoreDNS`.
    pub redial_name: Backoff,
    /// Backoff between attempts to find a neighbour when all candidates had full active views.
    pub seek: Backoff,
    /// Maximum number of failed or evicted addresses kept outside the passive view. Of 256, about 13 survive the
    /// failure of 95% of peers.
    pub reserve: usize,
    /// Bounds on the interval between probes of unreachable peers. The interval is 1/32 of the time since the last
    /// failure, so a partition heals within a few percent of its duration. Without failures, the passive view is probed
    /// at the longest interval, which merges overlays that were never connected.
    pub probe_every: IntervalBounds,
}

/// Parameters of the passive view exchange (`HyParView`, section 4.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shuffle {
    /// Hops in a shuffle's random walk. `HyParView` uses its active random walk length (ARWL) here.
    pub walk: u8,
    /// Active view members per shuffle (ka). Together with [`Shuffle::passive`], this fills a message. In a simulation
    /// of 1,000 peers with 95% failing, the paper's ka = 3 and kp = 4 left some survivors with no live address.
    pub active: usize,
    /// Number of passive view addresses sent in each shuffle (kp in `HyParView`).
    pub passive: usize,
    /// Interval between shuffles: short after joining, then doubling.
    pub every: Backoff,
    /// Number of shuffles with doubling intervals before switching to the longest interval. A shuffle and its reply
    /// cost 3 kB including TCP headers, as much as 30 s of a node's heartbeats.
    pub soon: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IntervalBounds {
    pub shortest: Duration,
    pub longest: Duration,
}

/// Plumtree parameters (SRDS 2007).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broadcast {
    /// Delay before announcing broadcasts on lazy links: short after a topology change, then doubling until a graft
    /// occurs. Plumtree leaves this policy open (section 3.4).
    pub lazy_push: Backoff,
    /// Threshold for announcing queued broadcasts early, so that a stalled parent is noticed quickly under load. The
    /// default is a heuristic: 100 ms of traffic, with at most 3% message overhead.
    pub lazy_push_batch: Batch,
    /// Interval between the tree root's beacons, sent while only other peers are broadcasting. Starts short so that the
    /// tree converges quickly.
    pub beacon: Backoff,
    /// Hops that a neighbour must save to replace the current parent (Plumtree, section 3.8). The paper uses 7; a
    /// shallow shared tree needs less.
    pub optimise_hops: u16,
    /// Limits of the broadcast cache that serves grafts. Grafts closely follow announcements, so three times the
    /// longest announcement delay is enough.
    pub kept: Retention,
    /// Maximum number of broadcast sources tracked; the least recently active are evicted. Updates from an evicted
    /// source are still merged, or dropped if stale.
    pub sources: usize,
    /// Maximum sequence number gaps tracked per source. Older gaps are left to anti-entropy.
    pub gaps: usize,
}

/// Threshold at which queued announcements are sent early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Batch {
    /// Number of unannounced broadcasts at which the node sends their IDs without waiting for the timer.
    pub count: u32,
    /// Minimum time between the previous announcement and one triggered by `count`.
    pub pause: Duration,
}

/// Size and age limits of the broadcast cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    pub count: usize,
    pub time: Duration,
}

/// Heartbeat intervals and failure detection timeouts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Liveness {
    /// Delay before pinging a link on which this node has sent a message and received nothing since.
    pub busy_ping: Duration,
    /// Ping interval for a node's heartbeat partner, the one neighbour that it monitors closely while idle.
    pub partner_ping: Duration,
    /// Ping interval for idle links to neighbours other than the heartbeat partner.
    pub idle_ping: Duration,
    /// How much earlier the peer with the larger ID pings. Should exceed the one-way latency, so that the other peer
    /// need not ping too.
    pub asks_first: Duration,
    /// Minimum wait for a pong before the neighbour is suspected. Slow links get longer: see
    /// [`crate::gossip::failure_detector`].
    pub probe_timeout: Duration,
    /// Number of probe timeouts between suspecting a neighbour and closing its link.
    pub suspicion_multiplier: u32,
    /// Handshake timeout, covering both `Hello` and `Welcome`.
    pub hello: Duration,
}

/// Publish rate and retention of census records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CensusRate {
    /// Minimum interval between two records from one peer.
    pub shortest: Duration,
    /// With n known peers, each adds n times this value to the publish interval, up to [`CensusRate::per_peer_max`]. By
    /// default the interval is about 21 s for 64 peers and 4 min for 1,000. At any size, even under constant churn, a
    /// peer receives at most 8 records per second (2 kB including TCP headers).
    pub per_peer: Duration,
    /// Maximum that each known peer adds to the publish interval.
    pub per_peer_max: Duration,
    /// Maximum number of records. 0 disables the census.
    pub peers: usize,
    /// How long a peer must be unreachable before its record expires.
    pub keep: Duration,
}

/// Limits that protect a node from faulty or malicious peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Maximum open links, including clients and incomplete handshakes.
    pub links: usize,
    /// Maximum links per remote IP address. Loopback is exempt.
    pub links_per_ip: usize,
    /// Sustained message rate allowed per link. One core can handle about 500,000 per second over TCP.
    pub messages_per_second: u64,
    /// Maximum burst of messages per link (the token bucket's capacity).
    pub burst: u64,
    /// How far a remote timestamp may be ahead of the local clock before it counts as clock skew.
    pub future: Duration,
    /// How far an update may advance a file's version (from 0 for a new file), so that one update cannot exhaust the
    /// version space.
    pub version_step: u64,
    /// Maximum number of catalogue entries.
    pub files: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            cluster: ClusterName::default(),
            original: true,
            views: Views::default(),
            broadcast: Broadcast::default(),
            liveness: Liveness::default(),
            census: CensusRate::default(),
            limits: Limits::default(),
            reconcile_after: Duration::from_secs(2),
            reconcile_pause: Duration::from_millis(250),
        }
    }
}

impl Default for Views {
    fn default() -> Self {
        Self {
            active: 5,
            active_max: 8,
            passive: 30,
            join_walk: 6,
            passive_walk: 3,
            shuffle: Shuffle {
                walk: 6,
                active: 4,
                passive: 11,
                every: Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(5) },
                soon: 4,
            },
            join_patience: Duration::from_millis(500),
            redial: Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(2) },
            redial_lost: Backoff { first: Duration::from_millis(250), longest: Duration::from_mins(2) },
            redial_name: Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(30) },
            seek: Backoff { first: Duration::from_millis(250), longest: Duration::from_mins(1) },
            reserve: 256,
            probe_every: IntervalBounds { shortest: Duration::from_secs(1), longest: Duration::from_mins(2) },
        }
    }
}

impl Default for Broadcast {
    fn default() -> Self {
        Self {
            lazy_push: Backoff { first: Duration::from_millis(10), longest: Duration::from_secs(3) },
            lazy_push_batch: Batch { count: 32, pause: Duration::from_millis(100) },
            beacon: Backoff { first: Duration::from_millis(500), longest: Duration::from_secs(10) },
            optimise_hops: 2,
            kept: Retention { count: 8192, time: Duration::from_secs(10) },
            sources: 16_384,
            gaps: 256,
        }
    }
}

impl Default for Liveness {
    fn default() -> Self {
        Self {
            busy_ping: Duration::from_secs(2),
            partner_ping: Duration::from_millis(2200),
            idle_ping: Duration::from_mins(1),
            asks_first: Duration::from_millis(50),
            probe_timeout: Duration::from_millis(750),
            suspicion_multiplier: 2,
            hello: Duration::from_secs(5),
        }
    }
}

impl Default for CensusRate {
    fn default() -> Self {
        Self {
            shortest: Duration::from_secs(1),
            per_peer: Duration::from_millis(5),
            per_peer_max: Duration::from_millis(250),
            peers: 16_384,
            keep: Duration::from_mins(10),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            links: 64,
            links_per_ip: 32,
            messages_per_second: 200_000,
            burst: 100_000,
            future: MAX_CLOCK_SKEW,
            version_step: VERSION_STEP,
            files: 10_000_000,
        }
    }
}
