//! Finds the machines that follow a fleet configuration.

use std::collections::BTreeSet;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::Content;
use grapevine_control::wire::known::Source;
use grapevine_control::wire::service::Presence;
use shared::format::natural;
use shared::wire::labels::Labels;
use shared::wire::status::NameKey;

use crate::Fleet;
use crate::machine::Machine;

/// A machine with `config-from`, as it last reported.
#[derive(Debug)]
pub struct Follower {
    pub name: String,
    pub labels: Labels,
    /// The fleet configuration that it has applied.
    pub runs: Option<Content>,
    pub local: Vec<LocalDeployment>,
    /// The names that it deploys, but has no release of.
    pub unreleased: BTreeSet<NameKey>,
}

/// A deployment in a machine's own configuration.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LocalDeployment {
    pub name: QualifiedName,
    pub path: String,
    pub service: Option<String>,
}

impl Fleet {
    /// Returns the followers of `name` in natural order, with only those deployments whose names are visible.
    pub fn followers(&self, name: &QualifiedName, is_visible: impl Fn(&QualifiedName) -> bool) -> Vec<Follower> {
        let key = name.key();
        let mut followers: Vec<_> =
            self.0.roster.lock().machines().values().filter_map(|it| follower(it, key, &is_visible)).collect();
        followers.sort_by_cached_key(|follower| natural(&follower.name));
        followers
    }
}

fn follower(machine: &Machine, key: NameKey, is_visible: impl Fn(&QualifiedName) -> bool) -> Option<Follower> {
    let configuration = machine.records.get(&key)?;
    if !configuration.is_configuration() || machine.facts().has_departed {
        return None;
    }

    let local_source = Source::Local.to_string();
    let mut local = Vec::new();
    let mut unreleased = BTreeSet::new();
    for record in machine.records.values() {
        for (index, definition) in record.definitions.iter().enumerate() {
            let Some(name) = definition.name.parse().ok().filter(&is_visible) else { continue };
            let membership = record.memberships.get(index);
            if record.runs.is_none() {
                unreleased.insert(record.name);
            }
            if definition.defined_in == local_source && membership.is_none_or(|it| it.presence != Presence::Leaving) {
                let service = membership.and_then(|it| it.service.clone());
                local.push(LocalDeployment { name, path: definition.path.clone(), service });
            }
        }
    }

    let labels = machine.labels.clone().unwrap_or_default();
    Some(Follower { name: machine.name.clone(), labels, runs: configuration.runs.clone(), local, unreleased })
}
