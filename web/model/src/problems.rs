//! Lists everything that needs an operator, each once, with its reason and the way to its remedy.

use std::collections::BTreeMap;

use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::facts::{Exception, FleetFacts, HealthState};
use grapevine_control::wire::operation::OperationState;
use grapevine_control::wire::readiness::UnstreamedCondition;
use grapevine_control::wire::release_status::{ReleaseOut, page_of};
use grapevine_control::wire::verdict::VerdictLevel;
use serde::Deserialize;
use shared::format::printable;
use shared::wire::condition::{ActiveCondition, Condition, Severity, TROUBLESHOOTING_PATH};
use shared::wire::fleet::{MachineCondition, MachineState};
use shared::wire::overview::Overview;

use crate::fleet::condition_name;
use crate::format;
use crate::model::headline::{
    Attention, DEAD_LETTERS, Trouble, capitalised, is_about_machines, joined, outage, statuses,
};
use crate::model::{Model, has_roster, rollout};
use crate::releases::{self, Line, Tone, named};
use crate::route::{self, Tab};

const ADVICE: &str = "How to fix this";
/// The kinds of health that the event stream lacks. It has the offline and stopped machines.
const JUDGED: [HealthState; 3] = [HealthState::Unhealthy, HealthState::NotResponding, HealthState::Drained];

/// A machine and the conditions that it reports.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Reporter {
    name: String,
    local: bool,
    conditions: Vec<MachineCondition>,
}

/// The REST responses that have the problems which the event stream leaves out.
#[derive(Debug, Clone, Copy, Default)]
pub struct Fetched<'a> {
    pub releases: &'a [ReleaseOut],
    /// Failed deliveries.
    pub deliveries: &'a [DeliveryOut],
    pub machines: &'a [Reporter],
    pub unstreamed: &'a [UnstreamedCondition],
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
pub fn attention(Fetched { releases, deliveries, machines, unstreamed }: Fetched<'_>) -> Attention {
    let files: Vec<_> = failed(releases, deliveries).map(DeliveryOut::name).collect();
    let covers_reports = covers_reports(releases);
    let mut codes = Vec::new();
    for (_, condition) in conditions(machines, covers_reports) {
        codes.extend((!codes.contains(&&condition.name)).then_some(&condition.name));
    }

    Attention {
        covers_reports: covers_reports || !files.is_empty(),
        names: Some(releases.iter().filter(|it| is_own_problem(it)).map(ReleaseOut::name).chain(files).collect()),
        machines: JUDGED.iter().filter_map(|state| Some(Affected::by(*state, releases)?.subject)).collect(),
        conditions: codes.len(),
        of_server: unstreamed.iter().map(|condition| (title(&condition.name), condition.severity)).collect(),
    }
}

/// Returns whether a name needs attention for more than the health of its machines, which is listed once for all names.
fn is_own_problem(ReleaseOut { facts, .. }: &ReleaseOut) -> bool {
    has_stuck_operation(facts)
        || facts.count(HealthState::NotStarted) > 0 && !facts.missing.is_empty()
        || facts.runs_level() <= VerdictLevel::Warning
}

/// An incomplete one waits for absent machines, which are problems of their own.
fn has_stuck_operation(facts: &FleetFacts) -> bool {
    facts
        .operation
        .as_ref()
        .is_some_and(|it| it.level() <= VerdictLevel::Warning && it.state != OperationState::Incomplete)
}

fn is_ill(facts: &FleetFacts) -> bool {
    facts.health_level() == VerdictLevel::Error
}

fn covers_reports(releases: &[ReleaseOut]) -> bool {
    let has_failed = |facts: &FleetFacts| {
        let operation = facts.operation.as_ref().filter(|it| it.level() != VerdictLevel::Idle);
        facts.failed > 0 || operation.is_some_and(|it| !it.failed.is_empty())
    };
    releases.iter().any(|ReleaseOut { facts, .. }| is_ill(facts) || has_failed(facts) || facts.drifted > 0)
}

/// The machines that have one kind of health under any name.
struct Affected<'a> {
    subject: String,
    /// A name's facts have only its first machines.
    known: Vec<&'a Exception>,
    count: usize,
}

impl<'a> Affected<'a> {
    fn by(health: HealthState, releases: &'a [ReleaseOut]) -> Option<Self> {
        let mut known: Vec<&Exception> = Vec::new();
        let mut largest = 0;
        let mut is_partial = false;
        for ReleaseOut { facts, .. } in releases {
            let own = facts.exceptions.iter().filter(|it| it.health == health);
            largest = largest.max(facts.count(health) as usize);
            is_partial |= own.clone().count() < facts.count(health) as usize;
            for machine in own {
                known.extend(known.iter().all(|it| it.id != machine.id).then_some(machine));
            }
        }

        let count = largest.max(known.len());
        let names = releases.iter().filter(|it| it.facts.count(health) > 0).count();
        let who = match known.as_slice() {
            [] => return None,
            [only] => format!("{} is", printable(&only.name)),
            _ if is_partial && names > 1 => format!("At least {count} machines are"),
            _ => format!("{count} machines are"),
        };
        Some(Self { subject: format!("{who} {}", health.word()), known, count })
    }
}

/// Returns the failed deliveries of the files that are not listed as deployed names already.
fn failed<'a>(releases: &[ReleaseOut], deliveries: &'a [DeliveryOut]) -> impl Iterator<Item = &'a DeliveryOut> {
    let is_covered = |it: &ReleaseOut| is_own_problem(it) || is_ill(&it.facts);
    let is_listed = move |file: &DeliveryOut| releases.iter().any(|it| it.id == file.id && is_covered(it));
    deliveries.iter().filter(move |file| file.counts.failed > 0 && !is_listed(file))
}

/// Returns the problems, the worst first.
pub fn list(model: &Model, fetched: Fetched<'_>, utc_offset_min: i32) -> Vec<Problem> {
    let Some(overview) = model.overview() else { return Vec::new() };
    let Fetched { releases, deliveries, machines, unstreamed } = fetched;
    let mut problems = of_server(model, overview, unstreamed, utc_offset_min);
    problems.extend(releases::matching(releases, "", true).into_iter().filter(|it| is_own_problem(it)).map(of_release));
    problems.extend(JUDGED.iter().filter_map(|state| of_health(*state, releases)));

    let mut files: Vec<_> = failed(releases, deliveries).filter_map(of_delivery).collect();
    files.sort_by_cached_key(|problem| format::natural(&problem.subject));
    problems.extend(files);

    problems.extend(of_peers(model, overview));
    problems.extend(of_machines(machines, covers_reports(releases)));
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
    unstreamed: &[UnstreamedCondition],
    utc_offset_min: i32,
) -> Vec<Problem> {
    let of_condition = |(condition, active): (&Condition, &ActiveCondition)| {
        let tone = tone_of(condition.severity());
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
    problems.extend(unstreamed.iter().map(|it| advice(tone_of(it.severity), title(&it.name), &it.detail, &it.name)));
    problems
}

fn tone_of(severity: Severity) -> Tone {
    match severity {
        Severity::Critical => Tone::Bad,
        Severity::Warning => Tone::Wait,
        Severity::Info => Tone::Idle,
    }
}

/// Turns a condition's code, such as `api_local_only`, into words.
fn title(code: &str) -> String {
    printable(&capitalised(&code.replace("api_", "API_").replace('_', " ")))
}

fn of_release(release @ ReleaseOut { facts, .. }: &ReleaseOut) -> Problem {
    let operation = if has_stuck_operation(facts) { Line::operation(facts) } else { None };
    let label = match facts.operation.as_ref().map(|it| it.state) {
        Some(OperationState::Aborted) => "Retry or discard",
        Some(OperationState::Paused) => "Resume or abort",
        Some(OperationState::Failed) => "Inspect or roll back",
        Some(OperationState::Blocked) => "Unblock",
        Some(_) | None => "Inspect",
    };

    let health = if facts.missing.is_empty() { None } else { Some(Line::health(facts)) };
    let runs = Some(Line::runs(facts)).filter(|line| line.tone <= Tone::Wait);
    let lines = [operation, health, runs];
    Problem {
        tone: lines.iter().flatten().map(|line| line.tone).min().unwrap_or(Tone::Wait),
        subject: releases::qualified(release),
        reason: joined(lines.map(|line| Some(line?.text))),
        action: (label, page_of(&release.name())),
        repair: None,
    }
}

fn of_health(state: HealthState, releases: &[ReleaseOut]) -> Option<Problem> {
    let Affected { subject, known, count } = Affected::by(state, releases)?;
    let (cause, action) = if let ([only], 1) = (known.as_slice(), count) {
        (only.reason.as_deref().map(printable), ("View the machine", route::machine(&only.id)))
    } else {
        let machines: Vec<_> = known.iter().map(|it| it.name.clone()).collect();
        let rest = if (1..count).contains(&known.len()) { ", among others" } else { "" };
        (Some(named(&machines) + rest), ("View the machines", route::machines_in(None)))
    };

    let names: Vec<_> = releases.iter().filter(|it| it.facts.count(state) > 0).map(ReleaseOut::name).collect();
    let reason = joined([cause, Some(format!("affects {}", named(&names)))]);
    Some(Problem { tone: state.level().into(), subject, reason, action, repair: None })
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
    Trouble::ALL.into_iter().filter_map(move |status| {
        let peers: Vec<_> = all.iter().filter(|(_, other)| *other == status).map(|(peer, _)| peer).collect();
        let names: Vec<_> = peers.iter().map(|peer| model.peer_label(peer)).collect();
        let action = match (peers.as_slice(), status) {
            ([], _) => return None,
            _ if !has_roster(overview) || matches!(status, Trouble::Frozen | Trouble::Isolated) => {
                ("View the peers", Tab::Live.address().to_owned())
            }
            ([only], _) => ("View the machine", route::machine(only)),
            (_, Trouble::Stopped) => ("View the machines", route::machines_in(Some(MachineState::Stopped))),
            (_, Trouble::Offline) => ("View the machines", route::machines_in(Some(MachineState::Offline))),
            _ => ("View the machines", route::machines_in(None)),
        };
        let subject = format!("{} {}", format::counted(peers.len() as u64, "machine"), status.word());
        let tone = if status == Trouble::Stopped { Tone::Wait } else { Tone::Bad };
        Some(Problem { tone, subject, reason: named(&names), action, repair: None })
    })
}

/// Returns the conditions that machines report. If `has_names`, those list the unhealthy and modified releases.
fn conditions(machines: &[Reporter], has_names: bool) -> impl Iterator<Item = (&String, &MachineCondition)> {
    let of_names = [ConditionCode::Unhealthy, ConditionCode::Drift].map(ConditionCode::code);
    let remote = machines.iter().filter(|machine| !machine.local);
    let all = remote.flat_map(|machine| machine.conditions.iter().map(|condition| (&machine.name, condition)));
    all.filter(move |(_, condition)| !(has_names && of_names.contains(&condition.name.as_str())))
}

fn of_machines(machines: &[Reporter], has_names: bool) -> impl Iterator<Item = Problem> {
    let mut groups = BTreeMap::new();
    for (machine, condition) in conditions(machines, has_names) {
        let (_, names) = groups.entry(&condition.name).or_insert_with(|| (&condition.detail, Vec::new()));
        names.push(machine.clone());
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
    use crate::model::headline::Headline;
    use crate::model::testing::{self, Fleet};
    use crate::releases::tests::release;

    /// Returns the header's problems, and the list.
    fn shown(mut fleet: Fleet, releases: &[ReleaseOut]) -> (String, Vec<Problem>) {
        let fetched = Fetched { releases, ..Fetched::default() };
        fleet.model.set_attention(attention(fetched));
        let problems = list(&fleet.model, fetched, 0);
        assert_eq!(Headline::count_problems(&fleet.model), problems.len());
        (Headline::parts(&fleet.model).unwrap().0, problems)
    }

    #[test]
    fn sick_machine_is_one_problem_that_leads_to_it() {
        let releases = ["a10", "a2", "a1"].map(|name| release(name, &[("unhealthy", 1), ("live", 29)], None));
        let mut fleet = Fleet::of(30);
        fleet.report(1, |machine| machine.files_failed = 3);
        fleet.emit(Event::ConditionRaised { condition: Condition::MachinesUnhealthy, detail: String::new() });

        let (header, problems) = shown(fleet, &releases);
        assert_eq!((header.as_str(), problems.len()), ("unhealthy-0 is unhealthy", 1));
        assert_eq!([&problems[0].subject, &problems[0].reason], [&header, "affects ci/a1, ci/a2, ci/a10"]);
        assert_eq!(problems[0].action.1, route::machine(&releases[0].machines[0].id));
    }

    #[test]
    fn stopped_machines_are_one_problem_and_hide_no_other() {
        let mut fleet = Fleet::of(10);
        fleet.set_state(2, MachineState::Stopped);
        fleet.set_state(10, MachineState::Stopped);
        let releases = ["live", "drifted"].map(|state| release(state, &[("stopped", 2), (state, 8)], None));

        let (header, problems) = shown(fleet, &releases);
        assert_eq!((header.as_str(), problems.len()), ("ci/drifted needs attention · 2 machines are stopped", 2));
        assert_eq!([&problems[0].subject, &problems[1].reason], ["ci/drifted", "web-2, web-10"]);
    }

    #[test]
    fn drained_machine_stays_a_problem_while_it_is_held() {
        let (header, problems) = shown(Fleet::of(12), &[release("a", &[("drained, held", 1), ("live", 11)], None)]);
        assert_eq!((header.as_str(), problems.len()), ("drained, held-0 is drained", 1));
    }

    #[test]
    fn failure_after_a_finished_operation_is_a_problem() {
        let mut release = release("a", &[("live", 2)], None);
        release.facts.failed = 1;

        let (header, problems) = shown(Fleet::of(2), &[release]);
        assert_eq!(header, "ci/a needs attention");
        assert_eq!((problems[0].tone, problems[0].reason.as_str()), (Tone::Bad, "v6 on 2; 1 failed to update"));
    }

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
        assert_eq!((Headline::count_problems(&fleet.model), problems[4].repair), (5, Some(REQUEUE)));
        assert_eq!(problems[1].reason, "Update to v7: failed on failed-0: check: odd");
    }
}
