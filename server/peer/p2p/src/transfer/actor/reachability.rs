//! Redials the origins of downloads that have no source, and reports when they stay unreachable.

use std::collections::BTreeSet;

use shared::ids::PeerId;
use tokio::time::Instant;

use crate::transfer::actor::Actor;
use crate::transfer::actor::connections::is_excluded;
use crate::transfer::blob_record::List;
use crate::transfer::events::ContentEvent;

/// Consecutive checks, one per second, after which the condition is raised. Outlasts an address change or a restart.
const REPORT_AFTER_CHECKS: u32 = 10;
/// Stalled downloads examined per check. They are ordered by hash, so these are a random sample.
const MAX_EXAMINED: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Reachability {
    failed_checks: u32,
    /// The message of the active condition.
    reported: Option<String>,
}

impl Reachability {
    /// Postpones the condition, because a peer that relays content needs no connection to the origin.
    pub(super) fn progressed(&mut self) {
        if self.reported.is_none() {
            self.failed_checks = 0;
        }
    }
}

impl Actor {
    pub(super) fn check_origins(&mut self, now: Instant) {
        let origins = self.missing_origins();
        let checks = if origins.is_empty() { 0 } else { self.reachability.failed_checks.saturating_add(1) };
        self.reachability.failed_checks = checks;
        // Brief stalls are normal in a swarm and must not send every peer to the origin.
        for origin in origins.iter().filter(|_| checks > 1) {
            self.dial_origin(*origin, now);
        }
        let detail = origins.first().filter(|_| checks >= REPORT_AFTER_CHECKS).map(|origin| self.describe(*origin));
        if detail != self.reachability.reported {
            self.reachability.reported.clone_from(&detail);
            self.report(ContentEvent::Unreachable(detail));
        }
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
