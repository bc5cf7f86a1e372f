//! Tests of the words, order and stages in which releases are shown.

use grapevine_control::rollout::last_good::{Circumstances, judge};
use grapevine_control::wire::deploy_status::{Outcome, VersionOut};
use grapevine_control::wire::facts::{ActivityOut, ActivityState, FleetFacts, HealthState, MachineFacts};
use grapevine_control::wire::operation::{Operation, OperationKind, OperationState, Subject};
use grapevine_control::wire::rollout::StagesOut;
use grapevine_control::wire::wait::{Wait, WaitReason};
use serde_json::{Value, json};

use super::*;

/// Returns the release state and the facts of a machine, given a word for them.
fn states(word: &str, name: &str, error: Option<String>) -> (&'static str, MachineFacts) {
    let (state, health, activity) = match word {
        "unhealthy" => ("failed", HealthState::Unhealthy, ActivityState::None),
        "failed" => ("failed", HealthState::Healthy, ActivityState::Failed),
        "offline" => ("offline", HealthState::Offline, ActivityState::None),
        "stopped" => ("offline", HealthState::Stopped, ActivityState::None),
        "drained, held" => ("pending", HealthState::Drained, ActivityState::None),
        "ready" => ("ready", HealthState::Healthy, ActivityState::Waiting),
        "deploying" => ("deploying", HealthState::Starting, ActivityState::Updating),
        "trying" => ("trying", HealthState::Healthy, ActivityState::Soaking),
        "healthy" => ("healthy", HealthState::Healthy, ActivityState::Passed),
        "live" | "drifted" => ("live", HealthState::Healthy, ActivityState::None),
        other => panic!("{other}"),
    };
    let facts = MachineFacts {
        health,
        reason: None,
        runs: vec![RunningOut { name: format!("ci/{name}"), version: 6, candidate: false }],
        activity: ActivityOut { error, ..ActivityOut::of(activity) },
        held: word.ends_with("held"),
        drifted: word == "drifted",
    };
    (state, facts)
}

/// Adds the summary, in a simpler way than the server.
fn summed(release: ReleaseOut) -> ReleaseOut {
    let with = |state| release.machines.iter().filter(move |it| it.facts.activity.state == state);
    let failed: Vec<_> = with(ActivityState::Failed).map(|it| it.name.clone()).collect();
    let state = match release.stages.as_ref().map(|stages| stages.state) {
        Some(StagesState::Aborted) => OperationState::Aborted,
        Some(StagesState::Paused) => OperationState::Paused,
        None if !failed.is_empty() => OperationState::Failed,
        None if with(ActivityState::Waiting).next().is_none() => OperationState::Finished,
        Some(_) | None => OperationState::Running,
    };

    let version = release.stages.as_ref().map_or(release.version, |stages| stages.version);
    let operation = Operation {
        kind: OperationKind::Push,
        staged: release.stages.is_some(),
        state,
        subject: Some(Subject { id: release.id.clone(), name: release.name(), version, ..Subject::default() }),
        stage: release.stages.as_ref().map(|stages| (stages.stage, 4)),
        done: release.count(ReleaseState::Healthy),
        total: release.total(),
        reason: release
            .stages
            .as_ref()
            .map_or_else(|| with(ActivityState::Failed).next()?.error.clone(), |it| it.reason.clone()),
        failed,
        ..Operation::default()
    };
    let facts = FleetFacts::of(release.machines.iter().map(|it| (it.id, it.name.as_str(), &it.facts)));
    ReleaseOut { facts: FleetFacts { operation: Some(operation), ..facts }, ..release }
}

pub(crate) fn release(name: &str, machines: &[(&str, u32)], stages: Option<(&str, usize)>) -> ReleaseOut {
    let counts: BTreeMap<_, _> = machines.iter().map(|(word, count)| (states(word, name, None).0, *count)).collect();
    let each = machines.iter().flat_map(|(state, count)| (0..*count).map(move |number| (state, number)));
    let machine = |(position, (word, number)): (usize, (&&str, u32))| {
        let error =
            (*word == "failed").then(|| format!("check: {}\noutput {number}", if number == 0 { "odd" } else { "bad" }));
        let (state, facts) = states(word, name, error.clone());
        json!({
            "id": format!("{position:064x}"), "name": format!("{word}-{number}"), "state": state, "facts": facts,
            "live_version": 6, "error": error,
        })
    };
    let stages = stages.map(|(state, stage)| {
        json!({
            "started_at": "", "state": state, "reason": "why", "stage": stage, "base_version": 7, "version": 8,
            "policy": { "stages": [1, "pause", "25%", "100%"], "max_parallel": 3, "soak_ms": 120_000 },
            "content_hash": "", "machines": 0, "healthy": counts.get("healthy").unwrap_or(&0), "failed": 0,
            "trying": [], "preparing": [], "reverting": [], "settled": false, "unstaged": [],
        })
    });
    let release = json!({
        "id": name, "owner_id": "ci", "filename": name, "version": 7, "changed_at": "", "note": {}, "stages": stages,
        "counts": counts, "machines": each.enumerate().map(machine).collect::<Vec<_>>(),
    });
    summed(serde_json::from_str(&release.to_string()).unwrap())
}

#[test]
fn names_that_need_attention_come_first_and_say_why() {
    let all = [
        release("a", &[("live", 15), ("offline", 15)], None),
        release("b", &[("healthy", 5), ("ready", 27)], Some(("running", 3))),
        release("c", &[("live", 2)], None),
        release("d", &[("drifted", 1), ("live", 1)], None),
        release("e", &[("failed", 1), ("live", 11)], Some(("aborted", 1))),
    ];
    let lines = |ReleaseOut { facts, .. }: &&ReleaseOut| {
        [Line::health(facts), Line::runs(facts), Line::operation(facts).unwrap()].map(|line| line.marked()).join(" | ")
    };
    assert_eq!(
        matching(&all, "", false).iter().map(lines).collect::<Vec<_>>(),
        [
            "✓ Healthy on 12 of 12 machines | v6 on 12 | ✕ Rollout of v8: aborted in stage 1 of 4: why",
            "Healthy on 15 of 30; 15 offline | v6 on 15 (last seen on 15 more) | Update to v7: finished",
            "✓ Healthy on 2 of 2 machines | v6 on 2; 1 drifted | Update to v7: finished",
            "✓ Healthy on 32 of 32 machines | v6 on 32 | Rollout of v8: stage 3 of 4; passed on 5 of 32",
            "✓ Healthy on 2 of 2 machines | v6 on 2 | Update to v7: finished",
        ]
    );
    assert_eq!([matching(&all, "", true).len(), matching(&all, " CI/A", false).len()], [3, 1]);
}

#[test]
fn no_zone_hides_the_exceptions_of_another() {
    let release = release("a", &[("live", 194), ("offline", 6)], None);
    let mut all: Vec<_> = release.machines.iter().map(machines::Machine::from).collect();
    for (number, machine) in all.iter_mut().enumerate() {
        machine.zone = Some(["eu", "us-2", "us-10"][number / 80].parse().unwrap());
    }

    let describe = |entry: machines::Entry| match entry {
        machines::Entry::Zone { name, health } => format!("{name}: {}", health.text),
        machines::Entry::Machine(machine) => machine.name,
        machines::Entry::Rest { count, .. } => format!("{count} more"),
    };
    let rows: Vec<_> = machines::entries(machines::matching(&all, ""), 9).into_iter().map(describe).collect();
    assert_eq!(
        rows.join(", "),
        "us-10: Healthy on 34 of 40; 6 offline, offline-0, offline-1, offline-2, offline-3, offline-4, offline-5, 34 more, \
         eu: Healthy on 80 of 80 machines, live-0, live-1, live-2, 77 more, \
         us-2: Healthy on 80 of 80 machines, live-80, live-81, live-82, 77 more"
    );
    assert_eq!(["OFFLINE", "v6", "live-19"].map(|search| machines::matching(&all, search).len()), [6, 200, 5]);
}

#[test]
fn zone_with_the_worst_machine_comes_first() {
    let release = release("a", &[("offline", 1), ("unhealthy", 1)], None);
    let mut all: Vec<_> = release.machines.iter().map(machines::Machine::from).collect();
    for (machine, zone) in all.iter_mut().zip(["a", "b"]) {
        machine.zone = Some(zone.parse().unwrap());
    }
    assert_eq!(machines::entries(machines::matching(&all, ""), 9)[0].key(), "zone b");
}

#[test]
fn only_a_service_of_one_artifact_shares_its_page() {
    let of = |services: &[&str], name| ReleaseOut {
        services: services.iter().map(|it| (*it).to_owned()).collect(),
        ..release(name, &[("live", 1)], None)
    };
    let mut lacking = of(&["mail"], "mail");
    lacking.facts.missing.insert("ci/mail-env".to_owned());
    let all =
        [of(&["blog"], "posts"), of(&["shop"], "code"), of(&["shop"], "env"), of(&["web", "worker"], "app"), lacking];
    assert_eq!(all.iter().filter_map(|it| sole_service(it, &all)).collect::<Vec<_>>(), ["blog"]);
}

#[test]
fn machines_are_in_their_stages_and_the_soak_counts_down() {
    let machines = [("failed", 1), ("healthy", 1), ("trying", 2), ("ready", 2), ("offline", 1)];
    let mut release = release("a", &machines, Some(("running", 3)));
    for (machine, stage) in release.machines.iter_mut().zip([1, 1, 3, 3, 3, 4]) {
        machine.stage = Some(stage);
    }
    release.machines[2].soak_ends_at = Some("54".to_owned());
    release.machines[3].soak_ends_at = Some("7".to_owned());
    let boxes = stages::boxes(&release, release.stages.as_ref().unwrap(), |time| time.parse().unwrap());
    assert_eq!(
        boxes.iter().map(|stage| format!("{} | {}", stage.title, stage.detail)).collect::<Vec<_>>(),
        [
            "✓ 1 machine | 1 failed, 1 passed",
            "✓ Pause | ",
            "25%: 2 soaking, 54 s left | 2 soaking, 1 waiting",
            "100% | 1 waiting, 1 offline"
        ]
    );
}

#[test]
fn errors_are_grouped_by_their_first_line() {
    let release = release("a", &[("failed", 3), ("live", 1)], None);
    let groups: Vec<_> =
        error_groups(&release.machines).into_iter().map(|(error, names)| (error, names.len())).collect();
    assert_eq!(groups, [("check: bad\noutput 1", 2), ("check: odd\noutput 0", 1)]);
}

#[test]
fn content_that_ever_failed_is_not_a_good_version() {
    let version = |(number, content, live, failed): (u64, &str, u32, u32)| -> Value {
        let aborted = json!({ "started_at": "", "size_bytes": 1, "content_hash": "e", "reason": "web failed" });
        json!({
            "id": "f", "filename": "f", "owner_id": "ci", "version": number, "size_bytes": 1, "content_type": "",
            "content_hash": content, "created_at": "", "updated_at": "", "aborted": [aborted],
            "outcome": { "live": live, "failed": failed, "offline": 0 },
        })
    };
    let versions = [(7, "a", 0, 1), (6, "b", 1, 2), (5, "b", 3, 0), (4, "c", 0, 0), (3, "e", 3, 0), (2, "d", 3, 0)];
    let mut history: Vec<VersionOut> = serde_json::from_str(&json!(versions.map(version)).to_string()).unwrap();
    judge(&mut history, |_| Circumstances::default());
    assert_eq!(history::last_good(&history), Some(2));
    let starting = VersionOut { outcome: None, ..history[0].clone() };
    let in_turns = release("a", &[("deploying", 1), ("ready", 1)], None);
    assert_eq!(history::current_outcome(&starting, &in_turns).1, "Runs on 0 of 2 so far");
    let release = release("a", &[("failed", 2), ("live", 1)], None);
    let outcomes = [0, 1].map(|index| history::current_outcome(&history[index], &release).1);
    assert_eq!(outcomes, ["✕ Failed on 1 of 1", "✕ Failed on 2 of 3"]);
    assert_eq!(
        [1, 2, 4, 5].map(|index| history[index].objection.clone().unwrap_or_default()),
        [
            "failed on 2 machines",
            "has the content of v6, which failed on 2 machines",
            "has the content of a rollout that was aborted: web failed",
            "",
        ]
    );
}

#[test]
fn version_that_hung_later_went_live_and_did_not_fail() {
    let version = json!({
        "id": "f", "filename": "f", "owner_id": "ci", "version": 1, "size_bytes": 1, "content_type": "",
        "content_hash": "", "created_at": "", "updated_at": "",
        "outcome": { "live": 3, "unhealthy": 2, "failed": 0, "offline": 0 },
    });
    let version: VersionOut = serde_json::from_str(&version.to_string()).unwrap();
    assert_eq!(history::outcome(&version), (Tone::Wait, "Went live on 3 of 3; 2 unhealthy later".to_owned()));
}

#[test]
fn abort_says_where_it_stopped_and_calls_the_later_stages_untouched() {
    let aborted = |trials: &[Option<TrialOut>], total| {
        let mut release = release("a", &[("live", total)], Some(("aborted", 1)));
        for (machine, trial) in release.machines.iter_mut().zip(trials) {
            machine.trial = *trial;
            machine.stage = Some(1);
        }
        release
    };
    let [failed, granted] = [TrialOut::Failed, TrialOut::Granted].map(Some);
    for (trials, total, expected) in [
        (vec![failed], 5, "Stopped at live-0. The other four never ran it."),
        (vec![failed], 2, "Stopped at live-0. The other machine never ran it."),
        (vec![failed, failed], 2, "Stopped at live-0, live-1."),
        (vec![granted, failed], 200, "Stopped at live-1. 1 other machine ran it too. The other 198 never ran it."),
        (vec![Some(TrialOut::Rejected)], 3, "Stopped at live-0. The other two never ran it."),
        (vec![granted], 3, "Stopped after 1 machine. The other two never ran it."),
    ] {
        assert_eq!(extent_of_abort(&aborted(&trials, total)).as_deref(), Some(expected));
    }
    for (failures, expected) in [(0, "Stopped before any machine ran it."), (1, "Stopped at a machine that has left.")]
    {
        let mut release = aborted(&[], 1);
        release.stages = release.stages.map(|stages| StagesOut { healthy: 0, failed: failures, ..stages });
        assert!(extent_of_abort(&release).unwrap().starts_with(expected));
    }
    let mut release = aborted(&[failed], 5);
    release.machines[0].facts.activity.state = ActivityState::Failed;
    let boxes = stages::boxes(&release, release.stages.as_ref().unwrap(), |_| 0);
    assert_eq!([&boxes[0].detail, &boxes[3].detail], ["1 failed", "untouched"]);
}

#[test]
fn withdrawn_candidate_is_not_mistaken_for_the_version_that_took_its_number() {
    let mut machine = release("a", &[("ready", 1)], None).machines.remove(0);
    (machine.live_version, machine.runs_candidate) = (Some(6), true);
    assert_eq!(live_version(&machine), "withdrawn v6");
    machine.trial = Some(TrialOut::Granted);
    assert_eq!(live_version(&machine), "v6");
}

#[test]
fn names_of_a_service_are_adjacent() {
    let of = |service: &str, release| ReleaseOut { services: vec![service.to_owned()], ..release };
    let all = [
        of("shop", release("code", &[("failed", 1), ("live", 1)], None)),
        release("hosts", &[("live", 2)], None),
        of("blog", release("posts", &[("live", 2)], Some(("aborted", 1)))),
        of("shop", release("env", &[("live", 2)], None)),
        of("wiki", release("pages", &[("live", 1), ("offline", 1)], None)),
    ];
    let mut rows: Vec<_> = all.iter().collect();
    services::gather(&mut rows);
    assert_eq!(rows.iter().map(|row| &*row.id).collect::<Vec<_>>(), ["code", "env", "hosts", "posts", "pages"]);
}

#[test]
fn blocked_rollout_names_its_machines_once() {
    let mut facts = release("a", &[("ready", 2)], Some(("running", 1))).facts;
    let machines = ["web-10", "web-2"].map(str::to_owned).into();
    let wait = Some(Wait { reason: WaitReason::Drained, machines, complication: None });
    facts.operation = facts.operation.map(|it| Operation { state: OperationState::Blocked, wait, ..it });
    assert_eq!(Line::operation(&facts).unwrap().text, "Rollout of v8: blocked by web-2, web-10 (drained)");
    assert_eq!(Line::operation_above_details(&facts, false).unwrap().text, "Rollout of v8: blocked");
}

#[test]
fn set_is_one_entry_of_the_history_and_is_rolled_back_as_one() {
    let version = |number: u64, at: &str, other: Option<(&str, u64)>| -> VersionOut {
        let with = Vec::from_iter(other.map(|(name, version)| json!({ "name": name, "version": version })));
        let version = json!({
            "id": "f", "filename": "f", "owner_id": "ci", "version": number, "size_bytes": 1, "content_type": "",
            "content_hash": "", "created_at": "", "updated_at": at, "with": with, "last_good": other.is_none(),
        });
        serde_json::from_str(&version.to_string()).unwrap()
    };
    let certs = [version(7, "4", Some(("ci/key", 7))), version(6, "3", Some(("ci/key", 6))), version(5, "1", None)];
    let keys = [version(7, "4", Some(("ci/cert", 7))), version(6, "3", Some(("ci/cert", 6))), version(5, "2", None)];
    let cert = release("cert", &[("live", 1)], None);
    let key = release("key", &[("failed", 1)], None);

    let keys = keys.map(|version| VersionOut { outcome: Some(Outcome { failed: 1, ..Outcome::default() }), ..version });
    let changes = services::history(&[(&cert, &certs), (&key, &keys)]);
    let sizes: Vec<_> = changes.iter().map(|it| (it.at.as_str(), it.members.len())).collect();
    assert_eq!(sizes, [("4", 2), ("3", 2), ("2", 1), ("1", 1)]);
    assert_eq!(changes[0].outcome.0, Tone::Bad);

    let open = release("key", &[("ready", 1)], Some(("running", 1)));
    let names = [open.clone(), ReleaseOut { changed_at: "later".to_owned(), ..cert }];
    assert_eq!(services::foremost(&open.facts, &names), Some(&names[0]));
    assert_eq!(services::foremost(&FleetFacts::default(), &names), Some(&names[1]));
}

#[test]
fn large_fleet_is_grouped_by_zone_and_only_its_exceptions_are_named() {
    use crate::layout::scene::{Graph, Scene, Topology};
    use crate::layout::{Size, labels};

    let mut release = release("a", &[("failed", 1), ("live", 199)], None);
    let mut graph = Graph { topology: Topology::default(), ..Graph::default() };
    for (number, machine) in (0..200_u8).zip(&mut release.machines) {
        machine.id = shared::ids::PeerId([number; 32]);
        machine.zone = Some(["eu", "us"][usize::from(number % 2)].parse().unwrap());
        let state = shared::wire::event::PeerState::Remote;
        graph.topology.peers.push((machine.id, number.into(), state, machine.name.clone()));
    }
    assert_eq!(map::lines(&release), ["eu: failed-0 failed on v6 · 99 healthy on v6", "us: 100 healthy on v6"]);
    let peers: Vec<_> = graph.topology.peers.iter().map(|(id, ..)| *id).collect();
    let mut scene = Scene::default();
    scene.overlay = map::overlay(&release, &peers);
    scene.show(&graph, Size { width: 800.0, height: 600.0 }, true);
    let labels = labels::annotate(&scene, &std::collections::BTreeSet::new(), 13.0, false).labels;
    assert_eq!(labels.iter().map(|label| &*label.text).collect::<Vec<_>>(), ["failed-0", "v6 failed"]);
}
