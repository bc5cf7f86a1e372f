//! Describes staged rollouts in the API.

use grapevine_base::clock;
use grapevine_fleet::LegacyProbes;
use grapevine_storage::store::metadata::FileRecord;
use shared::format::printable;
use shared::wire::fleet::{RolloutCounts, RolloutMachine, RolloutOut, RolloutState};
use shared::wire::rollout::{Pause, Rollout, StagesOut, StagesState, State, Trial, TrialState};

use crate::AppState;

pub(crate) fn describe(state: &AppState, rollout: &Rollout) -> StagesOut {
    let (machines, unstaged) = state.swarm.fleet().audience(rollout);
    let names = |matches: &dyn Fn(&Trial) -> bool| -> Vec<_> {
        rollout.trials.values().filter(|trial| matches(trial)).map(|trial| trial.name.clone()).collect()
    };
    let (state, reason) = match &rollout.state {
        State::Running | State::Passed => (StagesState::Running, None),
        State::Paused(Pause::Stage) => (StagesState::Paused, Some("the policy waits for an operator")),
        State::Paused(Pause::Operator) => (StagesState::Paused, Some("an operator paused it")),
        State::Paused(Pause::Outage) => (StagesState::Paused, Some("no server was running")),
        State::Promoted(_) => (StagesState::Promoted, None),
        State::Aborted(reason) => (StagesState::Aborted, Some(reason.as_str())),
        State::Superseded | State::Withdrawn => (StagesState::Superseded, None),
    };
    let update = &rollout.candidate.update;
    StagesOut {
        started_at: clock::rfc3339(rollout.candidate.rollout),
        state,
        reason: reason.map(printable),
        stage: (rollout.stage + 1).min(rollout.policy.stages.len()),
        policy: rollout.policy.clone(),
        base_version: rollout.candidate.base.0,
        version: if let State::Promoted(version) = rollout.state { version.0 } else { update.version.0 },
        content_hash: update.content.map(|hash| hash.to_string()).unwrap_or_default(),
        machines: machines.max(rollout.trials.len()),
        healthy: names(&|trial| trial.state == TrialState::Confirmed).len(),
        failed: names(&|trial| trial.failure().is_some()).len(),
        trying: names(&|trial| rollout.is_open() && matches!(trial.state, TrialState::Trying(_))),
        preparing: names(&|trial| {
            rollout.is_open() && trial.state == TrialState::Preparing && trial.is_present(rollout.stepped_ms)
        }),
        reverting: names(&|trial| rollout.is_undone() && trial.may_run_candidate()),
        settled: !rollout.is_active(),
        unstaged,
    }
}

/// Describes every machine's progress with a candidate. None is done before the promotion, and after an abort all have
/// failed, which also ends the wait of a client that does not know stages.
pub(crate) fn machines(state: &AppState, base: &FileRecord, rollout: &Rollout) -> RolloutOut {
    let mut out = state.swarm.fleet().rollout(base, base.version, &LegacyProbes::default());
    out.machines = out.machines.into_iter().map(|machine| row(machine, rollout)).collect();
    out.machines.sort_by(|a, b| (a.state, a.error.is_none(), &a.name).cmp(&(b.state, b.error.is_none(), &b.name)));
    let mut counts = RolloutCounts::default();
    out.machines.iter().for_each(|machine| counts.add(machine.state));
    RolloutOut {
        version: rollout.candidate.update.version.0,
        size_bytes: rollout.candidate.update.size_bytes,
        expected: counts.expected,
        done: 0,
        complete: false,
        superseded: matches!(rollout.state, State::Superseded | State::Withdrawn),
        counts,
        ..out
    }
}

fn row(base: RolloutMachine, rollout: &Rollout) -> RolloutMachine {
    let trial = rollout.trials.get(&base.id);
    let error = trial.and_then(Trial::failure).map(str::to_owned);
    let (state, detail) = match trial.map(|trial| &trial.state) {
        _ if base.state == RolloutState::Skipped => (base.state, base.detail.as_str()),
        Some(TrialState::Failed { reason, .. }) => (RolloutState::Failed, reason.lines().next().unwrap_or_default()),
        _ if !rollout.is_open() => (RolloutState::Failed, "the rollout was aborted"),
        Some(TrialState::Trying(_)) => (RolloutState::Fetching, "trying the candidate"),
        Some(TrialState::Confirmed) => (RolloutState::Fetching, "healthy; waiting for the promotion"),
        Some(TrialState::Preparing) => (RolloutState::Fetching, "downloading and unpacking"),
        Some(TrialState::Ready | TrialState::Reverted) => (RolloutState::Pending, "waiting for its turn"),
        None => (RolloutState::Pending, "waiting for the promotion"),
    };
    let is_on_candidate = trial.is_some_and(Trial::may_run_candidate);
    RolloutMachine {
        state,
        error,
        detail: printable(detail),
        current_version: if is_on_candidate { Some(rollout.candidate.update.version.0) } else { base.current_version },
        held_bytes: None,
        bytes_per_second: None,
        announced_ms: None,
        stored_ms: None,
        done_ms: None,
        from: None,
        hops: None,
        ..base
    }
}
