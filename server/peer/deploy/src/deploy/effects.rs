//! Predicts how new definitions affect a machine's deployments. Does no I/O.

use std::sync::Arc;

use grapevine_control::wire::fleet_preview::Effect;

use crate::deploy::grouping::{obstacle, services};
use crate::deploy::target::{Removal, Target};

/// Returns the deployments that a change from `before` to `defined` affects, or why the machine would refuse it.
pub fn predict(
    before: Vec<Target>,
    defined: &[Target],
    has_release: impl Fn(&Target) -> bool,
) -> Result<Vec<(Effect, Arc<Target>)>, String> {
    let (known, removed): (Vec<_>, Vec<_>) = before.into_iter().map(Arc::new).partition(|it| it.removal.is_none());
    let running: Vec<_> = known.iter().filter(|it| has_release(it)).cloned().collect();
    obstacle(&running, defined).map_or(Ok(()), Err)?;

    let planned = services(&known, defined).concat();
    let leaving = planned.into_iter().filter_map(|target| {
        let effect = match target.removal? {
            Removal::Stopped if removed.iter().any(|it| it.is_same(&target)) => return None,
            Removal::Stopped => Effect::Removed,
            Removal::Replaced if defined.iter().any(|it| it.name() == target.name()) => return None,
            Removal::Omitted | Removal::Replaced => Effect::Unmanaged,
            Removal::Moved | Removal::Ended => return None,
        };
        Some((effect, target))
    });

    let staying = || defined.iter().filter(|target| target.removal.is_none());
    let former = |target: &Target| known.iter().find(|it| it.is_same(target));
    // A release is unpacked for one path, with one set of attributes.
    let needs_release = |target: &&Target| {
        former(target).is_none_or(|it| has_release(it) && it.deployment.attributes != target.deployment.attributes)
    };
    let reloads: Vec<_> = staying().filter(needs_release).flat_map(|target| &target.deployment.reload).collect();

    let changing = staying().filter_map(|target| {
        let is_moved = |it: &Target| it.name() == target.name() && !defined.iter().any(|other| other.is_same(it));
        let is_continued = |it: &Arc<Target>| it.is_same(target) || it.is_declared_with(target) || is_moved(it);
        let is_reloaded = target.deployment.reload.as_ref().is_some_and(|reload| reloads.contains(&reload));
        let effect = match former(target) {
            _ if is_reloaded && running.iter().any(is_continued) => Effect::Restarted,
            Some(former) if **former == Target { source: former.source.clone(), ..target.clone() } => return None,
            _ if known.iter().any(is_continued) => Effect::Changed,
            _ => Effect::Added,
        };
        Some((effect, Arc::new(target.clone())))
    });
    Ok(changing.chain(leaving).collect())
}
