//! The stored form of an operation, and the only ways in which it changes. Whatever happens, it gets one outcome and keeps it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use shared::format::{printable, truncated};
use shared::ids::{FileId, PeerId, Version};

use crate::wire::operation::{Operation, OperationId, OperationKind, OperationOutcome, OperationState};
use crate::wire::rollout::{Rollout, State};

const MAX_REASON_BYTES: usize = 2048;

/// Who asks for an operation, and how.
#[derive(Debug, Clone, Default)]
pub struct Asker {
    pub user: Option<String>,
    pub message: Option<String>,
    pub is_now: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// With its progress at the latest write.
    pub operation: Operation,
    /// What the machines know it by: the ID of the rollout that it begins or discards, the restart counter or the time of the drain's mark.
    pub mark: u64,
    /// Whether the servers follow its machines. They do while it is open and, after a failure, until the machines have
    /// recovered or another operation replaces it.
    pub is_watched: bool,
    /// The machines that have finished, whatever has happened to them since. Emptied when it is no longer watched.
    pub finished: BTreeSet<PeerId>,
    /// Whether there has been a time when only absent machines remained.
    pub was_incomplete: bool,
}

impl Record {
    /// It gets its ID when it is stored.
    pub fn new(kind: OperationKind, Asker { user, message, is_now }: Asker) -> Self {
        let state = OperationState::Running;
        let operation = Operation { kind, state, user, message, now: is_now, ..Operation::default() };
        Self { operation, is_watched: true, ..Self::default() }
    }

    /// `now` is in RFC 3339, here and in the other methods.
    pub fn begin(&mut self, id: OperationId, now: &str) {
        self.operation.id = Some(id);
        now.clone_into(&mut self.operation.started_at);
        if self.operation.kind.is_instant() {
            self.end(OperationOutcome::Succeeded, None, now);
        }
    }

    /// Makes it the operation of `rollout`.
    pub fn stage(&mut self, rollout: &Rollout) {
        self.mark = rollout.candidate.rollout;
        self.operation.staged = true;
        self.operation.stage = Some((rollout.stage_number(), rollout.policy.stages.len()));
    }

    pub fn has_rollout(&self, rollout: &Rollout) -> bool {
        self.operation.staged && self.mark == rollout.candidate.rollout
    }

    /// Takes over the abort or the promotion of its rollout.
    pub fn follow(&mut self, rollout: &Rollout, now: &str) {
        if !self.operation.is_open() || !self.has_rollout(rollout) {
            return;
        }
        match &rollout.state {
            State::Aborted(reason) => {
                self.stage(rollout);
                let failed = rollout.trials.values().filter(|trial| trial.failure().is_some());
                self.operation.failed = failed.map(|trial| trial.name.clone()).collect();
                self.end(OperationOutcome::Aborted, Some(&printable(reason)), now);
            }
            State::Promoted(version) => self.promote(&rollout.candidate.update.file, *version),
            State::Running | State::Paused(_) | State::Passed | State::Superseded | State::Withdrawn => {}
        }
    }

    /// Notes the version that a candidate has become. After a restore, that can be higher than the candidate's number.
    pub fn promote(&mut self, file: &FileId, version: Version) {
        let Operation { subject, with, stage, .. } = &mut self.operation;
        subject.iter_mut().chain(with).filter(|it| it.id == file.as_str()).for_each(|it| it.version = version.0);
        *stage = None;
    }

    /// Gives it an outcome, unless it has one.
    pub fn end(&mut self, outcome: OperationOutcome, reason: Option<&str>, now: &str) {
        let state = match outcome {
            OperationOutcome::Open => return,
            OperationOutcome::Succeeded => OperationState::Finished,
            OperationOutcome::Failed => OperationState::Failed,
            OperationOutcome::Aborted => OperationState::Aborted,
            OperationOutcome::Superseded => OperationState::Superseded,
        };
        if self.operation.is_open() {
            let reason = reason.map(|reason| truncated(reason, MAX_REASON_BYTES).to_owned());
            let ended_at = Some(now.to_owned());
            let operation = std::mem::take(&mut self.operation);
            self.operation = Operation { outcome, state, ended_at, reason, ..operation }.at_rest();
        }
        if outcome != OperationOutcome::Failed {
            self.is_watched = false;
            self.finished.clear();
        }
    }

    /// Notes that every machine has made its change. That is a success, unless it has failed before.
    pub fn complete(&mut self, now: &str) {
        if self.operation.outcome == OperationOutcome::Failed {
            self.operation.state = OperationState::Recovered;
        }
        self.end(OperationOutcome::Succeeded, None, now);
    }

    /// Adds what a host has `found` out since it read the record. Another host or a request may have changed it meanwhile.
    pub fn merge(&mut self, found: Self) {
        if !self.is_watched {
            return;
        }
        if self.operation.is_open() {
            // A host that has read the rollout before its promotion must not undo that.
            if self.operation.stage.is_none() && found.operation.stage.is_some() {
                return;
            }
            self.operation = Operation { now: self.operation.now, ..found.operation };
        } else if found.operation.has_worked() {
            self.operation.state = OperationState::Recovered;
        }

        self.was_incomplete |= found.was_incomplete;
        self.is_watched = found.is_watched;
        self.finished.extend(found.finished);
        self.finished.retain(|_| found.is_watched);
    }

    /// Returns whether its change since `before` is worth a notification. A rollout has its own.
    ///
    /// One dead machine can keep a rollback open for days, so the team also hears when the others have finished.
    pub fn is_news_since(&self, before: &Self) -> bool {
        let Operation { kind, now, outcome, .. } = self.operation;
        let is_notable = now || kind.is_undo() || kind == OperationKind::Restart;
        let is_incomplete = self.operation.is_open() && self.was_incomplete && !before.was_incomplete;
        is_notable && (outcome != before.operation.outcome || is_incomplete)
    }
}

impl Operation {
    /// Leaves out what is true only for a moment.
    fn at_rest(self) -> Self {
        Self { active: Vec::new(), reverting: Vec::new(), wait: None, halt: None, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use OperationOutcome::{Aborted, Failed, Succeeded, Superseded};

    fn open(kind: OperationKind) -> Record {
        let mut record = Record::new(kind, Asker::default());
        record.begin(OperationId(1), "start");
        record
    }

    fn ended(outcome: OperationOutcome, now: &str) -> Record {
        let mut record = open(OperationKind::Rollback);
        record.end(outcome, Some(now), now);
        record
    }

    #[test]
    fn first_outcome_stays_whatever_a_request_or_another_host_finds() {
        let outcomes = [Succeeded, Failed, Aborted, Superseded];
        for (first, second) in outcomes.into_iter().flat_map(|first| outcomes.map(|second| (first, second))) {
            let [mut by_request, mut by_host] = [(); 2].map(|()| ended(first, "first"));
            by_request.end(second, Some("second"), "second");
            by_host.merge(ended(second, "second"));

            for Record { operation, .. } in [by_request, by_host] {
                assert_eq!(operation.outcome, first);
                assert_eq!([operation.ended_at.unwrap(), operation.reason.unwrap()], ["first"; 2]);
            }
        }
    }

    #[test]
    fn hosts_add_up_their_finished_machines_and_keep_a_hurry() {
        let finished = |byte| Record { finished: [PeerId([byte; 32])].into(), ..open(OperationKind::Restart) };
        let mut stored = finished(1);
        stored.operation.now = true;
        stored.merge(finished(2));
        assert_eq!((stored.finished.len(), stored.operation.now), (2, true));
    }

    #[test]
    fn failure_needs_a_retry_until_the_machines_have_recovered() {
        let mut record = ended(Failed, "first");
        assert!(record.operation.needs_retry() && record.is_watched);

        record.complete("second");
        assert_eq!(record.operation.outcome, Failed);
        assert!(!record.operation.needs_retry() && !record.is_watched);
    }

    #[test]
    fn rollbacks_restarts_and_hurried_pushes_are_announced_once() {
        for (kind, is_now, is_news) in [
            (OperationKind::Push, false, false),
            (OperationKind::Push, true, true),
            (OperationKind::Rollback, false, true),
            (OperationKind::Restart, false, true),
            (OperationKind::Drain, false, false),
        ] {
            let before = Record::new(kind, Asker { is_now, ..Asker::default() });
            let incomplete = Record { was_incomplete: true, ..before.clone() };
            let mut after = incomplete.clone();
            after.complete("now");
            assert_eq!([incomplete.is_news_since(&before), after.is_news_since(&incomplete)], [is_news; 2], "{kind:?}");
            assert!(!incomplete.is_news_since(&incomplete) && !after.is_news_since(&after));
        }
    }
}
