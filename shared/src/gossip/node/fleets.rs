//! Refuses links to the peers of other fleets.

use std::net::SocketAddr;

use crate::gossip::affiliation::{Affiliation, Introduction, Separation};
use crate::gossip::close_reason::Reason;
use crate::gossip::io::LinkId;
use crate::gossip::links::Link;
use crate::gossip::membership::dial_policy::CloseKind;
use crate::gossip::node::Node;
use crate::ids::PeerId;
use crate::wire::peer::Hello;

impl Node {
    /// Makes a new node refuse the peers of other fleets. `host` is the server in whose process it runs.
    #[must_use]
    pub fn with_affiliation(mut self, host: Option<PeerId>) -> Self {
        let mut affiliation = Affiliation::new(host);
        self.catalogue().iter().for_each(|update| affiliation.note_update(update));
        self.affiliation = Some(affiliation);
        self
    }

    /// Returns the address of the peer of another fleet that the last input has made this node refuse.
    pub fn take_refused_fleet(&mut self) -> Option<SocketAddr> {
        self.refused_fleet.take()
    }

    pub(super) fn introduction(&self, link: LinkId) -> Introduction {
        let contacts = &self.membership.contacts;
        match self.rt.links.get(link).and_then(Link::dialled_addr) {
            Some(addr) if contacts.is_seed(&addr) => Introduction::Seed,
            None if contacts.has_seeds() => Introduction::Unsolicited,
            Some(_) | None => Introduction::Other,
        }
    }

    /// Closes the link unless the peer at `addr`, which has sent `hello`, is of this node's fleet. Returns whether it stays open.
    pub(super) fn check_fleet(&mut self, link: LinkId, hello: &Hello, addr: SocketAddr) -> bool {
        let introduction = self.introduction(link);
        let Some(Err(separation)) = self.affiliation.as_mut().map(|it| it.admit(hello, introduction)) else {
            return true;
        };

        let reason = Reason::Told(separation.to_string());
        if separation == Separation::OtherFleet {
            self.refused_fleet = Some(addr);
            self.report_violation(addr, reason.clone());
        }

        // The other peer learns no address of this fleet, and this one forgets the address that it has dialled.
        self.disconnect_with(link, reason, CloseKind::Left, Vec::new());
        false
    }
}
