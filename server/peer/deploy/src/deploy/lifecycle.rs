//! Starts and ends the sequences of groups as their definitions change, and orders deployments by `after`.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use grapevine_base::names::QualifiedName;
use grapevine_control::wire::condition_code::ConditionCode;
use shared::wire::status::MAX_DEPLOYMENTS;
use tracing::{info, warn};

use crate::deploy::candidates::Candidates;
use crate::deploy::definitions::Definitions;
use crate::deploy::deployment::{Deployment, deployments};
use crate::deploy::grouping::{Group, groups};
use crate::deploy::ordering::View;
use crate::deploy::releases::shared_path;
use crate::deploy::sequence::host::{Fit, Wanted};
use crate::deploy::service::{Removal, Service};
use crate::deploy::status::{Slot, Statuses};
use crate::deploy::{Deployer, worker};

impl Deployer {
    /// The peer has yet to load its catalogue, and so will report every entry of these names. `known` has the
    /// deployments of its previous run.
    pub(super) fn start_first(self: &Arc<Self>, Definitions { services, problems }: Definitions, known: &[Deployment]) {
        let mut candidates = self.candidates.lock();
        let mut statuses = self.statuses.lock();
        statuses.ended = known.iter().filter(|it| it.removal() == Some(Removal::Ended)).cloned().collect();
        // A fleet configuration reports its problems itself.
        if !services.iter().any(|service| service.is_configuration()) {
            statuses.config_problem =
                problems.first().inspect(|it| warn!("[Deploy] no deployment has changed: {it}")).cloned();
        }
        for group in groups(known, &services) {
            self.start_group(&group, &mut candidates, &mut statuses);
        }
        statuses.defined = services;
        statuses.invalid_tables = problems;
        let names = candidates.deployed_names();
        candidates.list(&names, &[]);
        self.publish_slots(&mut candidates, &mut statuses);
    }

    /// Replaces all definitions. A service adopts its new one once its current change has ended.
    pub(super) fn define(self: &Arc<Self>, Definitions { services, problems }: Definitions) {
        let mut candidates = self.candidates.lock();
        let mut statuses = self.statuses.lock();
        statuses.defined = services;
        statuses.invalid_tables = problems;
        let before = candidates.deployed_names();
        self.follow_definitions(&before, &mut candidates, &mut statuses);
    }

    /// Notes that the sequence of these slots has returned, and forgets the deployments that have `ended`.
    pub(super) fn end(self: &Arc<Self>, indices: &[usize], ended: &[Deployment]) {
        let mut candidates = self.candidates.lock();
        let mut statuses = self.statuses.lock();
        let before = candidates.deployed_names();
        statuses.sequences.retain(|sequence| sequence != indices);
        let slots: Vec<_> = statuses.slots.extract_if(.., |_, slot| ended.contains(&slot.deployment)).collect();
        for (index, Slot { deployment, .. }) in slots {
            candidates.remove(index);
            log_end(&deployment);
            if deployment.removal() == Some(Removal::Omitted) {
                statuses.ended.retain(|other| other.name() != deployment.name());
                statuses.ended.insert(0, deployment.ended());
                statuses.ended.truncate(MAX_DEPLOYMENTS);
            }
        }

        let is_stopped = |service: &Service| {
            service.removal.is_some()
                && service.artifacts.iter().any(|it| ended.iter().any(|ended| ended.artifact.is_same(it)))
        };
        statuses.defined.retain(|service| !is_stopped(service));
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
        let planned = groups(&known, &statuses.defined);
        let mut running = Vec::new();
        for sequence in statuses.sequences.clone() {
            let own: Vec<_> =
                sequence.iter().filter_map(|it| Some(statuses.slots.get(it)?.deployment.clone())).collect();
            if !planned.iter().any(|group| deployments(group).eq(own.iter().cloned())) {
                for index in sequence {
                    statuses.slots.entry(index).and_modify(|slot| slot.is_outdated = true);
                    candidates.wake(index);
                }
            }
            running.extend(own);
        }

        let is_running = |deployment: Deployment| running.iter().any(|it| it.is_same(&deployment));
        for group in planned.iter().filter(|group| !deployments(group).any(is_running)) {
            deployments(group).filter(|it| it.removal().is_none()).for_each(|it| log_start(&it, &known));
            self.start_group(group, candidates, statuses);
        }

        let names = candidates.deployed_names();
        if *names != *before {
            self.results.set_selection(self.options.selection(names));
        }
        self.publish_slots(candidates, statuses);
    }

    fn start_group(self: &Arc<Self>, services: &Group, candidates: &mut Candidates, statuses: &mut Statuses) {
        let Some(group) = deployments(services).map(|it| it.name().key()).min() else { return };
        let mut members = Vec::new();
        for deployment in deployments(services) {
            let known = statuses.slots.iter().find(|(_, slot)| slot.deployment.is_same(&deployment));
            let was_expected = known.is_some_and(|(_, slot)| slot.deployment.removal().is_none());
            let index = known.map(|(index, _)| *index);
            let index = index.unwrap_or_else(|| statuses.add(deployment.clone()));
            if deployment.removal().is_some() {
                self.publish_result(candidates.add_ending(index, deployment.name()));
            } else if !was_expected && let Some(update) = candidates.add(index, deployment.name()) {
                // A name is done only when its further deployment is too.
                self.results.publish_retry(&update, true);
            }
            let Some(slot) = statuses.slots.get_mut(&index) else { continue };
            slot.is_changed |= slot.deployment != deployment;
            slot.deployment = deployment.clone();
            slot.group = group;
            slot.warnings.clear();
            slot.refusal = None;
            slot.is_outdated = false;
            if let Some(report) = &mut slot.report {
                report.fit = Fit::Unknown;
                report.outcome = None;
            }
            let lack = deployment.service.lacks().map(|reason| format!("{reason}; the deployment waits for that"));
            members.push((index, deployment, slot.report.clone()));
            statuses.set_problem(index, ConditionCode::SharedPath, None);
            statuses.set_problem(index, ConditionCode::ConfigInvalid, lack);
        }
        statuses.sequences.push(members.iter().map(|(index, ..)| *index).collect());
        self.tasks.spawn(worker::run(Arc::clone(self), members));
    }

    fn publish_slots(&self, candidates: &mut Candidates, statuses: &mut Statuses) {
        self.results
            .set_directories(statuses.slots.values().map(|slot| slot.deployment.artifact.releases_path()).collect());
        let Statuses { slots, ended, .. } = statuses;
        ended.retain(|it| {
            !slots
                .values()
                .any(|slot| slot.deployment.name() == it.name() || slot.deployment.artifact.overlaps(&it.artifact))
        });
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
        views.iter().filter(|view| view.deployment.name() == name).any(|view| {
            (is_missing && !view.is_serving())
                || matches!(view.result(), Some(Err(_)))
                || view.wanted.awaited.iter().any(|next| self.has_failed(next, candidates, views))
        })
    }
}

fn log_start(deployment: &Deployment, known: &[Deployment]) {
    let Deployment { service, artifact } = deployment;
    match known.iter().find(|it| it.is_same(deployment) && it.removal().is_none()) {
        Some(former) if former == deployment => {}
        Some(_) => info!("[Deploy] changed the deployment of {} ({})", artifact.name, service.source),
        None => info!(
            "[Deploy] added a deployment of {} at {} ({})",
            artifact.name,
            artifact.path.display(),
            service.source
        ),
    }
}

fn log_end(deployment: &Deployment) {
    let path = &deployment.artifact.path;
    let releases = deployment.artifact.releases_path();
    let shared = (!deployment.artifact.shared.is_empty())
        .then(|| format!("; its shared data stays in {}", shared_path(path).display()));
    let remains = match deployment.removal() {
        Some(Removal::Stopped) => ", stopped its service and deleted its releases".to_owned(),
        _ => format!("; its symlink stays at {} and its releases in {}", path.display(), releases.display()),
    };
    let shared = if deployment.removal() == Some(Removal::Moved) { None } else { shared };
    info!("[Deploy] removed the deployment of {}{remains}{}", deployment.name(), shared.unwrap_or_default());
}
