//! Applies scenario actions to hosts.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::gossip::io::{Identity, Input};
use crate::gossip::node::Node;
use crate::hybrid_clock::Stamp;
use crate::ids::Version;
use crate::sim::host::{Host, HostIncarnation, addr as addr_of, file_id, peer_id};
use crate::sim::invariants::Violation;
use crate::sim::scenario::Action;
use crate::sim::world::{Faults, START_UNIX_MS, World};
use crate::wire::event::PeerState;
use crate::wire::update::FileUpdate;

impl World {
    /// Applies an action at the current virtual time.
    ///
    /// # Errors
    /// Returns the first invariant violation.
    pub fn act(&mut self, action: Action) -> Result<(), Violation> {
        match action {
            Action::Start(host, contact) => self.start(host, contact)?,
            Action::Kill(host) => self.stop(host, PeerState::Killed),
            Action::Leave(host) => {
                if let Some(incarnation) =
                    self.incarnation(host).filter(|incarnation| !self.is_paused(incarnation.host))
                {
                    self.feed(incarnation, Input::Leave)?;
                }
                self.stop(host, PeerState::Left);
            }
            Action::Partition(host, side) => {
                if let Some(host) = self.hosts.get_mut(host) {
                    host.side = side;
                }
            }
            Action::Pause(host, paused) => self.pause(host, paused),
            Action::Slow(host, ms) => {
                if let Some(host) = self.hosts.get_mut(host) {
                    host.slow = Duration::from_millis(ms.into());
                }
            }
            Action::Publish(host, file) => self.publish(host, file)?,
            Action::Lose(per_mille) => self.scenario.network.lost = per_mille,
        }
        Ok(())
    }

    pub fn faults(&self) -> Faults {
        let count = |predicate: fn(&Host) -> bool| self.hosts.iter().filter(|host| predicate(host)).count();
        Faults {
            parted: count(|host| host.side != 0),
            slow: count(|host| !host.slow.is_zero()),
            lost_per_mille: self.scenario.network.lost,
        }
    }

    pub fn is_paused(&self, host: usize) -> bool {
        self.hosts.get(host).is_some_and(|host| host.paused)
    }

    fn pause(&mut self, index: usize, paused: bool) {
        let at_ms = self.wall_ms();
        let Some(host) = self.hosts.get_mut(index).filter(|host| host.paused != paused) else { return };
        host.paused = paused;
        if let Some(log) = &mut self.event_log {
            log.paused(index, paused, at_ms);
        }
        if !paused {
            for event in self.waiting.remove(&index).unwrap_or_default() {
                self.queue.push(self.now, event);
            }
        }
    }

    fn start(&mut self, index: usize, contact: usize) -> Result<(), Violation> {
        let (seed, now, at_ms) = (self.rng.any(), self.now, self.wall_ms());
        let config = self.scenario.config.clone();
        let Some(host) = self.hosts.get_mut(index).filter(|host| host.node.is_none()) else { return Ok(()) };
        host.starts += 1;
        host.wake_at = None;
        host.applied = host.disk.iter().map(|update| (update.file.clone(), update.version)).collect();
        let peer = peer_id(index);
        if let Some(log) = &mut self.event_log {
            log.started(index, &host.disk, at_ms);
        }
        let me = Identity {
            peer,
            listen: addr_of(index),
            durable: true,
            content: false,
            began_ms: at_ms,
            version: String::new(),
        };
        host.node = Some(Box::new(Node::new(me, config, host.disk.clone(), seed, now)));
        let incarnation = HostIncarnation { host: index, start: host.starts };
        if contact == index {
            self.feed(incarnation, Input::Wake)
        } else {
            self.feed(incarnation, Input::Contact { addr: addr_of(contact) })
        }
    }

    /// Stops a host's node, discards uncommitted updates and closes its links.
    fn stop(&mut self, index: usize, state: PeerState) {
        let Some(incarnation) = self.incarnation(index) else { return };
        let at_ms = self.wall_ms();
        if let Some(log) = &mut self.event_log {
            log.stopped(index, state, at_ms);
        }
        self.waiting.remove(&index);
        self.pause(index, false);
        let mut links = BTreeSet::new();
        if let Some(host) = self.hosts.get_mut(index) {
            host.node = None;
            host.uncommitted.clear();
            links = std::mem::take(&mut host.links);
        }
        for link in links {
            self.close(link, incarnation);
        }
    }

    fn publish(&mut self, index: usize, file: u32) -> Result<(), Violation> {
        let Some(incarnation) = self.incarnation(index).filter(|incarnation| !self.is_paused(incarnation.host)) else {
            return Ok(());
        };
        let Some(file) = file_id(file) else { return Ok(()) };
        let node = self.hosts.get(index).and_then(|host| host.node.as_ref());
        let known = node.and_then(|node| node.catalogue().of_file(&file)).map(|known| known.version);
        let Some(version) = known.map_or(Some(Version::FIRST), Version::next) else { return Ok(()) };
        let stamp = Stamp((START_UNIX_MS << 16) + self.now.as_micros());
        let update = FileUpdate::injected(file.clone(), version, stamp, peer_id(index));
        self.published.entry((file, version)).or_default().push(update.clone());
        self.metrics.published(index, &update, self.now);
        let at_ms = self.wall_ms();
        if let Some(log) = &mut self.event_log {
            log.published(index, &update, at_ms);
        }
        self.feed(incarnation, Input::Publish { update: update.into() })
    }
}
