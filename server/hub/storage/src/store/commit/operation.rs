//! Records a commit to deployed names as one operation.

use grapevine_base::unicode::nfc;
use grapevine_control::wire::operation::{OperationId, OperationKind, Subject};
use grapevine_control::wire::record::{Asker, Record};
use grapevine_control::wire::releases::Origin;
use grapevine_control::wire::rollout::Rollout;
use grapevine_sqlite::DbError;

use crate::sql::Sql;
use crate::store::commit::plan::{Plan, Step};
use crate::store::commit::{Effect, Outcome, Request, Source, Staging, Target};
use crate::store::metadata::{self, FileRecord};
use crate::store::operations::{self, Topic};
use crate::store::{StoreInner, notes, rollouts};

/// What an operation needs to know about one name from before the commit.
pub(super) struct Member {
    kind: OperationKind,
    asker: Asker,
    restored: Option<u64>,
    replaced: Option<FileRecord>,
    /// The rollout whose candidate the commit discards, without publishing anything.
    discarded: Option<Rollout>,
    /// Whether an earlier request has made this very change.
    is_repeat: bool,
    is_despite_lock: bool,
}

impl Member {
    /// Returns `None` unless machines deploy the name that the file has after the commit.
    pub(super) fn of(
        sql: &dyn Sql,
        request: &Request,
        latest: Option<&FileRecord>,
        source: &Source,
        plan: &Plan,
    ) -> Result<Option<Self>, DbError> {
        let takes_name = match (&request.target, &plan.step) {
            (Target::NewFile, _) => true,
            (Target::File(_), Step::Update(_)) => {
                source.upload().is_some_and(|new| latest.is_some_and(|it| nfc(&it.name) != nfc(&new.name)))
            }
            _ => false,
        };
        if !(if takes_name { request.is_name_deployed } else { request.is_deployed }) {
            return Ok(None);
        }
        let (kind, restored) = match request.note.origin {
            Some(Origin::Rollback { version }) => (OperationKind::Rollback, Some(version)),
            Some(Origin::Promotion { .. }) => (OperationKind::Promote, None),
            None => (OperationKind::Push, None),
        };
        let discarded = match &plan.step {
            Step::Keep(latest) => rollouts::load(sql, &latest.id)?.filter(Rollout::keeps_candidate),
            _ => None,
        };

        let is_now = request.staging == Staging::Bypass;
        Ok(Some(Self {
            kind,
            asker: Asker { user: request.note.publisher.clone(), message: request.note.message.clone(), is_now },
            restored,
            replaced: latest.filter(|_| request.is_rollback()).cloned(),
            discarded,
            is_repeat: matches!(plan.step, Step::Repeat(_) | Step::Join(..)),
            is_despite_lock: plan.is_despite_lock,
        }))
    }

    fn subject(&self, Outcome { file, effect, .. }: &Outcome) -> Subject {
        if *effect == Effect::Unchanged {
            return subject(file);
        }
        let replaced_hash = self.replaced.as_ref().and_then(|it| it.content).map(|hash| hash.to_string());
        Subject { restored: self.restored, replaced_hash, ..subject(file) }
    }
}

impl StoreInner {
    /// Returns the operation that the commit has begun or joined, if it is one.
    pub(super) fn record_release(
        &self,
        sql: &dyn Sql,
        all: &[(Option<Member>, &Outcome)],
    ) -> Result<Option<OperationId>, DbError> {
        let mut members: Vec<_> =
            all.iter().filter_map(|(member, outcome)| Some((member.as_ref()?, *outcome))).collect();
        members.sort_by_key(|(member, outcome)| (outcome.effect == Effect::Unchanged, member.discarded.is_none()));
        let Some(&(first, outcome)) = members.first() else { return Ok(None) };

        let mut record = Record::new(first.kind, first.asker.clone());
        record.operation.despite_lock = members.iter().any(|(member, _)| member.is_despite_lock);
        let mut subjects: Vec<_> = members.iter().map(|(member, outcome)| member.subject(outcome)).collect();
        match (&outcome.effect, &first.discarded) {
            (Effect::Unchanged, None) if first.is_repeat => return find(sql, outcome),
            (Effect::Unchanged, None) => return self.record_retry(sql, record, subjects, &outcome.file).map(Some),
            (Effect::Unchanged, Some(rollout)) => {
                record.operation.kind = OperationKind::Discard;
                record.operation.message = None;
                record.mark = rollout.candidate.rollout;
                for member in &rollout.set {
                    if subjects.iter().all(|it| it.id != member.file.as_str()) {
                        subjects.extend(metadata::latest(sql, &member.file)?.as_ref().map(subject));
                    }
                }
            }
            (Effect::Staged(rollout), _) => {
                if let Some(id) =
                    self.join_operation(sql, &topic(&outcome.file), false, |it| it.has_rollout(rollout))?
                {
                    return Ok(Some(id));
                }
                record.stage(rollout);

                // A push of an unchanged member leaves the rollout running, and so must not supersede its operation.
                subjects.truncate(members.iter().filter(|(_, it)| it.effect != Effect::Unchanged).count());
            }
            (Effect::Created | Effect::Updated, _) => {}
        }
        record.operation.set_artifacts(subjects);
        self.begin_operation(sql, record).map(Some)
    }

    /// The latest versions already have the contents, so the request joins their open operation, or else tries them again.
    fn record_retry(
        &self,
        sql: &dyn Sql,
        mut record: Record,
        mut subjects: Vec<Subject>,
        first: &FileRecord,
    ) -> Result<OperationId, DbError> {
        let covers = |earlier: &Record| {
            let has = |own: &Subject| earlier.operation.artifact(&own.id).is_some_and(|it| it.version == own.version);
            earlier.operation.stage.is_none() && subjects.iter().all(has)
        };
        if let Some(id) = self.join_operation(sql, &topic(first), record.operation.now, covers)? {
            return Ok(id);
        }

        // A rollback to the latest version undoes nothing by itself. It is one only if it repeats a rollback or a discard.
        if record.operation.kind == OperationKind::Rollback {
            let content = first.content.map_or_default(|hash| hash.to_string());
            let earlier = operations::with_content(sql, &topic(first), &content)?;
            match earlier.into_iter().find(|it| it.operation.kind.is_undo() && covers(it)) {
                Some(Record { operation, .. }) => {
                    record.operation.kind = operation.kind;
                    subjects = current(sql, operation.about(first.id.as_str()).artifacts())?;
                }
                None => record.operation.kind = OperationKind::Push,
            }
        }
        record.operation.message = record.operation.message.or(notes::message_of(sql, &first.id, first.version)?);
        record.operation.set_artifacts(subjects);
        record.operation.repeated = true;
        self.begin_operation(sql, record)
    }
}

/// Returns those of `subjects` that are still the latest versions of their files, and have no candidate on top.
fn current<'a>(sql: &dyn Sql, subjects: impl Iterator<Item = &'a Subject>) -> Result<Vec<Subject>, DbError> {
    let mut current = Vec::new();
    for subject in subjects {
        let Ok(file) = subject.id.parse() else { continue };
        if metadata::latest(sql, &file)?.is_some_and(|latest| latest.version.0 == subject.version)
            && !rollouts::load(sql, &file)?.is_some_and(|it| it.keeps_candidate())
        {
            current.push(subject.clone());
        }
    }
    Ok(current)
}

/// Returns the operation of an earlier commit. That of an unchanged version is the newest, because it was a retry.
pub(super) fn find(sql: &dyn Sql, Outcome { file, effect, .. }: &Outcome) -> Result<Option<OperationId>, DbError> {
    let Some(content) = file.content else { return Ok(None) };
    let records = operations::with_content(sql, &topic(file), &content.to_string())?;
    let has_version = |it: &&Record| {
        it.operation.stage.is_none()
            && it.operation.artifact(file.id.as_str()).is_some_and(|it| it.version == file.version.0)
    };

    let found = match effect {
        Effect::Staged(rollout) => records.iter().find(|it| it.has_rollout(rollout)),
        Effect::Unchanged => records.iter().find(has_version),
        Effect::Created | Effect::Updated => records.iter().rfind(has_version),
    };
    Ok(found.and_then(|it| it.operation.id))
}

fn topic(file: &FileRecord) -> Topic {
    Topic::named(&file.owner, &file.name)
}

fn subject(file: &FileRecord) -> Subject {
    Subject {
        id: file.id.to_string(),
        name: format!("{}/{}", file.owner, file.name),
        version: file.version.0,
        content_hash: file.content.map_or_default(|hash| hash.to_string()),
        size_bytes: file.size_bytes,
        ..Subject::default()
    }
}
