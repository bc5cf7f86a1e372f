//! Starts and ends the sequences of services as their definitions change, and orders deployments by `after`.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::condition_code::ConditionCode;
use shared::wire::status::MAX_DEPLOYMENTS;
use tracing::{info, warn};

use crate::deploy::candidates::Candidates;
use crate::deploy::definitions::Definitions;
use crate::deploy::grouping::services;
use crate::deploy::ordering::View;
use crate::deploy::releases::shared_path;
use crate::deploy::sequence::host::Fit;
use crate::deploy::sequence::host::Wanted;
use crate::deploy::status::Statuses;
use crate::deploy::target::{Removal, Source, Target};
use crate::deploy::{Deployer, worker};

impl Deployer {
    /// The peer has yet to load its catalogue, and so will report every entry of these names. `known` has the
    /// deployments of its previous run.
    pub(super) fn start_first(self: &Arc<Self>, Definitions { targets, problems }: Definitions, known: &[Arc<Target>]) {
        let mut candidates = self.candidates.lock();
        let mut statuses = self.statuses.lock();
        statuses.ended = known.iter().filter(|it| it.removal == Some(Removal::Ended)).cloned().collect();
        // A fleet configuration reports its problems itself.
        if targets.iter().all(|target| target.source != Source::ConfigFrom) {
            statuses.config_problem =
                problems.first().inspect(|it| warn!("[Deploy] no deployment has changed: {it}")).cloned();
        }
        for service in services(known, &targets) {
            self.start_service(service, &mut candidates, &mut statuses);
        }
        statuses.defined = targets;
        statuses.invalid_tables = problems;
        let names = candidates.deployed_names();
        candidates.list(&names, &[]);
        self.publish_slots(&mut candidates, &mut statuses);
    }

    /// Replaces all definitions. A service adopts its new one once its current change has ended.
    pub(super) fn define(self: &Arc<Self>, Definitions { targets, problems }: Definitions) {
        let mut candidates = self.candidates.lock();
        let mut statuses = self.statuses.lock();
        statuses.defined = targets;
        statuses.invalid_tables = problems;
        let before = candidates.deployed_names();
        self.follow_definitions(&before, &mut candidates, &mut statuses);
    }

    /// Notes that the sequence of these slots has returned, and forgets the deployments that have `ended`.
    pub(super) fn end(self: &Arc<Self>, indices: &[usize], ended: &[Arc<Target>]) {
        let mut candidates = self.candidates.lock();
        let mut statuses = self.statuses.lock();
        let before = candidates.deployed_names();
        statuses.sequences.retain(|sequence| sequence != indices);
        let mut omitted = Vec::new();
        for (index, slot) in statuses.slots.extract_if(.., |_, slot| ended.contains(&slot.target)) {
            candidates.remove(index);
            log_end(&slot.target);
            omitted.extend(Some(slot.target).filter(|target| target.removal == Some(Removal::Omitted)));
        }
        for target in omitted {
            statuses.ended.retain(|other| other.name() != target.name());
            statuses.ended.insert(0, Arc::new(Target { removal: Some(Removal::Ended), ..Target::clone(&target) }));
            statuses.ended.truncate(MAX_DEPLOYMENTS);
        }
        statuses.defined.retain(|it| it.removal.is_none() || !ended.iter().any(|ended| ended.is_same(it)));
        self.follow_definitions(&before, &mut candidates, &mut statuses);
    }

    /// Ends the sequences that differ from their definitions, and starts those whose deployments are free.
    fn follow_definitions(
        self: &Arc<Self>,
        before: &[QualifiedName],
        candidates: &mut Candidates,
        statuses: &mut Statuses,
    ) {
        let known = statuses.known();
        let planned = services(&known, &statuses.defined);
        let mut running = Vec::new();
        for sequence in statuses.sequences.clone() {
            let targets: Vec<_> =
                sequence.iter().filter_map(|it| Some(Arc::clone(&statuses.slots.get(it)?.target))).collect();
            for index in sequence.into_iter().filter(|_| !planned.contains(&targets)) {
                statuses.slots.entry(index).and_modify(|slot| slot.is_outdated = true);
                candidates.wake(index);
            }
            running.extend(targets);
        }
        for service in
            planned.into_iter().filter(|it| !it.iter().any(|target| running.iter().any(|it| it.is_same(target))))
        {
            for target in service.iter().filter(|target| target.removal.is_none() && !known.contains(target)) {
                let Target { deployment, source, .. } = &**target;
                if known.iter().any(|known| known.is_same(target) && known.removal.is_none()) {
                    info!("[Deploy] changed the deployment of {} ({source})", deployment.name);
                } else {
                    info!(
                        "[Deploy] added a deployment of {} at {} ({source})",
                        deployment.name,
                        deployment.path.display()
                    );
                }
            }
            self.start_service(service, candidates, statuses);
        }
        let names = candidates.deployed_names();
        if *names != *before {
            self.results.set_selection(self.options.selection(names));
        }
        self.publish_slots(candidates, statuses);
    }

    fn start_service(
        self: &Arc<Self>,
        service: Vec<Arc<Target>>,
        candidates: &mut Candidates,
        statuses: &mut Statuses,
    ) {
        let Some(group) = service.iter().map(|target| target.name().key()).min() else { return };
        let mut members = Vec::new();
        for target in service {
            let known = statuses.slots.iter().find(|(_, slot)| slot.target.is_same(&target));
            let was_expected = known.is_some_and(|(_, slot)| slot.target.removal.is_none());
            let index = known.map(|(index, _)| *index);
            let index = index.unwrap_or_else(|| statuses.add(Arc::clone(&target)));
            if target.removal.is_some() {
                self.publish_result(candidates.add_ending(index, target.name()));
            } else if !was_expected && let Some(update) = candidates.add(index, target.name()) {
                // A name is done only when its further deployment is too.
                self.results.publish_retry(&update, true);
            }
            let Some(slot) = statuses.slots.get_mut(&index) else { continue };
            slot.is_changed |= slot.target != target;
            slot.target = Arc::clone(&target);
            slot.group = group;
            slot.warnings.clear();
            slot.refusal = None;
            slot.is_outdated = false;
            if let Some(report) = &mut slot.report {
                report.fit = Fit::Unknown;
                report.outcome = None;
            }
            let lack = target.lacks().map(|reason| format!("{reason}; the deployment waits for that"));
            members.push((index, target, slot.report.clone()));
            statuses.set_problem(index, ConditionCode::SharedPath, None);
            statuses.set_problem(index, ConditionCode::ConfigInvalid, lack);
        }
        statuses.sequences.push(members.iter().map(|(index, ..)| *index).collect());
        self.tasks.spawn(worker::run(Arc::clone(self), members));
    }

    fn publish_slots(&self, candidates: &mut Candidates, statuses: &mut Statuses) {
        self.results.set_directories(statuses.slots.values().map(|slot| slot.target.releases_path()).collect());
        let Statuses { slots, ended, .. } = statuses;
        ended.retain(|it| !slots.values().any(|slot| slot.target.name() == it.name() || slot.target.overlaps(it)));
        self.known.send_if_modified(|former| std::mem::replace(former, statuses.known()) != *former);
        statuses.review_services();
        self.review(candidates, statuses);
        self.publish(statuses);
    }

    /// Tells each deployment which name it waits for.
    pub(super) fn review_dependencies(&self, candidates: &Candidates, statuses: &mut Statuses) {
        let all = View::awaited(&statuses.views(candidates));
        for ((index, slot), awaited) in statuses.slots.iter_mut().zip(all) {
            if slot.awaited != awaited {
                slot.awaited = awaited;
                candidates.wake(*index);
            }
        }
        // A single run would otherwise wait until its time limit.
        if self.options.is_one_run {
            let views = statuses.views(candidates);
            for View { wanted, .. } in &views {
                if let Some(name) = wanted.awaited.iter().find(|name| self.has_failed(name, candidates, &views))
                    && let Some(update) = &wanted.latest
                {
                    self.results.publish_deployment(update, Err(&format!("after: {name} is not live")));
                }
            }
        }
        self.changed.send_replace(());
    }

    /// Returns whether an awaited name is unpublished, has failed, or waits for such a name.
    fn has_failed(
        &self,
        name: &QualifiedName,
        candidates: &Candidates,
        views: &[View<'_, impl Deref<Target = Wanted>>],
    ) -> bool {
        let is_missing = self.has_caught_up.load(Ordering::Relaxed) && candidates.missing_names().any(|it| it == *name);
        views.iter().filter(|view| view.target.name() == name).any(|view| {
            (is_missing && !view.is_serving())
                || matches!(view.result(), Some(Err(_)))
                || view.wanted.awaited.iter().any(|next| self.has_failed(next, candidates, views))
        })
    }
}

fn log_end(target: &Target) {
    let path = &target.deployment.path;
    let releases = target.releases_path();
    let shared =
        (!target.shared.is_empty()).then(|| format!("; its shared data stays in {}", shared_path(path).display()));
    let remains = match target.removal {
        Some(Removal::Stopped) => ", stopped its service and deleted its releases".to_owned(),
        _ => format!("; its symlink stays at {} and its releases in {}", path.display(), releases.display()),
    };
    let shared = if target.removal == Some(Removal::Moved) { None } else { shared };
    info!("[Deploy] removed the deployment of {}{remains}{}", target.name(), shared.unwrap_or_default());
}
