//! Describes rollouts and policies on the command line.

use std::collections::HashSet;
use std::io::{self, Write};

use grapevine_base::hint::Hint;
use grapevine_base::spelling::spelled;
use grapevine_control::wire::delivery::{DeliveryMachine, DeliveryOut};
use grapevine_control::wire::deploy_report::{MISCONFIGURED, waiting_for};
use grapevine_control::wire::policy::{Policy, Stage};
use grapevine_control::wire::rollout::{StagesOut, StagesState};
use grapevine_control::wire::wait::Waiter;
use shared::format::{counted, listed, printable};
use shared::wire::fleet::RolloutState;

use crate::report;

/// Prints the state, and the machines that have failed or, after an abort, do not run the version below the rollout.
/// `down` has the machines that have failed that version.
pub(crate) fn print(
    delivery: &DeliveryOut,
    stages: &StagesOut,
    down: &[DeliveryMachine],
    out: &mut impl Write,
) -> io::Result<()> {
    let name = &spelled(&delivery.owner_id, &delivery.filename);
    writeln!(out, "{}", progress(&delivery.owner_id, &delivery.filename, stages))?;
    if !stages.held.is_empty() {
        writeln!(out, "{}", printable(&format!("{}: not changing {}", name, stages.held.join(", "))))?;
    }
    if delivery.machines.is_empty() {
        return Ok(());
    }
    let base = stages.base_version;
    let is_aborted = stages.state == StagesState::Aborted;
    let down_ids: HashSet<_> = down.iter().map(|machine| machine.id).collect();
    let is_astray = |machine: &DeliveryMachine| {
        let is_back = machine.current_version == Some(base) && !stages.reverting.contains(&machine.name);
        machine.state != RolloutState::Skipped && !is_back && !down_ids.contains(&machine.id)
    };
    let is_listed = |machine: &DeliveryMachine| machine.error.is_some() || (is_aborted && is_astray(machine));
    // The reason for an abort has the error of the machine that has caused it.
    let is_quoted = |machine: &DeliveryMachine| {
        is_aborted && !is_astray(machine) && stages.reason.as_ref().is_some_and(|it| it.ends_with(&machine.detail))
    };
    match delivery.machines.iter().filter(|machine| is_listed(machine)).collect::<Vec<_>>().as_slice() {
        [only] if is_quoted(only) => report::print_output(only, out)?,
        _ => report::print_rows(delivery, is_listed, out)?,
    }

    let name = printable(name);
    if !down.is_empty() {
        let too = if is_aborted { " too" } else { "" };
        if down.iter().all(|machine| machine.current_version.is_some_and(|version| version != base)) {
            writeln!(out, "{name}: v{base} is not live on these machines, which run another release:")?;
        } else {
            writeln!(out, "{name}: v{base} fails{too}, so the service may be down on these machines:")?;
        }
        let restored = DeliveryOut { version: base, machines: down.to_vec(), ..delivery.clone() };
        report::print_rows(&restored, |_| true, out)?;
    }
    if !is_aborted {
        return Ok(());
    }
    if let Some(line) = reverting(&delivery.owner_id, &name, stages) {
        writeln!(out, "{line}")?;
    }
    let is_unwell = |machine: &&DeliveryMachine| is_astray(machine) || down_ids.contains(&machine.id);
    let expected = u64::from(delivery.counts.expected);
    let share = match delivery.machines.iter().filter(is_unwell).count() as u64 {
        0 if expected == 1 => "the machine is".to_owned(),
        0 => format!("all {expected} machines are"),
        unwell => format!("{} of {} are", expected.saturating_sub(unwell), counted(expected, "machine")),
    };
    let working = if down.is_empty() { "" } else { " working" };
    writeln!(out, "{name}: aborted; {share}{working} on v{base}")
}

/// Describes the machines that will switch at the promotion, if there are any.
pub fn unstaged(stages: &StagesOut) -> Option<String> {
    let names = Some(&stages.unstaged).filter(|names| !names.is_empty())?;
    let reason = "they do not deploy the name, so they all switch at the promotion";
    Some(printable(&format!("the stages do not cover {}: {reason}", listed(names))))
}

pub(crate) fn reverting(owner: &str, name: &str, stages: &StagesOut) -> Option<String> {
    let names = Some(&stages.reverting).filter(|names| !names.is_empty())?;
    let halted = stages.halt.as_ref().map(|halt| report::describe_halt(halt, owner, name));
    let halted = halted.or_else(|| stages.blocked.as_ref().map(|wait| report::describe_wait(wait, Waiter::Release)));
    let halted = halted.map_or_default(|reason| format!("; {reason}"));
    Some(printable(&format!("{name}: not yet reverted to {}: {}{halted}", stages.revert_targets(), listed(names))))
}

/// Describes a rollout in one line.
pub fn progress(owner: &str, name: &str, stages: &StagesOut) -> String {
    let StagesOut { stage, policy, reason, healthy, machines, .. } = stages;
    let position = format!("stage {stage} of {}", policy.stages.len());
    let reason = reason.as_deref().unwrap_or_default();
    let failed = if stages.failed > 0 { format!(", {} failed", stages.failed) } else { String::new() };
    let trying = match (stages.trying.as_slice(), stages.preparing.as_slice()) {
        ([], []) => String::new(),
        ([], preparing) => match (&stages.awaited, &stages.misconfigured) {
            (Some(name), _) => {
                format!("; {}; if that has failed, push its fix, alone or --with this one", waiting_for(name))
            }
            (None, Some(machine)) => format!("; {machine} {MISCONFIGURED}; see {}", Hint::client("machines")),
            (None, None) => format!("; downloading to {}", listed(preparing)),
        },
        (trying, _) => format!("; trying {}", listed(trying)),
    };
    let blocked =
        stages.blocked.as_ref().map_or_default(|wait| format!("; {}", report::describe_wait(wait, Waiter::Release)));
    let stalled = stages.stalled.as_ref().map_or_default(|stall| format!("; stalled on {stall}"));
    let counts =
        format!("passed on {healthy} of {}{failed}{trying}{blocked}{stalled}", counted(*machines as u64, "machine"));
    let state = match stages.state {
        StagesState::Running => format!("{position}: {counts}"),
        StagesState::Paused => {
            format!(
                "{position}: {counts}; paused because {reason}; run {}",
                Hint::for_name("rollout resume", owner, name)
            )
        }
        StagesState::Aborted => format!("{position}: {reason}"),
        StagesState::Promoted => format!("promoted to v{}", stages.version),
        StagesState::Superseded => "a later push or a rollback has ended the rollout".to_owned(),
    };
    printable(&format!("{}: {state}", spelled(owner, name)))
}

/// Describes a policy as the flags that set it.
pub fn describe_policy(name: &str, policy: Option<&Policy>) -> String {
    let name = printable(name);
    let Some(policy @ Policy { stages, soak_ms, one_zone_at_a_time, .. }) = policy else {
        return format!("{name}: no policy; a push reaches all machines at once");
    };
    let stages = stages.iter().map(Stage::to_string).collect::<Vec<_>>().join(",");
    let units = [(3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| soak_ms >= size && soak_ms % size == 0).unwrap_or((1, "ms"));
    let soak = soak_ms / size;
    let limits = format!("--max-parallel {} --max-failures {}", policy.parallel_limit(), policy.failure_limit());
    let zones = if *one_zone_at_a_time { " --one-zone-at-a-time" } else { "" };
    format!("{name}: --stages {stages} {limits} --soak {soak}{unit}{zones}")
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn abort_report_names_the_machines_that_are_down_or_have_not_reverted() {
        let machine = |number: u8, state: &str, error: Option<&str>| {
            json!({
                "id": number.to_string().repeat(64), "name": format!("web-{number}"), "state": state, "error": error,
                "machine_state": "online", "detail": error.unwrap_or("aborted"), "current_version": 1,
            })
        };
        let stages = json!({
            "started_at": "", "state": "aborted", "reason": "why", "stage": 1, "base_version": 1, "version": 2,
            "policy": {}, "content_hash": "", "machines": 3, "healthy": 0, "failed": 1, "trying": [], "preparing": [],
            "reverting": ["web-2"], "settled": true, "unstaged": [],
        });
        let candidate = json!({
            "id": "f", "filename": "site", "owner_id": "ci", "version": 2, "size_bytes": 1, "expected": 3, "done": 0,
            "complete": false, "superseded": false,
            "counts": shared::wire::fleet::RolloutCounts { expected: 3, ..Default::default() },
            "machines": [machine(1, "failed", Some("health: 500")), machine(2, "pending", None), machine(3, "pending", None)],
        });
        let down = [from_value(machine(1, "failed", Some("unhealthy: refused"))).unwrap()];
        let mut out = Vec::new();
        print(&from_value(candidate).unwrap(), &from_value(stages).unwrap(), &down, &mut out).unwrap();
        let report = String::from_utf8(out).unwrap();
        let expected = "site: v1 fails too, so the service may be down on these machines:\n  \
            web-1  failed  unhealthy: refused (on v1)\n\
            site: not yet reverted to v1: web-2\n\
            site: aborted; 1 of 3 machines are working on v1\n";
        assert!(report.ends_with(expected), "{report}");
    }
}
