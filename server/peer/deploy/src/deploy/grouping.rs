//! Plans the services that a machine runs, and groups those that share a turn. Does no I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use grapevine_control::wire::systemd::Systemd;
use shared::wire::status::MAX_DEPLOYMENTS;

use crate::deploy::deployment::{Deployment, deployments};
use crate::deploy::service::{Artifact, Removal, Service};

/// The services that one sequence runs, in the order of their definitions. Those that are ending come last.
pub type Group = Vec<Arc<Service>>;

/// Returns the groups that should run. `known` has the deployments that have run so far: one that is no longer `defined`
/// stays until it has ended, and keeps out a new one that needs its path. One that has ended returns if its name gets
/// another path.
pub fn groups(known: &[Deployment], defined: &[Arc<Service>]) -> Vec<Group> {
    let wanted: Vec<_> = deployments(defined).collect();
    let undefined = known.iter().filter(|known| !wanted.iter().any(|it| it.is_same(known)));
    let leaving: Vec<_> = undefined.filter_map(|former| leave(former, known, &wanted)).collect();

    let mut names: BTreeSet<_> =
        known.iter().filter(|it| it.removal() != Some(Removal::Ended)).map(|it| it.name().clone()).collect();
    let mut may_start = |artifact: &&Arc<Artifact>| {
        let is_taken = leaving.iter().flat_map(|it| &it.artifacts).any(|other| other.overlaps(artifact));
        !is_taken
            && (names.contains(&artifact.name)
                || (names.len() < MAX_DEPLOYMENTS && names.insert(artifact.name.clone())))
    };

    let mut all = Vec::new();
    for service in defined {
        let artifacts: Vec<_> = service.artifacts.iter().filter(&mut may_start).cloned().collect();
        if !artifacts.is_empty() {
            all.push(with_former_drains(service.with_artifacts(artifacts), known, defined));
        }
    }
    group(all.into_iter().chain(leaving).map(Arc::new))
}

/// Returns the service in which a deployment that is no longer defined comes to its end, unless it has ended.
fn leave(former: &Deployment, known: &[Deployment], wanted: &[Deployment]) -> Option<Service> {
    let is_new = |it: &Deployment| known.iter().find(|known| known.is_same(it)).is_none_or(|it| it.removal().is_some());
    let is_successor = |it: &Deployment| {
        it.name() == former.name() && it.removal().is_none() && (is_new(it) || former.removal() == Some(Removal::Moved))
    };
    let has_ended = former.removal() == Some(Removal::Ended);

    if wanted.iter().any(|it| it.artifact.overlaps(&former.artifact)) {
        return (!has_ended).then(|| Service { removal: Some(Removal::Replaced), ..former.alone() });
    }

    if wanted.iter().any(is_successor) {
        // What becomes shared with a move is still in the release at the former path.
        let sharing = wanted.iter().find(|it| it.name() == former.name() && !it.artifact.shared.is_empty());
        let shared = sharing.unwrap_or(former).artifact.shared.clone();
        let artifact = Arc::new(Artifact { shared, ..Artifact::clone(&former.artifact) });
        return Some(Service { removal: Some(Removal::Moved), ..former.service.with_artifacts(vec![artifact]) });
    }

    if let Some(removed) = wanted.iter().find(|it| former.is_ended_by(&it.service)) {
        let Service { name, stop, policy, removal, .. } = Service::clone(&removed.service);
        return Some(Service { name, stop, policy, removal, ..former.alone() });
    }
    (!has_ended).then(|| Service { removal: Some(Removal::Omitted), ..former.alone() })
}

/// Keeps the way back from an earlier definition's drain. A drained machine would otherwise stay out of its load balancer.
fn with_former_drains(service: Service, known: &[Deployment], defined: &[Arc<Service>]) -> Service {
    let continued = known.iter().filter(|known| service.artifacts.iter().any(|it| it.is_same(&known.artifact)));
    let formers: Vec<_> = continued.map(|it| &it.service).collect();

    let undrain = service.undrain.clone().or_else(|| formers.iter().find_map(|it| it.undrain.clone()));
    let ports = formers.iter().flat_map(|it| it.systemd.drain.iter().chain(&it.systemd.former_drains)).copied();
    let former_drains = ports.filter(|drain| defined.iter().all(|it| it.systemd.drain != Some(*drain))).collect();
    Service { undrain, systemd: Systemd { former_drains, ..service.systemd.clone() }, ..service }
}

fn group(services: impl Iterator<Item = Arc<Service>>) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for service in services {
        let related = groups.extract_if(.., |group| group.iter().any(|other| share_a_turn(other, &service)));
        let mut merged: Vec<_> = related.flatten().collect();
        merged.push(service);
        groups.push(merged);
    }

    for group in &mut groups {
        group.sort_by_key(|service| service.removal.is_some());
    }
    groups
}

/// Returns whether a change of one can disturb the program behind the other.
fn share_a_turn(one: &Arc<Service>, other: &Arc<Service>) -> bool {
    let has_moved = |former: &Service, defined: &Service| {
        (former.removal, defined.removal) == (Some(Removal::Moved), None)
            && former.artifacts.iter().any(|former| defined.artifacts.iter().any(|it| it.name == former.name))
    };
    if one.is_same(other) || has_moved(one, other) || has_moved(other, one) {
        return true;
    }

    // A service that waits must not keep the others from starting.
    let can_run = one.lacks().is_none() && other.lacks().is_none();
    let shares_reload = || one.reloads().any(|reload| other.reloads().any(|it| it == reload));
    let shares_drain = one.drain.is_some() && one.drain == other.drain;
    let shares_unit = one.systemd.units.iter().any(|unit| other.systemd.units.contains(unit));
    can_run && (shares_drain || shares_unit || shares_reload())
}

/// Leaves out the artifacts of removed services that have nothing left to stop or delete. `deployed` has the known
/// deployments that have releases.
pub fn without_absent(
    defined: Vec<Arc<Service>>,
    deployed: &[Deployment],
    has_releases: impl Fn(&Artifact) -> bool,
) -> Vec<Arc<Service>> {
    let present = |service: Arc<Service>| {
        if service.removal.is_none() || deployed.iter().any(|former| former.is_ended_by(&service)) {
            return Some(service);
        }
        let artifacts: Vec<_> = service.artifacts.iter().filter(|it| has_releases(it)).cloned().collect();
        (!artifacts.is_empty()).then(|| Arc::new(service.with_artifacts(artifacts)))
    };
    defined.into_iter().filter_map(present).collect()
}

/// Explains why the machine cannot get from the `known` deployments to the `defined` ones without hiding a service's files.
pub(super) fn obstacle(known: &[Deployment], defined: &[Arc<Service>]) -> Option<String> {
    let defined: Vec<_> = defined.iter().flat_map(|service| &service.artifacts).collect();
    let is_undefined =
        |it: &&Deployment| it.removal().is_none() && !defined.iter().any(|new| new.is_same(&it.artifact));
    let leaving: Vec<_> = known.iter().filter(is_undefined).map(|it| &it.artifact).collect();
    let added: Vec<_> = defined.iter().filter(|it| !known.iter().any(|known| known.artifact.is_same(it))).collect();

    leaving.iter().find_map(|former| {
        let Artifact { name, path, shared, .. } = &***former;
        let is_moving = !shared.is_empty() && added.iter().any(|it| it.name == *name);
        let problem = match defined.iter().find(|it| it.overlaps(former)) {
            Some(other) if other.path != *path => {
                let other = other.path.display();
                format!("which overlaps {other}; choose another path, or first remove that deployment and its symlink")
            }
            Some(other) if is_moving => {
                format!("which {} takes; move its shared data in an earlier change", other.name)
            }
            None if is_moving && leaving.iter().filter(|other| other.name == *name).count() > 1 => {
                "and another path that it leaves too; move one at a time, so that the shared data can follow".to_owned()
            }
            Some(_) | None => return None,
        };
        Some(format!("{name} is deployed at {}, {problem}", path.display()))
    })
}

#[cfg(test)]
mod tests;
