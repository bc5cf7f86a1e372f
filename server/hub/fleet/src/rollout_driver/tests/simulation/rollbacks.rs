//! A plain `rollback`, and a CI job that runs again. Neither may bring back content that a rollback has withdrawn.

use grapevine_control::rollout::last_good::{Circumstances, judge};
use grapevine_control::rollout::rollback::{Candidate, Facts, Goal, plan};
use grapevine_control::rollout::withdrawal::Trail;
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::operation::{OperationKind, OperationOutcome};
use grapevine_control::wire::releases::{Note, Origin};
use grapevine_control::wire::rollback::{RollbackAction, RollbackPlan};
use serde_json::json;
use shared::ids::{ContentHash, Version};

use super::database::Database;
use super::runner::Runner;
use super::script::How;

impl Runner {
    /// Does what a script's `rollback` does, which cannot choose.
    pub(crate) fn roll_back(&mut self, index: usize, how: How) {
        if self.world.database.names[index].latest.is_none() {
            return;
        }
        let plan = self.plan(index);
        if !matches!(plan.action, RollbackAction::Publish | RollbackAction::Discard) {
            return;
        }

        let name = &self.world.database.names[index];
        let replaced = name.latest().content.unwrap();
        let content = name.published.iter().find(|it| it.0.0 == plan.version()).unwrap().1.unwrap();
        self.check_not_withdrawn(index, content);
        self.change(|world| {
            world.publish(index, content, how, OperationKind::Rollback);
            world.database.end_sets();
        });

        if content != replaced {
            let database = &mut self.world.database;
            let subject = database.journal.records.last_mut().unwrap().operation.subject.as_mut().unwrap();
            subject.restored = Some(plan.to);
            subject.replaced_hash = Some(replaced.to_string());
            self.withdrawals.contents.insert((index, replaced), subject.version);
            database.journal.restored.insert((index, Version(subject.version)), plan.to);
        }
    }

    /// Pushes the content of this many pushes before the last, without `--again`.
    pub(crate) fn run_job_again(&mut self, index: usize, age: usize) {
        let Some(&content) = self.world.database.names[index].contents.iter().rev().nth(age) else { return };
        if withdrawn_by(&self.world.database, index, content).is_some() {
            self.withdrawals.refusals += 1;
            return;
        }

        self.check_not_withdrawn(index, content);
        self.change(|world| {
            world.push(index, content, How::Staged);
            world.database.end_sets();
        });
    }

    fn check_not_withdrawn(&self, index: usize, content: ContentHash) {
        let Some(&rollback) = self.withdrawals.contents.get(&(index, content)) else { return };
        let database = &self.world.database;
        let is_back = database.names[index].published.iter().any(|it| it.0.0 > rollback && it.1 == Some(content));
        let is_lost = !database.journal.restored.contains_key(&(index, Version(rollback)));

        let mut attempts = database.operations_of(index);
        attempts.retain(|it| it.kind == OperationKind::Rollback && it.subject.as_ref().unwrap().version == rollback);
        let has_failed =
            || attempts[0].needs_retry() && !attempts.iter().any(|it| it.outcome == OperationOutcome::Succeeded);
        assert!(is_back || is_lost || has_failed(), "what v{rollback} has withdrawn returns unasked");
    }

    fn plan(&self, index: usize) -> RollbackPlan {
        let database = &self.world.database;
        let name = &database.names[index];
        let describe = |(version, content): &(Version, Option<ContentHash>)| {
            let file = json!({
                "id": name.file, "filename": "", "owner_id": "ci", "version": version, "size_bytes": 1,
                "content_type": "", "content_hash": content.unwrap().to_string(), "created_at": "", "updated_at": "",
                "outcome": self.views.outcome(name, *version),
            });
            let origin = database.journal.restored.get(&(index, *version)).map(|it| Origin::Rollback { version: *it });
            VersionOut { note: Note { origin, ..Note::default() }, ..serde_json::from_value(file).unwrap() }
        };
        let mut history: Vec<_> = name.published.iter().rev().map(describe).collect();
        judge(&mut history, |it| Circumstances {
            withdrawn_by: withdrawn_by(database, index, it.file.content_hash.parse().unwrap()),
            ..Circumstances::default()
        });

        let release = database.release(index);
        let candidate = match &release.rollout {
            Some(rollout) if rollout.is_open() => Candidate::Open,
            Some(_) => Candidate::Aborted,
            None if release.discarded.is_some() => Candidate::Discarded,
            None => Candidate::None,
        };
        let operations = database.operations_of(index);
        plan(Facts { history: &history, operations: &operations, candidate, candidate_hash: None }, Goal::Latest)
    }
}

/// Asks the simulated catalogue as the store asks the real one. Only the last three versions keep their hashes.
fn withdrawn_by(database: &Database, index: usize, content: ContentHash) -> Option<u64> {
    let name = &database.names[index];
    let retained = name.published.iter().rev().take(3).find(|it| it.1 == Some(content)).map(|it| it.0.0);
    let trail =
        Trail { operations: &database.operations_of(index), file: name.file.as_str(), hash: &content.to_string() };

    let next = trail.last_version(retained)? + 1;
    (database.journal.restored.contains_key(&(index, Version(next))) && trail.stands(next)).then_some(next)
}
