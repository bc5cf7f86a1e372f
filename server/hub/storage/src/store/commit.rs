//! The commit through which every upload, promotion and rollback becomes a version or a candidate.
//!
//! One transaction replays the request's idempotency key or locks its target, decides what to do ([`plan`]), does it,
//! and records the outcome under the key.

pub(super) mod idempotency;
mod operation;
mod plan;
mod set;

use grapevine_base::clock;
use grapevine_base::hint::Hint;
use grapevine_base::names::Name;
use grapevine_blob::error::BlobError;
use grapevine_control::wire::lock::Lock;
use grapevine_control::wire::operation::OperationId;
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::rollout::{Rollout, State};
use grapevine_control::wire::trial::{Candidate, RolloutId};
use grapevine_sqlite::DbError;
use shared::ids::{ContentHash, FileId, UserId, Version};
use shared::wire::queue::ChangeKind;
use shared::wire::update::FileUpdate;

use crate::sql::Sql;
use crate::store::catalogue::Committed;
use crate::store::commit::operation::Member;
use crate::store::commit::plan::{Plan, Step, Terms};
use crate::store::error::{NameConflict, StoreError};
use crate::store::metadata::{self, FileRecord};
use crate::store::precondition::Precondition;
use crate::store::readers::{self, Readers, ReadersError};
use crate::store::{NewContent, Store, StoreInner, candidate_blob, notes, parked, policies, rollouts};

/// Where, how and why content is published.
#[derive(Debug, Clone)]
pub struct Request {
    /// The owner of the target.
    pub user: UserId,
    /// The user who asks, if only a grant allows that.
    pub grantee: Option<UserId>,
    pub target: Target,
    pub precondition: Precondition,
    /// The content of an open rollout that a conditional request by name may replace. For [`Target::File`], the
    /// request is a retry: the file must still have this candidate, and a policy.
    pub supersedes: Option<ContentHash>,
    /// The time of the change that the caller has last seen, as in the target's release. Empty if it must not exist.
    pub if_changed_at: Option<String>,
    pub staging: Staging,
    /// The policy of the name's services, which applies unless the file has its own.
    pub default_policy: Option<Policy>,
    /// Ignored for [`Target::File`], which keeps its readers.
    pub readers: Readers,
    pub note: Note,
    /// The file and version that a promotion has asked for. They identify a retry, whose content may differ.
    pub promotes: Option<(FileId, Option<Version>)>,
    /// The idempotency key. A later request with the same key gets this one's outcome, and changes nothing.
    pub key: Option<String>,
    /// Whether machines deploy the target. Only then is the request an operation.
    pub is_deployed: bool,
    /// Whether machines deploy the name that an upload gives to a new file, or to a file by its ID.
    pub is_name_deployed: bool,
    pub allows: Allowances,
}

/// The safeguards that a request overrides. None of them refuses a rollback.
#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent safeguards")]
pub struct Allowances {
    /// Content that a rollback has withdrawn.
    pub withdrawn: bool,
    /// A file instead of a deployed directory, or the reverse.
    pub kind_change: bool,
    /// An empty file instead of a deployed one.
    pub empty: bool,
    /// Other content for an artifact that is locked.
    pub locked: bool,
}

#[derive(Debug, Clone)]
pub enum Target {
    /// A new file, even if its name is taken.
    NewFile,
    /// An existing file. An upload always adds a version, and gives the file its name.
    File(FileId),
    /// The file that a name refers to.
    Name { name: Name, may_create: bool },
}

/// How to treat a policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Staging {
    /// Publish at once, and let all machines change at once.
    Bypass,
    /// Publish at once. The machines take turns.
    Paced,
    Obey,
    /// Like [`Self::Obey`], but no online machine could try a candidate.
    Impossible,
}

#[derive(Debug)]
pub enum Content {
    Upload(Box<NewContent>),
    /// The content of one of the target's retained versions.
    Version(Version),
    /// The content of the target's upload for a set, or of its candidate.
    Kept(ContentHash),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The version that has the content, or that the candidate would become.
    pub file: FileRecord,
    pub effect: Effect,
    /// Whether this is the outcome of an earlier request with the same key.
    pub is_replayed: bool,
    /// The operation that the request has begun or joined.
    pub operation: Option<OperationId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    Created,
    Updated,
    /// The latest version already had the content.
    Unchanged,
    /// The content is the candidate of this rollout. In a replay, the rollout may have ended.
    Staged(Box<Rollout>),
}

#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Readers(#[from] ReadersError),
    #[error(
        "the name has a policy, but no online machine deploys it or all are held; start or unhold one, or bypass the \
         stages with `push --now` or `?now=true`"
    )]
    NoMachine,
    #[error(
        "the rename would make {0}, which has a policy, refer to another file and so bypass the stages; publish to \
         that name instead, or first clear its policy"
    )]
    Takeover(Name),
    #[error("the name has changed in the meantime, so nothing was done; look at it again")]
    Changed,
    #[error(
        "the upload of {0} has expired, or another push has replaced it, so nothing was published; push the set again"
    )]
    NotKept(String),
    #[error("another push has replaced the upload of {0}, which must be repeated")]
    Displaced(String),
    #[error("only some of the names could be tried in stages, so nothing was published; push the others alone first")]
    Uneven,
    #[error(
        "this content of {0} was rolled back by v{1}, so nothing was published; if it is safe now, pass --again or `again=true`"
    )]
    Withdrawn(String, Version),
    #[error(
        "{}; nothing was published. With a token that is not limited, end the lock with {}, or release a hotfix \
         with --despite-lock or `despite_lock=true`",
        .0.sentence(), Hint::client("unlock").operand(&.0.name)
    )]
    Locked(Box<Lock>),
    #[error(
        "machines deploy {0} as a directory, and this is a file; an archive is not unpacked, so publish the directory itself \
         with `grapevine push`, or to replace it with a file, add `allow_kind_change=true`"
    )]
    NotADirectory(String),
    #[error("machines deploy {0} as a file, and this is a directory; to replace it, add `allow_kind_change=true`")]
    NotAFile(String),
    #[error(
        "machines deploy {0}, and the content is empty; to publish it anyway, pass --allow-empty or `allow_empty=true`"
    )]
    Empty(String),
    #[error("machines deploy {0}, and would ignore a second file with that name; add a version with `PUT /names/{0}`")]
    SecondFile(Name),
}

/// The content of a request, once its target is locked.
enum Source {
    Upload(Box<NewContent>),
    Stored(Box<FileRecord>, ContentHash),
}

impl Request {
    /// Returns an unconditional request without a note or key, which obeys the policy and inherits the readers.
    pub fn new(user: UserId, target: Target) -> Self {
        Self {
            user,
            grantee: None,
            target,
            precondition: Precondition::ANY,
            supersedes: None,
            if_changed_at: None,
            staging: Staging::Obey,
            default_policy: None,
            readers: Readers::Inherit,
            note: Note::default(),
            promotes: None,
            key: None,
            is_deployed: false,
            is_name_deployed: false,
            allows: Allowances::default(),
        }
    }
}

impl From<NewContent> for Content {
    fn from(new: NewContent) -> Self {
        Self::Upload(Box::new(new))
    }
}

impl From<DbError> for CommitError {
    fn from(error: DbError) -> Self {
        Self::Store(error.into())
    }
}

impl Store {
    /// Publishes `content`, or begins its rollout if the target has a policy. Prunes the versions beyond the retention
    /// limit. Not cancel safe.
    ///
    /// # Errors
    /// Fails if the request is refused, or on a database or I/O error.
    pub async fn commit(&self, request: Request, mut content: Content) -> Result<Outcome, CommitError> {
        let object = match &mut content {
            Content::Upload(new) => self.store_object(&mut new.received).await?,
            Content::Version(_) | Content::Kept(_) => None,
        };
        if let (Some(host), Some(object)) = (&self.inner.host, &object)
            && object.may_join_group(&request)
        {
            return Ok(Box::pin(self.commit_in_group(host, request, content, object)).await?);
        }
        self.inner.announcing(self.change(object, move |inner, sql| inner.commit(sql, &request, content))).await
    }

    /// Runs the checks of [`Self::commit`] before an upload. Without its `hash`, the content counts as new.
    ///
    /// # Errors
    /// Returns the refusal that a commit would get now, or a database error.
    pub async fn check_commit(&self, request: Request, hash: Option<ContentHash>) -> Result<(), CommitError> {
        // A transaction, because locking a name applies the deletions that only the peers remember.
        self.change(None, move |inner, sql| {
            let (latest, released) = inner.lock_target(sql, &request)?;
            inner.plan(sql, &request, latest, hash, None)?.refuse_withdrawn()?;
            Ok(Committed::unchanged(()).releasing(released))
        })
        .await
    }

    /// Returns the outcome of the promotion that `request` repeats, if any. Its source may have changed since.
    ///
    /// # Errors
    /// Fails if another request had the key, or the target has been deleted.
    pub async fn replay_promotion(&self, request: &Request) -> Result<Option<Outcome>, StoreError> {
        let Some(key) = request.key.clone() else { return Ok(None) };
        let user = request.user.clone();
        let fingerprint = idempotency::fingerprint(request, None);
        self.db.read(move |sql| idempotency::replay(sql, &user, &key, Some(fingerprint))).await
    }

    /// Returns the outcome of the commit that had the idempotency key `key`.
    ///
    /// # Errors
    /// Returns [`StoreError::KeyInUse`] while a request to any host has claimed the key, [`StoreError::NotFound`] if
    /// there was no such commit, and [`StoreError::KeySpent`] if its file has been deleted.
    pub async fn outcome(&self, user: UserId, key: String) -> Result<Outcome, StoreError> {
        // A claim ends after its commit, so in this order a commit cannot slip between the two reads.
        let is_claimed = match &self.inner.host {
            Some(host) => host.is_claimed(user.clone(), key.clone()).await?,
            None => false,
        };
        let found = self.db.read(move |sql| idempotency::replay(sql, &user, &key, None)).await?;
        found.ok_or(if is_claimed { StoreError::KeyInUse } else { StoreError::NotFound })
    }
}

impl StoreInner {
    pub(super) fn commit(
        &self,
        sql: &dyn Sql,
        request: &Request,
        content: Content,
    ) -> Result<Committed<Outcome>, CommitError> {
        let Some(key) = &request.key else { return self.plan_and_apply(sql, request, content) };
        let fingerprint = idempotency::fingerprint(request, Some(&content));
        sql.lock(format_args!("key {} {key}", request.user))?;
        if let Some(outcome) = idempotency::replay(sql, &request.user, key, Some(fingerprint))? {
            let replayed = Committed::unchanged(outcome);
            let Content::Upload(new) = content else { return Ok(replayed) };
            if !metadata::is_referenced(sql, new.received.hash)? {
                // A shared bucket already has the upload.
                return Ok(replayed.releasing(vec![new.received.hash]));
            }
            // Prefer the freshly hashed copy; the stored one may have been damaged since.
            self.persist_blob(sql, new.received)?;
            return Ok(replayed);
        }
        let committed = self.plan_and_apply(sql, request, content)?;
        idempotency::record(sql, key, fingerprint, committed.value())?;
        Ok(committed)
    }

    fn plan_and_apply(
        &self,
        sql: &dyn Sql,
        request: &Request,
        content: Content,
    ) -> Result<Committed<Outcome>, CommitError> {
        let (latest, released) = self.lock_target(sql, request)?;
        let source = Source::of(sql, content, latest.as_ref())?;
        let plan = self.plan(sql, request, latest.clone(), Some(source.hash()), source.upload())?;
        plan.refuse_withdrawn()?;
        source.check_shape(request, latest.as_ref())?;

        let member = Member::of(sql, request, latest.as_ref(), &source, &plan)?;
        let committed = self.apply(sql, request, latest, source, plan)?.releasing(released);
        let operation = self.record_release(sql, &[(member, committed.value())])?;
        Ok(committed.map(|outcome| Outcome { operation, ..outcome }))
    }

    fn apply(
        &self,
        sql: &dyn Sql,
        request: &Request,
        latest: Option<FileRecord>,
        source: Source,
        Plan { step, readers, .. }: Plan,
    ) -> Result<Committed<Outcome>, CommitError> {
        let ends_rollout = matches!(step, Step::Create(..) | Step::Update(_) | Step::Keep(_));
        if !matches!(step, Step::Repeat(_))
            && let Some(latest) = &latest
        {
            rollouts::set_urgent(sql, &latest.id, request.staging == Staging::Bypass)?;
        }
        let committed = match step {
            Step::Create(id, version) => self.create(sql, id, version, &request.user, source)?,
            Step::Update(latest) => self.update(sql, latest, source)?,
            Step::Keep(latest) | Step::Repeat(latest) => {
                self.refresh(sql, source)?;
                Committed::unchanged(Outcome::new(latest, Effect::Unchanged))
            }
            Step::Stage(latest, terms) => self.stage(sql, latest, source, terms, &request.note)?,
            Step::Join(latest, rollout) => {
                let file = source.candidate(latest, sql.now_ms()?)?;
                self.refresh(sql, source)?;
                Committed::unchanged(Outcome::new(file, Effect::Staged(rollout)))
            }
        };
        if let Outcome { file, effect: Effect::Created | Effect::Updated, .. } = committed.value() {
            if latest.is_none() && request.staging == Staging::Bypass {
                rollouts::set_urgent(sql, &file.id, true)?;
            }
            let exposed_until = readers::exposed_until(sql, latest.as_ref(), file, readers.as_ref())?;
            notes::add_for_version(sql, &file.id, file.version, &Note { exposed_until, ..request.note.clone() })?;
            readers.iter().try_for_each(|labels| readers::set(sql, file, labels))?;
            if latest.as_ref().is_none_or(|latest| (&latest.id, &latest.name) != (&file.id, &file.name)) {
                policies::adopt_pending(sql, file)?;
                // A file that is created without a lookup of its name commits in one round trip.
                if !matches!(request.target, Target::NewFile) {
                    policies::renew_record(sql, &self.key, &file.id)?;
                }
            }
        }
        if ends_rollout && let Some(base) = latest {
            return Ok(committed.releasing(self.end_rollout(sql, &base)?));
        }
        Ok(committed)
    }

    fn create(
        &self,
        sql: &dyn Sql,
        id: FileId,
        version: Version,
        owner: &UserId,
        source: Source,
    ) -> Result<Committed<Outcome>, StoreError> {
        let file = source.first_version(id, version, owner);
        self.keep_content(sql, source)?;
        metadata::insert_file(sql, &file)?;
        self.add_version(sql, &file, ChangeKind::Uploaded)?;
        Ok(Committed::changed(Outcome::new(file.clone(), Effect::Created), ChangeKind::Uploaded, &file, Vec::new()))
    }

    fn update(&self, sql: &dyn Sql, latest: FileRecord, source: Source) -> Result<Committed<Outcome>, StoreError> {
        let name = source.upload().map_or(&latest.name, |new| &new.name).clone();
        let content = FileRecord { name, ..source.fill(latest.clone()) };
        self.keep_content(sql, source)?;
        Ok(self.append_version(sql, latest, content)?.map(|file| Outcome::new(file, Effect::Updated)))
    }

    /// Begins a rollout, which replaces any earlier one.
    fn stage(
        &self,
        sql: &dyn Sql,
        latest: FileRecord,
        source: Source,
        Terms { policy, id, set }: Terms,
        note: &Note,
    ) -> Result<Committed<Outcome>, StoreError> {
        let now_ms = sql.now_ms()?;
        let base = latest.version;
        let file = source.candidate(latest, now_ms)?;
        let started_ms = if id == 0 { next_rollout(sql, &file.id)? } else { id };
        let released = self.schedule_deletion(sql, candidate_blob::release(sql, &file.id)?)?;
        self.keep_content(sql, source)?;
        candidate_blob::store(sql, &file, self.key.peer())?;
        let update = FileUpdate {
            name: file.name.clone(),
            owner: Some(file.owner.clone()),
            size_bytes: file.size_bytes,
            content: file.content,
            manifest: file.manifest,
            ..FileUpdate::injected(file.id.clone(), file.version, self.tick(), self.key.peer())
        };
        let rollout = Rollout { set, ..Rollout::new(Candidate { rollout: started_ms, base, update }, policy, now_ms) };
        rollouts::save(sql, &rollout)?;
        notes::add_for_rollout(sql, &rollout, note)?;
        Ok(Committed::unchanged(Outcome::new(file, Effect::Staged(Box::new(rollout)))).releasing(released))
    }

    /// Ends the rollout on top of `base`, if any, because the transaction publishes without stages. Returns the blob
    /// of its candidate.
    fn end_rollout(&self, sql: &dyn Sql, base: &FileRecord) -> Result<Vec<ContentHash>, StoreError> {
        let is_current = |rollout: &Rollout| rollout.is_open() || rollout.is_undone();
        let Some(rollout) = rollouts::load(sql, &base.id)?.filter(is_current) else { return Ok(Vec::new()) };
        let has_moved_on = metadata::latest(sql, &base.id)?.is_none_or(|latest| latest.version > base.version);
        let state = if has_moved_on { State::Superseded } else { State::Withdrawn };
        rollouts::save(sql, &Rollout { state, ..rollout })?;
        self.schedule_deletion(sql, candidate_blob::release(sql, &base.id)?)
    }

    /// Stores an upload, or checks that a stored blob is still there.
    fn keep_content(&self, sql: &dyn Sql, source: Source) -> Result<(), StoreError> {
        match source {
            Source::Upload(new) => self.persist_blob(sql, new.received),
            Source::Stored(old, hash) => match self.bad_blobs.of(hash).or(self.fault(sql, hash, old.size_bytes)?) {
                Some(fault) => Err(BlobError::Bad(fault).into()),
                None => Ok(()),
            },
        }
    }

    /// Replaces a stored blob with an upload of it, because the stored copy may have been damaged since it was hashed.
    fn refresh(&self, sql: &dyn Sql, source: Source) -> Result<(), StoreError> {
        match source {
            Source::Upload(new) => self.persist_blob(sql, new.received),
            Source::Stored(..) => Ok(()),
        }
    }
}

fn next_rollout(sql: &dyn Sql, file: &FileId) -> Result<RolloutId, DbError> {
    Ok(rollouts::load(sql, file)?.map_or(0, |previous| previous.candidate.rollout + 1).max(sql.now_ms()?))
}

impl NewContent {
    /// Returns `file` with this content. It keeps its name.
    pub(super) fn fill(&self, file: FileRecord) -> FileRecord {
        FileRecord {
            content_type: self.content_type.clone(),
            size_bytes: self.received.size_bytes,
            content: Some(self.received.hash),
            sha256: Some(self.received.sha256),
            manifest: Some(self.received.manifest.name),
            ..file
        }
    }
}

impl Outcome {
    fn new(file: FileRecord, effect: Effect) -> Self {
        Self { file, effect, is_replayed: false, operation: None }
    }
}

impl Source {
    fn of(sql: &dyn Sql, content: Content, latest: Option<&FileRecord>) -> Result<Self, CommitError> {
        match content {
            Content::Upload(new) => Ok(Self::Upload(new)),
            Content::Kept(hash) => {
                let FileRecord { id, name, .. } = latest.ok_or(StoreError::NotFound)?;
                let mut kept = [parked::load(sql, id)?, candidate_blob::load(sql, id)?].into_iter().flatten();
                let found =
                    kept.find(|it| it.content == Some(hash)).ok_or_else(|| CommitError::NotKept(name.clone()))?;
                Ok(Self::Stored(Box::new(found), hash))
            }
            Content::Version(version) => {
                let file = &latest.ok_or(StoreError::NotFound)?.id;
                let old = metadata::version(sql, file, version)?.ok_or(StoreError::NotFound)?;
                let hash = old.content.ok_or_else(|| StoreError::from(NameConflict::Pruned(version)))?;
                Ok(Self::Stored(Box::new(old), hash))
            }
        }
    }

    fn hash(&self) -> ContentHash {
        match self {
            Self::Upload(new) => new.received.hash,
            Self::Stored(_, hash) => *hash,
        }
    }

    fn upload(&self) -> Option<&NewContent> {
        match self {
            Self::Upload(new) => Some(new),
            Self::Stored(..) => None,
        }
    }

    /// Returns `file` with this content. It keeps its name.
    fn fill(&self, file: FileRecord) -> FileRecord {
        match self {
            Self::Upload(new) => new.fill(file),
            Self::Stored(old, _) => FileRecord {
                content_type: old.content_type.clone(),
                size_bytes: old.size_bytes,
                content: old.content,
                sha256: old.sha256,
                manifest: old.manifest,
                ..file
            },
        }
    }

    fn first_version(&self, id: FileId, version: Version, owner: &UserId) -> FileRecord {
        let name = match self {
            Self::Upload(new) => &new.name,
            Self::Stored(old, _) => &old.name,
        };
        let now_ms = clock::now_ms();
        self.fill(FileRecord {
            id,
            owner: owner.clone(),
            version,
            name: name.clone(),
            content_type: String::new(),
            size_bytes: 0,
            content: None,
            sha256: None,
            manifest: None,
            created_ms: now_ms,
            stored_ms: now_ms,
        })
    }

    /// Returns the version that this content becomes if it is promoted on top of `latest`.
    fn candidate(&self, latest: FileRecord, stored_ms: u64) -> Result<FileRecord, StoreError> {
        let version = latest.version.next().ok_or(StoreError::NoMoreVersions)?;
        Ok(FileRecord { version, stored_ms, ..self.fill(latest) })
    }
}
