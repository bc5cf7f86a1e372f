//! Plans a rollback, so that repeating the command continues it instead of going back again.

use std::collections::BTreeSet;

use crate::wire::deploy_status::VersionOut;
use crate::wire::operation::{Operation, OperationId, OperationKind, OperationOutcome};
use crate::wire::releases::Origin;
use crate::wire::rollback::{Further, RollbackAction, RollbackPlan, SkippedVersion};

#[cfg(test)]
mod tests;

const MAX_SKIPPED: usize = 5;

/// What the operator has asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// Undo the latest change, unless that is a rollback or a discard.
    Latest,
    /// Leave the version or candidate with this number, unless that has been done.
    From(u64),
    /// The same for the version or candidate of this operation.
    FromOperation(OperationId),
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
    /// The pushes, promotions, rollbacks and discards, newest first. Each has this name as its subject.
    pub operations: &'a [Operation],
    pub candidate: Candidate,
    /// The content hash of that candidate.
    pub candidate_hash: Option<&'a str>,
}

/// Leaves the message, the other names and the services to the caller.
pub fn plan(facts: Facts<'_>, goal: Goal) -> RollbackPlan {
    match goal {
        Goal::To(version) => facts.publish(version),
        Goal::Latest => facts.undo_latest(),
        Goal::From(number) => facts.leave_number(number),
        Goal::FromOperation(id) => {
            let operation = facts.operations.iter().find(|it| it.id == Some(id));
            match operation.and_then(|it| it.subject.as_ref()) {
                Some(subject) => facts.leave(subject.version, &subject.content_hash),
                None => facts.refuse(RollbackAction::NotCurrent, 0),
            }
        }
    }
}

impl Facts<'_> {
    fn latest(&self) -> u64 {
        self.history.first().map_or(0, |it| it.file.version)
    }

    fn version(&self, number: u64) -> Option<&VersionOut> {
        self.history.iter().find(|it| it.file.version == number)
    }

    /// Is empty for a pruned version.
    fn content(&self, number: u64) -> Option<&str> {
        self.version(number).map(|it| it.file.content_hash.as_str())
    }

    /// Returns the version whose content `number` has restored, if it is a rollback.
    fn restored_by(&self, number: u64) -> Option<u64> {
        match self.version(number)?.note.origin {
            Some(Origin::Rollback { version }) => Some(version),
            Some(Origin::Promotion { .. }) | None => None,
        }
    }

    /// Returns the operations that lead to this version or candidate.
    fn operations_on(&self, number: u64, content: Option<&str>) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(move |operation| {
            operation
                .subject
                .as_ref()
                .is_some_and(|it| (it.version, Some(it.content_hash.as_str())) == (number, content))
        })
    }

    fn latest_operation(&self, kind: OperationKind) -> Option<&Operation> {
        self.operations_on(self.latest(), self.content(self.latest())).find(|it| it.kind == kind)
    }

    fn blank(&self, action: RollbackAction) -> RollbackPlan {
        let latest = self.latest();
        RollbackPlan { action, latest, from: latest, to: latest, ..RollbackPlan::default() }
    }

    fn refuse(&self, action: RollbackAction, from: u64) -> RollbackPlan {
        RollbackPlan { from, ..self.blank(action) }
    }

    fn undo_latest(&self) -> RollbackPlan {
        match self.restored_by(self.latest()) {
            _ if self.candidate != Candidate::None => self.leave_candidate(),
            Some(to) => self.continue_rollback(to),
            None => self.previous(),
        }
    }

    /// A push after an abort, and a rollback after a discard, get the number of the candidate.
    fn leave_number(&self, number: u64) -> RollbackPlan {
        let aborted = self.version(number.saturating_sub(1)).into_iter().flat_map(|base| &base.aborted);
        let candidate = self.candidate_hash.filter(|_| number == self.latest() + 1);
        let current = candidate.or(self.content(number));
        let contents: BTreeSet<_> = aborted.map(|it| it.content_hash.as_str()).chain(current).collect();

        match Vec::from_iter(contents).as_slice() {
            [] => self.refuse(RollbackAction::NotCurrent, number),
            [content] => self.leave(number, content),
            _ => {
                let operation = self.operations_on(number, current).find_map(|it| it.id);
                RollbackPlan { operation, ..self.refuse(RollbackAction::Ambiguous, number) }
            }
        }
    }

    fn leave(&self, from: u64, content: &str) -> RollbackPlan {
        let latest = self.latest();
        if from == latest + 1 && self.candidate_hash == Some(content) {
            return self.leave_candidate();
        }
        if self.content(from).is_none_or(|own| !own.is_empty() && own != content) {
            // It was a candidate. A rollback that has its number has also ended it.
            return match self.restored_by(from) {
                Some(to) => RollbackPlan { from, to, ..self.blank(RollbackAction::Past) },
                None => self.refuse(RollbackAction::NotCurrent, from),
            };
        }

        match self.restored_by(from + 1) {
            Some(to) if from + 1 == latest && self.candidate != Candidate::Open => self.continue_rollback(to),
            Some(_) if self.content(latest) == Some(content) => self.refuse(RollbackAction::NotCurrent, from),
            Some(to) => RollbackPlan { from, to, ..self.blank(RollbackAction::Past) },
            None if from == latest && self.candidate != Candidate::Open => self.previous(),
            None => self.refuse(RollbackAction::NotCurrent, from),
        }
    }

    fn leave_candidate(&self) -> RollbackPlan {
        let plan = RollbackPlan { from: self.latest() + 1, ..self.with_further(RollbackAction::Discard) };
        if self.candidate == Candidate::Discarded { self.join(OperationKind::Discard, plan) } else { plan }
    }

    fn continue_rollback(&self, to: u64) -> RollbackPlan {
        let from = self.latest().saturating_sub(1);
        self.join(OperationKind::Rollback, RollbackPlan { from, to, ..self.with_further(RollbackAction::Join) })
    }

    /// The operation may be missing, or another member of its set may have superseded it. The machines then say whether
    /// anything is left to do.
    fn join(&self, kind: OperationKind, plan: RollbackPlan) -> RollbackPlan {
        let is_deployed = self.history.iter().any(|it| it.outcome.is_some());
        let counts = self.history.first().and_then(|it| it.file.rollout);
        let is_unfinished = is_deployed && counts.is_some_and(|it| it.done < it.expected);

        match self.latest_operation(kind).filter(|it| it.outcome != OperationOutcome::Superseded) {
            Some(operation) if operation.needs_retry() => self.blank(RollbackAction::Publish),
            None if is_unfinished => self.blank(RollbackAction::Publish),
            operation => RollbackPlan {
                action: RollbackAction::Join,
                operation: operation.and_then(|it| it.id),
                finished: !operation.is_some_and(Operation::is_open),
                ..plan
            },
        }
    }

    fn with_further(&self, action: RollbackAction) -> RollbackPlan {
        let RollbackPlan { action: next, to, latest, .. } = self.previous();
        let published = self.operations_on(latest, self.content(latest)).last().and_then(|it| it.id);
        let further = if next == RollbackAction::Publish {
            Some(Further { to, from: published })
        } else {
            (next == RollbackAction::Choose).then_some(Further { to, from: None })
        };
        RollbackPlan { can_go_further: further.is_some(), further, ..self.blank(action) }
    }

    fn publish(&self, to: u64) -> RollbackPlan {
        let objection = self.version(to).and_then(|it| it.objection.clone());
        RollbackPlan { to, objection, ..self.blank(RollbackAction::Publish) }
    }

    /// Returns to the newest version with other content, if nothing speaks against it.
    fn previous(&self) -> RollbackPlan {
        let current = self.content(self.latest());
        let mut others = self.history.iter().filter(|it| Some(it.file.content_hash.as_str()) != current);
        let skip = |VersionOut { file, objection, .. }: &VersionOut| {
            let objection = if file.pruned { "was pruned".to_owned() } else { objection.clone().unwrap_or_default() };
            SkippedVersion { version: file.version, objection, pruned: file.pruned }
        };
        let above = others.clone().take_while(|it| it.last_good != Some(true)).enumerate();
        let skipped: Vec<_> = above
            .filter(|(index, it)| *index == 0 || !it.file.pruned)
            .take(MAX_SKIPPED)
            .map(|(_, it)| skip(it))
            .collect();

        let (action, to) = match others.clone().find(|it| it.last_good == Some(true)) {
            Some(good) if skipped.is_empty() => (RollbackAction::Publish, good.file.version),
            Some(good) => (RollbackAction::Choose, good.file.version),
            None if others.any(|it| !it.file.pruned) => (RollbackAction::NoGoodVersion, self.latest()),
            None => return self.blank(RollbackAction::NoEarlierVersion),
        };
        RollbackPlan { to, skipped, ..self.blank(action) }
    }
}
