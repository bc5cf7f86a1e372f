//! Divides the machines of a rollout into its stages.

use std::collections::BTreeMap;

use grapevine_control::wire::policy::Stage;
use grapevine_control::wire::release_status::{ReleaseMachine, ReleaseOut};
use grapevine_control::wire::rollout::{StagesOut, StagesState};

use super::{Tone, tally};
use crate::format::{counted, natural, seconds};

/// Returns the seconds until an RFC 3339 time.
pub type Remaining = fn(&str) -> u64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StageBox<'a> {
    pub title: String,
    pub tone: Tone,
    pub is_current: bool,
    pub machines: Vec<&'a ReleaseMachine>,
    pub detail: String,
}

/// Returns the machines in an order that does not depend on their states.
pub(crate) fn by_name(release: &ReleaseOut) -> Vec<&ReleaseMachine> {
    let mut machines: Vec<_> = release.machines.iter().collect();
    machines.sort_by_cached_key(|machine| natural(&machine.name));
    machines
}

/// Counts the machines by their label, the most urgent state first.
pub fn counts(machines: &[&ReleaseMachine]) -> Vec<(&'static str, u32)> {
    let mut counts = BTreeMap::new();
    for machine in machines {
        let (state, count) = counts.entry(machine.facts.word()).or_insert((machine.state, 0));
        *state = machine.state.min(*state);
        *count += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, (state, _))| *state);
    counts.into_iter().map(|(label, (_, count))| (label, count)).collect()
}

/// A machine without a stage, such as one that is offline, is in the last.
pub fn boxes<'a>(release: &'a ReleaseOut, stages: &StagesOut, remaining_s: Remaining) -> Vec<StageBox<'a>> {
    let all = by_name(release);
    let last = stages.policy.stages.len();
    let describe = |(number, stage): (usize, &Stage)| {
        let machines: Vec<_> = all.iter().copied().filter(|machine| machine.stage.unwrap_or(last) == number).collect();
        let label = match stage {
            Stage::Machines(count) => counted((*count).into(), "machine"),
            Stage::Percent(_) => stage.to_string(),
            Stage::Pause => "Pause".to_owned(),
        };
        let is_current = number == stages.stage;
        let (tone, title) = match is_current {
            false if number < stages.stage => (Tone::Good, format!("✓ {label}")),
            false => (Tone::Idle, label),
            true if stages.state == StagesState::Aborted => (Tone::Bad, format!("✕ {label}")),
            true => (Tone::News, label + &soak(&machines, stages, remaining_s).unwrap_or_default()),
        };
        let is_untouched = stages.state == StagesState::Aborted
            && number >= stages.stage
            && machines.iter().all(|machine| machine.trial.is_none());
        let detail = if is_untouched { "untouched".to_owned() } else { tally(&counts(&machines)) };
        StageBox { title, tone, is_current, machines, detail }
    };
    (1..).zip(&stages.policy.stages).map(describe).collect()
}

/// Counts down to the end of the last soak that has begun.
fn soak(machines: &[&ReleaseMachine], stages: &StagesOut, remaining_s: Remaining) -> Option<String> {
    let ends = machines.iter().filter_map(|machine| machine.soak_ends_at.as_deref());
    // The browser's clock may be behind the server's.
    let left_s = ends.clone().map(remaining_s).max()?.min(stages.policy.soak_ms.div_ceil(1000));
    Some(format!(": {} soaking, {} left", ends.count(), seconds(left_s)))
}
