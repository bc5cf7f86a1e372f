//! Handles JSON lines received from legacy peers.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::gossip::io::{LinkId, NodeEvent, Output};
use crate::gossip::links::{Admission, Dialled, Role};
use crate::gossip::node::Node;
use crate::gossip::reason::Reason;
use crate::gossip::whereabouts::meant;
use crate::ids::{FileId, PeerId, Version};
use crate::stamp::Stamp;
use crate::wire::lines::{Line, LineMessage};
use crate::wire::update::FileUpdate;

/// Timestamp given to legacy updates. It is fixed so that all peers derive the same update from a line, and zero so
/// that a native update of the same version wins.
const STAMP: Stamp = Stamp(0);
const ORIGIN: PeerId = PeerId([0; 32]);

/// Maximum peer addresses accepted from one line. Equal to the size of the address book's reserve.
const MAX_PEERS: usize = 256;

impl Node {
    /// Handles a batch of JSON lines received on a link.
    pub(super) fn lines(&mut self, id: LinkId, lines: Vec<Line>) {
        let Some((role, dialled, remote)) = self.rt.links.get(id).map(|link| (link.role, link.dialled, link.remote))
        else {
            return;
        };
        let mut found = None;
        match role {
            Role::Stranger | Role::Expected { .. } | Role::Original { .. } if !self.takes_originals => {
                return self.refuse(id, Reason::LinesTurnedOff);
            }
            Role::Stranger => match dialled {
                Some(Dialled { addr, .. }) => return self.is_an_original_after_all(id, addr),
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
                Admission::Admitted => self.line(remote, found.is_some() || is_dialled(role), line),
            }
        }
        if let Some(addr) = found {
            self.originals.linked(addr, id, self.rt.now);
            let own = self.handshake.own_addr_for(remote, &self.rt);
            self.originals.introduce_myself(id, own, &mut self.rt);
        }
    }

    /// Handles JSON lines from a connection that is not registered as a link.
    pub(super) fn brought(&mut self, remote: SocketAddr, lines: Vec<Line>) {
        if !self.takes_originals {
            return self.misbehaved(remote, Reason::LinesTurnedOff);
        }
        if self.rt.leaving {
            return;
        }
        for line in lines {
            self.line(remote, false, line);
        }
    }

    /// Handles a dialled peer that responded with JSON lines. It cannot parse the binary `Hello`, so the link is closed
    /// and redialled as a legacy link.
    fn is_an_original_after_all(&mut self, id: LinkId, addr: SocketAddr) {
        self.rt.push(Output::Close { link: id });
        self.rt.links.close(id);
        let named = self.membership.contacts.forget(&addr);
        self.originals.learn(addr, named, self.rt.now);
        self.membership.contacts.found_an_original(&mut self.rt);
    }

    fn line(&mut self, remote: SocketAddr, is_dialled: bool, line: Line) {
        self.originals.heard(line.ts);
        match line.message {
            // A dialled peer is identified by the dialled address, not the one it advertises.
            LineMessage::Hello { .. } if is_dialled => {}
            LineMessage::Hello { from } => self.said_to_be_original(meant(from, remote)),
            LineMessage::State { from, files, peers } => {
                self.told_files(from.map(|from| meant(from, remote)), files);
                self.told_peers(peers.into_iter().map(|addr| meant(addr, remote)).collect());
            }
            LineMessage::Event { file, version } => self.told_files(None, [(file, version)].into()),
            LineMessage::NotUnderstood { why } => self.originals.not_understood(remote, why, &mut self.rt),
        }
    }

    /// Registers the listen address advertised in a legacy peer's hello.
    fn said_to_be_original(&mut self, addr: SocketAddr) {
        let book = self.membership.contacts.book();
        if !book.is_dialable(&addr) || book.is_in_use(&addr) || self.rt.leaving {
            return;
        }
        let news = !self.originals.knows(&addr);
        if self.originals.learn(addr, false, self.rt.now) && news {
            self.membership.contacts.forget(&addr);
            self.rt.event(NodeEvent::Learned { addr });
        }
    }

    /// Publishes the file versions that are newer than the catalogue's, without echoing them back to `teller`.
    fn told_files(&mut self, teller: Option<SocketAddr>, files: BTreeMap<FileId, Version>) {
        self.originals.tell_changes(None, &mut self.rt);
        for (file, version) in files {
            if self.updates.catalogue().of_file(&file).is_none_or(|known| known.version < version) {
                self.publish(&FileUpdate::injected(file, version, STAMP, ORIGIN).into());
            }
        }
        self.originals.tell_changes(teller, &mut self.rt);
    }

    /// Learns the unknown addresses in a legacy peer list. Known ones are not refreshed, because legacy peers list dead
    /// peers forever.
    fn told_peers(&mut self, mut peers: Vec<SocketAddr>) {
        peers.truncate(MAX_PEERS);
        peers.retain(|addr| !self.membership.contacts.book().knows(addr) && !self.originals.knows(addr));
        let news = !peers.is_empty();
        self.membership.contacts.learn(peers, &self.originals, &mut self.rt);
        if news {
            self.membership.contacts.seek_alone(&mut self.rt);
        }
    }
}

/// Whether `role` is that of an outbound link to a legacy peer.
fn is_dialled(role: Role) -> bool {
    matches!(role, Role::Original { dialled: Some(_) })
}
