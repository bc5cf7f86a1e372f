//! Arranges the machines of a service or a name by zone, with the exceptions first.

use std::collections::BTreeMap;

use grapevine_control::wire::facts::{ActivityState, FleetFacts, MachineFacts};
use grapevine_control::wire::release_status::ReleaseMachine;
use grapevine_control::wire::service_status::ServiceMachine;
use shared::ids::PeerId;
use shared::wire::zone::Zone;

use super::Line;
use crate::fleet::fold;
use crate::format::natural;

/// A zone shows at least this many machines.
const MIN_ROWS: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    pub id: PeerId,
    pub name: String,
    pub zone: Option<Zone>,
    pub facts: MachineFacts,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// Precedes the machines of a zone, if there are several zones.
    Zone {
        name: String,
        health: Line,
    },
    Machine(Machine),
    /// Follows them, and counts those that are left out.
    Rest {
        zone: String,
        count: usize,
    },
}

impl From<&ReleaseMachine> for Machine {
    fn from(ReleaseMachine { id, name, zone, facts, .. }: &ReleaseMachine) -> Self {
        Self { id: *id, name: name.clone(), zone: zone.clone(), facts: facts.clone() }
    }
}

impl From<&ServiceMachine> for Machine {
    fn from(ServiceMachine { id, name, zone, facts, .. }: &ServiceMachine) -> Self {
        Self { id: *id, name: name.clone(), zone: zone.clone(), facts: facts.clone() }
    }
}

impl Machine {
    fn is_exception(&self) -> bool {
        let MachineFacts { health, activity, held, drifted, .. } = &self.facts;
        health.is_exception() || activity.state <= ActivityState::Failed || *held || *drifted
    }

    /// `search` is part of its name, or one of its words or versions.
    fn matches(&self, search: &str) -> bool {
        let facts = &self.facts;
        fold(&self.name).contains(search)
            || [Some(facts.health.word()), facts.activity.word()].contains(&Some(search))
            || facts.runs.iter().any(|release| format!("v{}", release.version) == search)
    }
}

impl Entry {
    pub fn key(&self) -> String {
        match self {
            Self::Zone { name, .. } => format!("zone {name}"),
            Self::Machine(machine) => machine.id.to_string(),
            Self::Rest { zone, .. } => format!("rest {zone}"),
        }
    }
}

/// Returns the machines that match `search`.
pub fn matching<'a>(all: &'a [Machine], search: &str) -> Vec<&'a Machine> {
    let search = fold(search.trim());
    all.iter().filter(|machine| machine.matches(&search)).collect()
}

/// Gives each zone its share of `limit` rows. A zone's exceptions may exceed that share, so that no zone hides another's.
pub fn entries(mut machines: Vec<&Machine>, limit: usize) -> Vec<Entry> {
    let share = if machines.len() <= limit { limit } else { 0 };
    machines.sort_by_cached_key(|it| (it.facts.rank(), natural(&it.name)));
    let mut zones: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for machine in machines {
        zones
            .entry(machine.zone.as_ref().map_or_else(|| "no zone".to_owned(), ToString::to_string))
            .or_default()
            .push(machine);
    }

    let mut zones = Vec::from_iter(zones);
    zones.sort_by_cached_key(|(name, own)| (own.iter().map(|it| it.facts.rank()).min(), natural(name)));
    let share = share.max(limit / zones.len().max(1)).max(MIN_ROWS);
    let has_zones = zones.len() > 1;

    let mut entries = Vec::new();
    for (name, own) in zones {
        let facts = FleetFacts::of(own.iter().map(|it| (it.id, it.name.as_str(), &it.facts)));
        let shown = own.iter().filter(|it| it.is_exception()).count().min(limit).max(share).min(own.len());
        entries.extend(has_zones.then(|| Entry::Zone { name: name.clone(), health: Line::health(&facts) }));
        entries.extend(own.iter().take(shown).map(|it| Entry::Machine(Machine::clone(it))));
        entries.extend((has_zones && shown < own.len()).then(|| Entry::Rest { zone: name, count: own.len() - shown }));
    }
    entries
}
