//! Merges the roster with those of the other hosts that share a database, so that all of them expect the same machines.
//!
//! This covers membership and configuration. Online machines report their file states to every host themselves.

use grapevine_base::clock;
use grapevine_control::wire::deploy_report::{DeploymentReport, Health};
use grapevine_control::wire::roster::{RosterEntry, SharedRoster, StoredMachine};
use grapevine_control::wire::service::Membership;
use shared::ids::PeerId;
use shared::wire::roster::MachineSource;
use shared::wire::status::MachineInfo;

use crate::file_states::FileStates;
use crate::machine::Machine;
use crate::roster::{MAX_MACHINES, Roster};

impl Roster {
    /// Applies the other hosts' entries, and returns those that this host must write.
    pub(crate) fn merge(&mut self, shared: &SharedRoster) -> SharedRoster {
        let mut changes = SharedRoster::new();
        for (id, entry) in shared {
            if self.apply_entry(*id, entry) {
                changes.insert(*id, RosterEntry { at_ms: later_than(Some(entry)), machine: None });
            }
        }
        let is_shared =
            |(_, machine): &(&PeerId, &Machine)| machine.source != MachineSource::Local && !machine.is_ephemeral();
        for (id, machine) in self.machines.iter().filter(is_shared) {
            let (entry, own) = (shared.get(id), description(machine));
            let listed = entry.and_then(|entry| entry.machine.as_ref());
            // Two hosts may see different addresses, so an address alone never causes a write.
            let differs = |listed: &StoredMachine| {
                MachineInfo { addr: own.info.addr, ..listed.info.clone() } != own.info
                    || listed.deployments != own.deployments
                    || listed.suffix < own.suffix
            };
            // A machine may report for the first time and stop between two exchanges.
            let is_first_report = |listed: &StoredMachine| {
                listed.source == MachineSource::Unreported && own.source == MachineSource::Remote
            };
            // A legacy machine has no connection, but this host may have refused it since the entry was written.
            let is_refused = machine.is_legacy() && machine.last_seen_ms >= entry.map(|entry| entry.at_ms);
            let is_news = |listed: &StoredMachine| {
                is_first_report(listed)
                    || (is_refused && listed.source != own.source)
                    || ((is_refused || machine.connection.is_some()) && differs(listed))
            };
            if listed.is_none_or(is_news) {
                changes.insert(*id, RosterEntry { at_ms: later_than(entry), machine: Some(own) });
            }
        }
        changes
    }

    /// Adopts one entry. Returns whether it lists a machine that this host has forgotten since.
    fn apply_entry(&mut self, id: PeerId, RosterEntry { at_ms, machine: listed }: &RosterEntry) -> bool {
        let is_outdated = |known: &Machine| !known.is_online() && known.last_seen_ms < Some(*at_ms);
        let may_add = id != self.server && self.machines.len() < MAX_MACHINES;
        match (self.machines.get_mut(&id), listed) {
            (None, Some(_)) if self.forgotten.get(&id).is_some_and(|forgotten_ms| forgotten_ms >= at_ms) => {
                return true;
            }
            (None, Some(listed)) if may_add => {
                self.forgotten.remove(&id);
                let is_enrolled_ephemeral = self.enrolled.get(&id).copied();
                let restored = Machine::restore(listed.clone(), FileStates::default());
                self.machines.insert(id, Machine { is_enrolled_ephemeral, ..restored });
            }
            (Some(known), Some(listed))
                if is_outdated(known)
                    && known.source != MachineSource::Local
                    && (description(known).info != listed.info
                        || known.is_legacy() != (listed.source == MachineSource::Legacy)) =>
            {
                if !known.is_reporter() || listed.source == MachineSource::Legacy {
                    known.source = listed.source;
                }
                known.member = listed.member;
                known.set_info(listed.info.clone());
                known.removed.clone_from(&listed.removed);
            }
            (Some(known), Some(listed)) if known.suffix < listed.suffix && known.info.name == listed.info.name => {
                known.suffix = listed.suffix;
            }
            (Some(known), None) if is_outdated(known) && known.source != MachineSource::Local => self.forget(id),
            _ => return false,
        }
        self.names_changed = true;
        self.touch(id);
        false
    }
}

/// Describes a machine without the parts that change while it runs.
fn description(machine: &Machine) -> StoredMachine {
    let info = MachineInfo {
        ephemeral: false,
        free_bytes: None,
        neighbours: Vec::new(),
        conditions: Vec::new(),
        rejections: None,
        ..machine.info.clone()
    };
    let definition = |record: &DeploymentReport| DeploymentReport {
        definitions: record.definitions.clone(),
        memberships: record.memberships.iter().map(|it| Membership { is_drained: false, ..it.clone() }).collect(),
        ..DeploymentReport::new(record.name, None, Health::Unknown)
    };
    // A host that has never heard the machine must know its services.
    let deployments = machine.records.values().filter(|it| !it.memberships.is_empty()).map(definition).collect();
    StoredMachine {
        source: machine.source,
        info,
        member: machine.member,
        deployments,
        removed: machine.removed.clone(),
        suffix: machine.suffix,
        ..Machine::unreported().stored()
    }
}

/// Returns the time for an entry that replaces `entry`, whose writer's clock may be ahead.
fn later_than(entry: Option<&RosterEntry>) -> u64 {
    clock::now_ms().max(entry.map_or(0, |entry| entry.at_ms.saturating_add(1)))
}
