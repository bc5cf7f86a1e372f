//! The plan of a rollback in each situation.

use OperationOutcome::{Failed, Open, Succeeded};
use RollbackAction::{Ambiguous, Choose, Discard, Join, NoEarlierVersion, NoGoodVersion, NotCurrent, Past, Publish};
use serde_json::json;
use shared::wire::fleet::RolloutCounts;

use super::*;
use crate::rollout::last_good::{Circumstances, judge};
use crate::wire::operation::{OperationOutcome, Subject};

/// The content of every candidate.
const CANDIDATE: &str = "z";

/// Each word is a version, oldest first. Its letter is the content, or `_` if that is pruned. `!` marks a failure, `+` an
/// aborted rollout on top, and `<N` a rollback to N.
fn history(words: &str) -> Vec<VersionOut> {
    let words: Vec<_> = words.split(' ').collect();
    let version = |(index, word): (usize, &&str)| {
        let failed = u32::from(word.contains('!'));
        let restored = word.split_once('<').map(|(_, to)| to.parse::<u64>().unwrap());
        let aborted =
            word.contains('+').then(|| json!({ "started_at": "", "size_bytes": 1, "content_hash": CANDIDATE }));
        let version = json!({
            "id": "f", "filename": "site", "owner_id": "ci", "version": index + 1, "size_bytes": 1,
            "content_type": "", "content_hash": word.get(..1).unwrap().replace('_', ""), "pruned": word.starts_with('_'),
            "created_at": "", "updated_at": "", "outcome": { "live": 1 - failed, "failed": failed, "offline": 0 },
            "origin": restored.map(|version| json!({ "kind": "rollback", "version": version })),
            "aborted": Vec::from_iter(aborted),
        });
        serde_json::from_value(version).unwrap()
    };
    let mut history: Vec<_> = words.iter().enumerate().rev().map(version).collect();
    judge(&mut history, |it| {
        let next = words.get(usize::try_from(it.file.version).unwrap());
        let is_withdrawn = next.is_some_and(|next| next.contains('<') && !next.contains('!'));
        Circumstances { withdrawn_by: is_withdrawn.then_some(it.file.version + 1), ..Circumstances::default() }
    });
    history
}

fn operation(id: u64, kind: OperationKind, (version, content): (u64, &str), outcome: OperationOutcome) -> Operation {
    let subject = Subject { version, content_hash: content.to_owned(), ..Subject::default() };
    Operation { id: Some(OperationId(id)), kind, outcome, subject: Some(subject), ..Operation::default() }
}

fn plan_for(words: &str, candidate: Candidate, operations: &[Operation], goal: Goal) -> RollbackPlan {
    let candidate_hash = (candidate != Candidate::None).then_some(CANDIDATE);
    plan(Facts { history: &history(words), operations, candidate, candidate_hash }, goal)
}

fn outline(plan: &RollbackPlan) -> (RollbackAction, u64, u64) {
    (plan.action, plan.from, plan.to)
}

#[test]
fn earlier_rollback_is_joined_left_alone_or_retried() {
    for (outcome, expected, finished) in
        [(Open, (Join, 2, 1), false), (Succeeded, (Join, 2, 1), true), (Failed, (Publish, 3, 3), false)]
    {
        let operations = [operation(7, OperationKind::Rollback, (3, "a"), outcome)];
        for goal in [Goal::Latest, Goal::From(2)] {
            let plan = plan_for("a b a<1", Candidate::None, &operations, goal);
            assert_eq!((outline(&plan), plan.finished), (expected, finished), "{outcome:?}, {goal:?}");
        }
    }
}

#[test]
fn rollback_without_an_operation_has_finished() {
    let plan = plan_for("a b c b<2", Candidate::None, &[], Goal::Latest);
    assert_eq!((outline(&plan), plan.finished), ((Join, 3, 2), true));
    assert_eq!(plan.further, Some(Further { to: 1, from: None }), "the way back passes the withdrawn v3");
}

#[test]
fn rollback_that_no_operation_follows_is_retried_while_machines_lack_it() {
    let mut history = history("a b a<1");
    history[0].file.rollout = Some(RolloutCounts { expected: 2, done: 1, pending: 1, ..RolloutCounts::default() });

    let superseded = [operation(7, OperationKind::Rollback, (3, "a"), OperationOutcome::Superseded)];
    for operations in [&superseded[..], &[]] {
        let facts = Facts { history: &history, operations, candidate: Candidate::None, candidate_hash: None };
        assert_eq!(outline(&plan(facts, Goal::Latest)), (Publish, 3, 3));
    }
}

#[test]
fn candidate_is_discarded_once() {
    for (candidate, outcome, expected, finished) in [
        (Candidate::Open, Succeeded, (Discard, 3, 2), false),
        (Candidate::Aborted, Succeeded, (Discard, 3, 2), false),
        (Candidate::Discarded, Open, (Join, 3, 2), false),
        (Candidate::Discarded, Succeeded, (Join, 3, 2), true),
        (Candidate::Discarded, Failed, (Publish, 2, 2), false),
    ] {
        let operations = [
            operation(8, OperationKind::Discard, (2, "b"), outcome),
            operation(7, OperationKind::Push, (2, "b"), Succeeded),
        ];
        let plan = plan_for("a b", candidate, &operations, Goal::Latest);
        assert_eq!((outline(&plan), plan.finished), (expected, finished), "{candidate:?}, {outcome:?}");
        assert!(outcome == Failed || plan.further == Some(Further { to: 1, from: Some(OperationId(7)) }));
    }
}

#[test]
fn operator_chooses_if_anything_speaks_against_the_previous_version() {
    for (words, goal, expected, warnings) in [
        ("a b c", Goal::Latest, (Publish, 3, 2), &[][..]),
        ("a b b", Goal::Latest, (Publish, 3, 1), &[]),
        ("a b! c", Goal::Latest, (Choose, 3, 1), &["skipping v2, which failed on 1 machine"]),
        ("a _ _ c", Goal::Latest, (Choose, 4, 1), &["skipping v3, which was pruned"]),
        ("a b c b<2", Goal::From(4), (Choose, 4, 1), &["skipping v3, which was rolled back by v4"]),
        ("a b a<1", Goal::From(3), (NoGoodVersion, 3, 3), &["skipping v2, which was rolled back by v3"]),
        ("a b a<1", Goal::To(2), (Publish, 3, 2), &["v2 was rolled back by v3"]),
        ("a! b", Goal::Latest, (NoGoodVersion, 2, 2), &["skipping v1, which failed on 1 machine"]),
        ("_ b", Goal::Latest, (NoEarlierVersion, 2, 2), &[]),
        ("a", Goal::Latest, (NoEarlierVersion, 1, 1), &[]),
    ] {
        let plan = plan_for(words, Candidate::None, &[], goal);
        assert_eq!(outline(&plan), expected, "{words}");
        assert_eq!(plan.warnings(), warnings);
    }
}

#[test]
fn from_leaves_its_version_at_most_once() {
    for (words, candidate, from, expected) in [
        ("a b", Candidate::None, 2, (Publish, 2, 1)),
        ("a b+", Candidate::Aborted, 2, (Publish, 2, 1)),
        ("a b", Candidate::Open, 2, (NotCurrent, 2, 2)),
        ("a b", Candidate::Open, 3, (Discard, 3, 2)),
        ("a b+", Candidate::Discarded, 3, (Join, 3, 2)),
        ("a b", Candidate::None, 3, (NotCurrent, 3, 2)),
        ("a b", Candidate::None, u64::MAX, (NotCurrent, u64::MAX, 2)),
        ("a b c", Candidate::None, 2, (NotCurrent, 2, 3)),
        ("a b a<1", Candidate::Open, 2, (Past, 2, 1)),
        ("a b a<1 c", Candidate::None, 2, (Past, 2, 1)),
        ("a b a+<1", Candidate::Aborted, 2, (Join, 2, 1)),
        ("a b a<1 b<2", Candidate::None, 2, (NotCurrent, 2, 4)),
        ("a b a!<1", Candidate::None, 3, (Publish, 3, 2)),
        ("a b+ c", Candidate::None, 3, (Ambiguous, 3, 3)),
        ("a b+ a<1", Candidate::None, 3, (Ambiguous, 3, 3)),
        ("a b+ z", Candidate::None, 3, (Publish, 3, 2)),
    ] {
        assert_eq!(
            outline(&plan_for(words, candidate, &[], Goal::From(from))),
            expected,
            "{words}, {candidate:?}, {from}"
        );
    }
}

#[test]
fn operation_tells_a_fix_from_the_candidate_whose_number_it_has() {
    let operations = [
        operation(8, OperationKind::Push, (3, "c"), Succeeded),
        operation(7, OperationKind::Push, (3, CANDIDATE), OperationOutcome::Aborted),
    ];
    let plan = |words, goal| plan_for(words, Candidate::None, &operations, goal);
    let from = |words, id| outline(&plan(words, Goal::FromOperation(OperationId(id))));

    assert_eq!(plan("a b+ c", Goal::From(3)).operation, Some(OperationId(8)));
    assert_eq!([8, 7, 9].map(|id| from("a b+ c", id)), [(Publish, 3, 2), (NotCurrent, 3, 3), (NotCurrent, 0, 3)]);
    assert_eq!(from("a b+ a<1", 7), (Past, 3, 1));
}
