//! Tests of the words, order and stages in which releases are shown.

use grapevine_control::wire::deploy_status::VersionOut;
use serde_json::{Value, json};

use super::*;

pub(crate) fn release(name: &str, machines: &[(&str, u32)], stages: Option<(&str, usize)>) -> ReleaseOut {
    let counts: BTreeMap<_, _> = machines.iter().copied().collect();
    let each = machines.iter().flat_map(|(state, count)| (0..*count).map(move |number| (state, number)));
    let machine = |(state, number): (&&str, u32)| {
        let error = (*state == "failed")
            .then(|| format!("check: {}\noutput {number}", if number == 0 { "odd" } else { "bad" }));
        json!({ "id": "ab".repeat(32), "name": format!("{state}-{number}"), "state": state, "live_version": 6, "error": error })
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
    serde_json::from_str(&release.to_string()).unwrap()
}

#[test]
fn names_that_need_attention_come_first_and_say_why() {
    let all = [
        release("a", &[("live", 31), ("offline", 1)], None),
        release("b", &[("healthy", 5), ("ready", 27)], Some(("running", 3))),
        release("c", &[("downloading", 2), ("live", 1)], None),
        release("d", &[("healthy", 1), ("ready", 1)], Some(("paused", 2))),
        release("e", &[("failed", 1), ("live", 11)], Some(("aborted", 1))),
        release("f", &[("failed", 2), ("live", 1)], None),
        release("g", &[("offline", 1)], None),
    ];
    let line = |release: &&ReleaseOut| format!("{} | {}", status(release).headline, status(release).detail);
    assert_eq!(
        matching(&all, "", false).iter().map(line).collect::<Vec<_>>(),
        [
            "✕ Aborted; back on v7 | why · failed-0, on v6: check: odd",
            "✕ v7 failed on 2 of 3 | failed-0, on v6: check: odd",
            "Paused at stage 2 of 4 | passed on 1 of 2 so far · why",
            "Downloading v7 | Live on 1 of 3",
            "Every machine is offline | offline-0 is offline, on v6",
            "Rolling out, stage 3 of 4 | passed on 5 of 32 so far · at least 18 min 0 s left",
            "✓ Live on 31 of 32 | offline-0 is offline, on v6",
        ]
    );
    assert_eq!([matching(&all, "", true).len(), matching(&all, " CI/A", false).len()], [3, 1]);
}

#[test]
fn drift_needs_attention() {
    let release = ReleaseOut { drifted: 1, ..release("a", &[("live", 2)], None) };
    let Status { tone, headline, .. } = status(&release);
    assert_eq!((tone, headline.as_str()), (Tone::Wait, "Live on 2 of 2; drift on 1 machine"));
    assert!(needs_attention(&release));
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
        assert_eq!(verdict(&aborted(&trials, total)).as_deref(), Some(expected));
    }
    for (failures, expected) in [(0, "Stopped before any machine ran it."), (1, "Stopped at a machine that has left.")]
    {
        let mut release = aborted(&[], 1);
        release.stages = release.stages.map(|stages| StagesOut { healthy: 0, failed: failures, ..stages });
        assert!(verdict(&release).unwrap().starts_with(expected));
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
fn names_of_a_service_are_adjacent_and_share_its_worst_health() {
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
    let health = [3, 2, 4].map(|index| services::health(&all, &all[index]).1);
    assert_eq!(health, ["✕ Failing", "✓ Healthy", "Unknown on offline machines"]);
    let linked = [of("shop", ReleaseOut { unstarted: 2, ..release("code", &[("live", 2)], None) })];
    assert_eq!(services::health(&linked, &linked[0]).1, "Not started: a name is missing");
    assert_eq!(status(&linked[0]).headline, "Not started on 2 of 2");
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
