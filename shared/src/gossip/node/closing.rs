//! Link teardown, leaving the overlay, and standby after a duplicate identity is detected.

use std::net::SocketAddr;
use std::time::Duration;

use crate::gossip::anti_entropy::Sets;
use crate::gossip::deadlines::Deadline;
use crate::gossip::io::{LinkId, NodeEvent, Output};
use crate::gossip::links::Role;
use crate::gossip::membership::contacts::Ended;
use crate::gossip::node::Node;
use crate::gossip::reason::Reason;
use crate::gossip::stats::count;
use crate::wire::peer::{MAX_REASON_BYTES, PeerMessage};

/// How often a node on standby checks whether the older peer with its ID is alive. The check is cheap, and failover is
/// faster than an operator would notice the outage.
const STAYS_OUT_FOR: Duration = Duration::from_mins(1);
/// How long a node on standby waits for the older peer to respond. Equal to the handshake timeout.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// Silence after which a younger peer with this node's ID is presumed gone. That peer probes every [`STAYS_OUT_FOR`],
/// and one probe may be lost.
pub(super) const TWIN_GONE_AFTER: Duration = Duration::from_mins(3);

impl Node {
    /// Sends `Goodbye` with a sample of the passive view and closes the link.
    pub(super) fn goodbye(&mut self, id: LinkId, reason: Reason, ended: Ended) {
        let others = self.membership.others_for_stranger(&mut self.rt);
        self.goodbye_with(id, reason, ended, others);
    }

    /// Sends `Goodbye` with `others` as alternative contacts and closes the link.
    pub(super) fn goodbye_with(&mut self, id: LinkId, reason: Reason, ended: Ended, others: Vec<SocketAddr>) {
        if let Some(Role::Expected { .. } | Role::Original { .. }) = self.rt.links.get(id).map(|link| link.role) {
            return self.close(id, reason);
        }
        let mut text = reason.to_string();
        text.truncate(text.floor_char_boundary(MAX_REASON_BYTES));
        let leaving = self.rt.leaving;
        self.rt.send(vec![id], PeerMessage::Goodbye { reason: text, leaving, others });
        self.rt.push(Output::Close { link: id });
        self.drop_link(id, reason, ended);
    }

    /// Closes a link without sending `Goodbye`, which legacy peers cannot parse.
    pub(super) fn close(&mut self, id: LinkId, reason: Reason) {
        self.rt.push(Output::Close { link: id });
        self.drop_link(id, reason, Ended::Broken);
    }

    /// Reports a protocol violation and closes the link.
    pub(super) fn refuse(&mut self, id: LinkId, reason: Reason) {
        self.misbehaved_on(id, &reason);
        self.goodbye_with(id, reason, Ended::Broken, Vec::new());
    }

    /// Reports malformed input on a link that the driver has already closed.
    pub(super) fn unreadable(&mut self, id: LinkId, reason: Reason) {
        self.misbehaved_on(id, &reason);
        self.drop_link(id, reason, Ended::Broken);
    }

    fn misbehaved_on(&mut self, id: LinkId, reason: &Reason) {
        if let Some(remote) = self.rt.links.get(id).map(|link| link.remote) {
            self.misbehaved(remote, reason.clone());
        }
    }

    /// Counts and reports a protocol violation.
    pub(super) fn misbehaved(&mut self, remote: SocketAddr, reason: Reason) {
        count(&mut self.stats.offences, reason.name());
        let offences = self.stats.offences.values().sum();
        self.rt.event(NodeEvent::Misbehaved { remote, reason, offences });
    }

    /// Removes a closed link from every component.
    pub(super) fn drop_link(&mut self, id: LinkId, reason: Reason, ended: Ended) {
        let Some(link) = self.rt.links.close(id) else { return };
        count(&mut self.stats.closed, reason.name());
        self.updates.gone(id);
        if let Role::Expected { .. } | Role::Original { .. } = link.role {
            return self.original_gone(id, link.role);
        }
        self.membership.closed(&link, reason, ended, &mut self.rt);
        if let Role::Neighbour { .. } = link.role {
            self.neighbour_down(id);
        } else if link.dialled.is_some() {
            self.membership.contacts.seek_later(&mut self.rt);
        }
        if ended == Ended::Broken {
            self.membership.contacts.hasten_probe(&mut self.rt);
        }
    }

    fn neighbour_down(&mut self, id: LinkId) {
        let rt = &mut self.rt;
        self.census.neighbours_changed(rt.now, &mut rt.rng);
        // The neighbour may have been the heartbeat partner.
        rt.deadlines.set(Deadline::Links, rt.now);
        let sets = Sets { catalogue: self.updates.catalogue(), census: &self.census };
        for mended in self.tree.unlinked(id, rt.now) {
            self.anti_entropy.compare_with(mended, sets.catalogue, rt);
        }
        self.anti_entropy.gone(id, sets, rt);
    }

    /// Handles a closed legacy link. A presumed legacy peer that never sent a line moves back to the address book.
    fn original_gone(&mut self, id: LinkId, role: Role) {
        match role {
            Role::Original { dialled: Some(addr) } => {
                self.originals.lost(addr, Some(id), self.rt.now, &mut self.rt.rng);
            }
            Role::Expected { addr } if self.originals.knows(&addr) => {
                if self.originals.forget(&addr) {
                    self.membership.contacts.named(addr, &mut self.rt);
                } else {
                    self.membership.contacts.learn(vec![addr], &self.originals, &mut self.rt);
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
        self.tell_that_i_leave();
        self.flush_tree();
        self.close_all(&Reason::Leaving);
    }

    /// Goes on standby because the peer at `older` has the same ID. No departure is broadcast, since the ID stays in
    /// use. Standby is temporary: the `Hello` could be forged, and the older peer may stop.
    pub(super) fn stay_out(&mut self, older: SocketAddr) {
        self.rt.leaving = true;
        self.older = Some(older);
        self.rt.deadlines.set(Deadline::Return, self.rt.now + STAYS_OUT_FOR);
        self.rt.deadlines.stop(Deadline::Twin);
        self.close_all(&Reason::StaysOut);
    }

    /// Probes the older peer with this node's ID, and rejoins the overlay unless it responds in time.
    pub(super) fn come_back(&mut self) {
        let rt = &mut self.rt;
        rt.leaving = false;
        rt.deadlines.stop(Deadline::Return);
        let answered_by = rt.now + ANSWERS_WITHIN;
        rt.deadlines.set(Deadline::Seek, answered_by);
        rt.deadlines.set(Deadline::Probe, answered_by);
        rt.deadlines.set(Deadline::Twin, answered_by);
        let contacts = &mut self.membership.contacts;
        if let Some(older) = self.older.filter(|older| contacts.book().is_dialable(older)) {
            contacts.look_up(older, &self.originals, rt);
        }
    }

    /// Clears the duplicate identity state once the other peer is presumed gone.
    pub(super) fn no_twin(&mut self) {
        self.older = None;
        self.rt.deadlines.stop(Deadline::Twin);
        self.rt.event(NodeEvent::NoTwin);
    }

    fn close_all(&mut self, reason: &Reason) {
        let all: Vec<LinkId> = self.rt.links.iter().map(|(id, _)| id).collect();
        for id in all {
            self.goodbye(id, reason.clone(), Ended::Left);
        }
    }
}
