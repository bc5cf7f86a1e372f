//! Begins the trials of each running rollout. The trial of a set has all its names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shared::ids::{FileId, PeerId};
use shared::wire::status::NameKey;

use crate::rollout::coordinator::{Condition, Course, Observations};
use crate::rollout::gate::{Contact, Gate, Seen, put_back};
use crate::wire::rollout::{Rollout, State, TrialState};
use crate::wire::slot::{Outage, Purpose, ServiceReport};
use crate::wire::wait::{Complication, Wait, WaitReason};

impl<'a> Gate<'a> {
    /// The rollout that has waited longest goes first, so that the trials of a service's names alternate.
    pub(super) fn grant_trials(&mut self) {
        let view = self.view;
        let running = |(name, file): (&'a NameKey, &'a FileId)| {
            let rollout =
                self.ledger.get(file)?.rollout.as_ref().filter(|it| it.state == State::Running && !it.is_follower())?;
            Some((rollout.progressed_ms, *name, file))
        };

        for (_, name, file) in view.files.iter().filter_map(running).collect::<BTreeSet<_>>() {
            let Some(mut rollout) = self.ledger.get_mut(file).and_then(|it| it.rollout.take()) else { continue };
            let names: Vec<_> = std::iter::once(name).chain(rollout.set.iter().skip(1).map(|it| it.name)).collect();
            if let Some(wait) =
                view.observations_for(&rollout).and_then(|it| self.fill_stage(&names, &mut rollout, &it))
            {
                self.findings.trials.extend(names.into_iter().map(|name| (name, Arc::clone(&wait))));
            }
            put_back(self.ledger, rollout);
        }
    }

    /// Returns the names of the machines whose failures keep others from applying a fleet configuration. Like failed holders,
    /// they may need that configuration themselves, and so must not wait for those trials to end.
    fn blockers(&self, observations: &Observations) -> BTreeSet<String> {
        let is_applying = |id| observations.online.get(id).is_some_and(|it| it.is_applying);
        let waits = self.findings.turns.values().flatten();
        let blocked = waits.filter(|(id, wait)| wait.reason >= WaitReason::Failed && is_applying(*id));
        blocked.flat_map(|(_, wait)| wait.machines.clone()).collect()
    }

    /// Begins as many trials as the stage allows. Returns why the next machine has to wait.
    fn fill_stage(
        &mut self,
        names: &[NameKey],
        rollout: &mut Rollout,
        observations: &Observations,
    ) -> Option<Arc<Wait>> {
        let view = self.view;
        let blockers = self.blockers(observations);
        let mut ready = rollout.ready(observations, self.now_ms);
        ready.retain(|id| {
            let has_failed = view.machines.get(id).is_some_and(|seen| {
                // Such a machine may be serving, so it goes first only within the limits.
                let has_lost_slot = names.iter().any(|name| self.pools.has_lost_slot(id, seen, *name))
                    && self.judge_trial(id, names, rollout).is_ok();
                has_lost_slot
                    || names.iter().any(|name| view.may_fix(seen, *name))
                    || blockers.contains(&seen.name)
                    || outage(seen, names) == Some(Outage::Failed)
            });
            if has_failed {
                self.begin_trial(id, names, rollout);
            }
            !has_failed
        });

        let is_draining = |id: &&PeerId| view.machines.get(id).is_some_and(|seen| seen.is_draining);
        if let Some(drained) = observations.away.keys().find(is_draining)
            && observations.serving() == 0
        {
            return Some(view.wait(WaitReason::Drained, [drained]));
        }
        let in_doubt = rollout.in_doubt(observations);
        if !in_doubt.is_empty() {
            return Some(view.wait(WaitReason::Unconfirmed, &in_doubt));
        }
        if observations.serving() == 0 && view.machines.values().all(|it| it.contact != Contact::Reconnecting) {
            let has_name = |(_, seen): &(&PeerId, &Seen)| services_of(seen, names).next().is_some();
            return Some(view.wait(WaitReason::NoMachine, view.machines.iter().filter(has_name).map(|(id, _)| id)));
        }

        let mut vacancies = rollout.vacancies(observations);
        if vacancies == 0 {
            return None;
        }
        let has_yet_to_try = |id: &&PeerId| {
            let is_due = rollout
                .trials
                .get(id)
                .is_some_and(|it| !it.is_away && (it.is_waiting() || matches!(it.state, TrialState::Trying(_))));
            is_due && observations.online.get(id).is_some_and(|it| it.course != Course::Deferred)
        };
        let failing = observations.online.iter().filter(|(_, it)| it.condition == Condition::Failing);
        let unhealthy: Vec<_> = failing.map(|(id, _)| id).filter(has_yet_to_try).collect();

        let mut obstacle = None;
        let mut failed = BTreeMap::new();
        for id in rollout.queue(&ready, observations, self.now_ms) {
            if vacancies == 0 {
                return None;
            }
            if !unhealthy.is_empty() && !names.iter().any(|name| view.is_failing(&id, *name)) {
                obstacle = obstacle.max(Some(view.wait(WaitReason::Unhealthy, unhealthy)));
                break;
            }
            match self.judge_trial(&id, names, rollout) {
                Ok(()) => {
                    self.begin_trial(&id, names, rollout);
                    vacancies -= 1;
                }
                Err(wait) => {
                    let has_failed =
                        |seen: &&Seen| services_of(seen, names).any(|(it, _)| it.outage == Some(Outage::Failed));
                    failed
                        .extend(view.machines.get(&id).filter(has_failed).map(|seen| (&seen.name, Arc::clone(&wait))));
                    obstacle = obstacle.max(Some(wait));
                }
            }
        }
        mutual_failure(&failed).or(obstacle).or_else(|| self.holder_before(names, observations))
    }

    /// Finds a holder that keeps a machine from the turn of another name, which its candidate waits for.
    fn holder_before(&self, names: &[NameKey], observations: &Observations) -> Option<Arc<Wait>> {
        let deferred = observations.online.iter().filter(|(_, it)| it.course == Course::Deferred);
        let waits = deferred.filter_map(|(id, _)| self.view.machines.get_key_value(id)).flat_map(|(id, seen)| {
            let others = services_of(seen, names).flat_map(|(service, _)| &service.names);
            others.filter_map(move |other| self.findings.turns.get(&other.name)?.get(id))
        });
        let is_holder = |reason| matches!(reason, WaitReason::Drained | WaitReason::Offline | WaitReason::Failed);
        waits.filter(|wait| is_holder(wait.reason)).max().cloned()
    }

    /// A trial needs the slots of all the machine's services that have the name. It gets them at once, because two machines
    /// that each had one would wait for each other.
    fn judge_trial(&mut self, id: &PeerId, names: &[NameKey], rollout: &Rollout) -> Result<(), Arc<Wait>> {
        let view = self.view;
        let is_read = |seen: &&Seen| {
            !names.iter().any(|name| seen.report.unread.contains(name)) && services_of(seen, names).next().is_some()
        };
        let seen = view.machines.get(id).filter(is_read).ok_or_else(|| view.wait(WaitReason::Reconnecting, [id]))?;
        if outage(seen, names).is_some() {
            return Ok(());
        }
        for (service, own) in services_of(seen, names) {
            for name in own {
                self.pools
                    .get(&service.declared, name, Some(&rollout.policy))
                    .map_or(Ok(()), |pool| pool.admit(view, id, seen))?;
            }
        }
        Ok(())
    }

    fn begin_trial(&mut self, id: &PeerId, names: &[NameKey], rollout: &mut Rollout) {
        let Some(seen) = self.view.machines.get(id) else { return };
        let needs_slot = outage(seen, names).is_none();
        let attempt = rollout.admit(id, needs_slot, self.now_ms);
        if needs_slot {
            for (service, own) in services_of(seen, names) {
                self.give(*id, seen, service, Purpose::Trial { rollout: rollout.candidate.rollout, attempt }, own);
            }
        }
    }
}

/// Finds failed holders that keep each other from a candidate, given why each of them gets no trial.
///
/// Suppose that `web` has failed on m1 and `worker` on m2, and the fix is in their common `env`. A trial on m1 would also restart
/// its `worker`, whose only slot m2 has kept, and the other way round. Another fix would wait in the same way.
fn mutual_failure(failed: &BTreeMap<&String, Arc<Wait>>) -> Option<Arc<Wait>> {
    let is_mutual =
        |wait: &Arc<Wait>| wait.reason == WaitReason::Failed && wait.machines.iter().all(|it| failed.contains_key(it));
    let first = failed.values().next().filter(|_| failed.values().all(is_mutual))?;
    Some(Arc::new(Wait { complication: Some(Complication::MutualFailure), ..Wait::clone(first) }))
}

/// Returns each service of the machine that has any of `names`, with those that it has.
fn services_of<'a>(seen: &'a Seen, names: &[NameKey]) -> impl Iterator<Item = (&'a ServiceReport, Vec<NameKey>)> {
    let own = |service: &ServiceReport| names.iter().copied().filter(|name| service.has(*name)).collect::<Vec<_>>();
    seen.report.services.iter().map(move |service| (service, own(service))).filter(|(_, own)| !own.is_empty())
}

/// Returns `None` if any of the machine's services with the name may be in use.
fn outage(seen: &Seen, names: &[NameKey]) -> Option<Outage> {
    services_of(seen, names).map(|(service, _)| service.outage).reduce(Option::and)?
}
