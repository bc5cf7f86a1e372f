//! Lists the holders that the roster has lost, so that an operator can hold or forget them.
//!
//! A slot is stored in the catalogue, and outlives the entry of a server's own peer, of another host's ephemeral machine, or of
//! a roster that was restored from an older backup. The stand-ins are neither saved nor shared, and no delivery expects them.

use std::collections::BTreeMap;

use grapevine_control::rollout::gate::Ledger;
use grapevine_control::wire::slot::Slot;
use shared::ids::PeerId;
use shared::wire::roster::MachineSource;

use crate::machine::Machine;
use crate::roster::Roster;

fn stand_in(slot: &Slot) -> Machine {
    let mut machine = Machine {
        source: MachineSource::Remote,
        name: slot.machine.short(),
        zone: slot.zone.clone(),
        ..Machine::unreported()
    };
    machine.info.ephemeral = false;
    machine.info.deployments.clone_from(&slot.names);
    machine
}

impl Roster {
    pub(crate) fn note_holders(&mut self, ledger: &Ledger) {
        let slots = ledger.values().flat_map(|stored| &stored.turns.slots);
        let is_unknown = |id: &PeerId| !self.machines.contains_key(id) && !self.forgotten.contains_key(id);
        let mut vanished: BTreeMap<_, _> =
            slots.filter(|slot| is_unknown(&slot.machine)).map(|slot| (slot.machine, stand_in(slot))).collect();

        // A hold ends the slot. The entry stays until the operator ends that hold, or forgets the machine.
        let held = std::mem::take(&mut self.vanished).into_iter().filter(|(_, machine)| machine.is_held());
        vanished.extend(held.filter(|(id, _)| !self.machines.contains_key(id)));
        self.vanished = vanished;
    }

    /// Returns the machines, and then the stand-ins.
    pub(crate) fn listed(&self) -> impl Iterator<Item = (&PeerId, &Machine)> {
        self.machines.iter().chain(self.vanished.iter().filter(|(id, _)| !self.machines.contains_key(id)))
    }

    pub(crate) fn listed_machine(&self, id: PeerId) -> Option<&Machine> {
        self.machines.get(&id).or_else(|| self.vanished.get(&id))
    }
}
