//! Simulates dialling, message delivery and closing of links.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::gossip::io::{Input, LinkId};
use crate::sim::host::{HostIncarnation, addr as addr_of, host_at};
use crate::sim::invariants::Violation;
use crate::sim::network::Connection;
use crate::sim::world::{Scheduled, World};
use crate::wire::frame;
use crate::wire::json_lines::{self, Line};
use crate::wire::peer::PeerMessage;

impl World {
    pub(super) fn are_partitioned(&self, a: usize, b: usize) -> bool {
        let side = |host: usize| self.hosts.get(host).map(|host| host.side);
        side(a) != side(b)
    }

    /// Completes a dial by opening a link or reporting the failure to the node.
    pub(super) fn finish_dial(&mut self, from: HostIncarnation, addr: SocketAddr) -> Result<(), Violation> {
        if self.incarnation(from.host) != Some(from) {
            return Ok(());
        }
        let to = host_at(addr);
        let Some(other) = self.incarnation(to).filter(|_| !self.are_partitioned(from.host, to)) else {
            return self.feed(from, Input::DialFailed { addr, reason: "no answer".to_owned() });
        };
        let link =
            self.connections.open(Connection::new([from, other], &self.scenario.network, &mut self.rng, self.now));
        for end in [from, other] {
            if let Some(host) = self.hosts.get_mut(end.host) {
                host.links.insert(link);
            }
        }
        // The kernel accepts connections even while the process is suspended.
        let up = Input::LinkUp { link, remote: addr_of(from.host), dialled: None };
        if !self.is_paused(other.host) {
            self.feed(other, up)?;
        }
        self.feed(from, Input::LinkUp { link, remote: addr, dialled: Some(addr) })
    }

    pub(super) fn send(&mut self, from: HostIncarnation, to: &[LinkId], message: &PeerMessage) {
        let Ok(frame) = frame::encode(message) else { return };
        let ordered = matches!(message, PeerMessage::Hello(_) | PeerMessage::Goodbye { .. });
        self.send_bytes(from, to, &frame.into(), message.kind().name, ordered);
    }

    pub(super) fn send_lines(&mut self, from: HostIncarnation, to: &[LinkId], lines: &[Line]) {
        for line in lines {
            let Ok(bytes) = json_lines::encode(line) else { return };
            self.send_bytes(from, to, &bytes.into(), "line", true);
        }
    }

    fn send_bytes(
        &mut self,
        from: HostIncarnation,
        to: &[LinkId],
        frame: &Arc<[u8]>,
        kind: &'static str,
        ordered: bool,
    ) {
        for link in to {
            let Some(conn) = self.connections.get(*link) else { continue };
            let Some(end) = conn.peer_end(from) else { continue };
            let Some(receiver) = conn.ends.get(end).copied() else { continue };
            self.metrics.sent(kind, frame.len(), self.now);
            if self.are_partitioned(from.host, receiver.host) {
                continue;
            }
            let slow =
                [from.host, receiver.host].into_iter().filter_map(|host| self.hosts.get(host)).map(|host| host.slow);
            let message = (frame.len(), ordered, slow.sum());
            let Some(conn) = self.connections.get_mut(*link) else { continue };
            for at in conn.arrivals(end, message, &self.scenario.network, &mut self.rng, self.now) {
                self.queue.push(at, Scheduled::Arrives { link: *link, to: receiver, frame: frame.clone() });
            }
        }
    }

    /// Decodes delivered bytes and passes them to the receiving node.
    pub(super) fn deliver(&mut self, link: LinkId, to: HostIncarnation, bytes: &[u8]) -> Result<(), Violation> {
        let Some(conn) = self.connections.get(link) else { return Ok(()) };
        let Some(peer_end) = conn.peer_end(to) else { return Ok(()) };
        let Some(from) = conn.ends.get(peer_end).copied() else { return Ok(()) };
        if self.are_partitioned(from.host, to.host) {
            return Ok(());
        }
        if !conn.is_open_at(to) {
            // A closed socket responds with a reset, which arrives after any data it sent earlier.
            let at = conn.end_arrives(peer_end, self.now);
            self.queue.push(at, Scheduled::Closed { link, to: from });
            return Ok(());
        }
        for part in [&self.now.as_micros().to_be_bytes()[..], &link.0.to_be_bytes(), bytes] {
            self.trace.update(part);
        }
        if bytes.first() == Some(&json_lines::OPENING) {
            let mut decoder = json_lines::Decoder::default();
            decoder.push(bytes);
            let lines = decoder.next_line().ok().flatten().into_iter().collect();
            return self.feed(to, Input::Lines { link, lines });
        }
        self.decoder.push(bytes);
        match self.decoder.next_message() {
            Ok(Some(message)) => self.feed(to, Input::Messages { link, messages: vec![message] }),
            Ok(None) | Err(_) => Ok(()),
        }
    }

    /// Closes one end of a link and notifies the other unless they are partitioned.
    pub(super) fn close(&mut self, link: LinkId, by: HostIncarnation) {
        if let Some(host) = self.hosts.get_mut(by.host) {
            host.links.remove(&link);
        }
        let Some(conn) = self.connections.get_mut(link) else { return };
        for (end, open) in conn.ends.into_iter().zip(&mut conn.open) {
            *open &= end != by;
        }
        if conn.open == [false; 2] {
            self.connections.close(link);
            return;
        }
        let Some(end) = conn.peer_end(by) else { return };
        let (Some(to), at) = (conn.ends.get(end).copied(), conn.end_arrives(end, self.now)) else { return };
        if !self.are_partitioned(by.host, to.host) {
            self.queue.push(at, Scheduled::Closed { link, to });
        }
    }

    pub(super) fn on_remote_close(&mut self, link: LinkId, to: HostIncarnation) -> Result<(), Violation> {
        if !self.connections.get(link).is_some_and(|conn| conn.is_open_at(to)) {
            return Ok(());
        }
        self.close(link, to);
        self.feed(to, Input::LinkDown { link, reason: "closed by the other side".to_owned() })
    }
}
