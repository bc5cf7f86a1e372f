//! Lists the state of the machines that deploy a name.

use std::collections::BTreeMap;

use grapevine_base::clock;
use grapevine_base::names::name_key;
use grapevine_control::wire::release_status::{ReleaseMachine, ReleaseState, TrialOut};
use grapevine_control::wire::rollout::{Rollout, Trial};
use grapevine_control::wire::service::Presence;
use grapevine_storage::store::metadata::FileRecord;
use shared::ids::PeerId;

use crate::LegacyProbes;
use crate::machine::Machine;
use crate::roster::Roster;
use crate::roster::services::Declared;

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
    pub counts: BTreeMap<ReleaseState, u32>,
    pub drifted: u32,
    pub unstarted: u32,
    pub halted: Option<String>,
    pub held: Vec<String>,
    /// The machines that never ask for a turn.
    pub old: Vec<String>,
    pub declared: Declared,
    pub machines: Vec<ReleaseMachine>,
}

impl Roster {
    pub(crate) fn release(&mut self, latest: &FileRecord, staged: Option<&Rollout>, listed: Listed) -> Listing {
        self.refresh_names();
        let legacy = LegacyProbes::default();
        let base = self.delivery_of(latest, latest.version, &legacy);
        let key = name_key(&latest.owner, &latest.name);
        let drift = |machine: &Machine| machine.records.get(&key)?.drift.clone();
        let halted = base.halt.as_ref().map(|halt| halt.message.clone());
        let mut listing = Listing { halted, held: self.held(key, &latest.id), ..Listing::default() };
        let mut rows = Vec::new();
        for (id, machine) in self.machines.iter().filter(|(_, machine)| machine.info.deployments.contains(&key)) {
            let Some(state) = base.release_state(id, machine, staged) else { continue };
            if !machine.is_held() {
                *listing.counts.entry(state).or_default() += 1;
            }
            listing.drifted += u32::from(drift(machine).is_some());
            listing.unstarted += u32::from(machine.records.get(&key).is_some_and(|it| it.has(Presence::Incomplete)));
            listing.old.extend(machine.is_old().then(|| machine.name.clone()));
            rows.push((state, id, machine));
        }
        let forecast = match staged {
            Some(staged) if !matches!(listed, Listed::Worst) => {
                staged.stages_by_machine(listing.counts.values().map(|count| *count as usize).sum())
            }
            Some(_) | None => BTreeMap::new(),
        };
        match listed {
            Listed::All => rows.sort_unstable_by_key(|(state, _, machine)| (*state, &machine.name)),
            Listed::Only(wanted) => rows.retain(|(_, id, _)| **id == wanted),
            Listed::Worst => {
                rows.retain(|(state, ..)| matches!(state, ReleaseState::Failed | ReleaseState::Offline));
                rows = Vec::from_iter(rows.into_iter().min_by_key(|(state, _, machine)| (*state, &machine.name)));
            }
        }
        let describe = |(state, id, machine): (ReleaseState, &PeerId, &Machine)| {
            let trial = staged.and_then(|staged| staged.trials.get(id));
            let failure = trial.and_then(Trial::failure);
            let is_granted = trial.is_some_and(|trial| trial.attempt > 0);
            let failed = if is_granted { TrialOut::Failed } else { TrialOut::Rejected };
            let soak_end_ms = staged.and_then(|it| Some(it.trials.get(id)?.soaking_ms? + it.policy.soak_ms));
            ReleaseMachine {
                id: *id,
                name: machine.name.clone(),
                state,
                held: machine.is_held(),
                live_version: base.current_version(machine).map(|version| version.0),
                runs_candidate: machine.records.get(&key).is_some_and(|record| record.candidate().is_some()),
                error: failure.map(str::to_owned).or_else(|| base.error(id, machine)),
                drift: drift(machine),
                stage: forecast.get(id).copied(),
                soak_ends_at: if state == ReleaseState::Trying { soak_end_ms.map(clock::rfc3339) } else { None },
                trial: failure.map(|_| failed).or(is_granted.then_some(TrialOut::Granted)),
                drained: machine.is_drained(key),
                zone: machine.zone.clone(),
            }
        };
        Listing { machines: rows.into_iter().map(describe).collect(), declared: self.declared(key), ..listing }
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
