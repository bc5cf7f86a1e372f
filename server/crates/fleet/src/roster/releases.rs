//! Combines the results of a name's latest version with its staged rollout, for the machines that deploy it.

use std::collections::BTreeMap;

use grapevine_base::names::name_key;
use grapevine_base::unicode::nfc;
use grapevine_storage::store::metadata::FileRecord;
use shared::ids::PeerId;
use shared::wire::deploy_status::DeployCondition;
use shared::wire::release_status::{ReleaseMachine, ReleaseState};
use shared::wire::rollout::{Rollout, Trial, TrialState};

use crate::LegacyProbes;
use crate::machine::Machine;
use crate::roster::Roster;

/// The machines to describe in full.
#[derive(Debug, Clone, Copy)]
pub enum Listed {
    All,
    /// The first that has failed, or else is offline.
    Worst,
    Only(PeerId),
}

impl Roster {
    pub(crate) fn release(
        &mut self,
        latest: &FileRecord,
        staged: Option<&Rollout>,
        listed: Listed,
    ) -> (BTreeMap<ReleaseState, u32>, Vec<ReleaseMachine>) {
        self.refresh_names();
        let legacy = LegacyProbes::default();
        let base = self.rollout_of(latest, latest.version, &legacy);
        let key = name_key(&latest.owner, &latest.name);
        let unhealthy = format!("{}/{} is unhealthy: ", latest.owner, nfc(&latest.name));
        let trial = |id: &PeerId| staged.and_then(|staged| staged.trials.get(id));
        let is_open = staged.is_some_and(Rollout::is_open);
        let mut counts = BTreeMap::new();
        let mut rows = Vec::new();
        for (id, machine) in self.machines.iter().filter(|(_, machine)| machine.info.deployments.contains(&key)) {
            let state = match base.release_state(id, machine) {
                None => continue,
                Some(ReleaseState::Live) if health_error(machine, &unhealthy).is_some() => ReleaseState::Failed,
                Some(state) => state,
            };
            let state = trial(id).map_or(state, |trial| in_trial(state, trial, is_open));
            *counts.entry(state).or_default() += 1;
            rows.push((state, id, machine));
        }
        match listed {
            Listed::All => rows.sort_unstable_by_key(|(state, _, machine)| (*state, &machine.name)),
            Listed::Only(wanted) => rows.retain(|(_, id, _)| **id == wanted),
            Listed::Worst => {
                rows.retain(|(state, ..)| matches!(state, ReleaseState::Failed | ReleaseState::Offline));
                rows = Vec::from_iter(rows.into_iter().min_by_key(|(state, _, machine)| (*state, &machine.name)));
            }
        }
        let describe = |(state, id, machine): (ReleaseState, &PeerId, &Machine)| {
            let candidate = staged.filter(|_| trial(id).is_some_and(Trial::may_run_candidate));
            let live =
                candidate.map(|staged| staged.candidate.update.version).or_else(|| base.current_version(machine));
            let error = trial(id).and_then(Trial::failure).map(str::to_owned).or_else(|| base.error(id, machine));
            ReleaseMachine {
                id: *id,
                name: machine.name.clone(),
                state,
                live_version: live.map(|version| version.0),
                error: error.or_else(|| Some(format!("unhealthy: {}", health_error(machine, &unhealthy)?))),
                drift: None,
            }
        };
        (counts, rows.into_iter().map(describe).collect())
    }
}

/// `base` is the machine's state with regard to the latest version.
fn in_trial(base: ReleaseState, trial: &Trial, is_open: bool) -> ReleaseState {
    match trial.state {
        TrialState::Failed { .. } => ReleaseState::Failed,
        _ if matches!(base, ReleaseState::Offline | ReleaseState::Reconnecting) => base,
        TrialState::Trying(_) | TrialState::Confirmed if !is_open => ReleaseState::Deploying,
        TrialState::Trying(_) => ReleaseState::Trying,
        TrialState::Confirmed => ReleaseState::Healthy,
        TrialState::Preparing if is_open => ReleaseState::Downloading,
        TrialState::Ready if is_open => ReleaseState::Ready,
        TrialState::Preparing | TrialState::Ready | TrialState::Reverted => base,
    }
}

/// Finds the part that begins with `prefix` in the condition that lists a machine's unhealthy deployments.
fn health_error<'a>(machine: &'a Machine, prefix: &str) -> Option<&'a str> {
    let condition = machine.info.conditions.iter().find(|it| it.name == DeployCondition::Unhealthy.code())?;
    condition.detail.split("; ").find_map(|part| part.strip_prefix(prefix))
}
