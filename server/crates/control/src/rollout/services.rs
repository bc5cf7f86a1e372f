//! Derives from the machines' reports which names share a turn, and which policies their services declare.

use std::collections::{BTreeMap, BTreeSet};

use shared::wire::status::NameKey;

use crate::wire::deploy_report::DeploymentReport;
use crate::wire::policy::Policy;
use crate::wire::service::Presence;

/// How many machines may change at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    pub parallel: usize,
    pub is_by_zone: bool,
}

impl Pace {
    pub fn of(policy: &Policy, serving: usize) -> Self {
        Self { parallel: policy.parallel(serving), is_by_zone: policy.one_zone_at_a_time }
    }

    #[must_use]
    pub fn strictest(self, other: Self) -> Self {
        Self { parallel: self.parallel.min(other.parallel), is_by_zone: self.is_by_zone || other.is_by_zone }
    }
}

/// The services of all machines, and the policies of their names.
#[derive(Debug, Default)]
pub struct Services {
    /// The other names that share a turn with a name on any machine.
    siblings: BTreeMap<NameKey, BTreeSet<NameKey>>,
    policies: BTreeMap<NameKey, Policy>,
    /// The names that have a policy, and their siblings.
    paced: BTreeSet<NameKey>,
}

impl Services {
    /// `policies` has those that operators have set, which override the declared ones.
    pub fn new<'a>(
        machines: impl Iterator<Item = &'a BTreeMap<NameKey, DeploymentReport>>,
        mut policies: BTreeMap<NameKey, Policy>,
    ) -> Self {
        let mut groups = BTreeSet::new();
        let mut records: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for machine in machines {
            let mut own: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for record in machine.values() {
                record.memberships.iter().for_each(|it| own.entry(it.group).or_default().push(record.name));
                records.entry(record.name).or_default().push(record);
            }
            groups.extend(own.into_values());
        }
        let mut siblings: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for group in &groups {
            for name in group {
                siblings.entry(*name).or_default().extend(group.iter().filter(|other| *other != name));
            }
        }
        records.retain(|name, _| !policies.contains_key(name));
        policies.extend(records.into_iter().filter_map(|(name, records)| Some((name, declared_policy(&records)?))));
        let paced_groups = groups.iter().filter(|group| group.iter().any(|name| policies.contains_key(name)));
        let paced = paced_groups.flatten().chain(policies.keys()).copied().collect();
        Self { siblings, policies, paced }
    }

    /// Makes the `others` heed the turns of `name`, which another host has granted for all of them.
    pub fn share_turns(&mut self, name: NameKey, others: &BTreeSet<NameKey>) {
        for other in others {
            self.siblings.entry(*other).or_default().insert(name);
        }
    }

    pub fn siblings(&self, name: NameKey) -> impl Iterator<Item = NameKey> {
        self.siblings.get(&name).into_iter().flatten().copied()
    }

    pub fn policy(&self, name: NameKey) -> Option<&Policy> {
        self.policies.get(&name)
    }

    /// Returns whether changes of the name need a turn.
    pub fn is_paced(&self, name: NameKey) -> bool {
        self.paced.contains(&name)
    }
}

/// Returns the strictest policy in the machines' `records` of one name. A service that cannot start yet needs none.
pub fn declared_policy(records: &[&DeploymentReport]) -> Option<Policy> {
    let complete = records.iter().flat_map(|it| &it.memberships).filter(|it| it.presence != Presence::Incomplete);
    let texts: BTreeSet<_> = complete.filter_map(|membership| membership.policy.as_ref()).collect();
    let policies = texts.into_iter().filter_map(|text| serde_json::from_str::<Policy>(text).ok()?.validated().ok());
    policies.reduce(|one, other| one.strictest(other, records.len()))
}
