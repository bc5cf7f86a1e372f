//! Predicts how new definitions affect a machine's deployments. Does no I/O.

use std::sync::Arc;

use grapevine_control::wire::fleet_preview::Effect;

use crate::deploy::deployment::{Deployment, deployments};
use crate::deploy::grouping::{groups, obstacle};
use crate::deploy::service::{Artifact, Removal, Service};
use crate::hook::Step;

/// Returns the deployments that a change from `before` to `defined` affects, or why the machine would refuse it.
pub fn predict(
    before: &[Arc<Service>],
    defined: &[Arc<Service>],
    has_release: impl Fn(&Artifact) -> bool,
) -> Result<Vec<(Effect, Deployment)>, String> {
    let (known, removed): (Vec<_>, Vec<_>) = deployments(before).partition(|it| it.removal().is_none());
    let running: Vec<_> = known.iter().filter(|it| has_release(&it.artifact)).cloned().collect();
    obstacle(&running, defined).map_or(Ok(()), Err)?;

    let wanted: Vec<_> = deployments(defined).collect();
    let planned = groups(&known, defined).concat();
    let leaving = deployments(&planned).filter_map(|deployment| {
        let effect = match deployment.removal()? {
            Removal::Stopped if removed.iter().any(|it| it.is_same(&deployment)) => return None,
            Removal::Stopped => Effect::Removed,
            Removal::Replaced if wanted.iter().any(|it| it.name() == deployment.name()) => return None,
            Removal::Omitted | Removal::Replaced => Effect::Unmanaged,
            Removal::Moved | Removal::Ended => return None,
        };
        Some((effect, deployment))
    });

    let staying = || wanted.iter().filter(|it| it.removal().is_none());
    let former = |new: &Deployment| known.iter().find(|it| it.is_same(new));
    // A release is unpacked for one path, with one set of attributes.
    let needs_release = |new: &&Deployment| {
        former(new).is_none_or(|it| has_release(&it.artifact) && it.artifact.attributes != new.artifact.attributes)
    };
    let reloads: Vec<_> = staying().filter(needs_release).filter_map(|it| it.program(Step::Reload)).collect();

    let changing = staying().filter_map(|new| {
        let is_moved = |it: &Deployment| it.name() == new.name() && !wanted.iter().any(|other| other.is_same(it));
        let is_continued = |it: &Deployment| it.is_same(new) || it.service.is_same(&new.service) || is_moved(it);
        let is_reloaded = new.program(Step::Reload).is_some_and(|reload| reloads.contains(&reload));
        let is_unchanged = |it: &Deployment| it.alone() == Service { source: it.service.source.clone(), ..new.alone() };
        let effect = match former(new) {
            _ if is_reloaded && running.iter().any(is_continued) => Effect::Restarted,
            Some(former) if is_unchanged(former) => return None,
            _ if known.iter().any(is_continued) => Effect::Changed,
            _ => Effect::Added,
        };
        Some((effect, new.clone()))
    });
    Ok(changing.chain(leaving).collect())
}
