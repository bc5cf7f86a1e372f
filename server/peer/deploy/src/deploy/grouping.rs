//! Groups the deployments of a machine into services, each of which one sequence runs. Does no I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use grapevine_control::wire::systemd::Systemd;
use shared::wire::status::MAX_DEPLOYMENTS;

use crate::deploy::target::{Removal, Target};

/// Returns the services that should run. `known` has the deployments that have run so far: one that is no longer
/// `defined` stays until it has ended, and keeps out a new one that needs its path. One that has ended returns if its name
/// gets another path.
pub fn services(known: &[Arc<Target>], defined: &[Target]) -> Vec<Vec<Arc<Target>>> {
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
        } else if defined.iter().any(|other| target.is_ended_by(other)) {
            Removal::Stopped
        } else {
            Removal::Omitted
        }
    };
    let undefined = known.iter().filter(|known| !defined.iter().any(|target| target.is_same(known)));
    let unended = undefined
        .filter(|it| it.removal != Some(Removal::Ended) || matches!(removal(it), Removal::Moved | Removal::Stopped));
    let leave = |target: &Target| {
        let left = Target { removal: Some(removal(target)), ..target.clone() };
        let successor = defined.iter().find(|it| it.name() == target.name() && !it.shared.is_empty());
        match (left.removal, successor, defined.iter().find(|it| target.is_ended_by(it))) {
            // What becomes shared with a move is still in the release at the former path.
            (Some(Removal::Moved), Some(successor), _) => Target { shared: successor.shared.clone(), ..left },
            (Some(Removal::Stopped), _, Some(removed)) => Target { service: removed.service.clone(), ..left },
            _ => left,
        }
    };
    let leaving: Vec<_> = unended.map(|it| leave(it)).collect();
    let mut names: BTreeSet<_> =
        known.iter().filter(|it| it.removal != Some(Removal::Ended)).map(|known| known.name()).collect();
    let mut all = Vec::new();
    for target in defined.iter().filter(|target| !leaving.iter().any(|other| other.overlaps(target))) {
        if names.len() < MAX_DEPLOYMENTS || names.contains(target.name()) {
            names.insert(target.name());
            // A drained machine would otherwise stay out of its load balancer.
            let undrain = target.undrain.clone().or_else(|| former(target)?.undrain.clone());
            let earlier =
                former(target).into_iter().flat_map(|it| it.systemd.drain.iter().chain(&it.systemd.former_drains));
            let former_drains =
                earlier.copied().filter(|drain| defined.iter().all(|it| it.systemd.drain != Some(*drain))).collect();
            all.push(Target {
                undrain,
                systemd: Systemd { former_drains, ..target.systemd.clone() },
                ..target.clone()
            });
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

/// Keeps the order of the definition, and puts the deployments that are ending last.
fn order(mut targets: Vec<Target>) -> Vec<Arc<Target>> {
    targets.sort_by_key(|target| target.removal.is_some());
    targets.into_iter().map(Arc::new).collect()
}

/// Explains why the machine cannot get from the `known` deployments to the `defined` ones without hiding a service's files.
pub(super) fn obstacle(known: &[Arc<Target>], defined: &[Target]) -> Option<String> {
    let is_undefined = |it: &&Arc<Target>| it.removal.is_none() && !defined.iter().any(|target| target.is_same(it));
    let leaving: Vec<_> = known.iter().filter(is_undefined).collect();
    let added: Vec<_> = defined.iter().filter(|it| !known.iter().any(|known| known.is_same(it))).collect();
    leaving.iter().find_map(|former| {
        let name = former.name();
        let path = &former.deployment.path;
        let is_moving = !former.shared.is_empty() && added.iter().any(|target| target.name() == name);
        let problem = match defined.iter().find(|target| target.overlaps(former)) {
            Some(other) if other.deployment.path != *path => {
                let other = other.deployment.path.display();
                format!("which overlaps {other}; choose another path, or first remove that deployment and its symlink")
            }
            Some(other) if is_moving => {
                format!("which {} takes; move its shared data in an earlier change", other.name())
            }
            None if is_moving && leaving.iter().filter(|other| other.name() == name).count() > 1 => {
                "and another path that it leaves too; move one at a time, so that the shared data can follow".to_owned()
            }
            Some(_) | None => return None,
        };
        Some(format!("{name} is deployed at {}, {problem}", path.display()))
    })
}

#[cfg(test)]
mod tests;
