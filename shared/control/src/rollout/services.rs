//! Derives from the machines' reports which names share a slot, and which policies their services declare.

use std::collections::{BTreeMap, BTreeSet};

use shared::wire::status::NameKey;

use crate::wire::deploy_report::DeploymentReport;
use crate::wire::policy::Policy;
use crate::wire::service::{Membership, Presence};

/// The part of a policy that applies to every change of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    pub parallel: usize,
    pub failures: usize,
    pub soak_ms: u64,
    pub is_by_zone: bool,
}

impl Pace {
    pub fn of(policy: &Policy, serving: usize) -> Self {
        Self {
            parallel: policy.parallel(serving),
            failures: policy.failure_limit().of(serving),
            soak_ms: policy.soak_ms,
            is_by_zone: policy.one_zone_at_a_time,
        }
    }

    #[must_use]
    pub fn strictest(self, other: Self) -> Self {
        Self {
            parallel: self.parallel.min(other.parallel),
            failures: self.failures.min(other.failures),
            soak_ms: self.soak_ms.max(other.soak_ms),
            is_by_zone: self.is_by_zone || other.is_by_zone,
        }
    }
}

/// The services of all machines, and the policies of their names.
#[derive(Debug, Default)]
pub struct Services {
    /// For each name, all that shares a slot with it on any machine.
    by_name: BTreeMap<NameKey, Extent>,
    declared: BTreeMap<String, Extent>,
    /// The policies that operators have set, which override the declared ones.
    policies: BTreeMap<NameKey, Policy>,
}

/// A name or a declared service, across the fleet.
#[derive(Debug, Default)]
struct Extent {
    names: BTreeSet<NameKey>,
    /// The declared policies, under their JSON.
    policies: BTreeMap<String, Option<Policy>>,
    /// Number of online machines that run it, to which a percentage refers.
    serving: usize,
}

impl Extent {
    fn declare(&mut self, membership: &Membership) {
        if let Some(text) = membership.policy.as_ref().filter(|text| !self.policies.contains_key(*text)) {
            self.policies.insert(text.clone(), parse(text));
        }
    }
}

impl Services {
    /// Each machine comes with whether it is online and not held.
    pub fn new<'a>(
        machines: impl Iterator<Item = (&'a BTreeMap<NameKey, DeploymentReport>, bool)>,
        policies: BTreeMap<NameKey, Policy>,
    ) -> Self {
        let mut groups = BTreeSet::new();
        let mut by_name: BTreeMap<_, Extent> = BTreeMap::new();
        let mut declared: BTreeMap<&String, Extent> = BTreeMap::new();
        for (records, is_serving) in machines {
            let mut own_groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
            let mut own_services = BTreeSet::new();
            for record in records.values() {
                let is_serving = is_serving && !record.has(Presence::Incomplete);
                let named = by_name.entry(record.name).or_default();
                named.serving += usize::from(is_serving);
                for membership in &record.memberships {
                    own_groups.entry(membership.group).or_default().push(record.name);
                    named.declare(membership);
                    let Some(name) = &membership.service else { continue };
                    let service = declared.entry(name).or_default();
                    service.names.insert(record.name);
                    service.declare(membership);
                    service.serving += usize::from(own_services.insert(name) && is_serving);
                }
            }
            groups.extend(own_groups.into_values());
        }

        for group in &groups {
            for name in group {
                by_name.entry(*name).or_default().names.extend(group);
            }
        }
        Self { by_name, declared: declared.into_iter().map(|(name, it)| (name.clone(), it)).collect(), policies }
    }

    /// Returns `name`, and the names that share a slot with it on any machine.
    pub fn reach(&self, name: NameKey) -> BTreeSet<NameKey> {
        self.by_name.get(&name).into_iter().flat_map(|it| &it.names).copied().chain([name]).collect()
    }

    /// Returns whether a push of the name is staged.
    pub(crate) fn has_policy(&self, name: NameKey) -> bool {
        self.policies.contains_key(&name) || self.by_name.get(&name).is_some_and(|it| !it.policies.is_empty())
    }

    /// Returns the names whose changes need a slot on some machine.
    pub fn paced(&self) -> BTreeSet<NameKey> {
        let staged = self.by_name.keys().chain(self.policies.keys()).filter(|name| self.has_policy(**name));
        staged.flat_map(|name| self.reach(*name)).collect()
    }

    /// Returns the strictest limits for a change of `name` in the `declared` services, or else in unnamed ones. A `rollout`
    /// keeps the policy with which it began.
    pub(crate) fn pace(&self, declared: &[String], name: NameKey, rollout: Option<&Policy>) -> Option<Pace> {
        let unreported = Extent::default();
        let services = declared.iter().filter_map(|service| self.declared.get(service));
        let mut parts: Vec<_> = services.flat_map(|it| it.names.iter().map(move |name| (*name, it))).collect();
        // Tables can share a command with a declared service, and their names are then in none.
        let is_declared = parts.iter().any(|(other, _)| *other == name);
        let tables = self
            .reach(name)
            .into_iter()
            .filter(|it| !is_declared || self.declared.values().all(|s| !s.names.contains(it)));
        parts.extend(tables.map(|other| (other, self.by_name.get(&other).unwrap_or(&unreported))));

        // Suppose that staging and production both call their service `shop`. A quarter of both is more of production than
        // the stages of a push would change at once.
        let deploying = self.by_name.get(&name).map_or(usize::MAX, |it| it.serving);
        let pace_of = |policy: &Policy, extent: &Extent| Pace::of(policy, extent.serving.min(deploying));

        let mut paces = Vec::new();
        for (other, extent) in parts {
            let own = if other == name { rollout } else { None };
            paces.extend(own.or(self.policies.get(&other)).map(|policy| pace_of(policy, extent)));
            if !self.policies.contains_key(&other) {
                paces.extend(extent.policies.values().flatten().map(|policy| pace_of(policy, extent)));
            }
        }
        let pace = paces.into_iter().reduce(Pace::strictest)?;
        Some(Pace { soak_ms: self.policies.get(&name).map_or(pace.soak_ms, |own| own.soak_ms), ..pace })
    }
}

fn parse(policy: &str) -> Option<Policy> {
    serde_json::from_str::<Policy>(policy).ok()?.validated().ok()
}

/// Returns the strictest policy in the machines' `records` of one name. A service that cannot start yet has no trials.
pub fn declared_policy(records: &[&DeploymentReport]) -> Option<Policy> {
    let complete = records.iter().flat_map(|it| &it.memberships).filter(|it| it.presence != Presence::Incomplete);
    let texts: BTreeSet<_> = complete.filter_map(|membership| membership.policy.as_ref()).collect();
    let policies = texts.into_iter().filter_map(|text| parse(text));
    policies.reduce(|one, other| one.strictest(other, records.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::deploy_report::Health;
    use crate::wire::policy::Limit;

    fn records(name: NameKey) -> BTreeMap<NameKey, DeploymentReport> {
        let policy = Policy::default().with_limits(Limit::Percent(25), Limit::Machines(0));
        let membership = Membership {
            group: name,
            service: Some("shop".to_owned()),
            policy: serde_json::to_string(&policy).ok(),
            presence: Presence::Serving,
            after: Vec::new(),
            omitted: Vec::new(),
            is_drained: false,
        };
        let record = DeploymentReport::new(name, None, Health::Passed);
        [(name, DeploymentReport { memberships: vec![membership], ..record })].into()
    }

    #[test]
    fn percentage_leaves_out_the_machines_that_lack_the_name() {
        let [production, staging] = [0, 1].map(|it| serde_json::from_value(vec![it; 16].into()).unwrap());
        let machines = [vec![records(production); 4], vec![records(staging); 12]].concat();
        let services = Services::new(machines.iter().map(|it| (it, true)), BTreeMap::new());
        let parallel = |name| services.pace(&["shop".to_owned()], name, None).unwrap().parallel;
        assert_eq!([production, staging].map(parallel), [1, 3]);
    }
}
