//! Handles JSON lines received from legacy peers.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::gossip::address_scope::resolve_advertised;
use crate::gossip::close_reason::Reason;
use crate::gossip::io::{LinkId, NodeEvent, Output};
use crate::gossip::links::{Admission, Dialled, Role};
use crate::gossip::node::Node;
use crate::gossip::updates::Incoming;
use crate::hybrid_clock::Stamp;
use crate::ids::{FileId, PeerId, Version};
use crate::wire::json_lines::{Line, LineMessage};
use crate::wire::update::FileUpdate;

/// Timestamp given to legacy updates. It is fixed so that all peers derive the same update from a line, and zero so
/// that a native update of the same version wins.
const LEGACY_STAMP: Stamp = Stamp(0);
const LEGACY_ORIGIN: PeerId = PeerId([0; 32]);

/// Maximum peer addresses accepted from one line. Equal to the size of the address book's reserve.
const MAX_PEERS: usize = 256;

impl Node {
    pub(super) fn on_lines(&mut self, id: LinkId, lines: Vec<Line>) {
        let Some((role, dialled, remote)) = self.rt.links.get(id).map(|link| (link.role, link.dialled, link.remote))
        else {
            return;
        };
        let mut found = None;
        match role {
            Role::Stranger | Role::Expected { .. } | Role::Original { .. } if !self.accepts_legacy_peers => {
                return self.refuse(id, Reason::LinesTurnedOff);
            }
            Role::Stranger => match dialled {
                Some(Dialled { addr, .. }) => return self.redial_as_legacy(id, addr),
                None => self.rt.links.identify(id, Role::Original { dialled: None }),
            },
            Role::Expected { addr } => {
                self.rt.links.identify(id, Role::Original { dialled: Some(addr) });
                found = Some(addr);
            }
            Role::Original { .. } => {}
            Role::Asked { .. } | Role::Neighbour { .. } | Role::Client => return,
        }
        for line in lines {
            match self.rt.links.heard(id, self.rt.now) {
                Admission::Closed => return,
                Admission::TooMany => return self.refuse(id, Reason::TooManyLines),
                Admission::Admitted => self.on_line(remote, found.is_some() || is_dialled(role), line),
            }
        }
        if let Some(addr) = found {
            self.legacy_peers.linked(addr, id, self.rt.now);
            let own = self.handshake.own_addr_for(remote, &self.rt);
            self.legacy_peers.introduce_myself(id, own, &mut self.rt);
        }
    }

    /// Handles JSON lines from a connection that is not registered as a link.
    pub(super) fn on_unlinked_lines(&mut self, remote: SocketAddr, lines: Vec<Line>) {
        if !self.accepts_legacy_peers {
            return self.report_violation(remote, Reason::LinesTurnedOff);
        }
        if self.rt.leaving {
            return;
        }
        for line in lines {
            self.on_line(remote, false, line);
        }
    }

    /// Handles a dialled peer that responded with JSON lines. It cannot parse the binary `Hello`, so the link is closed
    /// and redialled as a legacy link.
    fn redial_as_legacy(&mut self, id: LinkId, addr: SocketAddr) {
        self.rt.push(Output::Close { link: id });
        self.rt.links.close(id);
        let is_seed = self.membership.contacts.forget(&addr);
        self.legacy_peers.learn(addr, is_seed, self.rt.now);
        self.membership.contacts.found_an_original(&mut self.rt);
    }

    fn on_line(&mut self, remote: SocketAddr, is_dialled: bool, line: Line) {
        self.legacy_peers.heard(line.ts);
        match line.message {
            // A dialled peer is identified by the dialled address, not the one it advertises.
            LineMessage::Hello { .. } if is_dialled => {}
            LineMessage::Hello { from } => self.on_legacy_hello(resolve_advertised(from, remote)),
            LineMessage::State { from, files, peers } => {
                self.merge_legacy_files(from.map(|from| resolve_advertised(from, remote)), files);
                self.merge_legacy_peers(peers.into_iter().map(|addr| resolve_advertised(addr, remote)).collect());
            }
            LineMessage::Event { file, version } => self.merge_legacy_files(None, [(file, version)].into()),
            LineMessage::NotUnderstood { why } => self.legacy_peers.not_understood(remote, why, &mut self.rt),
        }
    }

    /// Registers the listen address advertised in a legacy peer's hello.
    fn on_legacy_hello(&mut self, addr: SocketAddr) {
        let book = self.membership.contacts.book();
        if !book.is_dialable(&addr) || book.is_in_use(&addr) || self.rt.leaving {
            return;
        }
        let is_new = !self.legacy_peers.knows(&addr);
        if self.legacy_peers.learn(addr, false, self.rt.now) && is_new {
            self.membership.contacts.forget(&addr);
            self.rt.event(NodeEvent::Learned { addr });
        }
    }

    /// Publishes the file versions that are newer than the catalogue's, without echoing them back to `sender`.
    fn merge_legacy_files(&mut self, sender: Option<SocketAddr>, files: BTreeMap<FileId, Version>) {
        self.legacy_peers.tell_changes(None, &mut self.rt);
        for (file, version) in files {
            if self.updates.catalogue().of_file(&file).is_none_or(|known| known.version < version) {
                let update = FileUpdate::injected(file, version, LEGACY_STAMP, LEGACY_ORIGIN).into();
                self.publish(Incoming::unsigned(&update, None));
            }
        }
        self.legacy_peers.tell_changes(sender, &mut self.rt);
    }

    /// Learns the unknown addresses in a legacy peer list. Known ones are not refreshed, because legacy peers list dead
    /// peers forever.
    fn merge_legacy_peers(&mut self, mut peers: Vec<SocketAddr>) {
        peers.truncate(MAX_PEERS);
        peers.retain(|addr| !self.membership.contacts.book().knows(addr) && !self.legacy_peers.knows(addr));
        let is_new = !peers.is_empty();
        self.membership.contacts.learn(peers, &self.legacy_peers, &mut self.rt);
        if is_new {
            self.membership.contacts.seek_alone(&mut self.rt);
        }
    }
}

fn is_dialled(role: Role) -> bool {
    matches!(role, Role::Original { dialled: Some(_) })
}
