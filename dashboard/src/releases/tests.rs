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
