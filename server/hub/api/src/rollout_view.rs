//! Describes staged rollouts in the API.

use grapevine_base::clock;
use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut, SkipCause};
use grapevine_control::wire::deploy_report::waiting_for;
use grapevine_control::wire::release_status::ReleaseState;
use grapevine_control::wire::rollout::{Rollout, StagesOut, State, Trial};
use grapevine_control::wire::wait::WaitReason;
use grapevine_fleet::Audience;
use grapevine_storage::store::metadata::FileRecord;
use shared::format::{natural, printable};
use shared::wire::fleet::{MachineState, RolloutCounts, RolloutState};

use crate::AppState;

pub(crate) fn describe(state: &AppState, rollout: &Rollout) -> StagesOut {
    let Audience { machines, unstaged, changing, reverting, reverting_to, is_reverting, halt, blocked, held } =
        state.swarm.fleet().audience(rollout);
    let states = state.swarm.fleet().trial_states(rollout);
    let names = |wanted: ReleaseState| -> Vec<_> {
        let trials = rollout.trials.iter().filter(|(id, _)| states.get(id) == Some(&wanted));
        trials.map(|(_, trial)| trial.name.clone()).collect()
    };
    let awaited = state.swarm.fleet().awaited(&rollout.candidate.update.file).into_values().min();
    let is_misconfigured =
        |id| states.get(id) == Some(&ReleaseState::Downloading) && state.swarm.fleet().is_misconfigured(id);
    let misconfigured = rollout.trials.iter().find(|(id, _)| is_misconfigured(*id)).map(|(_, it)| it.name.clone());
    // Machines report nothing of a candidate's download, except for their condition.
    let mut downloading = rollout.trials.keys().filter(|id| states.get(id) == Some(&ReleaseState::Downloading));
    let stalled = downloading.find_map(|id| state.swarm.fleet().stall(id));
    let (state, reason) = rollout.summary();
    let update = &rollout.candidate.update;
    // The rollout has failed, and no further machine will revert until an operator acts.
    let is_stuck = rollout.is_undone() && blocked.as_ref().is_some_and(|wait| wait.reason >= WaitReason::Offline);
    StagesOut {
        started_at: clock::rfc3339(rollout.candidate.rollout),
        state,
        reason,
        stage: rollout.stage_number(),
        policy: rollout.policy.resolved(machines),
        base_version: rollout.candidate.base.0,
        version: if let State::Promoted(version) = rollout.state { version.0 } else { update.version.0 },
        content_hash: update.content.map_or_default(|hash| hash.to_string()),
        machines: machines.max(rollout.trials.values().filter(|trial| !trial.is_away).count()),
        healthy: names(ReleaseState::Healthy).len(),
        failed: names(ReleaseState::Failed).len(),
        trying: names(ReleaseState::Trying),
        changing,
        preparing: names(ReleaseState::Downloading),
        awaited,
        misconfigured,
        stalled,
        reverting,
        reverting_to: reverting_to.into_iter().map(|version| version.0).collect(),
        settled: halt.is_some() || is_stuck || !(rollout.is_active() || is_reverting),
        halted: halt.as_ref().map(|halt| halt.message.clone()),
        halt,
        blocked,
        keeps_slots: true,
        held,
        unstaged,
    }
}

/// Describes every machine's progress with a candidate. None is done before the promotion.
///
/// A client that `is_waiting` here does not know stages. To end its wait after an abort, the machines that have not
/// failed are skipped. If none has, they all fail, because the client must exit with status 1.
pub(crate) fn machines(state: &AppState, base: &FileRecord, rollout: &Rollout, is_waiting: bool) -> DeliveryOut {
    let mut out = state.swarm.fleet().delivery(base, base.version);
    let states = state.swarm.fleet().trial_states(rollout);
    let has_failure = states.values().any(|state| *state == ReleaseState::Failed);
    let is_blameless = matches!(rollout.state, State::Aborted(_)) && !has_failure;
    let ended = is_waiting.then_some(if is_blameless { RolloutState::Failed } else { RolloutState::Skipped });
    let awaited = state.swarm.fleet().awaited(&base.id);
    let describe = |machine: DeliveryMachine| {
        let mut row = row(states.get(&machine.id).copied(), machine, rollout, ended);
        if row.state == RolloutState::Fetching
            && let Some(name) = awaited.get(&row.id)
        {
            row.detail = waiting_for(name);
        }
        // A machine that finished the base version before it left counts for that one, but will not for the next.
        if row.state == RolloutState::Offline && state.swarm.fleet().has_departed(&row.id) {
            row.state = RolloutState::Skipped;
            row.skipped = Some(SkipCause::Departed);
        }
        row
    };
    out.machines = out.machines.into_iter().map(describe).collect();
    out.machines.sort_by_cached_key(|it| (it.state, it.error.is_none(), natural(&it.name)));
    let mut counts = RolloutCounts::default();
    out.machines.iter().for_each(|machine| counts.add(machine.state));
    DeliveryOut {
        version: rollout.candidate.update.version.0,
        size_bytes: rollout.candidate.update.size_bytes,
        superseded: matches!(rollout.state, State::Superseded | State::Withdrawn)
            || (is_waiting && rollout.is_undone() && counts.failed == 0),
        ..out.with_counts(counts)
    }
}

/// `ended` replaces the state of a machine that has not failed, once the rollout is over.
fn row(
    state: Option<ReleaseState>,
    base: DeliveryMachine,
    rollout: &Rollout,
    ended: Option<RolloutState>,
) -> DeliveryMachine {
    let error = rollout.trials.get(&base.id).and_then(Trial::failure).map(str::to_owned);
    let (state, detail) = match state {
        _ if base.state == RolloutState::Skipped => (base.state, base.detail.as_str()),
        Some(ReleaseState::Failed) => {
            (RolloutState::Failed, error.iter().flat_map(|it| it.lines()).next().unwrap_or_default())
        }
        _ if base.machine_state != MachineState::Online && (rollout.is_open() || ended.is_none()) => {
            let state = if base.state == RolloutState::Legacy { base.state } else { RolloutState::Offline };
            (state, base.detail.as_str())
        }
        _ if !rollout.is_open() => (ended.unwrap_or(RolloutState::Pending), "the rollout was aborted"),
        Some(ReleaseState::Trying) => (RolloutState::Fetching, "trying the candidate"),
        Some(ReleaseState::Healthy) => (RolloutState::Fetching, "healthy; waiting for the promotion"),
        Some(ReleaseState::Downloading) => (RolloutState::Fetching, "downloading and unpacking"),
        Some(_) => (RolloutState::Pending, "waiting for its turn"),
        None => (RolloutState::Pending, "waiting for the promotion"),
    };
    DeliveryMachine {
        wait: None,
        facts: None,
        state,
        detail: printable(detail),
        error,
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
