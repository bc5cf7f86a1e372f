//! Finds the machines that follow a fleet configuration.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::deploy_report::{Content, DeploymentReport};
use grapevine_control::wire::known::Source;
use grapevine_control::wire::service::Presence;
use shared::format::natural;
use shared::ids::PeerId;
use shared::wire::labels::Labels;
use shared::wire::status::NameKey;

use crate::Fleet;
use crate::machine::Machine;

/// A machine with `config-from`, as it last reported.
#[derive(Debug)]
pub struct Follower {
    pub name: String,
    pub labels: Labels,
    /// All its labels once it has renewed its certificate, if `cluster label` has added any.
    pub next_labels: Option<Labels>,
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

impl Follower {
    /// Adds the labels that the CA has `granted`. Returns `None` if the machine is never one of the `readers`.
    fn with_grant(self, granted: Labels, readers: &Labels) -> Option<Self> {
        let next_labels = Some(granted).filter(|granted| !self.labels.has_all(granted));
        if self.labels.has_all(readers) {
            return Some(Self { next_labels, ..self });
        }
        // It gets the configuration only together with the new labels.
        next_labels.filter(|labels| labels.has_all(readers)).map(|labels| Self { labels, ..self })
    }
}

impl Fleet {
    /// Returns the artifacts that any machine has ever followed.
    pub fn configurations(&self) -> Arc<BTreeSet<NameKey>> {
        Arc::clone(&self.0.roster.lock().configurations.all)
    }

    pub fn has_followers(&self, name: &QualifiedName) -> bool {
        let key = name.key();
        self.0.roster.lock().machines().values().any(|machine| configuration(machine, key).is_some())
    }

    /// Returns the followers of `name` that are or will be among its `readers`, in natural order, with only those
    /// deployments whose names are visible.
    ///
    /// # Errors
    /// Fails if the member registry is unreadable.
    pub async fn followers(
        &self,
        name: &QualifiedName,
        readers: Labels,
        is_visible: impl Fn(&QualifiedName) -> bool,
    ) -> io::Result<Vec<Follower>> {
        let reported = self.reported_followers(name.key(), is_visible);
        let cluster = self.0.config.cluster.clone();

        // The roster follows the registry with a delay, and a dry run may come right after `cluster label`.
        let add_grants = move || -> io::Result<Vec<Follower>> {
            let mut followers = Vec::new();
            for (member, follower) in reported {
                followers.extend(follower.with_grant(cluster.granted_labels(member)?, &readers));
            }
            followers.sort_by_cached_key(|follower| natural(&follower.name));
            Ok(followers)
        };
        spawn_blocking(add_grants).await.map_err(io::Error::other)?
    }

    /// Returns each follower with its ID in the member registry.
    fn reported_followers(&self, key: NameKey, is_visible: impl Fn(&QualifiedName) -> bool) -> Vec<(PeerId, Follower)> {
        let roster = self.0.roster.lock();
        let machines = roster.machines().iter();
        machines.filter_map(|(id, it)| Some((it.member.unwrap_or(*id), follower(it, key, &is_visible)?))).collect()
    }
}

fn configuration(machine: &Machine, key: NameKey) -> Option<&DeploymentReport> {
    machine.records.get(&key).filter(|record| record.is_configuration() && !machine.facts().has_departed)
}

fn follower(machine: &Machine, key: NameKey, is_visible: impl Fn(&QualifiedName) -> bool) -> Option<Follower> {
    let runs = configuration(machine, key)?.runs.clone();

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
    Some(Follower { name: machine.name.clone(), labels, next_labels: None, runs, local, unreleased })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn granted_labels_count_once_they_are_new_or_make_a_reader() {
        let sets = |granted: &str, readers: &str| {
            let follower = Follower {
                name: "web".to_owned(),
                labels: "a=1".parse().unwrap(),
                next_labels: None,
                runs: None,
                local: Vec::new(),
                unreleased: BTreeSet::new(),
            };
            let follower =
                follower.with_grant(granted.parse().unwrap_or_default(), &readers.parse().unwrap_or_default());
            let sets = follower.into_iter().flat_map(|it| [Some(it.labels), it.next_labels]).flatten();
            sets.map(|labels| labels.to_string()).collect::<Vec<_>>()
        };

        assert_eq!(sets("", ""), ["a=1"]);
        assert_eq!(sets("a=1", ""), ["a=1"]);
        assert_eq!(sets("a=1,b=2", "a=1"), ["a=1", "a=1,b=2"]);
        assert_eq!(sets("a=1,b=2", "b=2"), ["a=1,b=2"]);
        assert_eq!(sets("a=1,b=2", "c=3"), Vec::<String>::new());
    }
}
