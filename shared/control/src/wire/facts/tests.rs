//! Tests of the summaries and their words.

use super::*;
use crate::wire::operation::{OperationKind, OperationState, Subject};
use crate::wire::wait::WaitReason;

fn machine(health: HealthState, version: u64) -> MachineFacts {
    let runs = vec![RunningOut { name: "ci/shop".to_owned(), version, candidate: false }];
    MachineFacts { health, runs, ..MachineFacts::default() }
}

/// The machines are `web-N`, counted down to 1.
fn sum(machines: &[(MachineFacts, usize)]) -> FleetFacts {
    let each: Vec<_> = machines.iter().flat_map(|(facts, count)| std::iter::repeat_n(facts, *count)).collect();
    let names: Vec<_> = (1..=each.len()).rev().map(|number| format!("web-{number}")).collect();
    FleetFacts::of(names.iter().zip(each).map(|(name, facts)| (PeerId([0; 32]), name.as_str(), facts)))
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[test]
fn one_sick_machine_hides_no_other() {
    let held = MachineFacts { held: true, ..machine(HealthState::Drained, 2) };
    let facts = sum(&[
        (machine(HealthState::Offline, 2), 4),
        (machine(HealthState::Healthy, 3), 6),
        (held, 1),
        (machine(HealthState::Unhealthy, 3), 1),
    ]);
    assert_eq!(facts.describe_health(), "healthy on 6 of 12; 4 offline, 1 unhealthy, 1 drained");
    assert_eq!(facts.describe_runs(), "v3 on 7, v2 on 1 (last seen on 4 more); 1 held");
    assert_eq!(sum(&[(machine(HealthState::Stopped, 1), 6)]).describe_runs(), "v1 last seen on 6");
    let exceptions: Vec<_> = facts.exceptions.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(exceptions, ["web-1", "web-9", "web-10", "web-11", "web-12", "web-2"]);
}

#[test]
fn only_a_fleet_that_passes_a_check_everywhere_is_good() {
    use HealthState::{Healthy, NoCheck, Offline, Unknown};

    for (states, text, level) in [
        ([Healthy, Healthy], "healthy on 2 of 2 machines", VerdictLevel::Good),
        ([NoCheck, NoCheck], "no check on 2 of 2 machines", VerdictLevel::Idle),
        ([NoCheck, Offline], "no check on 1 of 2; 1 offline", VerdictLevel::Warning),
        ([Healthy, NoCheck], "healthy on 1 of 2; 1 no check", VerdictLevel::Idle),
        ([Healthy, Unknown], "healthy on 1 of 2; 1 unknown", VerdictLevel::Progress),
        ([Offline, Offline], "healthy on 0 of 2; 2 offline", VerdictLevel::Warning),
    ] {
        let facts = sum(&states.map(|health| (machine(health, 1), 1)));
        assert_eq!((facts.describe_health().as_str(), facts.health_level()), (text, level));
    }
}

#[test]
fn several_artifacts_are_told_apart() {
    let mut both = machine(HealthState::Healthy, 3);
    both.runs.push(RunningOut { name: "ci/env".to_owned(), version: 2, candidate: true });
    assert_eq!(both.describe_runs(true), "ci/shop v3, ci/env candidate v2");
    assert_eq!(sum(&[(both, 2)]).describe_runs(), "ci/env candidate v2 on 2; ci/shop v3 on 2");
}

#[test]
fn activity_says_for_whom_it_waits_and_why_it_does_not_start() {
    let wait = |reason| Some(Wait { reason, machines: names(&["web-10", "web-2"]), complication: None });
    let waiting = ActivityOut::of(ActivityState::Waiting);
    let starting =
        ActivityOut { step: Some(Step::Starting), seconds_left: Some(52), ..ActivityOut::of(ActivityState::Updating) };

    for (activity, expected) in [
        (ActivityOut { wait: wait(WaitReason::Limit), ..waiting.clone() }, "waiting for web-2, web-10"),
        (ActivityOut { wait: wait(WaitReason::Drained), ..waiting }, "waiting for web-2, web-10 (drained)"),
        (
            ActivityOut { error: Some("\x1b[2J\nmore".to_owned()), ..starting.clone() },
            "updating: starting; last error: \u{fffd}[2J; 52 s left",
        ),
        (ActivityOut { purpose: Purpose::Restart, ..starting }, "restarting: starting; no response yet; 52 s left"),
    ] {
        assert_eq!(activity.describe().as_deref(), Some(expected));
    }
}

#[test]
fn operation_says_where_it_is_or_how_it_ended() {
    let subject = Subject { name: "ci/shop".to_owned(), version: 4, ..Subject::default() };
    let rollout = Operation {
        kind: OperationKind::Push,
        staged: true,
        subject: Some(subject),
        stage: Some((2, 3)),
        done: 1,
        total: 12,
        active: names(&["web-2"]),
        reason: Some("why".to_owned()),
        ..Operation::default()
    };
    assert_eq!([rollout.title(false), rollout.title(true)], ["rollout of v4", "rollout of ci/shop v4"]);

    for (state, expected) in [
        (OperationState::Running, "stage 2 of 3; passed on 1 of 12; updating web-2"),
        (OperationState::Paused, "paused in stage 2 of 3, because why; passed on 1 of 12; updating web-2"),
        (OperationState::Blocked, "obstacle"),
        (OperationState::Aborted, "aborted in stage 2 of 3: why; obstacle"),
    ] {
        assert_eq!(Operation { state, ..rollout.clone() }.progress(Some("obstacle".to_owned())), expected);
    }
}
