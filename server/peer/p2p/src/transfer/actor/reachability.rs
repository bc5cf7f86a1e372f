//! Reports why downloads do not advance: their origins stay unreachable, or connections open and then fail. Also redials
//! those origins.

use std::collections::BTreeSet;

use shared::ids::{ManifestHash, PeerId};
use tokio::time::Instant;

use crate::transfer::actor::Actor;
use crate::transfer::actor::connections::is_excluded;
use crate::transfer::blob_record::List;
use crate::transfer::events::{Cause, ContentEvent, Stalled};

/// Consecutive checks, one per second, after which the condition is raised. Outlasts an address change or a restart.
const REPORT_AFTER_CHECKS: u32 = 10;
/// A restart of a source, or a reconnection beside it, fails fewer connections.
const REPORT_AFTER_FAULTS: u32 = 3;
/// Stalled downloads examined per check. They are ordered by hash, so these are a random sample.
const MAX_EXAMINED: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Reachability {
    failed_checks: u32,
    /// The message of the active condition.
    reported: Option<String>,
    faults: Faults,
}

/// The connections that have failed since a valid chunk last arrived from any peer.
///
/// If a path drops full-sized packets, the handshake and the offer still arrive. Each request then times out, and the
/// next connection offers the blob again at once, so the download never lacks a source for long enough to be reported.
#[derive(Debug, Default)]
struct Faults {
    count: u32,
    /// Checks since the first of them.
    checks: u32,
    last: String,
    /// Stays the same until a chunk arrives, because a command that waits takes a new text for progress.
    message: Option<String>,
    /// The downloads that have been reported with the message.
    stalled: BTreeSet<ManifestHash>,
}

impl Faults {
    fn add(&mut self, description: String) {
        self.count = self.count.saturating_add(1);
        self.last = description;
    }

    fn check(&mut self) {
        if self.count == 0 || self.message.is_some() {
            return;
        }
        self.checks = self.checks.saturating_add(1);
        if self.count >= REPORT_AFTER_FAULTS && self.checks >= REPORT_AFTER_CHECKS {
            self.message = Some(format!(
                "connections open, but deliver no content; the last one, to {}. Check the MTU and the firewalls of that \
                 network path",
                self.last
            ));
        }
    }
}

impl Reachability {
    /// Postpones the condition, because a peer that relays content needs no connection to the origin.
    pub(super) fn progressed(&mut self) {
        if self.reported.is_none() {
            self.failed_checks = 0;
        }
    }

    pub(super) fn received_valid_chunk(&mut self) {
        self.faults = Faults::default();
    }

    /// Describes the failing connections, once they have stopped all downloads.
    pub(super) fn fault(&self) -> Option<&str> {
        self.faults.message.as_deref()
    }
}

impl Actor {
    pub(super) fn check_reachability(&mut self, now: Instant) {
        self.check_faults();
        let detail = self.check_origins(now).or_else(|| self.reachability.faults.message.clone());
        if detail != self.reachability.reported {
            self.reachability.reported.clone_from(&detail);
            self.report(ContentEvent::Unreachable(detail));
        }
    }

    /// Records the failure of a connection that a download was using.
    pub(super) fn record_fault(&mut self, peer: PeerId, fault: &str) {
        let place = self.contacts.addr(peer).map_or_default(|addr| format!(" at {addr}"));
        self.reachability.faults.add(format!("peer {}{place}, failed: {fault}", peer.short()));
    }

    fn check_faults(&mut self) {
        let faults = &mut self.reachability.faults;
        if self.fetcher.active().next().is_none() {
            *faults = Faults::default();
        }
        faults.check();
        let Some(reason) = faults.message.clone() else { return };

        faults.stalled.retain(|name| self.fetcher.rest_bytes(*name).is_some());
        let unreported: Vec<_> = self.fetcher.active().filter(|name| faults.stalled.insert(*name)).collect();
        let stalled = Stalled { cause: Cause::NoSource, reason };
        for name in unreported {
            self.report_stalled(self.blobs.purposes(name), &stalled);
        }
    }

    /// Describes an origin that has been unreachable for long, if there is one.
    fn check_origins(&mut self, now: Instant) -> Option<String> {
        let origins = self.missing_origins();
        let checks = if origins.is_empty() { 0 } else { self.reachability.failed_checks.saturating_add(1) };
        self.reachability.failed_checks = checks;
        // Brief stalls are normal in a swarm and must not send every peer to the origin.
        for origin in origins.iter().filter(|_| checks > 1) {
            self.dial_origin(*origin, now);
        }
        origins.first().filter(|_| checks >= REPORT_AFTER_CHECKS).map(|origin| self.describe(*origin))
    }

    /// Returns the unconnected origins of the downloads that no connected peer can serve.
    fn missing_origins(&self) -> BTreeSet<PeerId> {
        let stalled = self.blobs.list(List::NoSource).take(MAX_EXAMINED);
        let files = stalled.filter_map(|name| self.blobs.updates(name).next());
        let mut origins: BTreeSet<PeerId> = files.map(|update| update.origin).collect();
        origins.retain(|origin| *origin != self.me && !is_excluded(&self.links, &self.fetcher, *origin));
        origins
    }

    fn describe(&self, origin: PeerId) -> String {
        let problem = match self.contacts.announced(origin) {
            Some(addr) => format!("at {addr} ({})", self.contacts.failure(origin).unwrap_or("no response")),
            None => "(its address is unknown; link it to the overlay with `serve --peer HOST:PORT`)".to_owned(),
        };
        format!(
            "failed to download from server {} {problem}, and no connected peer has the content. Check that the \
             server is running and its peer ports are open; behind NAT, forward them and set `serve --advertise IP:PORT`",
            origin.short()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_checks(reachability: &mut Reachability, checks: u32) -> Option<String> {
        for _ in 0..checks {
            reachability.faults.check();
        }
        reachability.fault().map(str::to_owned)
    }

    #[test]
    fn lasting_faults_are_reported_until_a_chunk_arrives() {
        let mut reachability = Reachability::default();
        assert_eq!(after_checks(&mut reachability, 100), None);
        for fault in ["first", "second", "third"] {
            reachability.faults.add(fault.to_owned());
        }
        assert_eq!(after_checks(&mut reachability, REPORT_AFTER_CHECKS - 1), None);
        let message = after_checks(&mut reachability, 1).unwrap();
        assert!(message.contains("third"), "{message}");

        reachability.faults.add("fourth".to_owned());
        assert_eq!(after_checks(&mut reachability, 1), Some(message));

        reachability.received_valid_chunk();
        reachability.faults.add("alone".to_owned());
        assert_eq!(after_checks(&mut reachability, 100), None);
    }
}
