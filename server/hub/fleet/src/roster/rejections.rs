//! Describes rejected updates, and counts those of the origin peer, which is not a machine and sends no reports.

use std::net::SocketAddr;
use std::time::Duration;

use shared::format::{counted, printable};
use shared::gossip::close_reason::Refusal;
use shared::ids::PeerId;
use shared::wire::condition::Condition;
use shared::wire::status::Rejections;
use tokio::time::Instant;

use crate::roster::Roster;

/// Time after the origin peer's latest rejection until [`Condition::UpdatesRejected`] is cleared.
pub(super) const CLEAR_AFTER: Duration = Duration::from_mins(10);

impl Roster {
    pub(crate) fn origin_rejected(&mut self, sender: Option<(PeerId, SocketAddr)>, reason: Refusal) {
        let previous = self.origin_rejections.as_ref().map(|(rejections, _)| rejections);
        self.origin_rejections = Some((Rejections::after(previous, sender, reason.to_string()), Instant::now()));
    }

    /// Called periodically, so that a flood of updates does not flood the event stream.
    pub(crate) fn publish_origin_rejections(&self, now: Instant) {
        match &self.origin_rejections {
            Some((rejections, at)) if now < *at + CLEAR_AFTER => {
                let (count, latest) = (counted(rejections.count, "update"), self.last_rejection(rejections));
                self.raise(Condition::UpdatesRejected, format!("the server rejected {count}, most recently {latest}"));
            }
            Some(_) | None => self.hub.clear(Condition::UpdatesRejected),
        }
    }

    /// Returns text such as `from web-1 (192.0.2.1:9001): the signer was revoked`.
    pub(super) fn last_rejection(&self, Rejections { sender, reason, .. }: &Rejections) -> String {
        let name = |id: PeerId| match self.machines.get(&id) {
            Some(machine) => machine.name.clone(),
            None if id == self.server => "the server".to_owned(),
            None => id.short(),
        };
        let sender = sender.map_or_else(|| "itself".to_owned(), |(id, addr)| format!("{} ({addr})", name(id)));
        printable(&format!("from {sender}: {reason}"))
    }
}
