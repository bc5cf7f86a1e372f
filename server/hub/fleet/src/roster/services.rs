//! Answers questions about the services that machines report.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_base::names::name_key;
use grapevine_control::rollout::services::{Services, declared_policy};
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::deploy_report::{Activity, DeploymentReport};
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::service::{Presence, ServiceOut};
use grapevine_control::wire::service_status::ServiceGroup;
use grapevine_control::wire::status_message::ToMachine;
use grapevine_control::wire::turn::Need;
use grapevine_storage::store::metadata::FileRecord;
use shared::format::{listed, natural, printable};
use shared::ids::FileId;
use shared::wire::status::NameKey;
use shared::wire::update::FileUpdate;

use crate::machine::Machine;
use crate::roster::Roster;

/// The declared services that a name belongs to.
#[derive(Debug, Default)]
pub struct Declared {
    pub names: Vec<String>,
    pub policy: Option<Policy>,
    pub is_configuration: bool,
}

impl Machine {
    pub(crate) fn services(&self) -> Vec<ServiceOut> {
        let mut services: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (definition, membership) in self.records.values().flat_map(|it| it.definitions.iter().zip(&it.memberships))
        {
            if let Some(service) = &membership.service {
                services.entry(service.clone()).or_default().insert(definition.name.clone());
            }
        }
        services.into_iter().map(|(name, names)| ServiceOut { name, deployments: Vec::from_iter(names) }).collect()
    }

    pub(crate) fn is_drained(&self, name: NameKey) -> bool {
        let is_drained = |record: &&DeploymentReport| record.memberships.iter().any(|it| it.is_drained);
        self.records
            .get(&name)
            .is_some_and(|own| self.records.values().filter(is_drained).any(|it| it.is_grouped_with(own)))
    }

    /// Returns whether the name's service cannot start yet, or the name is leaving it. The machine then has no trial.
    pub(crate) fn is_out_of_service(&self, name: NameKey) -> bool {
        self.records.get(&name).is_some_and(|it| it.has(Presence::Incomplete) || it.has(Presence::Leaving))
    }

    /// Returns whether `record` is of a fleet configuration whose changes wait for a turn.
    pub(crate) fn is_held_up(&self, record: &DeploymentReport) -> bool {
        record.activity == Activity::Activating
            && record.is_configuration()
            && self.records.values().any(|other| other.claim.need == Need::Wanted)
    }

    /// Returns whether another name of the service speaks for the health of `record`, so that an outage is announced once.
    pub(crate) fn repeats_health(&self, record: &DeploymentReport, is_published: impl Fn(NameKey) -> bool) -> bool {
        let mut earlier = self.records.range(..record.name).map(|(_, other)| other);
        earlier.any(|other| other.health == record.health && other.is_grouped_with(record) && is_published(other.name))
    }
}

/// Divides the `machines` of each of `services` by the names that they deploy in it.
pub(crate) fn groups<'a>(machines: impl Iterator<Item = &'a Machine>, services: &[String]) -> Vec<ServiceGroup> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for machine in machines {
        let mut own: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for (definition, membership) in
            machine.records.values().flat_map(|it| it.definitions.iter().zip(&it.memberships))
        {
            if let Some(service) = membership.service.as_ref().filter(|service| services.contains(service)) {
                own.entry(service).or_default().insert(&definition.name);
            }
        }
        for group in own {
            groups.entry(group).or_default().push(machine.name.clone());
        }
    }

    let describe = |((service, names), mut machines): ((&String, BTreeSet<&String>), Vec<String>)| {
        machines.sort_by_cached_key(|name| natural(name));
        ServiceGroup { service: service.clone(), names: names.into_iter().cloned().collect(), machines }
    };
    groups.into_iter().map(describe).collect()
}

impl Roster {
    /// `policies` has those that operators have set.
    pub(crate) fn services(&self, policies: &BTreeMap<FileId, Policy>) -> Services {
        let policies = policies.iter().filter_map(|(file, it)| Some((self.key_of_file(file)?, it.clone())));
        let machines = self.machines.values().map(|it| (&it.records, it.trials().is_some() && !it.is_held()));
        Services::new(machines, policies.collect())
    }

    pub(crate) fn declared(&self, name: NameKey) -> Declared {
        let records: Vec<_> = self.machines.values().filter_map(|machine| machine.records.get(&name)).collect();
        let names: BTreeSet<_> = records.iter().flat_map(|it| &it.memberships).flat_map(|it| &it.service).collect();
        let is_configuration = records.iter().any(|record| record.is_configuration());
        Declared { names: names.into_iter().cloned().collect(), policy: declared_policy(&records), is_configuration }
    }

    /// Returns the groups of those `services` that have several.
    pub(crate) fn differing_groups(&self, services: &[String]) -> Vec<ServiceGroup> {
        let groups = groups(self.machines.values().filter(|it| !it.facts().has_departed), services);
        let of_services = groups.chunk_by(|one, other| one.service == other.service);
        of_services.filter(|groups| groups.len() > 1).flatten().cloned().collect()
    }

    /// Returns `false` only for a file that is known to be public.
    pub(crate) fn may_have_readers(&self, file: &FileId) -> bool {
        self.index.readers(file).is_some() || self.index.latest(file).is_none_or(|latest| latest.deleted)
    }

    /// Returns the oldest file with the name. Another server's unsigned file comes last, because this one's machines ignore it.
    pub(crate) fn file_of(&self, name: NameKey) -> Option<&FileId> {
        let is_foreign = |it: &FileUpdate| it.origin != self.server && self.index.signed_version(&it.file).is_none();
        let named = self.index.named(name).filter_map(|position| self.index.latest_at(position));
        named.filter(|it| !it.deleted).map(|it| (is_foreign(it), &it.file)).min().map(|(_, file)| file)
    }

    /// Returns whether `machine` stays with another server's file under `name`. It then ignores this server's offers and grants, so
    /// nothing may wait for it.
    pub(crate) fn follows_rival(&self, machine: &Machine, name: NameKey) -> bool {
        let origin = |file: &FileId| Some(self.index.latest(file)?.origin);
        let running = || origin(&machine.records.get(&name)?.runs.as_ref()?.file);
        machine.has_condition(ConditionCode::NameConflict)
            && running().zip(self.file_of(name).and_then(origin)).is_some_and(|(running, own)| running != own)
    }

    /// Tells the machines whether the names in their `after` have a rollout that is open or aborted.
    pub(crate) fn announce_unsettled(&mut self, files: &BTreeMap<FileId, bool>) {
        let named: BTreeMap<_, _> =
            files.iter().filter_map(|(file, it)| Some((self.key_of_file(file)?, *it))).collect();
        for machine in self.machines.values_mut() {
            let Some(open) = &mut machine.connection else { continue };
            let awaited = machine.records.values().flat_map(|it| &it.memberships).flat_map(|it| &it.after);
            for name in awaited {
                // A restore or a deletion can make a rollout disappear.
                let is_unsettled = named.get(name).unwrap_or(&false);
                if open.trials.as_ref().is_some_and(|trials| trials.told_unsettled.get(name) != Some(is_unsettled))
                    && open.request(ToMachine::Unsettled(*name, *is_unsettled))
                    && let Some(trials) = &mut open.trials
                {
                    trials.told_unsettled.insert(*name, *is_unsettled);
                }
            }
        }
    }

    /// Returns whether machines deploy the name, but its service has never started on any.
    pub(crate) fn is_unstarted(&self, name: NameKey) -> bool {
        let deploying = self.machines.values().filter(|machine| machine.info.deployments.contains(&name));
        let is_unstarted =
            |record: &DeploymentReport| record.has(Presence::Incomplete) && !record.has(Presence::Serving);
        deploying.map(|machine| machine.records.get(&name).is_some_and(is_unstarted)).min() == Some(true)
    }

    /// Describes what the counts of a name's latest delivery hide.
    pub(super) fn notes(&self, latest: &FileRecord) -> Vec<String> {
        /// A warning with a process ID differs on every machine.
        const MAX_WARNINGS: usize = 5;

        let mut shown = Vec::new();
        let name = name_key(&latest.owner, &latest.name);
        let mut notes: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut note = |text, machine: &Machine| notes.entry(text).or_default().push(machine.name.clone());
        for (machine, record) in self.machines.values().filter_map(|it| Some((it, it.records.get(&name)?))) {
            for warning in &record.warnings {
                if shown.len() < MAX_WARNINGS && !shown.contains(&warning) {
                    shown.push(warning);
                }
                let text = if shown.contains(&warning) { warning } else { "further warnings are in the peer's log" };
                note(text.to_owned(), machine);
            }
            for omitted in record.memberships.iter().flat_map(|it| &it.omitted) {
                note(format!("{omitted} is no longer deployed, but its service was not stopped"), machine);
            }
            if record.has(Presence::Incomplete)
                && let Some(missing) = &record.awaited
            {
                note(format!("the service has not started, because it lacks {missing}"), machine);
            }
        }
        let has_missed = |record: &DeploymentReport| {
            let latest = self.file_of(record.name).and_then(|file| self.index.latest(file));
            record.is_configuration() && latest.map(|it| it.version) > record.runs.as_ref().map(|it| it.version)
        };
        for machine in self.machines.values().filter(|it| !it.is_online() && !it.info.deployments.contains(&name)) {
            if machine.records.values().any(has_missed) {
                note("offline since an earlier fleet configuration, so it may lack this name".to_owned(), machine);
            }
        }
        notes.into_iter().map(|(text, machines)| printable(&format!("{}: {text}", listed(&machines)))).collect()
    }
}
