//! The steps that every publishing route takes around the store's commit.

use std::collections::BTreeSet;

use axum::Extension;
use axum::body::Body;
use axum::http::{HeaderMap, Response, StatusCode};
use grapevine_base::names::{QualifiedName, name_key};
use grapevine_control::wire::rollout::Rollout;
use grapevine_control::wire::set::Companion;
use grapevine_storage::store::commit::{CommitError, Content, Effect, Outcome, Request, Staging, Target};
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::readers::{Readers, ReadersError};
use shared::ids::{ContentHash, FileId, UserId};

use crate::AppState;
use crate::error::ApiError;
use crate::middleware::audit::Subject;

/// Runs `work` in its own task, which completes even if the client disconnects. Adds the `Idempotency-Key` header to
/// `request`, and reserves that key on all hosts until the task ends.
pub(crate) async fn run<Work: Future<Output = Result<Response<Body>, ApiError>> + Send>(
    state: AppState,
    mut request: Request,
    headers: HeaderMap,
    work: impl FnOnce(AppState, Request, HeaderMap) -> Work + Send + 'static,
) -> Result<Response<Body>, ApiError> {
    let grantee = request.grantee.as_ref();
    let guard = state.keys.take(&headers, grantee.unwrap_or(&request.user))?;
    request.key = guard.as_ref().map(|guard| stored_key(grantee, guard.key()));
    let tasks = state.tasks.clone();
    let reserved = async move {
        let _guard = guard;
        let claim = match &request.key {
            Some(key) => state.store.claim_key(&request.user, key).await?,
            None => None,
        };
        let response = work(state, request, headers).await;
        if let Some(claim) = claim {
            claim.release().await;
        }
        response
    };
    tasks.spawn(reserved).await?
}

/// Keys are stored under the artifact's owner. No header has a line break, so a grantee cannot use up one of the owner's.
pub(crate) fn stored_key(grantee: Option<&UserId>, key: &str) -> String {
    grantee.map_or_else(|| key.to_owned(), |grantee| format!("{key}\n@{grantee}"))
}

/// Commits `content`, tells the machines what they must do, and describes the result for the audit log. Must not be
/// cancelled.
pub(crate) async fn commit(
    state: &AppState,
    request: Request,
    content: Content,
) -> Result<(Outcome, Extension<Subject>), ApiError> {
    let fleet = state.swarm.fleet();
    let (mut request, former_set) = prepare(state, request).await?;
    if let (Target::NewFile | Target::File(_), Content::Upload(new)) = (&request.target, &content)
        && let Ok(name) = new.name.parse()
    {
        let name = QualifiedName { owner: request.user.clone(), name };
        refuse_lookalike(state, &name).await?;
        request.is_name_deployed = fleet.is_deployed(name.key());
    }
    let asks_for_retry = match (&request.target, &content) {
        // An upload to a file by its ID is unchanged only if it is repeated.
        (Target::File(_), Content::Upload(_)) => false,
        // A rollback that only discards a candidate must leave the other machines alone.
        (Target::File(file), Content::Version(version)) => {
            let rollout = state.store.staged_rollout(file.clone()).await?;
            !rollout.is_some_and(|it| it.candidate.base == *version && it.keeps_candidate())
        }
        _ => true,
    };
    let committed = state.store.commit(request.clone(), content).await;
    if let Target::Name { name, .. } = &request.target
        && let Readers::Set(labels) | Readers::Exactly(labels) | Readers::Within(labels) = &request.readers
    {
        fleet.restrict_uploads(&QualifiedName { owner: request.user.clone(), name: name.clone() }, labels);
    }
    let outcome = committed.map_err(|error| refusal(&request.target, error))?;
    end_sets(state, former_set).await;
    let subject = conclude(state, &request, &outcome, asks_for_retry).await;
    Ok((outcome, subject))
}

/// Like [`commit`], for the members of a set on a number of `machines`. Returns the first that changes, and the others.
pub(crate) async fn commit_set(
    state: &AppState,
    members: Vec<(Request, Content)>,
    machines: usize,
) -> Result<((Outcome, Extension<Subject>), Vec<Outcome>), ApiError> {
    let mut prepared = Vec::new();
    let mut former_sets = BTreeSet::new();
    for (position, (request, content)) in members.into_iter().enumerate() {
        let (mut request, former_set) = prepare(state, request).await?;
        // A key stores one outcome. No header has a line break, so these are no other request's.
        if position > 0 {
            request.key = request.key.map(|key| stored_key(request.grantee.as_ref(), &format!("{key}\n{position}")));
        }
        former_sets.extend(former_set);
        prepared.push((request, content));
    }

    let requests: Vec<_> = prepared.iter().map(|(request, _)| request.clone()).collect();
    let outcomes =
        state.store.commit_set(prepared, machines).await.map_err(|error| refusal(&Target::NewFile, error))?;
    end_sets(state, former_sets).await;

    let mut concluded = Vec::new();
    for (request, outcome) in requests.iter().zip(outcomes) {
        let subject = conclude(state, request, &outcome, true).await;
        concluded.push((outcome, subject));
    }
    concluded.sort_by_key(|(outcome, _)| outcome.effect == Effect::Unchanged);

    let mut concluded = concluded.into_iter();
    let (first, mut subject) = concluded.next().ok_or(ApiError::NotFound)?;
    let others: Vec<_> = concluded.map(|(outcome, _)| outcome).collect();
    let companion = |Outcome { file, .. }: &Outcome| Companion {
        name: format!("{}/{}", file.owner, file.name),
        version: file.version.0,
    };
    subject.with = others.iter().map(companion).collect();
    Ok(((first, subject), others))
}

/// Ends the rollouts of those `members` whose set a commit has replaced in part.
async fn end_sets(state: &AppState, members: BTreeSet<FileId>) {
    if !members.is_empty() {
        // After a failure or a crash, the next step ends an open one.
        drop(state.store.change_ledger(members, |_ledger, _now_ms| ()).await);
    }
}

/// Tells the machines what they must do after a commit, and describes it for the audit log.
async fn conclude(state: &AppState, request: &Request, outcome: &Outcome, asks_for_retry: bool) -> Extension<Subject> {
    let fleet = state.swarm.fleet();
    if outcome.effect == Effect::Unchanged && !outcome.is_replayed && asks_for_retry {
        fleet.request_retry(&outcome.file);
    } else if outcome.effect == Effect::Updated && !outcome.is_replayed {
        fleet.pardon_trials(&outcome.file);
    }
    // A new file that no machine deploys has no rollout and no turns.
    if outcome.effect != Effect::Created || request.is_deployed || request.is_name_deployed {
        fleet.wake_rollouts();
    }
    outcome.operation.inspect(|id| fleet.follow_operation(*id));

    let stages = if matches!(outcome.effect, Effect::Staged(_)) {
        Some("staged")
    } else if matches!(request.staging, Staging::Bypass | Staging::Paced) {
        // The version is committed, so a failed read must not fail the request.
        let has_policy = state.store.policy(outcome.file.id.clone()).await.map_or(true, |policy| policy.is_some());
        (has_policy || request.default_policy.is_some()).then_some("bypassed")
    } else {
        None
    };
    let mut subject = Subject::with_stages(&outcome.file, stages);
    subject.is_now = request.staging == Staging::Bypass;
    subject
}

/// Returns the refusal that [`commit`] would give content with this `hash`, or new content.
pub(crate) async fn check(state: &AppState, request: Request, hash: Option<ContentHash>) -> Result<(), ApiError> {
    let (request, _) = prepare(state, request).await?;
    state.store.check_commit(request.clone(), hash).await.map_err(|error| refusal(&request.target, error))
}

/// Gives the catalogue and the request what only the machines know. Also returns the set of the target's candidate.
async fn prepare(state: &AppState, mut request: Request) -> Result<(Request, BTreeSet<FileId>), ApiError> {
    let mut set = BTreeSet::new();
    let latest = match &request.target {
        Target::NewFile => return Ok((request, set)),
        Target::File(file) => {
            let latest = state.store.file(file.clone(), request.user.clone(), None).await;
            if let Ok(latest) = &latest {
                request.is_deployed = deployed_name(state, latest).await?.is_some();
            }
            latest
        }
        Target::Name { name, .. } => {
            state.wait_for_machines().await;
            let name = QualifiedName { owner: request.user.clone(), name: name.clone() };
            refuse_lookalike(state, &name).await?;
            request.is_deployed = state.swarm.fleet().is_deployed(name.key());
            state.store.named(name).await
        }
    };
    let fleet = state.swarm.fleet();
    // A version that has just gone live must not be pruned.
    fleet.record_deployments().await;
    if request.is_deployed {
        // An operation that has just finished must not be superseded.
        fleet.review_operations(&state.store).await;
    }
    let staging = match latest {
        Ok(latest) => {
            let name = name_key(&latest.owner, &latest.name);
            request.default_policy = fleet.declared(name).policy.or(request.default_policy);
            let rollout = state.store.staged_rollout(latest.id.clone()).await?.filter(Rollout::keeps_candidate);
            set.extend(rollout.into_iter().flat_map(|it| it.set).map(|member| member.file));
            if fleet.can_stage(name, &latest.id) {
                Staging::Obey
            } else if fleet.is_unstarted(name) {
                Staging::Paced
            } else {
                Staging::Impossible
            }
        }
        // A new name has no policy.
        Err(StoreError::NotFound) => Staging::Obey,
        Err(error) => return Err(error.into()),
    };
    if request.staging == Staging::Obey {
        request.staging = staging;
    }
    Ok((request, set))
}

/// Returns the name under which machines deploy `file`. Of several files with a name, they deploy only the oldest.
pub(crate) async fn deployed_name(state: &AppState, file: &FileRecord) -> Result<Option<QualifiedName>, StoreError> {
    let Ok(name) = file.name.parse() else { return Ok(None) };
    let name = QualifiedName { owner: file.owner.clone(), name };
    let is_deployed =
        state.swarm.fleet().is_deployed(name.key()) && state.store.named(name.clone()).await?.id == file.id;
    Ok(is_deployed.then_some(name))
}

/// Refuses a new name that spells the `OWNER/NAME` of another artifact. The publisher means that one, and the new name
/// would have none of its readers, and reach none of its machines.
pub(crate) async fn refuse_lookalike(state: &AppState, own: &QualifiedName) -> Result<(), ApiError> {
    let Ok(other) = own.name.as_str().parse::<QualifiedName>() else { return Ok(()) };
    let is_known = async |name: &QualifiedName| match state.store.named(name.clone()).await {
        Err(StoreError::NotFound) => Ok(!state.swarm.fleet().deployers(name).is_empty()),
        found => found.map(|_file| true),
    };
    if is_known(own).await? || !is_known(&other).await? {
        return Ok(());
    }

    let QualifiedName { owner, name } = &other;
    Err(ApiError::Conflict(format!(
        "{other} is an artifact of the user {owner}, and this would create {own} instead; publish it as {owner} under the \
         name {name}, which takes the right `publish`, or choose another name"
    )))
}

/// Refuses a request whose `if_changed_at` does not hold.
pub(crate) fn changed() -> ApiError {
    ApiError::Rejected(StatusCode::PRECONDITION_FAILED, CommitError::Changed.to_string())
}

fn refusal(target: &Target, error: CommitError) -> ApiError {
    match error {
        CommitError::Store(StoreError::NotFound) if matches!(target, Target::Name { .. }) => {
            ApiError::PreconditionFailed
        }
        CommitError::Store(error) => error.into(),
        CommitError::Readers(ReadersError::Fixed(_)) => ApiError::Rejected(StatusCode::FORBIDDEN, error.to_string()),
        CommitError::Readers(ReadersError::Exposed(_)) => ApiError::NoRight(error.to_string()),
        CommitError::Changed => changed(),
        CommitError::Displaced(_) => ApiError::Rejected(StatusCode::FAILED_DEPENDENCY, error.to_string()),
        CommitError::NoMachine | CommitError::NotKept(_) | CommitError::Uneven => {
            ApiError::Rejected(StatusCode::CONFLICT, error.to_string())
        }
        CommitError::Withdrawn(..) => ApiError::Withdrawn(error.to_string()),
        CommitError::Locked(_) => ApiError::Locked(error.to_string()),
        CommitError::Empty(_) => ApiError::Invalid(error.to_string()),
        CommitError::Readers(_)
        | CommitError::Takeover(_)
        | CommitError::NotADirectory(_)
        | CommitError::NotAFile(_)
        | CommitError::SecondFile(_) => ApiError::Conflict(error.to_string()),
    }
}
