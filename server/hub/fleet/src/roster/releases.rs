//! Lists the state of the machines that deploy a name.

use std::collections::BTreeMap;

use grapevine_base::clock;
use grapevine_base::names::name_key;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::deploy_report::DeploymentReport;
use grapevine_control::wire::facts::FleetFacts;
use grapevine_control::wire::record::Record;
use grapevine_control::wire::release_status::{ReleaseMachine, ReleaseState, TrialOut};
use grapevine_control::wire::rollout::{Rollout, State, Trial};
use grapevine_control::wire::service::Presence;
use grapevine_control::wire::service_status::ServiceGroup;
use grapevine_control::wire::verdict::{Concerned, Verdict, VerdictState};
use grapevine_control::wire::wait::Wait;
use grapevine_storage::store::releases::Release;
use shared::format::natural;
use shared::ids::PeerId;
use shared::wire::status::NameKey;

use crate::delivery::{Delivery, Judged};
use crate::instance::Instance;
use crate::machine::Machine;
use crate::roster::Roster;
use crate::roster::services::Declared;
use crate::roster::survey::Survey;

/// The machines to describe in full.
#[derive(Debug, Clone, Copy)]
pub enum Listed {
    All,
    /// The first that has failed, or else is offline.
    Worst,
    Only(PeerId),
}

#[derive(Debug, Default)]
pub struct Listing {
    pub verdict: Verdict,
    pub facts: FleetFacts,
    pub counts: BTreeMap<ReleaseState, u32>,
    pub drifted: u32,
    pub unstarted: u32,
    pub halted: Option<String>,
    pub held: Vec<String>,
    pub groups: Vec<ServiceGroup>,
    pub declared: Declared,
    pub machines: Vec<ReleaseMachine>,
}

impl Machine {
    /// Returns the names that the service of `record` lacks for its first start.
    pub(super) fn missing<'a>(&'a self, record: &'a DeploymentReport) -> impl Iterator<Item = &'a String> {
        // No push would help a machine that lacks a program.
        let is_misconfigured =
            || self.has_condition(ConditionCode::ConfigInvalid) && self.reports_on(record.name).next().is_none();
        let own = (record.has(Presence::Incomplete) && !is_misconfigured()).then_some(record);
        let group = own.into_iter().flat_map(|own| self.records.values().filter(|it| own.is_grouped_with(it)));
        let is_unlinked = |name: &NameKey| self.records.get(name).is_some_and(|it| it.runs.is_none());

        // A name that comes after a missing one may be published already, so pushing it would not help.
        let causes = group
            .filter(move |it| it.runs.is_none() && !it.memberships.iter().flat_map(|it| &it.after).any(is_unlinked));
        causes.flat_map(|it| &it.definitions).map(|definition| &definition.name)
    }
}

impl Roster {
    fn judge_machines(&self, base: &Delivery<'_>, release: &Release) -> Vec<Judged<'_>> {
        let deploying = self.machines.iter().filter(|(_, machine)| base.is_deployed_by(machine));
        deploying.filter_map(|(id, machine)| base.judge(*id, machine, release)).collect()
    }

    /// Returns the state of a name's rollout, and who blocks its trials.
    pub(super) fn judge_rollout(
        &self,
        Release { latest, rollout, .. }: &Release,
    ) -> Option<(VerdictState, Option<Wait>)> {
        Some(match rollout.as_ref()?.state {
            State::Aborted(_) => (VerdictState::Aborted, None),
            State::Paused(_) => (VerdictState::Paused, None),
            _ => match self.blockage(name_key(&latest.owner, &latest.name), true) {
                None => (VerdictState::RollingOut, None),
                wait => (VerdictState::Blocked, wait),
            },
        })
    }

    fn verdict(&self, base: &Delivery<'_>, release: &Release, rows: &[Judged<'_>]) -> Verdict {
        let key = name_key(&release.latest.owner, &release.latest.name);
        let (rollout, stall) = self.judge_rollout(release).unzip();
        let states: Vec<_> = rows.iter().map(|it| (it, it.verdict(key))).collect();
        let mut verdict = Verdict::new(states.iter().map(|(it, state)| (*state, it.machine.is_held())), rollout);

        let troubled = states.into_iter().filter(|(_, state)| *state < VerdictState::Live);
        let first = troubled.min_by_key(|(it, state)| (*state, natural(&it.machine.name)));
        verdict.machine = first.map(|(it, state)| Concerned {
            id: it.id,
            name: it.machine.name.clone(),
            detail: base.explain(&it.id, it.machine, release.rollout.as_ref(), (it.state, state)),
        });

        let machines = || rows.iter().map(|it| it.machine).filter(|machine| !machine.is_held());
        let runs = machines().filter_map(|it| it.records.get(&key)?.runs.as_ref());
        verdict.versions = runs.filter(|it| it.rollout.is_none()).map(|it| it.version.0).collect();
        verdict.missing =
            machines().filter_map(|it| Some(it.missing(it.records.get(&key)?))).flatten().cloned().collect();
        verdict.wait =
            machines().filter_map(|it| it.wait(key)).filter(|it| it.is_blocked()).max().cloned().max(stall.flatten());
        verdict
    }

    pub(crate) fn release(&mut self, release: &Release, orders: &[Record], listed: Listed) -> Listing {
        let latest = &release.latest;
        let staged = release.rollout.as_ref();
        self.refresh_names();
        let base = self.delivery_of(latest, latest.version);
        let key = name_key(&latest.owner, &latest.name);
        let drift = |machine: &Machine| machine.records.get(&key)?.drift.clone();
        let halted = base.halt.as_ref().map(|halt| halt.message.clone());
        let mut listing = Listing { halted, held: self.held(key, &latest.id), ..Listing::default() };
        let mut rows = self.judge_machines(&base, release);
        listing.verdict = self.verdict(&base, release, &rows);
        for &Judged { state, machine, .. } in &rows {
            if !machine.is_held() {
                *listing.counts.entry(state).or_default() += 1;
            }
            listing.drifted += u32::from(drift(machine).is_some());
            listing.unstarted += u32::from(machine.records.get(&key).is_some_and(|it| it.has(Presence::Incomplete)));
        }

        listing.declared = self.declared(key);
        if matches!(listed, Listed::All) {
            listing.groups = self.differing_groups(&listing.declared.names);
        }

        let mut survey = Survey::new(self, rows.iter().map(|it| Instance::of_name(it.id, it.machine, key)));
        survey.add_releases(key, &format!("{}/{}", latest.owner, latest.name), Some(release));
        survey.add_change(&base, release, &rows, true);
        let operation = self.foremost(&[release], (orders, &listing.declared.names), &survey.instances());
        listing.facts = survey.summary(operation, &[release], listing.verdict.missing.clone());

        let forecast = match staged {
            Some(staged) if !matches!(listed, Listed::Worst) => {
                staged.stages_by_machine(listing.counts.values().map(|count| *count as usize).sum())
            }
            Some(_) | None => BTreeMap::new(),
        };
        match listed {
            Listed::All => rows.sort_by_cached_key(|it| (it.state, natural(&it.machine.name))),
            Listed::Only(wanted) => rows.retain(|it| it.id == wanted),
            Listed::Worst => {
                rows.retain(|it| matches!(it.state, ReleaseState::Failed | ReleaseState::Offline));
                rows = Vec::from_iter(rows.into_iter().min_by_key(|it| (it.state, natural(&it.machine.name))));
            }
        }
        let describe = |judged @ Judged { ref id, machine, state, .. }: Judged<'_>| {
            let verdict = judged.verdict(key);
            let trial = staged.and_then(|staged| staged.trials.get(id));
            let failure = trial.and_then(Trial::failure);
            let is_granted = trial.is_some_and(|trial| trial.attempt > 0);
            let failed = if is_granted { TrialOut::Failed } else { TrialOut::Rejected };
            let soak_end_ms = staged.and_then(|it| Some(it.trials.get(id)?.soaking_ms? + it.policy.soak_ms));
            ReleaseMachine {
                id: *id,
                name: machine.name.clone(),
                state,
                verdict,
                facts: survey.facts_of(id),
                held: machine.is_held(),
                live_version: base.current_version(machine).map(|version| version.0),
                runs_candidate: machine.records.get(&key).is_some_and(|record| record.candidate().is_some()),
                error: failure.map(str::to_owned).or_else(|| base.error(machine)),
                drift: drift(machine),
                stage: forecast.get(id).copied(),
                soak_ends_at: if state == ReleaseState::Trying { soak_end_ms.map(clock::rfc3339) } else { None },
                trial: failure.map(|_| failed).or(is_granted.then_some(TrialOut::Granted)),
                drained: machine.is_drained(key),
                zone: machine.zone.clone(),
            }
        };
        Listing { machines: rows.into_iter().map(describe).collect(), ..listing }
    }

    /// Returns the state of each machine to which a rollout matters.
    pub(crate) fn trial_states(&self, rollout: &Rollout) -> BTreeMap<PeerId, ReleaseState> {
        let forgotten = Machine::unreported();
        let state = |id: &PeerId| {
            let machine = Some(self.machines.get(id).unwrap_or(&forgotten)).filter(|machine| !machine.is_held())?;
            Some((*id, machine.part(id, rollout)?.state(machine.presence())?))
        };
        rollout.trials.keys().filter_map(state).collect()
    }
}
