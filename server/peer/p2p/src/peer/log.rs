//! Logs peer events. Links between peers of this process and already logged addresses use debug level.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use grapevine_base::log_lines::Line;
use parking_lot::Mutex;
use shared::content::io::SourceFault;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::stats::Stats;
use shared::ids::PeerId;
use shared::wire::event::PeerState;
use shared::wire::update::FileUpdate;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::peer::PeerError;
use crate::peer::conditions::{self, ConditionChange, PeerConditions};
use crate::peer::log::warning_throttle::WarningThrottle;
use crate::peer::observer::{Observer, PeerEndpoint};
use crate::transfer::events::{Cause, ContentEvent, Stalled};

mod warning_throttle;

/// Maximum addresses remembered for log deduplication. Only fabricated addresses should reach this limit.
const MAX_LOGGED_ADDRS: usize = 16_384;

/// Logging state shared by all peers of a process.
#[derive(Debug, Clone, Default)]
pub struct PeerLoggers {
    process: Arc<Mutex<Process>>,
}

#[derive(Debug, Default)]
struct Process {
    /// Peers that run or have run in this process.
    local_peers: BTreeSet<PeerId>,
    /// Addresses already logged, at most [`MAX_LOGGED_ADDRS`].
    learned: BTreeSet<SocketAddr>,
}

impl PeerLoggers {
    pub fn of_a_peer(&self) -> Arc<PeerLogger> {
        Arc::new(PeerLogger { logs: self.clone(), state: Mutex::default(), addr_text: OnceLock::new() })
    }

    fn is_local(&self, peer: &PeerId) -> bool {
        self.process.lock().local_peers.contains(peer)
    }

    /// Records `addr` and returns whether it is new to this process.
    fn insert_addr(&self, addr: SocketAddr) -> bool {
        let learned = &mut self.process.lock().learned;
        if learned.len() >= MAX_LOGGED_ADDRS {
            learned.clear();
        }
        learned.insert(addr)
    }
}

#[derive(Debug)]
pub struct PeerLogger {
    logs: PeerLoggers,
    state: Mutex<State>,
    /// The peer's address, formatted once for the line that is logged for every update.
    addr_text: OnceLock<String>,
}

#[derive(Debug, Default)]
struct State {
    throttle: WarningThrottle,
    conditions: PeerConditions,
}

impl Observer for PeerLogger {
    fn started(&self, at: PeerEndpoint, _catalogue: &Catalogue) {
        self.logs.process.lock().local_peers.insert(at.peer);
        let advertised = if at.bound.ip().is_unspecified() && at.addr.ip().is_loopback() {
            ", advertised as the IP address that other peers see it connect from".to_owned()
        } else if at.bound == at.addr {
            String::new()
        } else {
            format!(", advertised as {}", at.addr)
        };
        info!(peer.id = %at.peer.short(), "{}{advertised}", Line::Listening(at.bound));
    }

    fn observe(&self, at: PeerEndpoint, event: &NodeEvent) {
        if let Some(change) = conditions::change(at, event) {
            self.log_condition(at, change);
        }
        self.log_event(at, event);
    }

    fn stopped(&self, at: PeerEndpoint, _state: PeerState, _stats: &Stats) {
        self.log_condition(at, conditions::CLEAR_ON_STOP);
        info!(peer.addr = %at.addr, "[P2P] stopped");
    }

    fn state_was_damaged(&self, quarantined: &Path, cause: &PeerError) {
        warn!(
            error = cause as &dyn std::error::Error,
            "[P2P] a peer's state is damaged: {}",
            conditions::damaged_state_message(quarantined)
        );
    }

    fn stalled(&self, at: PeerEndpoint, update: &Arc<FileUpdate>, Stalled { cause, reason }: &Stalled) {
        let activity = if *cause == Cause::Lost { "repairing" } else { "cannot download" };
        warn!(peer.addr = %at.addr, "[P2P] {activity} {} v{}: {reason}", update.file, update.version);
    }

    fn content(&self, at: PeerEndpoint, event: &ContentEvent) {
        let me = at.addr;
        match event {
            ContentEvent::Held { update, took, fetched_bytes } => {
                let FileUpdate { file, version, size_bytes, .. } = &**update;
                let duration_ms = took.as_millis();
                info!(peer.addr = %me, size_bytes, fetched_bytes, duration_ms, "{}", Line::Holds(file, *version));
            }
            ContentEvent::Waits { update, reason } | ContentEvent::Failed { update, reason } => {
                warn!(peer.addr = %me, "[P2P] cannot download {} v{}: {reason}", update.file, update.version);
            }
            ContentEvent::Left { peer, fault: SourceFault::Lied } => {
                warn!(peer.addr = %me, "[P2P] peer {} sent corrupt data; temporarily excluded from downloads", peer.short());
            }
            ContentEvent::Left { peer, fault } => {
                debug!(peer.addr = %me, "[P2P] stopped downloading from peer {}: {fault}", peer.short());
            }
            ContentEvent::Unreachable(detail) => self.log_condition(at, conditions::unreachable(detail.clone())),
            ContentEvent::Kept(files, _) => {
                debug!(peer.addr = %me, files = files.len(), "[P2P] file content is already on disk");
            }
            _ => {}
        }
    }
}

impl PeerLogger {
    fn log_condition(&self, at: PeerEndpoint, change: ConditionChange) {
        for (condition, fault) in self.state.lock().conditions.apply(at.peer, change) {
            if let Some(fault) = fault {
                warn!(peer.addr = %at.addr, "{condition}: {fault}");
            } else {
                info!(peer.addr = %at.addr, "condition cleared: {condition}");
            }
        }
    }

    fn log_event(&self, at: PeerEndpoint, event: &NodeEvent) {
        let me = at.addr;
        match event {
            NodeEvent::Applied { update, .. } => {
                let me = self.addr_text.get_or_init(|| me.to_string());
                info!(peer.addr = %me, "{}", Line::Applied(&update.file, update.version));
            }
            NodeEvent::Learned { addr } if self.logs.insert_addr(*addr) => {
                info!(peer.addr = %me, "{}, discovered by {me}", Line::Learned(*addr));
            }
            NodeEvent::Learned { addr } => debug!(peer.addr = %me, "{}, discovered by {me}", Line::Learned(*addr)),
            NodeEvent::NeighbourUp { peer, addr, content: _ } => {
                self.log_link(at, *peer, &Line::Connected(*addr));
                if let Some(text) = self.state.lock().throttle.joined(*peer, Instant::now()) {
                    info!(peer.addr = %me, "[P2P] joined {text}");
                }
            }
            NodeEvent::NeighbourDown { peer, addr, reason } => {
                self.state.lock().throttle.lost(peer);
                self.log_link(at, *peer, &Line::Lost(&peer.short(), *addr, &reason.to_string()));
            }
            NodeEvent::Suspected { peer, addr } => {
                warn!(peer.addr = %me, "[P2P] neighbour {} at {addr} is not responding", peer.short());
            }
            NodeEvent::Slow { peer } => warn!(peer.addr = %me, "[P2P] neighbour {} is falling behind", peer.short()),
            NodeEvent::KeepsUp { peer, withheld } => {
                info!(peer.addr = %me, withheld, "[P2P] neighbour {} is no longer congested and is catching up", peer.short());
            }
            NodeEvent::Rejected { file, reason } => {
                warn!(peer.addr = %me, "[P2P] rejected an update to {file}: {reason}");
            }
            NodeEvent::Unverified { sender, file, version, reason } => {
                let (update, sender) = (format!("{file} v{version}"), sender.unwrap_or((at.peer, me)));
                if let Some(text) = self.state.lock().throttle.unverified(&update, sender, *reason, Instant::now()) {
                    warn!(peer.addr = %me, "[P2P] {text}");
                }
            }
            NodeEvent::SeenAt { addr } => info!(peer.addr = %me, "[P2P] neighbours see this peer at {addr}"),
            NodeEvent::Unreached { .. }
            | NodeEvent::Misbehaved { .. }
            | NodeEvent::NotUnderstood { .. }
            | NodeEvent::Twin { .. }
            | NodeEvent::Twins { .. } => self.log_throttled(at, event),
            // These appear only in the event stream, or are logged as conditions.
            _ => {}
        }
    }

    fn log_link(&self, at: PeerEndpoint, peer: PeerId, line: &Line<'_>) {
        if self.logs.is_local(&peer) {
            debug!(peer.addr = %at.addr, "{line}");
        } else {
            info!(peer.addr = %at.addr, "{line}");
        }
    }

    fn log_throttled(&self, at: PeerEndpoint, event: &NodeEvent) {
        let me = at.addr;
        match (self.state.lock().throttle.warning_for(at.peer, event, Instant::now()), event) {
            (Some(text), NodeEvent::Misbehaved { remote, offences, .. }) => {
                warn!(peer.addr = %me, offences, "{}", Line::Refused(*remote, &text));
            }
            (Some(text), NodeEvent::NotUnderstood { lines, .. }) => {
                warn!(peer.addr = %me, lines, "[P2P] invalid legacy message: {text}");
            }
            (Some(text), _) => warn!(peer.addr = %me, "[P2P] {text}"),
            (None, NodeEvent::Unreached { place, reason, .. }) => {
                debug!(peer.addr = %me, "[P2P] failed to join through {place}: {reason}");
            }
            (None, _) => {}
        }
    }
}
