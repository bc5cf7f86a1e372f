//! Gathers the three facts about a service or a name: on each machine, and then across the machines.

use std::collections::BTreeSet;

use grapevine_base::names::name_key;
use grapevine_control::wire::facts::{
    ActivityOut, ActivityState, Changing, FleetFacts, MachineFacts, Purpose, RunCount,
};
use grapevine_control::wire::machine::RunningOut;
use grapevine_control::wire::operation::{Operation, OperationState};
use grapevine_control::wire::rollout::{Rollout, TrialState};
use grapevine_control::wire::wait::{Wait, WaitReason};
use grapevine_storage::store::releases::Release;
use shared::format::natural;
use shared::ids::{PeerId, Version};
use shared::wire::status::{MAX_ITEMS, NameKey};

use crate::delivery::{Delivery, Judged};
use crate::instance::Instance;
use crate::roster::Roster;

pub(super) const SHADOWED: &str = "it deploys another file with this name";

pub(super) struct Survey<'a> {
    roster: &'a Roster,
    /// Sorted by ID.
    pub(super) rows: Vec<(Instance<'a>, MachineFacts)>,
}

impl<'a> Survey<'a> {
    /// `instances` must be sorted by ID. Ephemeral machines that have stopped are no longer part of the fleet.
    pub(super) fn new(roster: &'a Roster, instances: impl Iterator<Item = Instance<'a>>) -> Self {
        let row = |instance: Instance<'a>| {
            let facts = instance.own_facts();
            (instance, facts)
        };
        let rows = instances.filter(|it| !it.machine.facts().has_departed).map(row).collect();
        Self { roster, rows }
    }

    fn position(&self, id: &PeerId) -> Option<usize> {
        self.rows.binary_search_by_key(id, |(instance, _)| instance.id).ok()
    }

    pub(super) fn facts_of(&self, id: &PeerId) -> MachineFacts {
        self.position(id).and_then(|it| self.rows.get(it)).map_or_default(|(_, facts)| facts.clone())
    }

    /// Adds the releases of a name, which need not be published. A `promoted` candidate is already the version.
    pub(super) fn add_releases(&mut self, key: NameKey, name: &str, release: Option<&Release>) {
        let promoted = release.and_then(|it| it.promoted);
        for (instance, facts) in &mut self.rows {
            let Some((version, is_candidate)) = instance.release(key) else { continue };
            let is_promoted =
                || promoted.is_some() && instance.record(key).and_then(|it| it.runs.as_ref()?.rollout) == promoted;
            facts.runs.push(RunningOut {
                name: name.to_owned(),
                version: version.0,
                candidate: is_candidate && !is_promoted(),
            });
        }
    }

    /// Adds the activities of a published name. Unless it `is_visible`, they say nothing about it.
    /// `judged` must be sorted by ID.
    pub(super) fn add_change(
        &mut self,
        base: &Delivery<'_>,
        release: &Release,
        judged: &[Judged<'_>],
        is_visible: bool,
    ) {
        let key = name_key(&release.latest.owner, &release.latest.name);
        let rollout = release.rollout.as_ref();
        let queue = rollout.filter(|it| it.is_open()).and_then(|it| self.roster.queue(key, it));

        for (instance, facts) in &mut self.rows {
            let own = judged.binary_search_by_key(&instance.id, |it| it.id).ok().and_then(|at| judged.get(at));
            let mut activity = match own {
                Some(it) => base.activity(instance, rollout, (it.state, it.uptake)),
                None if instance.record(key).is_none() => continue,
                None => ActivityOut { error: Some(SHADOWED.to_owned()), ..ActivityOut::of(ActivityState::Failed) },
            };
            if activity.state == ActivityState::Waiting && activity.wait.is_none() && activity.awaited.is_none() {
                activity.wait.clone_from(&queue);
            }
            if !is_visible {
                activity = ActivityOut { error: None, awaited: None, ..activity };
            }

            // The machine's own report says less: a candidate that has passed still looks as if it were soaking.
            let is_refinement = activity.state == ActivityState::Passed && facts.activity.purpose == Purpose::Release;
            if activity.state <= facts.activity.state || is_refinement || activity.state == ActivityState::Failed {
                facts.activity = activity;
            }
        }
    }

    pub(super) fn instances(&self) -> Vec<&Instance<'a>> {
        self.rows.iter().map(|(instance, _)| instance).collect()
    }

    pub(super) fn summary(
        &self,
        operation: Option<Operation>,
        releases: &[&Release],
        missing: BTreeSet<String>,
    ) -> FleetFacts {
        let named = operation.iter().filter(|it| it.state != OperationState::Recovered).flat_map(|it| &it.failed);
        let named: BTreeSet<_> = named.collect();
        let has_trial = |id| {
            releases
                .iter()
                .flat_map(|it| &it.rollout)
                .any(|it| it.trials.get(id).is_some_and(|it| it.failure().is_some()))
        };
        let failed = self.rows.iter().filter(|(it, MachineFacts { activity, .. })| {
            let has_failed = (activity.state, activity.purpose) == (ActivityState::Failed, Purpose::Release);
            has_failed && !named.contains(&it.machine.name) && !has_trial(&it.id)
        });
        let failed = u32::try_from(failed.count()).unwrap_or(u32::MAX);

        let has_reload = |(it, _): &(Instance<'_>, _)| it.reports.iter().any(|(_, name)| name.restarted.is_some());
        let is_paced = |(it, _): &(Instance<'_>, _)| {
            !it.machine.is_online() || it.records.iter().all(|record| it.machine.is_told_of_policy(record.name))
        };
        let restartable = self.rows.iter().any(has_reload) && (self.rows.len() == 1 || self.rows.iter().all(is_paced));

        let machines = self.rows.iter().map(|(it, facts)| (it.id, it.machine.name.as_str(), facts));
        let mut facts = FleetFacts { missing, failed, operation, restartable, ..FleetFacts::of(machines) };
        for RunCount { release, message, .. } in &mut facts.runs {
            *message = releases.iter().find_map(|it| message_of(it, release));
        }
        facts
    }
}

fn message_of(Release { latest, rollout, note, messages, .. }: &Release, running: &RunningOut) -> Option<String> {
    match rollout {
        _ if running.name != format!("{}/{}", latest.owner, latest.name) => None,
        _ if !running.candidate => messages.get(&Version(running.version)).cloned(),
        Some(rollout) if rollout.candidate.update.version.0 == running.version => note.message.clone(),
        _ => None,
    }
}

impl Roster {
    /// Returns what the machines wait for that have yet to try the candidate.
    fn queue(&self, name: NameKey, rollout: &Rollout) -> Option<Wait> {
        let trying = rollout.trials.values().filter(|trial| matches!(trial.state, TrialState::Trying(_)));
        let machines: Vec<_> = trying.take(MAX_ITEMS).map(|trial| trial.name.clone()).collect();
        let of_stage =
            (!machines.is_empty()).then_some(Wait { reason: WaitReason::Limit, machines, complication: None });
        self.stalled.get(&name).map(|wait| Wait::clone(wait)).or(of_stage)
    }

    /// Returns the first machines that are in the middle of a change of the name.
    pub(crate) fn changing(&self, name: NameKey) -> Vec<Changing> {
        let describe = |(id, machine): (&PeerId, _)| {
            let activity = Instance::of_name(*id, machine, name).own_activity(None)?;
            activity.is_changing().then(|| Changing { name: machine.name.clone(), activity })
        };
        let mut changing: Vec<_> = self.machines.iter().filter_map(describe).collect();
        changing.sort_by_cached_key(|it| (it.activity.seconds_left.is_none(), natural(&it.name)));
        changing.truncate(MAX_ITEMS);
        changing
    }
}
