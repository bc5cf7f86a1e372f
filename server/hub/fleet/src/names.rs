//! Derives unique display names from the names that machines report.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use grapevine_control::wire::roster::Suffix;
use shared::format::printable;
use shared::ids::PeerId;
use shared::wire::roster::MachineSource;

use crate::machine::Machine;

pub(crate) struct Named {
    pub(crate) name: String,
    /// The suffix that stays when the machine's namesakes are forgotten.
    pub(crate) kept: Suffix,
}

/// The machines that have one name.
#[derive(Default)]
struct Namesakes {
    count: usize,
    online: usize,
    ports: BTreeSet<u16>,
}

/// Adds the port to shared names and to those of local peers, which have the server's name unless they deploy. Then
/// adds the peer ID to names that are still shared.
///
/// A machine keeps its suffix, unless it has only taken over the name and port of one that is gone.
pub(crate) fn unique_names(machines: &BTreeMap<PeerId, Machine>) -> Vec<Named> {
    let mut names: Vec<_> =
        machines.iter().map(|(id, it)| Named { name: plain_name(id, it), kept: it.suffix }).collect();

    let groups = group(&names, machines);
    for (Named { name, kept }, machine) in names.iter_mut().zip(machines.values()) {
        let Some((namesakes, port)) = groups.get(name).zip(port_of(machine)) else { continue };
        if namesakes.ports.len() > 1 {
            *kept = Suffix::Port.max(*kept);
        }
        let is_anonymous = machine.source == MachineSource::Local && machine.info.deployments.is_empty();
        if namesakes.count > 1 || is_anonymous || *kept >= Suffix::Port {
            *name = format!("{name}:{port}");
        }
    }

    let groups = group(&names, machines);
    for (Named { name, kept }, (id, machine)) in names.iter_mut().zip(machines) {
        let Some(namesakes) = groups.get(name) else { continue };
        if namesakes.online > 1 {
            *kept = Suffix::PortAndId;
        }
        if namesakes.count > 1 || machine.suffix == Suffix::PortAndId {
            *name = format!("{name}#{}", id.short());
        }
    }
    names
}

/// Returns the name without a suffix.
pub(crate) fn plain_name(id: &PeerId, Machine { info, .. }: &Machine) -> String {
    match info.name.trim() {
        "" if info.addr.ip().is_unspecified() => id.short(),
        "" => info.addr.ip().to_string(),
        // `#` is reserved for the ID suffix, so that no machine can imitate one.
        name => printable(name).replace('#', "_"),
    }
}

fn port_of(machine: &Machine) -> Option<u16> {
    Some(machine.info.addr.port()).filter(|port| *port != 0)
}

fn group(names: &[Named], machines: &BTreeMap<PeerId, Machine>) -> HashMap<String, Namesakes> {
    let mut groups: HashMap<_, Namesakes> = HashMap::with_capacity(names.len());
    for (Named { name, .. }, machine) in names.iter().zip(machines.values()) {
        let namesakes = groups.entry(name.clone()).or_default();
        namesakes.count += 1;
        namesakes.online += usize::from(machine.is_online());
        // Its first report may bring another name.
        if machine.source != MachineSource::Unreported {
            namesakes.ports.extend(port_of(machine));
        }
    }
    groups
}
