//! Starts, changes and ends deployments as their definitions change, and orders them by `after`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use grapevine_base::names::QualifiedName;
use shared::wire::status::MAX_DEPLOYMENTS;
use tracing::{info, warn};

use crate::deploy::candidates::Candidates;
use crate::deploy::definitions::Definitions;
use crate::deploy::releases::shared_path;
use crate::deploy::sequence::host::Removal;
use crate::deploy::status::{Slot, Statuses};
use crate::deploy::target::Target;
use crate::deploy::{Deployer, worker};

impl Deployer {
    /// The peer has yet to load its catalogue, and so will report every entry of these names.
    pub(super) fn start_first(self: &Arc<Self>, Definitions { targets, problems }: Definitions) {
        let mut candidates = self.candidates.lock();
        let mut statuses = self.statuses.lock();
        statuses.defined = targets.into_iter().map(Arc::new).collect();
        statuses.invalid_tables = problems;
        self.start_missing(&mut candidates, &mut statuses);
        let names = candidates.deployed_names();
        candidates.list(&names, &[]);
        self.publish_slots(&mut candidates, &mut statuses);
    }

    /// Replaces all definitions. A deployment that stays adopts its new settings once its current change has ended.
    pub(super) fn define(self: &Arc<Self>, Definitions { targets, problems }: Definitions) {
        let mut candidates = self.candidates.lock();
        let mut statuses = self.statuses.lock();
        let is_new = |target: &&Target| !statuses.defined.iter().any(|known| known.is_same(target));
        let added: Vec<_> = targets.iter().filter(is_new).map(Target::name).collect();
        for (index, slot) in statuses.slots.iter_mut().filter(|(_, slot)| !slot.is_removed()) {
            match targets.iter().find(|target| target.is_same(&slot.target)) {
                Some(target) if *target == *slot.target => continue,
                Some(target) => {
                    info!("[Deploy] changed the deployment of {} ({})", target.name(), target.source);
                    slot.target = Arc::new(target.clone());
                }
                None if added.contains(&slot.target.name()) => slot.removal = Some(Removal::Moved),
                None => slot.removal = Some(Removal::Removed),
            }
            candidates.wake(*index);
        }
        statuses.defined = targets.into_iter().map(Arc::new).collect();
        statuses.invalid_tables = problems;
        self.add_defined(&mut candidates, &mut statuses);
        self.publish_slots(&mut candidates, &mut statuses);
    }

    /// Forgets a removed deployment whose worker has ended, which frees its path.
    pub(super) fn end(self: &Arc<Self>, index: usize) {
        let mut candidates = self.candidates.lock();
        let mut statuses = self.statuses.lock();
        let Some(Slot { target, report, .. }) = statuses.slots.remove(&index) else { return };
        let path = &target.deployment.path;
        let shared =
            (!target.shared.is_empty()).then(|| format!(", its shared data in {}", shared_path(path).display()));
        info!(
            "[Deploy] removed the deployment of {}; its symlink stays at {}{} and its releases in {}",
            target.name(),
            path.display(),
            shared.unwrap_or_default(),
            target.releases_path().display(),
        );
        if report.and_then(|report| report.runs).is_some_and(|runs| runs.rollout.is_some()) {
            warn!("[Deploy] {} stays on a candidate, however its rollout ends", path.display());
        }
        // First, so that a name which moves stays selected.
        self.add_defined(&mut candidates, &mut statuses);
        self.publish_result(candidates.remove(index));
        if !candidates.deployed_names().contains(target.name()) {
            self.results.set_selection(self.options.selection(candidates.deployed_names()));
        }
        self.publish_slots(&mut candidates, &mut statuses);
    }

    fn add_defined(self: &Arc<Self>, candidates: &mut Candidates, statuses: &mut Statuses) {
        let before = candidates.deployed_names();
        for target in self.start_missing(candidates, statuses) {
            let path = target.deployment.path.display();
            info!("[Deploy] added a deployment of {} at {path} ({})", target.name(), target.source);
        }
        let names = candidates.deployed_names();
        if names != before {
            self.results.set_selection(self.options.selection(names));
        }
    }

    /// Starts and returns the definitions that have no slot, unless a removed deployment is still in their way.
    fn start_missing(self: &Arc<Self>, candidates: &mut Candidates, statuses: &mut Statuses) -> Vec<Arc<Target>> {
        let mut started = Vec::new();
        for target in statuses.defined.clone() {
            let is_full = statuses.slots.len() >= MAX_DEPLOYMENTS;
            let is_in_the_way = |slot: &Slot| {
                let is_related = slot.target.overlaps(&target) || slot.target.name() == target.name();
                slot.target.is_same(&target) || (slot.is_removed() && (is_full || is_related))
            };
            if statuses.slots.values().any(is_in_the_way) {
                continue;
            }
            let index = statuses.add(Arc::clone(&target));
            // A name is done only when its further deployment is too.
            if let Some(update) = candidates.add(index, target.name()) {
                self.results.publish_retry(&update, true);
            }
            let member = self.services.join(index, target.deployment.reload.as_ref());
            self.tasks.spawn(worker::run(Arc::clone(self), index, Arc::clone(&target), member));
            started.push(target);
        }
        started
    }

    fn publish_slots(&self, candidates: &mut Candidates, statuses: &mut Statuses) {
        self.results.set_directories(statuses.slots.values().map(|slot| slot.target.releases_path()).collect());
        self.review(candidates, statuses);
        self.publish(statuses);
    }

    /// Tells each deployment which name in its `after` is not live yet.
    pub(super) fn review_dependencies(&self, candidates: &Candidates, statuses: &mut Statuses) {
        let is_ready = |(index, slot): (&usize, &Slot)| {
            let wanted = candidates.wanted(*index);
            slot.is_serving() && (wanted.latest.is_none() || slot.has_succeeded(&wanted).is_some())
        };
        let is_live = |name: &QualifiedName| {
            let mut slots = statuses.slots.iter().filter(|(_, slot)| slot.target.name() == name).peekable();
            slots.peek().is_some() && slots.all(is_ready)
        };
        let awaited = |slot: &Slot| slot.target.after.iter().find(|name| !is_live(name)).cloned();
        let all: Vec<_> = statuses.slots.values().map(awaited).collect();
        for ((index, slot), awaited) in statuses.slots.iter_mut().zip(all) {
            if slot.awaited != awaited {
                slot.awaited = awaited;
                candidates.wake(*index);
            }
        }
        for (index, slot) in &statuses.slots {
            // A single run would otherwise wait until its time limit.
            if self.options.is_one_run
                && let Some(name) = slot.awaited.as_ref().filter(|name| self.has_failed(name, candidates, statuses))
                && let Some(update) = candidates.wanted(*index).latest
            {
                self.results.publish_deployment(&update, Err(&format!("after: {name} is not live")));
            }
        }
        self.changed.send_replace(());
    }

    /// Returns whether a name that is not live is unpublished, has failed, or waits for such a name.
    fn has_failed(&self, name: &QualifiedName, candidates: &Candidates, statuses: &Statuses) -> bool {
        let is_missing = self.has_caught_up.load(Ordering::Relaxed) && candidates.missing_names().any(|it| it == *name);
        let mut slots = statuses.slots.iter().filter(|(_, slot)| slot.target.name() == name && !slot.is_serving());
        slots.any(|(index, slot)| {
            is_missing
                || slot.has_succeeded(&candidates.wanted(*index)) == Some(false)
                || slot.awaited.as_ref().is_some_and(|next| self.has_failed(next, candidates, statuses))
        })
    }

    /// Returns whether every definition is in force, and each deployment has reported on its present settings.
    pub(super) fn is_settled(&self) -> bool {
        let candidates = self.candidates.lock();
        candidates.is_listed() && self.statuses.lock().slots.values().all(Slot::is_settled)
    }
}
