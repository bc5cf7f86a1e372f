//! Keeps a clone's address out of the census, which prefers the younger incarnation as it must after a restart.
//!
//! A new incarnation probes its predecessor's address before publishing. If a clone publishes nevertheless, the
//! original outranks that record once the clone is on standby, much as a SWIM member refutes a suspicion.

use std::net::SocketAddr;
use std::time::Duration;

use crate::time::Instant;

/// Longest time that probing the predecessor delays the first record. Equal to the handshake timeout.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// This incarnation's claim to the census record of its peer ID.
#[derive(Debug)]
pub(super) struct RecordClaim {
    /// The start time to put in records. `Hello` always carries the real one.
    started_ms: u64,
    /// The latest start time seen in a record from another incarnation.
    rival_ms: Option<u64>,
    /// The predecessor's address and the deadline for its response.
    probe: Option<(SocketAddr, Instant)>,
}

impl RecordClaim {
    pub(super) fn new(started_ms: u64) -> Self {
        Self { started_ms, rival_ms: None, probe: None }
    }

    pub(super) fn started_ms(&self) -> u64 {
        self.started_ms
    }

    /// Notes a record from another incarnation. Returns whether it is the latest such incarnation so far.
    pub(super) fn note_rival(&mut self, started_ms: u64) -> bool {
        let is_latest = Some(started_ms) > self.rival_ms;
        self.rival_ms = self.rival_ms.max(Some(started_ms));
        is_latest
    }

    /// Makes later records outrank every noted rival. Returns whether earlier ones did not.
    pub(super) fn outrank_rivals(&mut self) -> bool {
        let Some(rival_ms) = self.rival_ms.filter(|rival_ms| *rival_ms >= self.started_ms) else { return false };
        self.started_ms = rival_ms.saturating_add(1);
        true
    }

    pub(super) fn begin_probe(&mut self, addr: SocketAddr, now: Instant) {
        self.probe.get_or_insert((addr, now + PROBE_TIMEOUT));
    }

    /// Ends the wait for a predecessor at `addr`, after a dial there failed or a `Hello` arrived from there.
    pub(super) fn end_probe(&mut self, addr: SocketAddr) {
        self.probe.take_if(|(probed, _)| *probed == addr);
    }

    /// Returns the time before which no record may be published.
    pub(super) fn held_until(&self) -> Option<Instant> {
        self.probe.map(|(_, until)| until)
    }
}
