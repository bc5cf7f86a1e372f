//! Makes new content a candidate instead of a version if its file has a policy. Internal.

use grapevine_base::names::QualifiedName;
use shared::ids::{ContentHash, FileId, UserId};
use shared::wire::policy::Policy;
use shared::wire::queue::ChangeKind;
use shared::wire::releases::Note;
use shared::wire::rollout::{Rollout, State};
use shared::wire::trial::Candidate;
use shared::wire::update::FileUpdate;

use crate::sql::Sql;
use crate::store::catalogue::Committed;
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord};
use crate::store::names::{Published, lock_named};
use crate::store::precondition::{Precondition, Versions};
use crate::store::readers::{Readers, ReadersError};
use crate::store::{NewContent, Store, StoreInner, candidate_blob, lock_if_owner, notes, readers, rollouts};

/// How to treat a policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Staging {
    /// Publish at once.
    Bypass,
    Obey,
    /// Like [`Self::Obey`], but no online machine could try a candidate.
    Impossible,
}

/// How and why content is published.
#[derive(Debug, Clone)]
pub struct Intent {
    pub staging: Staging,
    pub note: Note,
    /// The content of an open rollout that a conditional publication by name may replace.
    pub supersedes: Option<ContentHash>,
    /// Only a publication by name can do more than inherit them.
    pub readers: Readers,
}

#[derive(Debug)]
pub enum Publication {
    Version(Published),
    /// The rollout, and the version that its candidate would become.
    Candidate(Box<Rollout>, FileRecord),
    /// The file has a policy, and staging is impossible.
    Refused,
    ReadersRefused(ReadersError),
}

impl Store {
    /// Like [`Self::publish`], subject to the name's policy.
    ///
    /// # Errors
    /// Fails like [`Self::publish`].
    #[doc(hidden)]
    pub async fn publish_staged(
        &self,
        name: QualifiedName,
        precondition: Precondition,
        may_create: bool,
        mut new: NewContent,
        intent: Intent,
    ) -> Result<Publication, StoreError> {
        let object = self.store_object(&mut new.received).await?;
        self.change(object, move |inner, sql| {
            let latest = lock_named(sql, &name, 1)?.pop();
            let new_readers = match inner.changed_readers(sql, &name, latest.as_ref(), &intent.readers)? {
                Ok(new_readers) => new_readers,
                Err(error) => return Ok(Committed::unchanged(Publication::ReadersRefused(error))),
            };
            // A control record cannot change, so new readers need a new version.
            let repeated = latest.clone().filter(|it| new_readers.is_some() && it.content == Some(new.received.hash));
            let publish = |new| {
                let committed = match repeated {
                    Some(latest) => inner.publish_again(sql, latest, &precondition, new)?,
                    None => inner.publish(sql, &name, &precondition, may_create, new)?,
                };
                new_readers.iter().try_for_each(|labels| readers::set(sql, &committed.value().file, labels))?;
                Ok(committed)
            };
            let Some(latest) = latest else { return noted(sql, publish(new)?, &intent.note) };
            // Two jobs that both expect the latest version must not replace each other's candidate.
            let expected = [Some(new.received.hash), intent.supersedes];
            let is_other = |open: Rollout| open.is_open() && !expected.contains(&open.candidate.update.content);
            if precondition.these != Versions::Any && rollouts::load(sql, &latest.id)?.is_some_and(is_other) {
                return Err(StoreError::VersionMismatch { current: latest.version });
            }
            if new_readers.is_some() && applicable_policy(sql, &latest, &new, intent.staging)?.is_some() {
                return Ok(Committed::unchanged(Publication::ReadersRefused(ReadersError::Staged)));
            }
            inner.stage_or(sql, &latest, &precondition, new, &intent, publish)
        })
        .await
    }

    /// Like [`Self::replace`], subject to the file's policy. A candidate keeps the file's name.
    ///
    /// # Errors
    /// Fails like [`Self::replace`].
    #[doc(hidden)]
    pub async fn replace_staged(
        &self,
        file: FileId,
        user: UserId,
        precondition: Precondition,
        mut new: NewContent,
        intent: Intent,
    ) -> Result<Publication, StoreError> {
        let object = self.store_object(&mut new.received).await?;
        self.change(object, move |inner, sql| {
            let latest = lock_if_owner(sql, &file, &user, &Precondition::ANY)?;
            if readers::forbids_rename(sql, &latest, &new.name)? {
                return Ok(Committed::unchanged(Publication::ReadersRefused(ReadersError::Renamed)));
            }
            let previous = latest.clone();
            let replace = |new| {
                let before = previous.version;
                let replaced = inner.replace_if(sql, previous, &precondition, new)?;
                Ok(replaced
                    .map(|file| Published { change: (file.version != before).then_some(ChangeKind::Updated), file }))
            };
            inner.stage_or(sql, &latest, &precondition, new, &intent, replace)
        })
        .await
    }
}

fn applicable_policy(
    sql: &dyn Sql,
    latest: &FileRecord,
    new: &NewContent,
    staging: Staging,
) -> Result<Option<Policy>, StoreError> {
    let is_staged = staging != Staging::Bypass && latest.content != Some(new.received.hash);
    Ok(rollouts::policy(sql, &latest.id)?.filter(|_| is_staged))
}

/// Adds `note` to the version, if the transaction has created one.
fn noted(sql: &dyn Sql, committed: Committed<Published>, note: &Note) -> Result<Committed<Publication>, StoreError> {
    let Published { file, change } = committed.value();
    if change.is_some() {
        notes::add_for_version(sql, &file.id, file.version, note)?;
    }
    Ok(committed.map(Publication::Version))
}

impl StoreInner {
    /// Ends the rollout on top of `base`, if any, because the transaction publishes without stages.
    pub(super) fn end_rollout<T>(
        &self,
        sql: &dyn Sql,
        base: &FileRecord,
        committed: Committed<T>,
    ) -> Result<Committed<T>, StoreError> {
        let is_current = |rollout: &Rollout| rollout.is_open() || rollout.is_undone();
        let Some(rollout) = rollouts::load(sql, &base.id)?.filter(is_current) else { return Ok(committed) };
        let has_moved_on = metadata::latest(sql, &base.id)?.is_none_or(|latest| latest.version > base.version);
        let state = if has_moved_on { State::Superseded } else { State::Withdrawn };
        rollouts::save(sql, &Rollout { state, ..rollout })?;
        Ok(committed.also_releasing(self.schedule_deletion(sql, candidate_blob::release(sql, &base.id)?)?))
    }

    /// Begins a rollout of `new`, or else passes it to `publish`.
    fn stage_or(
        &self,
        sql: &dyn Sql,
        latest: &FileRecord,
        precondition: &Precondition,
        new: NewContent,
        Intent { staging, note, .. }: &Intent,
        publish: impl FnOnce(NewContent) -> Result<Committed<Published>, StoreError>,
    ) -> Result<Committed<Publication>, StoreError> {
        let Some(policy) = applicable_policy(sql, latest, &new, *staging)? else {
            return self.end_rollout(sql, latest, noted(sql, publish(new)?, note)?);
        };
        precondition.check(latest.version)?;
        let now_ms = rollouts::now_ms(sql)?;
        let file = FileRecord {
            version: latest.version.next().ok_or(StoreError::NoMoreVersions)?,
            content_type: new.content_type,
            size_bytes: new.received.size_bytes,
            content: Some(new.received.hash),
            sha256: Some(new.received.sha256),
            manifest: Some(new.received.manifest.name),
            stored_ms: now_ms,
            ..latest.clone()
        };
        let previous = rollouts::load(sql, &latest.id)?;
        let started_ms = previous.as_ref().map_or(0, |previous| previous.candidate.rollout + 1).max(now_ms);
        // A client repeats an upload whose response was lost.
        let is_repeat = |open: &Rollout| {
            open.is_open() && (open.candidate.base, open.candidate.update.content) == (latest.version, file.content)
        };
        if let Some(open) = previous.filter(is_repeat) {
            self.persist_blob(sql, new.received)?;
            return Ok(Committed::unchanged(Publication::Candidate(Box::new(open), file)));
        }
        if *staging == Staging::Impossible {
            return Ok(Committed::unchanged(Publication::Refused));
        }
        let released = self.schedule_deletion(sql, candidate_blob::release(sql, &file.id)?)?;
        self.persist_blob(sql, new.received)?;
        candidate_blob::store(sql, &file, self.key.peer())?;
        let candidate = Candidate { rollout: started_ms, base: latest.version, update: self.describe_candidate(&file) };
        let rollout = Rollout::new(candidate, policy, now_ms);
        rollouts::save(sql, &rollout)?;
        notes::add_for_rollout(sql, &rollout, note)?;
        Ok(Committed::unchanged(Publication::Candidate(Box::new(rollout), file)).releasing(released))
    }

    fn describe_candidate(&self, file: &FileRecord) -> FileUpdate {
        FileUpdate {
            name: file.name.clone(),
            owner: Some(file.owner.clone()),
            size_bytes: file.size_bytes,
            content: file.content,
            manifest: file.manifest,
            ..FileUpdate::injected(file.id.clone(), file.version, self.tick(), self.key.peer())
        }
    }
}
