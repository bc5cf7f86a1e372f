//! Finds the artifacts that the commands of a deployment can quote.

use std::collections::BTreeMap;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::DeploymentReport;
use shared::ids::FileId;
use shared::wire::status::NameKey;

use crate::Fleet;

/// An artifact of a service.
#[derive(Debug)]
pub struct Companion {
    /// `None` if the machines have reported it only in part.
    pub name: Option<QualifiedName>,
    /// `None` until it is published.
    pub file: Option<FileId>,
    pub has_readers: bool,
}

impl Fleet {
    /// Returns the artifacts that share a service with one of `names` on any machine, including those. A fleet
    /// configuration reports the failures of all services.
    pub fn companions(&self, names: &[NameKey]) -> Vec<Companion> {
        let roster = self.0.roster.lock();
        let mut records: BTreeMap<NameKey, &DeploymentReport> = BTreeMap::new();
        for machine in roster.machines().values() {
            for own in names.iter().filter_map(|name| machine.records.get(name)) {
                let is_companion = |other: &&DeploymentReport| {
                    other.name == own.name || own.is_configuration() || own.is_grouped_with(other)
                };
                records.extend(machine.records.values().filter(is_companion).map(|other| (other.name, other)));
            }
        }

        let describe = |record: &DeploymentReport| {
            // A deleted artifact stays live on the machines.
            let file = roster.file_of(record.name).or(record.runs.as_ref().map(|runs| &runs.file));
            let name = record.definitions.first().and_then(|it| it.name.parse::<QualifiedName>().ok());
            Companion {
                name: name.filter(|name| name.key() == record.name),
                file: file.cloned(),
                has_readers: file.is_some_and(|file| roster.may_have_readers(file)),
            }
        };
        records.into_values().map(describe).collect()
    }
}
