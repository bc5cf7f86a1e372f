//! Tests of the words, order and stages in which releases are shown.

use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::rollout::StagesOut;
use grapevine_control::wire::verdict::{Concerned, Verdict, VerdictState};
use grapevine_control::wire::wait::{Wait, WaitReason};
use serde_json::{Value, json};

use super::*;

/// Returns the release state and the verdict of a machine, given either.
fn states(word: &str, is_rolling_out: bool) -> (&str, &str) {
    match word {
        "unhealthy" => ("failed", word),
        "stopped" => ("offline", word),
        "unstarted" | "drifted" => ("live", word),
        "blocked" => ("ready", word),
        "failed" | "offline" | "live" => (word, word),
        _ if is_rolling_out => (word, "rolling_out"),
        "healthy" => (word, "live"),
        _ => (word, "changing"),
    }
}

/// Adds the verdict, as the server does.
fn judged(release: ReleaseOut) -> ReleaseOut {
    let rollout = release.stages.as_ref().map(|stages| match stages.state {
        StagesState::Aborted => VerdictState::Aborted,
        StagesState::Paused => VerdictState::Paused,
        _ => VerdictState::RollingOut,
    });
    let machine = release.machines.iter().min_by_key(|it| it.verdict).map(|it| Concerned {
        id: it.id,
        name: it.name.clone(),
        detail: it.error.as_ref().and_then(|error| error.lines().next()).map(str::to_owned),
    });
    let versions = release.machines.iter().filter_map(|it| it.live_version).collect();
    let verdict = Verdict::new(release.machines.iter().map(|it| (it.verdict, it.held)), rollout);
    ReleaseOut { verdict: Verdict { machine, versions, ..verdict }, ..release }
}

pub(crate) fn release(name: &str, machines: &[(&str, u32)], stages: Option<(&str, usize)>) -> ReleaseOut {
    let counts: BTreeMap<_, _> = machines.iter().map(|(word, count)| (states(word, false).0, *count)).collect();
    let each = machines.iter().flat_map(|(state, count)| (0..*count).map(move |number| (state, number)));
    let machine = |(state, number): (&&str, u32)| {
        let error = (*state == "failed")
            .then(|| format!("check: {}\noutput {number}", if number == 0 { "odd" } else { "bad" }));
        let name = format!("{state}-{number}");
        let (state, verdict) = states(state, stages.is_some());
        json!({ "id": "ab".repeat(32), "name": name, "state": state, "verdict": verdict, "live_version": 6, "error": error })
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
        "counts": counts, "machines": each.map(machine).collect::<Vec<_>>(),
    });
    judged(serde_json::from_str(&release.to_string()).unwrap())
}

#[test]
fn names_that_need_attention_come_first_and_say_why() {
    let all = [
        release("a", &[("live", 15), ("offline", 15)], None),
        release("b", &[("healthy", 5), ("ready", 27)], Some(("running", 3))),
        release("c", &[("downloading", 2), ("live", 1)], None),
        release("d", &[("healthy", 1), ("ready", 1)], Some(("paused", 2))),
        release("e", &[("failed", 1), ("live", 11)], Some(("aborted", 1))),
        release("f", &[("failed", 2), ("live", 1)], None),
        release("g", &[("stopped", 1)], None),
        release("h", &[("live", 2)], None),
    ];
    let line = |release: &&ReleaseOut| format!("{} | {}", status(release).marked(), status(release).detail);
    assert_eq!(
        matching(&all, "", false).iter().map(line).collect::<Vec<_>>(),
        [
            "✕ Aborted; back on v6 | why · failed-0, on v6: check: odd",
            "✕ v7 failed on 2 of 3 | failed-0, on v6: check: odd",
            "Live on 15 of 30 machines; 15 offline | offline-0, on v6",
            "Paused at stage 2 of 4 | passed on 1 of 2 so far · why",
            "Live on 0 of 1 machine; 1 stopped | stopped-0, on v6",
            "Rolling out, stage 3 of 4 | passed on 5 of 32 so far · at least 18 min 0 s left",
            "Downloading v7 | Live on 1 of 3",
            "✓ Live on 2 of 2 | ",
        ]
    );
    assert_eq!([matching(&all, "", true).len(), matching(&all, " CI/A", false).len()], [5, 1]);
}

#[test]
fn drift_needs_attention() {
    let release = ReleaseOut { drifted: 1, ..release("a", &[("drifted", 1), ("live", 1)], None) };
    let Status { tone, headline, .. } = status(&release);
    assert_eq!((tone, headline.as_str()), (Tone::Wait, "Drifted on 1 of 2 machines"));
    assert!(release.verdict.needs_attention());
    assert_eq!(release.remark().unwrap(), "drift on 1 machine");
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
            "✓ 1 machine | 1 failed, 1 healthy",
            "✓ Pause | ",
            "25%: 2 soaking, 54 s left | 2 soaking, 1 ready",
            "100% | 1 ready, 1 offline"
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
    grapevine_control::rollout::last_good::judge(&mut history, |_| 0);
    assert_eq!(history::last_good(&history), Some(2));
    let starting = VersionOut { outcome: None, ..history[0].clone() };
    let in_turns = release("a", &[("deploying", 1), ("ready", 1)], None);
    assert_eq!(history::current_outcome(&starting, &in_turns).1, "Deploying v7 in turns");
    let release = release("a", &[("failed", 2), ("live", 1)], None);
    let outcomes = [0, 1].map(|index| history::current_outcome(&history[index], &release).1);
    assert_eq!(outcomes, ["✕ v7 failed on 2 of 3", "✕ Failed on 2 of 3"]);
    assert_eq!(
        [6, 5, 3, 2].map(|target| history::warning(&history, target).unwrap_or_default()),
        [
            "v6 failed on 2 machines.",
            "v5 has the content of v6, which failed on 2 machines.",
            "v3 has the content of a rollout that was aborted: web failed.",
            "",
        ]
    );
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
    assert_eq!(machine_label(&aborted(&[Some(TrialOut::Rejected)], 1).machines[0]), "refused");
    let release = aborted(&[failed], 5);
    let boxes = stages::boxes(&release, release.stages.as_ref().unwrap(), |_| 0);
    assert_eq!([&boxes[0].detail, &boxes[3].detail], ["1 reverted", "untouched"]);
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
fn held_sick_machine_is_unhealthy() {
    let mut sick = release("a", &[("unhealthy", 1), ("live", 2)], None);
    sick.machines[0].held = true;
    let sick = judged(sick);
    assert_eq!([status(&sick).marked(), Status::of(&sick.verdict).marked()], ["✕ Unhealthy on 1 held machine"; 2]);
    assert_eq!(machine_label(&sick.machines[0]), "unhealthy");
}

#[test]
fn unstarted_service_names_what_it_lacks_and_is_live_nowhere() {
    let mut release = release("a", &[("unstarted", 30)], None);
    release.verdict.missing.insert("ci/env".to_owned());
    assert_eq!(status(&release).headline, "Not started on 30 of 30 machines; it lacks ci/env");
    assert_eq!(tally(&overall_counts(&release)), "30 not started");
    assert_eq!(map::lines(&release), ["30 not started on v6"]);
}

#[test]
fn promoted_candidate_is_live_before_its_machines_report_the_version() {
    let mut release = release("a", &[("healthy", 5)], None);
    release.machines[0].runs_candidate = true;
    assert_eq!(status(&release).marked(), "✓ Live on 5 of 5");
    assert_eq!(tally(&overall_counts(&release)), "5 live");
    assert_eq!(map::lines(&release), ["5 live on v6"]);
}

#[test]
fn blocked_rollout_names_the_machines_and_promises_no_time() {
    let mut release = release("a", &[("blocked", 2)], Some(("running", 1)));
    let machines = ["web-10", "web-2"].map(str::to_owned).into();
    release.verdict.wait = Some(Wait { reason: WaitReason::Drained, machines });
    assert_eq!(status(&release).headline, "Blocked at stage 1 of 4");
    assert_eq!(status(&release).explanation(), "Blocked by web-2, web-10 (drained) · passed on 0 of 2 so far");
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

    let changes = services::history(&[(&cert, &certs), (&key, &keys)]);
    let sizes: Vec<_> = changes.iter().map(|it| (it.at.as_str(), it.members.len())).collect();
    assert_eq!(sizes, [("4", 2), ("3", 2), ("2", 1), ("1", 1)]);
    assert_eq!(changes[0].outcome.0, Tone::Bad);

    assert_eq!(history::undone_sets(&certs, 5).unwrap(), "This undoes a set: ci/key also returns to v5.");
    assert_eq!(history::undone_sets(&certs, 7), None);
    assert!(history::undone_sets(&certs, 2).unwrap().starts_with("Any names"));

    let open = release("key", &[("ready", 1)], Some(("running", 1)));
    assert_eq!(services::rollback_target(&[(&cert, &certs)]), Some((&cert, 5)));
    assert_eq!(services::rollback_target(&[(&open, &keys), (&cert, &certs)]), None);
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
    assert_eq!(map::lines(&release), ["eu: failed-0 failed on v6 · 99 live on v6", "us: 100 live on v6"]);
    let peers: Vec<_> = graph.topology.peers.iter().map(|(id, ..)| *id).collect();
    let mut scene = Scene::default();
    scene.overlay = map::overlay(&release, &peers);
    scene.show(&graph, Size { width: 800.0, height: 600.0 }, true);
    let labels = labels::place(&scene, &std::collections::BTreeSet::new(), 13.0, false);
    assert_eq!(labels.iter().map(|label| &*label.text).collect::<Vec<_>>(), ["failed-0", "v6 failed"]);
}
