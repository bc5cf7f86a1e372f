//! Decides what a commit does. Every reason to refuse one is here, so that a check before the upload finds it too.

use grapevine_base::names::{Name, QualifiedName};
use grapevine_base::unicode::nfc;
use grapevine_control::wire::lock::Lock;
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::releases::Origin;
use grapevine_control::wire::rollout::Rollout;
use grapevine_control::wire::set::Tie;
use grapevine_control::wire::trial::RolloutId;
use grapevine_sqlite::DbError;
use shared::ids::{ContentHash, FileId, Version};
use shared::wire::directory::MEDIA_TYPE;
use shared::wire::labels::Labels;

use crate::sql::Sql;
use crate::store::commit::{CommitError, Request, Source, Staging, Target};
use crate::store::error::StoreError;
use crate::store::metadata::FileRecord;
use crate::store::precondition::{Precondition, Versions};
use crate::store::readers::{self, ReadersError};
use crate::store::{
    NewContent, StoreInner, lock_if_owner, locks, names, new_file_id, policies, rollouts, search, withdrawals,
};

pub(super) struct Plan {
    pub(super) step: Step,
    /// The readers of the new version, unless it inherits them.
    pub(super) readers: Option<Labels>,
    /// If the content is withdrawn and the request does not allow that, the name and the version of the rollback.
    pub(super) withdrawn: Option<(String, Version)>,
    /// Whether the request overrides a lock.
    pub(super) is_despite_lock: bool,
}

impl Plan {
    pub(super) fn refuse_withdrawn(&self) -> Result<(), CommitError> {
        self.withdrawn.clone().map_or(Ok(()), |(name, rollback)| Err(CommitError::Withdrawn(name, rollback)))
    }
}

impl Request {
    pub(super) fn is_rollback(&self) -> bool {
        matches!(self.note.origin, Some(Origin::Rollback { .. }))
    }
}

impl Source {
    /// Refuses content that would take the place of a deployed release, but hardly work as one.
    pub(super) fn check_shape(&self, request: &Request, latest: Option<&FileRecord>) -> Result<(), CommitError> {
        let is_guarded =
            |it: &&FileRecord| request.is_deployed && !request.is_rollback() && it.content != Some(self.hash());
        let Some(latest) = latest.filter(is_guarded) else { return Ok(()) };
        let new = self.fill(latest.clone());

        let refusal = match [latest, &new].map(|it| it.content_type == MEDIA_TYPE) {
            [true, false] if !request.allows.kind_change => CommitError::NotADirectory,
            [false, true] if !request.allows.kind_change => CommitError::NotAFile,
            _ if new.size_bytes == 0 && !request.allows.empty => CommitError::Empty,
            _ => return Ok(()),
        };
        Err(refusal(new.full_name()))
    }
}

/// The same for all members of a set.
#[derive(Clone)]
pub(super) struct Terms {
    pub(super) policy: Policy,
    /// 0 for the next one of the file.
    pub(super) id: RolloutId,
    pub(super) set: Vec<Tie>,
}

/// Each record is the target's latest version.
pub(super) enum Step {
    /// Add a file whose first version has this number.
    Create(FileId, Version),
    Update(FileRecord),
    /// The version has the content, so only its rollout ends.
    Keep(FileRecord),
    /// The request is a retry, without a key, of the one that added the version. A later rollout continues.
    Repeat(FileRecord),
    /// Begin a rollout.
    Stage(FileRecord, Terms),
    /// The open rollout has the content.
    Join(FileRecord, Box<Rollout>),
}

impl StoreInner {
    /// Returns the target's latest version, if it has one, and the blobs that finding it has released.
    pub(super) fn lock_target(
        &self,
        sql: &dyn Sql,
        Request { user, target, .. }: &Request,
    ) -> Result<(Option<FileRecord>, Vec<ContentHash>), StoreError> {
        match target {
            Target::NewFile => Ok((None, Vec::new())),
            Target::File(file) => Ok((Some(lock_if_owner(sql, file, user, &Precondition::ANY)?), Vec::new())),
            Target::Name { name, .. } => {
                self.surviving_file(sql, &QualifiedName { owner: user.clone(), name: name.clone() })
            }
        }
    }

    /// Changes nothing. `hash` is `None` for content that equals nothing stored.
    pub(super) fn plan(
        &self,
        sql: &dyn Sql,
        request: &Request,
        latest: Option<FileRecord>,
        hash: Option<ContentHash>,
        upload: Option<&NewContent>,
    ) -> Result<Plan, CommitError> {
        let (step, readers) = self.plan_step(sql, request, latest, hash, upload)?;

        let lock = opposing_lock(sql, request, &step, hash, upload)?;
        let is_despite_lock = lock.is_some();
        if let Some(lock) = lock
            && !request.allows.locked
        {
            return Err(CommitError::Locked(Box::new(lock)));
        }

        if request.grantee.is_some()
            && let (Step::Update(latest) | Step::Stage(latest, _), Some(hash)) = (&step, hash)
            && readers::is_exposed(sql, latest, hash)?
        {
            return Err(ReadersError::Exposed(latest.full_name()).into());
        }

        if let Some(new) = upload.filter(|_| request.is_name_deployed) {
            refuse_second_file(sql, request, &step, new)?;
        }
        let withdrawn = match (&step, hash) {
            (Step::Update(latest) | Step::Stage(latest, _), Some(hash))
                if !request.allows.withdrawn && !request.is_rollback() =>
            {
                withdrawals::withdrawn_by(sql, latest, hash, request.is_deployed)?.map(|by| (latest.full_name(), by))
            }
            _ => None,
        };
        Ok(Plan { step, readers, withdrawn, is_despite_lock })
    }

    fn plan_step(
        &self,
        sql: &dyn Sql,
        request: &Request,
        latest: Option<FileRecord>,
        hash: Option<ContentHash>,
        upload: Option<&NewContent>,
    ) -> Result<(Step, Option<Labels>), CommitError> {
        if let Some(expected) = &request.if_changed_at {
            let release = latest.clone().map(|latest| crate::store::releases::release(sql, latest)).transpose()?;
            if *expected != release.map_or_default(|release| release.changed_at()) {
                return Err(CommitError::Changed);
            }
        }
        let name = match &request.target {
            Target::NewFile => upload.and_then(|new| new.name.parse().ok()),
            Target::File(_) => None,
            Target::Name { name, .. } => Some(name.clone()),
        };
        let name = name.map(|name| QualifiedName { owner: request.user.clone(), name });
        let readers = match &name {
            Some(name) => self.changed_readers(sql, name, latest.as_ref(), &request.readers)??,
            None => None,
        };
        let replacement = if matches!(request.target, Target::File(_)) { upload } else { None };
        if let Some(latest) = &latest {
            if let Some(new) = replacement
                && readers::forbids_rename(sql, latest, &new.name)?
            {
                return Err(ReadersError::Renamed.into());
            }
            if let Some(step) = plan_rollout(sql, request, latest, hash, readers.is_some())? {
                return Ok((step, readers));
            }
        }
        if let (Target::Name { may_create, .. }, Some(name)) = (&request.target, &name)
            && let Some(step) = self.plan_name(sql, name, *may_create, &request.precondition, latest.as_ref())?
        {
            return Ok((step, readers));
        }
        let step = match (latest, replacement) {
            (None, _) => Step::Create(new_file_id()?, Version::FIRST),
            (Some(latest), Some(new)) => plan_replacement(sql, &request.precondition, latest, new)?,
            (Some(latest), None) => {
                let is_current =
                    self.divergence.lock().peer_version(&latest.id).is_none_or(|known| known <= latest.version);
                // A control record cannot change, so new readers need a new version.
                let is_same = is_current && has_content(&latest, hash) && readers.is_none();
                match request.precondition.check(latest.version) {
                    Ok(()) if is_same => Step::Keep(latest),
                    Ok(()) => Step::Update(latest),
                    Err(_) if is_same && request.precondition.was_met_before(latest.version) => Step::Repeat(latest),
                    Err(mismatch) => return Err(mismatch.into()),
                }
            }
        };
        Ok((step, readers))
    }

    /// Plans the file that the catalogue lacks for `name`. Returns `None` if the name refers to `latest`.
    fn plan_name(
        &self,
        sql: &dyn Sql,
        name: &QualifiedName,
        may_create: bool,
        precondition: &Precondition,
        latest: Option<&FileRecord>,
    ) -> Result<Option<Step>, StoreError> {
        let (id, last) = match self.older_file_on_peers(sql, name, latest)? {
            Some(update) => precondition.check(update.version).map(|()| (update.file.clone(), Some(update.version)))?,
            None if latest.is_some() => return Ok(None),
            // Numbering continues after a deletion, so that an `ETag` of this name never means other content.
            None if may_create => {
                let on_peers = self.peer_seals.lock().newest_named(name).map(|(version, _)| version);
                (new_file_id()?, search::last_version_named(sql, name)?.max(on_peers))
            }
            None => return Err(StoreError::NotFound),
        };
        let version = last.map_or(Some(Version::FIRST), Version::next).ok_or(StoreError::NoMoreVersions)?;
        Ok(Some(Step::Create(id, version)))
    }
}

/// Returns the lock on an artifact whose content `step` would change. A rollback, and a push that joins the open rollout,
/// bring no new content.
fn opposing_lock(
    sql: &dyn Sql,
    request: &Request,
    step: &Step,
    hash: Option<ContentHash>,
    upload: Option<&NewContent>,
) -> Result<Option<Lock>, DbError> {
    if request.is_rollback() {
        return Ok(None);
    }

    let new_name = upload.map(|new| new.name.as_str());
    let names = match (step, &request.target) {
        (Step::Create(..), Target::Name { name, .. }) => vec![name.as_str()],
        // Other new files are committed in one round trip, and reach no deployment.
        (Step::Create(..), _) if request.is_name_deployed => Vec::from_iter(new_name),
        (Step::Create(..) | Step::Keep(_) | Step::Repeat(_) | Step::Join(..), _) => Vec::new(),
        // A rename changes the content of both names.
        (Step::Update(latest), _) if new_name.is_some_and(|name| nfc(name) != nfc(&latest.name)) => {
            new_name.into_iter().chain([latest.name.as_str()]).collect()
        }
        (Step::Update(latest), _) if has_content(latest, hash) => Vec::new(),
        (Step::Update(latest) | Step::Stage(latest, _), _) => vec![latest.name.as_str()],
    };
    names.into_iter().find_map(|name| locks::load(sql, &request.user, name).transpose()).transpose()
}

/// Refuses a new file or a rename that would give a deployed name a second file.
fn refuse_second_file(sql: &dyn Sql, request: &Request, step: &Step, new: &NewContent) -> Result<(), CommitError> {
    let Ok(name) = new.name.parse() else { return Ok(()) };
    let name = QualifiedName { owner: request.user.clone(), name };
    let first = match step {
        Step::Create(..) => names::lock_named(sql, &name)?,
        // A rename has locked its file, and must not lock a name after that.
        Step::Update(latest) if nfc(&latest.name) != nfc(&new.name) => search::named(sql, &name, 1)?.pop(),
        _ => None,
    };
    first.map_or(Ok(()), |_| Err(CommitError::SecondFile(name.name)))
}

/// Returns `None` if no policy applies to the content.
fn plan_rollout(
    sql: &dyn Sql,
    request: &Request,
    latest: &FileRecord,
    hash: Option<ContentHash>,
    changes_readers: bool,
) -> Result<Option<Step>, CommitError> {
    let open = || rollouts::load(sql, &latest.id).map(|rollout| rollout.filter(Rollout::is_open));
    let policy = || policies::load(sql, &latest.id).map(|own| own.or_else(|| request.default_policy.clone()));
    // Two jobs that both expect the latest version must not replace each other's candidate.
    if matches!(request.target, Target::Name { .. })
        && request.precondition.these != Versions::Any
        && open()?.is_some_and(|open| ![hash, request.supersedes].contains(&open.candidate.update.content))
    {
        return Err(StoreError::VersionMismatch { current: latest.version }.into());
    }
    if matches!(request.target, Target::File(_)) && request.supersedes.is_some() {
        let kept = rollouts::load(sql, &latest.id)?.filter(Rollout::keeps_candidate);
        if kept.is_none_or(|kept| kept.candidate.update.content != request.supersedes) || policy()?.is_none() {
            return Err(StoreError::VersionMismatch { current: latest.version }.into());
        }
    }
    if matches!(request.staging, Staging::Bypass | Staging::Paced) || has_content(latest, hash) {
        return Ok(None);
    }
    let Some(policy) = policy()? else { return Ok(None) };
    if changes_readers {
        return Err(ReadersError::Staged.into());
    }
    request.precondition.check(latest.version)?;
    match open()? {
        Some(open) if open.candidate.base == latest.version && open.candidate.update.content == hash => {
            Ok(Some(Step::Join(latest.clone(), Box::new(open))))
        }
        _ if request.staging == Staging::Impossible => Err(CommitError::NoMachine),
        _ => Ok(Some(Step::Stage(latest.clone(), Terms { policy, id: 0, set: Vec::new() }))),
    }
}

/// Plans an upload to a file by its ID, which may rename the file.
fn plan_replacement(
    sql: &dyn Sql,
    precondition: &Precondition,
    latest: FileRecord,
    new: &NewContent,
) -> Result<Step, CommitError> {
    if let Err(mismatch) = precondition.check(latest.version) {
        let is_same = new.name == latest.name
            && new.content_type == latest.content_type
            && has_content(&latest, Some(new.received.hash));
        let is_retry = is_same && precondition.was_met_before(latest.version);
        return if is_retry { Ok(Step::Repeat(latest)) } else { Err(mismatch.into()) };
    }
    if nfc(&new.name) != nfc(&latest.name)
        && let Some(name) = taken_over(sql, &latest, &new.name)?
    {
        return Err(CommitError::Takeover(name));
    }
    Ok(Step::Update(latest))
}

/// Returns the name with a policy that would refer to another file if `file` were renamed to `new_name`.
fn taken_over(sql: &dyn Sql, file: &FileRecord, new_name: &str) -> Result<Option<Name>, StoreError> {
    if policies::load(sql, &file.id)?.is_some() && !names::successors(sql, file)?.is_empty() {
        return Ok(file.name.parse().ok());
    }
    let Ok(name) = new_name.parse() else { return Ok(None) };
    let name = QualifiedName { owner: file.owner.clone(), name };
    match search::named(sql, &name, 1)?.pop() {
        Some(oldest) if file.id < oldest.id && policies::load(sql, &oldest.id)?.is_some() => Ok(Some(name.name)),
        _ => Ok(None),
    }
}

fn has_content(file: &FileRecord, hash: Option<ContentHash>) -> bool {
    hash.is_some() && file.content == hash
}
