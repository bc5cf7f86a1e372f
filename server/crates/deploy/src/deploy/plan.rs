//! Groups the deployments of a machine into services, each of which one sequence runs. Does no I/O. Internal.

use std::collections::BTreeSet;
use std::sync::Arc;

use shared::wire::status::MAX_DEPLOYMENTS;

use crate::deploy::target::{Removal, Target, leads_to};

/// Returns the services that should run. `known` has the deployments that have run so far: one that is no longer
/// `defined` stays until it has ended, and keeps out a new one that needs its path.
pub fn plan(known: &[Arc<Target>], defined: &[Target]) -> Vec<Vec<Arc<Target>>> {
    let former = |target: &Target| known.iter().find(|known| known.is_same(target));
    let is_new = |target: &Target| former(target).is_none_or(|known| known.removal.is_some());
    let removal = |target: &Target| {
        let is_successor = |other: &Target| {
            let is_moving = is_new(other) || target.removal == Some(Removal::Moved);
            other.name() == target.name() && other.removal.is_none() && is_moving
        };
        if defined.iter().any(|other| other.overlaps(target)) {
            Removal::Replaced
        } else if defined.iter().any(is_successor) {
            Removal::Moved
        } else {
            Removal::Omitted
        }
    };
    let undefined = known.iter().filter(|known| !defined.iter().any(|target| target.is_same(known)));
    let leaving: Vec<_> = undefined.map(|it| Target { removal: Some(removal(it)), ..Target::clone(it) }).collect();
    let mut names: BTreeSet<_> = known.iter().map(|known| known.name()).collect();
    let mut all = Vec::new();
    for target in defined.iter().filter(|target| !leaving.iter().any(|other| other.overlaps(target))) {
        if names.len() < MAX_DEPLOYMENTS || names.contains(target.name()) {
            names.insert(target.name());
            // A drained machine would otherwise stay out of its load balancer.
            let undrain = target.undrain.clone().or_else(|| former(target)?.undrain.clone());
            all.push(Target { undrain, ..target.clone() });
        }
    }
    all.extend(leaving);
    group(all).into_iter().map(order).collect()
}

fn group(targets: Vec<Target>) -> Vec<Vec<Target>> {
    let mut groups: Vec<Vec<Target>> = Vec::new();
    for target in targets {
        let related = groups.extract_if(.., |group| group.iter().any(|other| other.shares_turn_with(&target)));
        let mut merged: Vec<_> = related.flatten().collect();
        merged.push(target);
        groups.push(merged);
    }
    groups
}

/// Sorts a service's deployments into the order of their reloads at a first start. A deployment with its own `reload`,
/// such as a unit file, precedes those with the service's.
fn order(mut targets: Vec<Target>) -> Vec<Arc<Target>> {
    let all = targets.clone();
    targets.sort_by_cached_key(|target| {
        let is_inherited = target.service.as_ref().is_some_and(|service| service.reload == target.deployment.reload);
        let is_awaited = |other: &&Target| target.after.iter().any(|name| leads_to(name, other.name(), &all));
        (target.removal.is_some(), is_inherited, all.iter().filter(is_awaited).count())
    });
    targets.into_iter().map(Arc::new).collect()
}

#[cfg(test)]
mod tests;
