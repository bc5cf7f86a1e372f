//! The context shared by a node's components: identity, time, randomness, links, timers and the output queue. Modelled
//! on foca's `runtime.rs`; it contains no protocol policy.

use std::collections::VecDeque;
use std::time::Duration;

use crate::gossip::address_scope;
use crate::gossip::config::Config;
use crate::gossip::deadlines::{Deadline, Deadlines};
use crate::gossip::io::{Identity, LinkId, NodeEvent, Output};
use crate::gossip::links::Links;
use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::broadcast::Source;
use crate::wire::peer::{Incarnation, PeerMessage};

/// Bits in a random source ID. 56 bits encode as an 8-byte varint.
const SOURCE_BITS: u32 = 56;

#[derive(Debug)]
pub struct Runtime {
    /// Time of the input being processed.
    pub now: Instant,
    pub me: Identity,
    pub life: Incarnation,
    /// Whether the node is leaving or on standby, and so neither dials nor accepts peers.
    pub leaving: bool,
    pub rng: Rng,
    pub links: Links,
    pub deadlines: Deadlines,
    /// The last wall-clock reading: when it was taken, and the Unix time in milliseconds.
    wall: (Instant, u64),
    /// Delay between sending a message and checking the link for a response.
    busy_ping: Duration,
    outputs: VecDeque<Output>,
}

impl Runtime {
    pub fn new(me: Identity, config: &Config, seed: u64, now: Instant) -> Self {
        let mut rng = Rng::from_seed(seed);
        let life = Incarnation { started: me.began_ms, source: Source(rng.below(1 << SOURCE_BITS)) };
        Self {
            now,
            wall: (Instant::START, me.began_ms),
            me,
            life,
            leaving: false,
            rng,
            links: Links::new(config.limits.clone()),
            deadlines: Deadlines::default(),
            busy_ping: config.liveness.busy_ping,
            outputs: VecDeque::new(),
        }
    }

    /// Returns the current Unix time in milliseconds.
    pub(crate) fn wall_ms(&self) -> u64 {
        let (read_at, wall_ms) = self.wall;
        wall_ms.saturating_add(millis(self.now - read_at))
    }

    /// Resynchronises with the system clock, which may have been adjusted.
    pub(crate) fn set_wall(&mut self, wall_ms: u64) {
        self.wall = (self.now, wall_ms);
    }

    /// Queues `message` on each link in `to`, rewriting loopback addresses for recipients on other machines.
    pub(crate) fn send(&mut self, to: Vec<LinkId>, message: PeerMessage) {
        if to.is_empty() {
            return;
        }
        if !message.kind().is_spare {
            for id in &to {
                if let Some(link) = self.links.get_mut(*id) {
                    link.detector.said(self.now);
                }
            }
            self.deadlines.hasten(Deadline::Links, self.now + self.busy_ping);
        }
        let Some(rewritten) = address_scope::rewrite_loopback(&message) else {
            return self.push(Output::Send { to, message });
        };
        let is_local = |id: &LinkId| self.links.get(*id).is_some_and(|link| link.remote.ip().is_loopback());
        let (local, remote): (Vec<LinkId>, Vec<LinkId>) = to.into_iter().partition(is_local);
        for (to, message) in [(local, message), (remote, rewritten)] {
            if !to.is_empty() {
                self.push(Output::Send { to, message });
            }
        }
    }

    /// Queues a response. Unlike [`Runtime::send`], this does not make the failure detector expect traffic in return.
    pub(crate) fn answer(&mut self, link: LinkId, message: PeerMessage) {
        self.push(Output::Send { to: vec![link], message });
    }

    pub fn event(&mut self, event: NodeEvent) {
        self.push(Output::Event(event));
    }

    pub fn push(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    pub fn poll_output(&mut self) -> Option<Output> {
        pop_and_rewind(&mut self.outputs)
    }

    /// Returns the number of queued outputs.
    pub(crate) fn waiting(&self) -> usize {
        self.outputs.len()
    }
}

/// Pops the next item. An empty queue returns to the start of its buffer, which is likely still in the CPU cache.
pub(super) fn pop_and_rewind<T>(queue: &mut VecDeque<T>) -> Option<T> {
    if queue.is_empty() {
        queue.clear();
    }
    queue.pop_front()
}

/// Converts a duration to whole milliseconds, saturating on overflow.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod testing;
