//! Adds machines that do not report, from the census and the member registry, and removes expired and revoked ones.

use std::net::SocketAddr;
use std::time::Duration;

use grapevine_net::pki::member_registry::EnrolledPeer;
use shared::gossip::census::short_id;
use shared::ids::PeerId;
use shared::wire::advert::Advert;
use shared::wire::census::Record;
use shared::wire::fleet::MachineState;
use shared::wire::roster::MachineSource;
use shared::wire::status::{MachineInfo, SERVER_SUFFIX};

use crate::file_states::FileStates;
use crate::machine::Machine;
use crate::roster::{MAX_MACHINES, Roster};

/// Software versions with this prefix do not send status reports.
const LEGACY_VERSIONS: &str = "0.1.";

impl Roster {
    /// Applies a census record. It never overrides a machine's own reports.
    pub(crate) fn recorded(&mut self, record: &Record) {
        let (id, is_legacy) = (record.peer, record.version.starts_with(LEGACY_VERSIONS));
        if record.version.ends_with(SERVER_SUFFIX) {
            // In release 0.1.0, another server's origin peer looked like a machine.
            if self.machines.get(&id).is_some_and(|machine| machine.source == MachineSource::Legacy) {
                self.forget(id);
            }
            return;
        }
        // The first record of a peer may be stale, but one that replaces another shows that the peer is running.
        let is_update = self.legacy_records.remove(&id).is_some();
        if is_legacy {
            self.legacy_records.insert(id, record.clone());
        }
        let has_returned = |forgotten_ms: u64| is_legacy && (is_update || record.started > forgotten_ms);
        let is_forgotten = self.forgotten.get(&id).is_some_and(|at_ms| !has_returned(*at_ms));
        if !self.machines.contains_key(&id) && (record.left || is_forgotten || self.machines.len() >= MAX_MACHINES) {
            return;
        }
        self.forgotten.remove(&id);
        let neighbours = if is_legacy { self.resolve(&record.active) } else { Vec::new() };
        let linked_addr = self.neighbours.get(&id).copied();
        let machine = self.entry(id);
        machine.in_census = !record.left;
        let is_downgrade = is_legacy && !machine.is_online() && machine.last_seen_ms < Some(record.started);
        match machine.source {
            MachineSource::Remote if is_downgrade => {
                machine.files = FileStates::default();
                machine.abilities = None;
            }
            MachineSource::Local | MachineSource::Remote => return,
            MachineSource::Legacy | MachineSource::Unreported => {}
        }
        // A record may come from a clone, so a legacy peer keeps its address for as long as it responds there.
        let kept = machine.is_online().then_some(machine.info.addr);
        let addr = linked_addr.or(kept).unwrap_or(record.addr);
        let has_moved = machine.info.addr != addr;
        let version = Advert::split(&record.version).0.to_owned();
        machine.set_info(MachineInfo { version, addr, neighbours, patterns: None, ..machine.info.clone() });
        // A legacy peer is permanent unless a probe shows that it has no data directory.
        machine.info.ephemeral &= !(is_legacy && machine.info.stores_content);
        machine.source = if is_legacy { MachineSource::Legacy } else { MachineSource::Unreported };
        machine.set_state(match (record.left, is_legacy) {
            (true, _) => MachineState::Stopped,
            (false, true) => MachineState::Online,
            (false, false) => MachineState::Offline,
        });
        self.names_changed |= has_moved;
        self.touch(id);
    }

    /// Expands the abbreviated peer IDs of a census record.
    fn resolve(&self, short_ids: &[u64]) -> Vec<PeerId> {
        let expand = |short: &u64| {
            let first = PeerId(std::array::from_fn(|index| short.to_be_bytes().get(index).copied().unwrap_or(0)));
            let candidate = self.machines.range(first..).next().map(|(id, _)| *id);
            candidate.into_iter().chain([self.server]).find(|id| short_id(*id) == *short)
        };
        short_ids.iter().filter_map(expand).collect()
    }

    pub(crate) fn unrecorded(&mut self, id: PeerId) {
        self.legacy_records.remove(&id);
        if let Some(machine) = self.machines.get_mut(&id) {
            machine.in_census = false;
        }
    }

    /// Records a neighbour of the origin peer, or its loss if `addr` is `None`.
    pub(crate) fn set_neighbour(&mut self, id: PeerId, addr: Option<SocketAddr>) {
        match addr {
            Some(addr) => self.neighbours.insert(id, addr),
            None => self.neighbours.remove(&id),
        };
    }

    /// Determines which peers have a neighbour, and restores forgotten legacy peers among them. Returns whether it
    /// restored any.
    pub(crate) fn refresh_links(&mut self, is_revoked: impl Fn(&PeerId) -> bool) -> bool {
        let reporting = self.machines.values().filter(|machine| machine.connection.is_some());
        self.linked =
            reporting.flat_map(|machine| &machine.info.neighbours).chain(self.neighbours.keys()).copied().collect();
        let is_back = |id| self.forgotten.contains_key(id) && self.linked.contains(id) && !is_revoked(id);
        let returned: Vec<Record> =
            self.legacy_records.values().filter(|record| is_back(&record.peer)).cloned().collect();
        for record in &returned {
            self.recorded(record);
        }
        !returned.is_empty()
    }

    /// Applies a liveness probe of a legacy peer. `stores_content` is `None` if the peer did not respond.
    pub(crate) fn probed(&mut self, id: PeerId, stores_content: Option<bool>) {
        // A peer behind NAT cannot be probed, but its neighbours monitor it.
        let is_alive = stores_content.is_some() || self.linked.contains(&id);
        let Some(machine) = self.machines.get_mut(&id).filter(|known| known.source == MachineSource::Legacy) else {
            return;
        };
        let before = (machine.state, machine.info.ephemeral, machine.info.stores_content);
        if let Some(stores_content) = stores_content {
            (machine.info.stores_content, machine.info.ephemeral) = (stores_content, !stores_content);
        }
        match machine.state {
            MachineState::Stopped => {}
            _ if is_alive => machine.set_state(MachineState::Online),
            _ => machine.set_state(MachineState::Offline),
        }
        if before != (machine.state, machine.info.ephemeral, machine.info.stores_content) {
            self.touch(id);
        }
    }

    /// Adds the members of the CA's registry, which are expected even if they have never started.
    pub(crate) fn set_enrolled(&mut self, members: Vec<EnrolledPeer>) {
        self.enrolled = members.iter().map(|member| (member.machine, member.ephemeral)).collect();
        for (id, machine) in &mut self.machines {
            let is_ephemeral = self.enrolled.get(id).copied();
            if std::mem::replace(&mut machine.is_enrolled_ephemeral, is_ephemeral) != is_ephemeral {
                self.stale.insert(*id);
            }
        }
        for EnrolledPeer { machine: id, name, ephemeral: _ } in members {
            if self.forgotten.contains_key(&id) || self.machines.len() >= MAX_MACHINES {
                continue;
            }
            let machine = self.entry(id);
            if machine.member.replace(id).is_none() && machine.info.name.is_empty() {
                machine.info.name = name;
                self.names_changed = true;
                self.touch(id);
            }
        }
    }

    /// Forgets revoked machines, and ephemeral ones that have been absent for `expiry`. Returns whether there were any.
    pub(crate) fn expire(&mut self, expiry: Duration, is_revoked: impl Fn(&PeerId) -> bool) -> bool {
        let is_gone = |(id, machine): &(&PeerId, &Machine)| {
            // A peer may be running in the overlay but unable to report.
            let may_run = machine.is_online()
                || self.linked.contains(id)
                || (machine.source == MachineSource::Unreported && machine.in_census);
            // Only `peer --once` both deploys and reports itself as ephemeral. It does not return after its goodbye.
            let has_finished = machine.state == MachineState::Stopped
                && machine.info.ephemeral
                && !machine.info.deployments.is_empty();
            let has_expired =
                !may_run && machine.is_ephemeral() && (has_finished || machine.state_since.elapsed() >= expiry);
            has_expired || is_revoked(machine.member.as_ref().unwrap_or(id))
        };
        let gone: Vec<PeerId> = self.machines.iter().filter(is_gone).map(|(id, _)| *id).collect();
        for id in &gone {
            self.forget(*id);
        }
        !gone.is_empty()
    }
}
