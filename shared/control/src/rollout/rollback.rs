//! Plans a rollback, so that repeating the command continues it instead of going back again.

use crate::wire::deploy_status::VersionOut;
use crate::wire::releases::Origin;
use crate::wire::rollback::{RollbackAction, RollbackPlan, SkippedVersion};

const MAX_SKIPPED: usize = 5;

/// What the operator has asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// Undo the latest change, unless that is an unfinished rollback.
    Latest,
    /// Leave this version or candidate, unless that has been done.
    From(u64),
    To(u64),
}

/// The state of a rollout on top of the latest version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Candidate {
    #[default]
    None,
    Open,
    Aborted,
    Discarded,
}

#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    /// Judged, and sorted newest first.
    pub history: &'a [VersionOut],
    pub candidate: Candidate,
    /// Whether a machine has yet to leave a discarded candidate, and that has not failed.
    pub is_reverting: bool,
    /// Whether an expected machine has yet to finish the latest version, and that has not failed.
    pub is_spreading: bool,
}

/// Leaves the other names and the services to the caller.
pub fn plan(facts: Facts<'_>, goal: Goal) -> RollbackPlan {
    let latest = facts.latest();
    let has_candidate = matches!(facts.candidate, Candidate::Open | Candidate::Aborted);

    match goal {
        Goal::To(version) => facts.publish(version),
        Goal::Latest if has_candidate => facts.discard(RollbackAction::Discard),
        Goal::Latest if facts.is_reverting => facts.discard(RollbackAction::Join),
        Goal::Latest => {
            let unfinished = facts.restored_by(latest).filter(|_| facts.is_spreading);
            unfinished.map_or_else(|| facts.last_good(), |to| facts.join(to))
        }
        Goal::From(version) => facts.leave(version, has_candidate),
    }
}

impl Facts<'_> {
    fn latest(&self) -> u64 {
        self.history.first().map_or(0, |it| it.file.version)
    }

    fn version(&self, number: u64) -> Option<&VersionOut> {
        self.history.iter().find(|it| it.file.version == number)
    }

    /// Returns the version whose content `number` has restored, if it is a rollback.
    fn restored_by(&self, number: u64) -> Option<u64> {
        match self.version(number)?.note.origin {
            Some(Origin::Rollback { version }) => Some(version),
            Some(Origin::Promotion { .. }) | None => None,
        }
    }

    fn blank(&self, action: RollbackAction) -> RollbackPlan {
        let latest = self.latest();
        RollbackPlan { action, latest, from: latest, to: latest, ..RollbackPlan::default() }
    }

    fn leave(&self, from: u64, has_candidate: bool) -> RollbackPlan {
        let latest = self.latest();
        let next = from.saturating_add(1);
        if from == latest + 1 && self.candidate != Candidate::None {
            return self.discard(if has_candidate { RollbackAction::Discard } else { RollbackAction::Join });
        }

        // Suppose that the candidate v3 is discarded, and v2 is then rolled back. That rollback gets the number 3, and a
        // repeated `--from 3` must not undo it. Once it has failed, the hints name it with the same flag.
        let reuses_number = self.version(from.saturating_sub(1)).is_some_and(|base| !base.aborted.is_empty());
        let has_failed = self.version(from).and_then(|it| it.outcome).is_some_and(|outcome| outcome.failed > 0);
        let as_candidate = self.restored_by(from).filter(|_| reuses_number && !has_failed).map(|to| (from, to));
        let content = |number| self.version(number).map(|it| &it.file.content_hash);

        match self.restored_by(next).map(|to| (next, to)).or(as_candidate) {
            Some((rollback, to)) if rollback == latest && self.candidate != Candidate::Open => self.join(to),
            Some((rollback, _)) if content(rollback - 1) == content(latest) => {
                RollbackPlan { from, ..self.blank(RollbackAction::NotCurrent) }
            }
            Some((_, to)) => RollbackPlan { from, to, ..self.blank(RollbackAction::Past) },
            None if from == latest && self.candidate != Candidate::Open => self.last_good(),
            None => RollbackPlan { from, ..self.blank(RollbackAction::NotCurrent) },
        }
    }

    fn can_go_further(&self) -> bool {
        self.history.iter().any(|it| it.last_good == Some(true))
    }

    fn discard(&self, action: RollbackAction) -> RollbackPlan {
        RollbackPlan { from: self.latest() + 1, can_go_further: self.can_go_further(), ..self.blank(action) }
    }

    fn join(&self, to: u64) -> RollbackPlan {
        let from = self.latest().saturating_sub(1);
        RollbackPlan { from, to, can_go_further: self.can_go_further(), ..self.blank(RollbackAction::Join) }
    }

    fn publish(&self, to: u64) -> RollbackPlan {
        let objection = self.version(to).and_then(|it| it.objection.clone());
        RollbackPlan { to, objection, ..self.blank(RollbackAction::Publish) }
    }

    fn last_good(&self) -> RollbackPlan {
        let current = self.history.first().map(|it| &it.file.content_hash);
        let mut others = self.history.iter().filter(|it| !it.file.pruned && Some(&it.file.content_hash) != current);
        let skip = |it: &VersionOut| SkippedVersion {
            version: it.file.version,
            objection: it.objection.clone().unwrap_or_default(),
        };
        let skipped = others.clone().take_while(|it| it.last_good != Some(true)).take(MAX_SKIPPED).map(skip).collect();

        let Some(to) = others.clone().find(|it| it.last_good == Some(true)).map(|it| it.file.version) else {
            let action =
                if others.next().is_some() { RollbackAction::NoGoodVersion } else { RollbackAction::NoEarlierVersion };
            return RollbackPlan { skipped, ..self.blank(action) };
        };
        let withdrawn_by = self.restored_by(to + 1).map(|_| to + 1);
        RollbackPlan { withdrawn_by, skipped, ..self.publish(to) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::rollout::last_good::judge;
    use RollbackAction::{Discard, Join, NoEarlierVersion, NoGoodVersion, NotCurrent, Past, Publish};

    /// Each word is a version, oldest first. Its letter is the content. `!` marks a failure, `<N` a rollback to N, and `+`
    /// an aborted rollout on top.
    fn history(words: &str) -> Vec<VersionOut> {
        let version = |(index, word): (usize, &str)| {
            let failed = u32::from(word.contains('!'));
            let restored = word.split_once('<').map(|(_, to)| to.parse::<u64>().unwrap());
            let aborted = word.contains('+').then(|| json!({ "started_at": "", "size_bytes": 1, "content_hash": "z" }));
            let version = json!({
                "id": "f", "filename": "site", "owner_id": "ci", "version": index + 1, "size_bytes": 1,
                "content_type": "", "content_hash": word.get(..1), "created_at": "", "updated_at": "",
                "outcome": { "live": 1 - failed, "failed": failed, "offline": 0 },
                "origin": restored.map(|version| json!({ "kind": "rollback", "version": version })),
                "aborted": Vec::from_iter(aborted),
            });
            serde_json::from_value(version).unwrap()
        };
        let mut history: Vec<_> = words.split(' ').enumerate().map(version).collect();
        history.reverse();
        judge(&mut history, |_| 0);
        history
    }

    fn settled(history: &[VersionOut]) -> Facts<'_> {
        Facts { history, candidate: Candidate::None, is_reverting: false, is_spreading: false }
    }

    fn outline(facts: Facts<'_>, goal: Goal) -> (RollbackAction, u64, u64) {
        let plan = plan(facts, goal);
        (plan.action, plan.from, plan.to)
    }

    #[test]
    fn unfinished_rollback_is_joined_and_an_unfinished_push_is_undone() {
        for (words, expected) in [("a b a<1", (Join, 2, 1)), ("a b", (Publish, 2, 1))] {
            let history = history(words);
            assert_eq!(outline(Facts { is_spreading: true, ..settled(&history) }, Goal::Latest), expected);
        }
    }

    #[test]
    fn candidate_is_discarded_and_an_unfinished_discard_is_joined() {
        let history = history("a b");
        for (candidate, is_reverting, expected) in [
            (Candidate::Open, false, (Discard, 3, 2)),
            (Candidate::Aborted, true, (Discard, 3, 2)),
            (Candidate::Discarded, true, (Join, 3, 2)),
            (Candidate::Discarded, false, (Publish, 2, 1)),
        ] {
            assert_eq!(outline(Facts { candidate, is_reverting, ..settled(&history) }, Goal::Latest), expected);
        }
    }

    #[test]
    fn plan_that_restores_withdrawn_content_or_skips_a_version_is_doubtful() {
        for (words, warnings) in [
            ("a b c", &[][..]),
            ("a b a<1", &["v2 was rolled back by v3, and this restores it"]),
            ("a b! c", &["skipping v2, which failed on 1 machine"]),
        ] {
            let plan = plan(settled(&history(words)), Goal::Latest);
            assert_eq!(plan.warnings(), warnings);
            assert_eq!(plan.is_doubtful(), !warnings.is_empty());
        }
    }

    #[test]
    fn name_without_a_good_earlier_version_has_no_target() {
        assert_eq!(plan(settled(&history("a")), Goal::Latest).action, NoEarlierVersion);
        assert_eq!(plan(settled(&history("a! b")), Goal::Latest).action, NoGoodVersion);
    }

    #[test]
    fn from_leaves_its_version_at_most_once() {
        for (words, candidate, from, expected) in [
            ("a b", Candidate::None, 2, (Publish, 2, 1)),
            ("a b", Candidate::Aborted, 2, (Publish, 2, 1)),
            ("a b", Candidate::Open, 2, (NotCurrent, 2, 2)),
            ("a b", Candidate::Open, 3, (Discard, 3, 2)),
            ("a b", Candidate::Discarded, 3, (Join, 3, 2)),
            ("a b", Candidate::None, 3, (NotCurrent, 3, 2)),
            ("a b", Candidate::None, u64::MAX, (NotCurrent, u64::MAX, 2)),
            ("a b c", Candidate::None, 2, (NotCurrent, 2, 3)),
            ("a b a<1", Candidate::None, 2, (Join, 2, 1)),
            ("a b a<1", Candidate::None, 3, (Publish, 3, 2)),
            ("a b a<1", Candidate::Open, 2, (Past, 2, 1)),
            ("a b a<1 c", Candidate::None, 2, (Past, 2, 1)),
            ("a b a<1", Candidate::Aborted, 2, (Join, 2, 1)),
            ("a b a<1 b<2", Candidate::None, 2, (NotCurrent, 2, 4)),
            ("a b+ a<1", Candidate::None, 3, (Join, 2, 1)),
            ("a b+ a!<1", Candidate::None, 3, (Publish, 3, 2)),
        ] {
            let history = history(words);
            let facts = Facts { candidate, ..settled(&history) };
            assert_eq!(outline(facts, Goal::From(from)), expected, "{words}, {candidate:?}, from {from}");
        }
    }
}
