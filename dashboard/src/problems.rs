//! Lists everything that needs an operator, each once, with its reason and the way to its remedy. Internal.

use std::collections::BTreeMap;

use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::readiness::ReceiverCondition;
use grapevine_control::wire::release_status::{ReleaseOut, ReleaseState, page_of};
use grapevine_control::wire::rollout::StagesState;
use shared::format::printable;
use shared::wire::condition::{ActiveCondition, Condition, Severity, TROUBLESHOOTING_PATH};
use shared::wire::fleet::MachineState;
use shared::wire::overview::Overview;

use crate::fleet::condition_name;
use crate::format;
use crate::model::headline::{
    Attention, DEAD_LETTERS, NOTIFICATIONS_FAILING, STATUSES, capitalised, is_about_machines, outage, statuses,
};
use crate::model::{Model, has_roster, rollout};
use crate::releases::{self, Tone, named, needs_attention};
use crate::route::{self, Tab};

const ADVICE: &str = "How to fix this";

/// The REST responses that have the problems which the event stream leaves out.
#[derive(Debug, Clone, Copy, Default)]
pub struct Fetched<'a> {
    pub releases: &'a [ReleaseOut],
    /// Failed deliveries.
    pub deliveries: &'a [DeliveryOut],
    pub machines: &'a [MachineOut],
    pub receivers: Option<&'a ReceiverCondition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub tone: Tone,
    pub subject: String,
    pub reason: String,
    /// The text and target of a link.
    pub action: (&'static str, String),
    pub repair: Option<Repair>,
}

/// A `POST` request that repairs the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Repair {
    pub path: &'static str,
    pub label: &'static str,
    pub done: &'static str,
}

const REQUEUE: Repair = Repair { path: "/requeue", label: "Requeue dead letters", done: "Requeued." };
const RECOVER: Repair =
    Repair { path: "/recover", label: "Recover files from peers", done: "Recovered this server's files from peers." };

/// Sums up for the header the problems that [`list`] takes from `fetched`.
pub fn attention(Fetched { releases, deliveries, receivers, .. }: Fetched<'_>) -> Attention {
    let failed = failed(releases, deliveries).count();
    Attention {
        names: Some(releases.iter().filter(|release| needs_attention(release)).count() + failed),
        has_faults: failed > 0 || releases.iter().any(has_faults),
        are_notifications_failing: receivers.is_some(),
    }
}

fn has_faults(release: &ReleaseOut) -> bool {
    release.count(ReleaseState::Failed) > 0 || release.drifted > 0
}

/// Returns the failed deliveries of the files that are not listed as deployed names already.
fn failed<'a>(releases: &[ReleaseOut], deliveries: &'a [DeliveryOut]) -> impl Iterator<Item = &'a DeliveryOut> {
    let is_listed = |file: &DeliveryOut| releases.iter().any(|it| it.id == file.id && needs_attention(it));
    deliveries.iter().filter(move |file| file.counts.failed > 0 && !is_listed(file))
}

/// Returns the problems, the worst first.
pub fn list(model: &Model, fetched: Fetched<'_>, utc_offset_min: i32) -> Vec<Problem> {
    let Some(overview) = model.overview() else { return Vec::new() };
    let Fetched { releases, deliveries, machines, receivers } = fetched;
    let mut problems = of_server(model, overview, receivers, utc_offset_min);
    problems.extend(releases::matching(releases, "", true).into_iter().map(of_release));
    problems.extend(failed(releases, deliveries).filter_map(of_delivery));
    problems.extend(of_peers(model, overview));
    problems.extend(of_machines(machines, releases.iter().any(has_faults)));
    problems.sort_by_key(|problem| problem.tone);
    problems
}

fn advice(tone: Tone, subject: String, reason: &str, code: &str) -> Problem {
    let action = (ADVICE, format!("..{TROUBLESHOOTING_PATH}#{code}"));
    Problem { tone, subject, reason: printable(reason), action, repair: None }
}

fn of_server(
    model: &Model,
    overview: &Overview,
    receivers: Option<&ReceiverCondition>,
    utc_offset_min: i32,
) -> Vec<Problem> {
    let of_condition = |(condition, active): (&Condition, &ActiveCondition)| {
        let tone = match condition.severity() {
            Severity::Critical => Tone::Bad,
            Severity::Warning => Tone::Wait,
            Severity::Info => Tone::Idle,
        };
        let since = format::clock(active.since_ms, utc_offset_min);
        let reason = format!("Since {}: {}", format::whole_seconds(&since), active.detail);
        let repair = match condition {
            Condition::DeadLetters => Some(REQUEUE),
            Condition::CatalogueBehind => Some(RECOVER),
            _ => None,
        };
        Problem { repair, ..advice(tone, capitalised(&condition.to_string()), &reason, condition.code()) }
    };
    let outage = outage(model, overview).map(|reason| Problem {
        tone: Tone::Bad,
        subject: "Delivery pipeline".to_owned(),
        reason,
        action: ("View the pipeline", Tab::Live.address().to_owned()),
        repair: None,
    });
    let own = overview.conditions.iter().filter(|(condition, _)| !is_about_machines(**condition));
    let mut problems: Vec<_> = outage.into_iter().chain(own.map(of_condition)).collect();
    if let Some(count) = model.outbox().map(|outbox| outbox.set_aside).filter(|count| *count > 0) {
        let reason = format!("The outbox has set aside {}", format::counted(count, "change"));
        let problem = advice(Tone::Wait, DEAD_LETTERS.to_owned(), &reason, Condition::DeadLetters.code());
        problems.push(Problem { repair: Some(REQUEUE), ..problem });
    }
    problems.extend(receivers.map(|failing| {
        advice(
            Tone::Wait,
            NOTIFICATIONS_FAILING.to_owned(),
            &failing.detail,
            ConditionCode::NotificationsFailing.code(),
        )
    }));
    problems
}

fn of_release(release: &ReleaseOut) -> Problem {
    let releases::Status { tone, headline, detail } = releases::status(release);
    let label = match release.stages.as_ref().map(|stages| stages.state) {
        Some(StagesState::Aborted) => "Retry or discard",
        Some(StagesState::Paused) => "Resume or abort",
        None if release.count(ReleaseState::Failed) > 0 => "Inspect or roll back",
        Some(_) | None => "Inspect",
    };
    let reason = [headline.trim_start_matches("✕ "), &detail].join(if detail.is_empty() { "" } else { " · " });
    Problem {
        tone,
        subject: releases::qualified(release),
        reason,
        action: (label, page_of(&release.name())),
        repair: None,
    }
}

fn of_delivery(file: &DeliveryOut) -> Option<Problem> {
    Some(Problem {
        tone: Tone::Bad,
        subject: printable(&format!("{}/{}", file.owner_id, file.filename)),
        reason: format!("Delivery of v{}: {}", file.version, rollout::summary(&file.counts)),
        action: ("View the errors", route::rollout(&file.id.parse().ok()?)),
        repair: None,
    })
}

fn of_peers(model: &Model, overview: &Overview) -> impl Iterator<Item = Problem> {
    let all = statuses(model, overview);
    STATUSES.into_iter().filter_map(move |status| {
        let peers: Vec<_> = all.iter().filter(|(_, other)| *other == status).map(|(peer, _)| peer).collect();
        let names: Vec<_> = peers.iter().map(|peer| model.peer_label(peer)).collect();
        let action = match (peers.as_slice(), status) {
            ([], _) => return None,
            _ if !has_roster(overview) || matches!(status, "frozen" | "isolated") => {
                ("View the peers", Tab::Live.address().to_owned())
            }
            ([only], _) => ("View the machine", route::machine(only)),
            (_, "offline") => ("View the machines", route::machines_in(Some(MachineState::Offline))),
            _ => ("View the machines", route::machines_in(None)),
        };
        let subject = format!("{} {status}", format::counted(peers.len() as u64, "machine"));
        let tone = if status == "stopped" { Tone::Wait } else { Tone::Bad };
        Some(Problem { tone, subject, reason: named(&names), action, repair: None })
    })
}

/// Groups the conditions that machines report. If `has_names`, those list the unhealthy and modified releases.
fn of_machines(machines: &[MachineOut], has_names: bool) -> impl Iterator<Item = Problem> {
    let of_names = [ConditionCode::Unhealthy, ConditionCode::Drift].map(ConditionCode::code);
    let mut groups = BTreeMap::new();
    for machine in machines.iter().filter(|machine| !machine.local) {
        for condition in machine.conditions.iter().filter(|it| !(has_names && of_names.contains(&it.name.as_str()))) {
            let (_, names) = groups.entry(&condition.name).or_insert_with(|| (&condition.detail, Vec::new()));
            names.push(machine.name.clone());
        }
    }
    groups.into_iter().map(|(code, (detail, names))| {
        let subject =
            format!("{} on {}", capitalised(&condition_name(code)), format::counted(names.len() as u64, "machine"));
        // Only admins and viewers get the details.
        let separator = if detail.is_empty() { "" } else { ": " };
        advice(Tone::Wait, subject, &format!("{}{separator}{detail}", named(&names)), code)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shared::wire::event::Event;
    use shared::wire::fleet::RolloutState;

    use super::*;
    use crate::model::testing::{self, Fleet};
    use crate::releases::tests::release;

    #[test]
    fn each_problem_is_listed_once_with_its_action() {
        let delivery = |id: &str| {
            let delivery = json!({
                "id": id, "filename": id, "owner_id": "ci", "version": 4, "size_bytes": 1, "expected": 1, "done": 0,
                "complete": false, "superseded": false, "counts": testing::counts(&[RolloutState::Failed]), "machines": [],
            });
            serde_json::from_str(&delivery.to_string()).unwrap()
        };
        let releases = &[
            release("good", &[("live", 2)], None),
            release("shop", &[("live", 2)], Some(("aborted", 1))),
            release("site", &[("failed", 1)], None),
        ];
        let deliveries = &["site", "hosts"].map(delivery);
        let mut fleet = Fleet::of(2);
        fleet.report(1, |machine| machine.files_failed = 2);
        fleet.set_state(2, MachineState::Offline);
        for condition in [Condition::RolloutFailed, Condition::MachinesOffline, Condition::DeadLetters] {
            fleet.emit(Event::ConditionRaised { condition, detail: "why".to_owned() });
        }
        let fetched = Fetched { releases, deliveries, ..Fetched::default() };
        fleet.model.set_attention(attention(fetched));
        let problems = list(&fleet.model, fetched, 0);
        assert_eq!(
            problems.iter().map(|it| format!("{} | {}", it.subject, it.action.1)).collect::<Vec<_>>(),
            [
                "ci/shop | #releases/ci/shop",
                "ci/site | #releases/ci/site",
                "ci/hosts | #rollout/hosts",
                &format!("1 machine offline | {}", route::machine(&testing::peer(2))),
                "Dead letters | ../docs/troubleshooting#dead_letters",
            ]
        );
        assert_eq!((attention(fetched).names, problems[4].repair), (Some(3), Some(REQUEUE)));
        assert_eq!(problems[1].reason, "v7 failed on 1 of 1 · failed-0, on v6: check: odd");
    }
}
