//! Link teardown, leaving the overlay, and standby after a duplicate identity is detected.

use std::net::SocketAddr;
use std::time::Duration;

use crate::gossip::anti_entropy::Sets;
use crate::gossip::close_reason::Reason;
use crate::gossip::deadlines::Deadline;
use crate::gossip::io::{LinkId, NodeEvent, Output};
use crate::gossip::links::Role;
use crate::gossip::membership::dial_policy::CloseKind;
use crate::gossip::node::Node;
use crate::gossip::stats::count;
use crate::wire::peer::{MAX_REASON_BYTES, PeerMessage};

/// How often a node on standby checks whether the older peer with its ID is alive. The check is cheap, and failover is
/// faster than an operator would notice the outage.
const STANDBY_INTERVAL: Duration = Duration::from_mins(1);
/// How long a node on standby waits for the older peer to respond. Equal to the handshake timeout.
const STANDBY_PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Silence after which a younger peer with this node's ID is presumed gone. That peer probes every
/// [`STANDBY_INTERVAL`], and one probe may be lost.
pub(super) const DUPLICATE_EXPIRY: Duration = Duration::from_mins(3);

impl Node {
    /// Sends `Goodbye` with a sample of the passive view and closes the link.
    pub(super) fn disconnect(&mut self, id: LinkId, reason: Reason, close_kind: CloseKind) {
        let others = self.membership.others_for_stranger(&mut self.rt);
        self.disconnect_with(id, reason, close_kind, others);
    }

    /// Sends `Goodbye` with `others` as alternative contacts and closes the link.
    pub(super) fn disconnect_with(
        &mut self,
        id: LinkId,
        reason: Reason,
        close_kind: CloseKind,
        others: Vec<SocketAddr>,
    ) {
        if let Some(Role::Expected { .. } | Role::Original { .. }) = self.rt.links.get(id).map(|link| link.role) {
            return self.close(id, reason);
        }
        let mut text = reason.to_string();
        text.truncate(text.floor_char_boundary(MAX_REASON_BYTES));
        let leaving = self.rt.leaving;
        self.rt.send(vec![id], PeerMessage::Goodbye { reason: text, leaving, others });
        self.rt.push(Output::Close { link: id });
        self.drop_link(id, reason, close_kind);
    }

    /// Closes a link without sending `Goodbye`, which legacy peers cannot parse.
    pub(super) fn close(&mut self, id: LinkId, reason: Reason) {
        self.rt.push(Output::Close { link: id });
        self.drop_link(id, reason, CloseKind::Broken);
    }

    /// Reports a protocol violation and closes the link.
    pub(super) fn refuse(&mut self, id: LinkId, reason: Reason) {
        self.report_link_violation(id, &reason);
        self.disconnect_with(id, reason, CloseKind::Broken, Vec::new());
    }

    /// Reports malformed input on a link that the driver has already closed.
    pub(super) fn on_malformed_input(&mut self, id: LinkId, reason: Reason) {
        self.report_link_violation(id, &reason);
        self.drop_link(id, reason, CloseKind::Broken);
    }

    fn report_link_violation(&mut self, id: LinkId, reason: &Reason) {
        if let Some(remote) = self.rt.links.get(id).map(|link| link.remote) {
            self.report_violation(remote, reason.clone());
        }
    }

    pub(super) fn report_violation(&mut self, remote: SocketAddr, reason: Reason) {
        count(&mut self.stats.offences, reason.name());
        let offences = self.stats.offences.values().sum();
        self.rt.event(NodeEvent::Misbehaved { remote, reason, offences });
    }

    /// Removes a closed link from every component.
    pub(super) fn drop_link(&mut self, id: LinkId, reason: Reason, close_kind: CloseKind) {
        let Some(link) = self.rt.links.close(id) else { return };
        count(&mut self.stats.closed, reason.name());
        self.updates.gone(id);
        if let Role::Expected { .. } | Role::Original { .. } = link.role {
            return self.on_legacy_link_closed(id, link.role);
        }
        self.membership.closed(&link, reason, close_kind, &mut self.rt);
        if let Role::Neighbour { .. } = link.role {
            self.neighbour_down(id);
        } else if link.dialled.is_some() {
            self.membership.contacts.seek_later(&mut self.rt);
        }
        if close_kind == CloseKind::Broken {
            self.membership.contacts.hasten_probe(&mut self.rt);
        }
    }

    fn neighbour_down(&mut self, id: LinkId) {
        let rt = &mut self.rt;
        self.census.neighbours_changed(rt.now, &mut rt.rng);
        // The neighbour may have been the heartbeat partner.
        rt.deadlines.set(Deadline::Links, rt.now);
        let sets = Sets { catalogue: self.updates.trusted(), census: &self.census };
        for grafted in self.tree.unlinked(id, rt.now) {
            self.anti_entropy.compare_with(grafted, sets.catalogue, rt);
        }
        self.anti_entropy.gone(id, sets, rt);
    }

    /// Handles a closed legacy link. A presumed legacy peer that never sent a line moves back to the address book.
    fn on_legacy_link_closed(&mut self, id: LinkId, role: Role) {
        match role {
            Role::Original { dialled: Some(addr) } => {
                self.legacy_peers.lost(addr, Some(id), self.rt.now, &mut self.rt.rng);
            }
            Role::Expected { addr } if self.legacy_peers.knows(&addr) => {
                if self.legacy_peers.forget(&addr) {
                    self.membership.contacts.named(addr, &mut self.rt);
                } else {
                    self.membership.contacts.learn(vec![addr], &self.legacy_peers, &mut self.rt);
                }
            }
            Role::Expected { .. }
            | Role::Original { dialled: None }
            | Role::Stranger
            | Role::Asked { .. }
            | Role::Neighbour { .. }
            | Role::Client => {}
        }
    }

    /// Broadcasts this node's departure and closes all links.
    pub(super) fn leave(&mut self) {
        self.rt.leaving = true;
        self.rt.deadlines.stop(Deadline::Return);
        self.publish_departure();
        self.flush_tree();
        self.close_all(&Reason::Leaving);
    }

    /// Goes on standby because the peer at `older` has the same ID. No departure is broadcast, since the ID stays in
    /// use. Standby is temporary: the `Hello` could be forged, and the older peer may stop.
    pub(super) fn enter_standby(&mut self, older: SocketAddr) {
        self.rt.leaving = true;
        self.older_duplicate = Some(older);
        self.rt.deadlines.set(Deadline::Return, self.rt.now + STANDBY_INTERVAL);
        self.rt.deadlines.stop(Deadline::Twin);
        self.close_all(&Reason::StaysOut);
    }

    /// Probes the older peer with this node's ID, and rejoins the overlay unless it responds in time.
    pub(super) fn try_rejoin(&mut self) {
        let rt = &mut self.rt;
        rt.leaving = false;
        rt.deadlines.stop(Deadline::Return);
        let deadline = rt.now + STANDBY_PROBE_TIMEOUT;
        rt.deadlines.set(Deadline::Seek, deadline);
        rt.deadlines.set(Deadline::Probe, deadline);
        rt.deadlines.set(Deadline::Twin, deadline);
        let contacts = &mut self.membership.contacts;
        if let Some(older) = self.older_duplicate.filter(|older| contacts.book().is_dialable(older)) {
            contacts.look_up(older, &self.legacy_peers, rt);
        }
    }

    /// Clears the duplicate identity state once the peer that shared this node's ID is presumed gone.
    pub(super) fn clear_duplicate_identity(&mut self) {
        if self.older_duplicate.take().is_some() {
            // The older peer may have raised its records' start time while this node was on standby.
            self.claim.note_rival(self.rt.wall_ms());
            self.claim.outrank_rivals();
        }
        self.rt.deadlines.stop(Deadline::Twin);
        self.rt.event(NodeEvent::NoTwin);
    }

    fn close_all(&mut self, reason: &Reason) {
        let all: Vec<LinkId> = self.rt.links.iter().map(|(id, _)| id).collect();
        for id in all {
            self.disconnect(id, reason.clone(), CloseKind::Left);
        }
    }
}
