//! Adds machines that do not report, from the census and the member registry, and removes expired and revoked ones.

use std::net::SocketAddr;
use std::time::Duration;

use grapevine_net::pki::member_registry::EnrolledPeer;
use shared::ids::PeerId;
use shared::wire::advert::Advert;
use shared::wire::census::Record;
use shared::wire::fleet::MachineState;
use shared::wire::roster::MachineSource;
use shared::wire::status::{MachineInfo, SERVER_SUFFIX};
use tracing::warn;

use crate::legacy::{is_too_old, upgrade_notice};
use crate::machine::Machine;
use crate::roster::{MAX_MACHINES, Roster};

impl Roster {
    /// Applies a census record. It never overrides a machine's own reports.
    pub(crate) fn recorded(&mut self, record: &Record) {
        let id = record.peer;
        if record.version.ends_with(SERVER_SUFFIX) {
            // Until it was upgraded, another server's origin peer may have looked like a machine.
            if self.machines.get(&id).is_some_and(Machine::is_legacy) {
                self.forget(id);
            }
            return;
        }

        let version = Advert::split(&record.version).0.to_owned();
        let may_add = !record.left && !self.is_gone(record) && self.machines.len() < MAX_MACHINES;
        if !self.machines.contains_key(&id) && !may_add {
            return;
        }

        let addr = self.neighbours.get(&id).copied().unwrap_or(record.addr);
        let machine = self.entry(id);
        machine.in_census = !record.left;
        if machine.is_reporter() {
            return;
        }
        machine.set_state(if record.left { MachineState::Stopped } else { MachineState::Offline });

        let has_moved = machine.info.addr != addr;
        let info = MachineInfo { version, addr, ..machine.info.clone() };
        if is_too_old(&info.version) {
            self.list_as_legacy(id, info);
        } else {
            machine.source = MachineSource::Unreported;
            machine.set_info(info);
        }
        self.names_changed |= has_moved;
        self.touch(id);
    }

    /// Returns whether `record` is of a machine that only a report can bring back.
    ///
    /// Other peers keep a record for minutes. Suppose that a server stops with a temporary local peer, and starts again. It
    /// then hears of that peer from them, but would wait for it in vain. A server's peers report as soon as they run.
    pub(crate) fn is_gone(&self, record: &Record) -> bool {
        if record.version.ends_with(SERVER_SUFFIX) || self.machines.contains_key(&record.peer) {
            return false;
        }
        let (version, advert) = Advert::split(&record.version);
        // A legacy machine may never report.
        let has_returned = |forgotten_ms: &u64| is_too_old(version) && record.started > *forgotten_ms;
        advert.is_some_and(|it| it.is_hosted()) || !self.forgotten.get(&record.peer).is_none_or(has_returned)
    }

    /// Lists a machine that is not online as `legacy`. Its peer retries every few seconds, which must cause no write.
    pub(super) fn list_as_legacy(&mut self, id: PeerId, info: MachineInfo) {
        let info = MachineInfo { free_bytes: None, neighbours: Vec::new(), conditions: Vec::new(), ..info };
        let listed = self.machines.get(&id).filter(|machine| machine.is_legacy());
        match listed {
            Some(machine) if machine.info == info => return,
            Some(_) => {}
            None => warn!("[Fleet] the machine at {} {}", info.addr, upgrade_notice(&info.version)),
        }

        self.forgotten.remove(&id);
        let machine = self.entry(id);
        machine.source = MachineSource::Legacy;
        machine.set_info(info);
        self.names_changed = true;
        self.files_changed = true;
        self.touch(id);
    }

    pub(crate) fn unrecorded(&mut self, id: PeerId) {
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

    /// Determines which peers have a neighbour.
    pub(crate) fn refresh_links(&mut self) {
        let reporting = self.machines.values().filter(|machine| machine.connection.is_some());
        self.linked =
            reporting.flat_map(|machine| &machine.info.neighbours).chain(self.neighbours.keys()).copied().collect();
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
            let may_run =
                machine.is_online() || self.linked.contains(id) || (!machine.is_reporter() && machine.in_census);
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
