//! Publishes, retries and rolls back several names together.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::identity;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Response, StatusCode};
use grapevine_base::clock;
use grapevine_base::hint::Hint;
use grapevine_base::names::QualifiedName;
use grapevine_control::rollout::gate::Ledger;
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::releases::{Note, Origin};
use grapevine_control::wire::rollout::Rollout;
use grapevine_control::wire::set::{Companion, MAX_MEMBERS, SetIn, SourceIn};
use grapevine_fleet::orders::OrderError;
use grapevine_storage::store::commit::{Allowances, Content, Outcome, Request, Staging, Target};
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::precondition::{Precondition, Versions};
use grapevine_storage::store::status::FileScope;
use shared::ids::{ContentHash, FileId, Version};
use shared::wire::accounts::Right;

use crate::error::ApiError;
use crate::extract::json::JsonBody;
use crate::fleet_preview::DryRun;
use crate::middleware::auth::{Caller, Publisher};
use crate::middleware::rights::Rights;
use crate::routes::files::respond;
use crate::routes::{diffs, sources};
use crate::{AppState, file_id, publishing};

/// Publish several names together
///
/// First upload each with `PUT /names/{name}?for_set=true`, or give it a `source` to promote. The set gets one rollout and one restart per machine, and all
/// of it is published or none. It needs a policy, and the right to publish every name. Each name keeps its readers.
#[utoipa::path(post, path = "/sets", tag = "names", operation_id = "publish_set", security(("user" = [])),
    params(("idempotency-key" = Option<String>, Header, description = "A unique string that makes the request safe to repeat")),
    request_body = SetIn,
    responses(
        (status = 200, description = "Versions added, or contents unchanged. The first name that changes has the others in `with`", body = PublishOut),
        (status = 202, description = "A staged rollout has started", body = PublishOut),
        (status = 403, description = "You may not publish one of the names"),
        (status = 409, description = "A name is locked, has no version or no upload, or would change its kind, none has a policy, they are not in one service, or all new contents were withdrawn"),
        (status = 412, description = "An `if_version` does not hold"),
        (status = 422, description = "A field is invalid or unknown, or a name is repeated"),
        (status = 424, description = "A simultaneous push has replaced some of the uploads; repeat them"),
    ))]
pub(crate) async fn publish(
    State(state): State<AppState>,
    Caller(user): Caller,
    (publisher, rights, preview): (Publisher, Rights, DryRun),
    headers: HeaderMap,
    body: Result<JsonBody<SetIn>, ApiError>,
) -> Result<Response<Body>, ApiError> {
    let SetIn { members, message, now, again, allow_empty, allow_kind_change, despite_lock } = body?.0;
    rights.token.forbid("bypass the stages", now)?;
    rights.token.forbid("override a lock", despite_lock)?;
    let names: Vec<QualifiedName> = members.iter().map(|member| member.name.parse()).collect::<Result<_, _>>()?;
    if !(2..=MAX_MEMBERS).contains(&names.len()) || names.iter().collect::<BTreeSet<_>>().len() < names.len() {
        return Err(ApiError::Invalid(format!("a set has 2 to {MAX_MEMBERS} different names")));
    }

    names.iter().try_for_each(|name| require_right(Right::Publish, name, &rights))?;

    let staging = if now { Staging::Bypass } else { Staging::Obey };
    // The upload of a member has refused empty content, unless that was allowed.
    let allows = Allowances { withdrawn: again, kind_change: allow_kind_change, empty: true, locked: despite_lock };
    let grantee = rights.grantee(&user);
    let common = Request {
        grantee,
        staging,
        allows,
        note: publisher.note(message.as_deref())?,
        ..Request::new(user, Target::NewFile)
    };
    publishing::run(state, common, headers, async move |state, common, _headers| {
        let mut parts = Vec::new();
        for (name, member) in names.iter().zip(members) {
            let expected = member.if_version.map(Version::try_from).transpose()?;
            let mut request = request_for(name, expected, &common, &rights);
            let hash = match (member.content_hash, member.source) {
                (Some(hash), None) => hash.parse()?,
                (None, Some(source)) => {
                    request.allows.empty = allow_empty;
                    park_source(&state, &rights, &preview, name, source, &mut request).await?
                }
                _ => return Err(ApiError::Invalid("each member needs either `content_hash` or `source`".to_owned())),
            };
            parts.push((request, Content::Kept(hash)));
        }
        begin(&state, &names, parts).await
    })
    .await
}

/// Keeps the content of `source` for the member `name`, as if it had been uploaded, and makes `request` a promotion.
async fn park_source(
    state: &AppState,
    rights: &Rights,
    preview: &DryRun,
    name: &QualifiedName,
    SourceIn { id, version }: SourceIn,
    request: &mut Request,
) -> Result<ContentHash, ApiError> {
    let latest = existing(state, name).await?;
    let version = version.map(Version::try_from).transpose()?;
    let source = sources::find_source(state, rights, &name.owner, file_id(&id)?, version).await?;
    let new = sources::take_over(state, &source, name, request).await?;
    let new = diffs::refuse_misplaced(state, name, new, preview.predictor).await?;

    let hash = new.received.hash;
    state.store.park(latest, new).await?;
    Ok(hash)
}

/// Returns the latest version of a name that is to be part of a set.
pub(super) async fn existing(state: &AppState, name: &QualifiedName) -> Result<FileRecord, ApiError> {
    match state.store.named(name.clone()).await {
        Err(StoreError::NotFound) => Err(ApiError::Rejected(
            StatusCode::CONFLICT,
            format!(
                "{name} has no version to revert to, so it cannot be part of a set; check the name, or push it alone first"
            ),
        )),
        found => Ok(found?),
    }
}

fn request_for(name: &QualifiedName, expected: Option<Version>, common: &Request, rights: &Rights) -> Request {
    let these = expected.map_or(Versions::Any, |version| Versions::OneOf(vec![version]));
    Request {
        precondition: Precondition { these, ..Precondition::ANY },
        grantee: rights.grantee(&name.owner),
        staging: common.staging,
        note: common.note.clone(),
        key: common.key.clone(),
        allows: common.allows,
        ..Request::new(name.owner.clone(), Target::Name { name: name.name.clone(), may_create: false })
    }
}

/// Commits a new set. One policy is enough for all its names.
async fn begin(
    state: &AppState,
    names: &[QualifiedName],
    mut parts: Vec<(Request, Content)>,
) -> Result<Response<Body>, ApiError> {
    state.wait_for_machines().await;
    let fleet = state.swarm.fleet();
    let machines = fleet.check_set(&state.store, names).await?;

    let mut policy = None;
    for name in names {
        let own = state.store.policy(existing(state, name).await?.id).await?;
        policy = policy.or(own).or_else(|| fleet.declared(name.key()).policy);
    }
    for (request, _) in &mut parts {
        request.default_policy.clone_from(&policy);
    }
    commit(state, parts, machines).await
}

async fn commit(state: &AppState, parts: Vec<(Request, Content)>, machines: usize) -> Result<Response<Body>, ApiError> {
    let (first, others) = publishing::commit_set(state, parts, machines).await?;
    Ok(respond(state, first, &others, identity))
}

/// Begins another rollout of an aborted set. `own` is the request for the member whose rollout that is.
pub(super) async fn retry(
    state: &AppState,
    rights: &Rights,
    own: Request,
    rollout: &Rollout,
) -> Result<Response<Body>, ApiError> {
    let mut names = Vec::new();
    let mut parts = Vec::new();
    for member in &rollout.set {
        let candidate = state.store.candidate(member.file.clone()).await?.ok_or_else(publishing::changed)?;
        let name = QualifiedName { owner: candidate.owner, name: candidate.name.parse()? };
        let began_at = clock::rfc3339(rollout.candidate.rollout);
        let if_changed_at = own.if_changed_at.clone().or(Some(began_at));

        require_right(Right::Publish, &name, rights)?;
        let request = Request { if_changed_at, ..request_for(&name, None, &own, rights) };
        parts.push((request, Content::Kept(candidate.content.ok_or_else(publishing::changed)?)));
        names.push(name);
    }
    begin(state, &names, parts).await
}

/// Rolls a file back to `target`, with the other members of the sets that this undoes. Returns `None` if there are none.
pub(super) async fn roll_back(
    state: &AppState,
    rights: &Rights,
    own: &Request,
    file: FileId,
    target: Version,
) -> Result<Option<Response<Body>>, ApiError> {
    let latest = match state.store.file(file, own.user.clone(), None).await {
        Ok(latest) if latest.owner == own.user => latest,
        // The commit for a single name explains these.
        Ok(_) | Err(StoreError::NotFound) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let others = returning(state, &latest, target).await?;
    if others.is_empty() {
        return Ok(None);
    }

    let refuse = |problem: String| {
        let alone = Hint::for_name("rollback", latest.owner.as_str(), &latest.name).flag("to", target);
        ApiError::Conflict(format!(
            "{problem}; push the earlier contents as a set or, if v{target} works with the other names as they are, run {alone}"
        ))
    };
    let own_name = QualifiedName { owner: latest.owner.clone(), name: latest.name.parse()? };
    let mut parts = vec![(own.clone(), Content::Version(target))];
    for Returning { name, from, to } in &others {
        require_right(Right::Operate, name, rights)?;
        let request = request_for(name, *from, own, rights);
        let version =
            to.ok_or_else(|| refuse(format!("{own_name} was published with {name}, which has changed since")))?;
        let message = state.store.message_of(existing(state, name).await?.id, version).await?;
        let note = Note { message, origin: Some(Origin::Rollback { version: version.0 }), ..own.note.clone() };
        parts.push((Request { note, ..request }, Content::Version(version)));
    }

    let names: Vec<_> = others.into_iter().map(|other| other.name).chain([own_name]).collect();
    match state.swarm.fleet().check_set(&state.store, &names).await {
        Ok(machines) => commit(state, parts, machines).await.map(Some),
        Err(OrderError::Store(error)) => Err(error.into()),
        Err(refusal) => Err(refuse(refusal.to_string())),
    }
}

/// Another member of a set that a rollback undoes.
pub(super) struct Returning {
    pub(super) name: QualifiedName,
    /// Its version in the newest of those sets.
    from: Option<Version>,
    /// `None` if it has had another change since.
    pub(super) to: Option<Version>,
}

/// Returns the names that go back when `latest` returns to `target`.
pub(super) async fn returning(
    state: &AppState,
    latest: &FileRecord,
    target: Version,
) -> Result<Vec<Returning>, ApiError> {
    let Some(first_undone) = target.next().filter(|version| *version <= latest.version) else { return Ok(Vec::new()) };
    let notes = state.store.notes(latest.id.clone(), first_undone..=latest.version).await?;
    let mut companions: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for Companion { name, version } in notes.into_values().flat_map(|it| it.note.with) {
        companions.entry(name.parse::<QualifiedName>()?).or_default().push(Version::try_from(version)?);
    }

    let mut others = Vec::new();
    for (name, versions) in companions {
        let own = QualifiedName { owner: latest.owner.clone(), name: latest.name.parse()? };
        let to = before_sets(state, &name, &versions, &own).await?;
        others.push(Returning { name, from: versions.last().copied(), to });
    }
    Ok(others)
}

/// Returns the versions that were published with `latest`, and are still the latest of their names.
pub(super) async fn companions(state: &AppState, latest: &FileRecord) -> Result<Vec<FileRecord>, ApiError> {
    let notes = state.store.notes(latest.id.clone(), latest.version..=latest.version).await?;
    let mut others = Vec::new();
    for Companion { name, version } in notes.into_values().flat_map(|it| it.note.with) {
        match state.store.named(name.parse()?).await {
            Err(StoreError::NotFound) => {}
            found => others.extend(Some(found?).filter(|other| other.version.0 == version)),
        }
    }
    Ok(others)
}

/// Lets the machines try the other members again, if a commit retries the failed rollback of a set.
pub(super) async fn retry_companions(
    state: &AppState,
    rights: &Rights,
    Outcome { file, operation, .. }: &Outcome,
) -> Result<(), ApiError> {
    let Some(operation) = operation else { return Ok(()) };
    let case = state.store.operation(*operation).await?;
    if !case.record.operation.repeated {
        return Ok(());
    }

    for other in case.releases.iter().map(|it| &it.latest).filter(|it| it.id != file.id) {
        if rights.may_on_file(Right::Operate, other) {
            state.swarm.fleet().request_retry(other);
        }
    }
    Ok(())
}

/// Extends `--now` to the other members of the sets of `latest` and of its discarded candidate, as far as the caller may.
///
/// A machine changes a set's names only together, so one hurried member would still wait for a turn.
pub(super) async fn hurry(state: &AppState, rights: &Rights, latest: &FileRecord) -> Result<(), ApiError> {
    let mut others = BTreeMap::new();
    let rollout = state.store.staged_rollout(latest.id.clone()).await?;
    if let Some(rollout) = rollout.filter(|it| it.candidate.base == latest.version && it.is_undone()) {
        for member in rollout.set.iter().filter(|it| it.file != latest.id) {
            match state.store.release(FileScope::All, member.file.clone()).await {
                Err(StoreError::NotFound) => {}
                found => others.extend([(member.file.clone(), (found?.latest, Some(rollout.candidate.rollout)))]),
            }
        }
    }
    for other in companions(state, latest).await? {
        // A later rollout of that name is no part of this change.
        if !state.store.staged_rollout(other.id.clone()).await?.is_some_and(|it| it.keeps_candidate()) {
            others.entry(other.id.clone()).or_insert((other, None));
        }
    }

    for (file, (other, aborted)) in others {
        if rights.may_on_file(Right::Operate, &other) {
            let key = file.clone();
            let change = move |ledger: &mut Ledger, now_ms| {
                ledger.entry(key.clone()).or_default().turns.set_urgent(true, aborted, now_ms);
            };
            state.store.change_ledger([file].into(), change).await?;
        }
    }
    state.swarm.fleet().wake_rollouts();
    Ok(())
}

/// Returns the version to which a name goes back from the `versions` that were published with `partner`. Returns `None` if
/// it has had any other change since the first of them.
///
/// That is the last one that machines ran, unless a later one was published with `partner` too. Suppose that a rollback of
/// both names is overtaken before any machine runs it. The partner may still return to that set, whose content is known to be good.
async fn before_sets(
    state: &AppState,
    name: &QualifiedName,
    versions: &[Version],
    partner: &QualifiedName,
) -> Result<Option<Version>, StoreError> {
    let latest = match state.store.named(name.clone()).await {
        Err(StoreError::NotFound) => return Ok(None),
        found => found?,
    };
    let Some(previous) = versions.first().and_then(|first| first.previous()) else { return Ok(None) };
    let has_rollout = state.store.staged_rollout(latest.id.clone()).await?.is_some_and(|it| it.is_open());
    if has_rollout || previous.0 + versions.len() as u64 != latest.version.0 {
        return Ok(None);
    }

    let results = state.store.version_results(latest.id.clone(), Version::FIRST..=previous).await?;
    let was_live = results.into_iter().rfind(|(_, it)| it.outcome.good() > 0);
    let ran = was_live.map_or(previous, |(version, _)| version);

    let notes = state.store.notes(latest.id, ran..=previous).await?;
    let tied = notes.into_iter().rfind(|(_, it)| it.note.with.iter().any(|other| other.name == partner.to_string()));
    Ok(Some(tied.map_or(ran, |(version, _)| Version(version))))
}

/// Checks that the caller may operate every other name in the set of a file's candidate.
pub(super) async fn require_rights(state: &AppState, rights: &Rights, file: FileId) -> Result<(), ApiError> {
    let release = state.store.release(FileScope::All, file).await?;
    let others = if release.rollout.is_some() { release.note.with } else { Vec::new() };
    others.iter().try_for_each(|other| require_right(Right::Operate, &other.name.parse()?, rights))
}

/// The refusal names no artifact, because the caller may be unable to see it.
fn require_right(right: Right, name: &QualifiedName, rights: &Rights) -> Result<(), ApiError> {
    if rights.may(right, name) {
        return Ok(());
    }
    Err(ApiError::NoRight(format!(
        "you lack the right `{right}` on one of the artifacts that are released together; an admin can grant it on each of them"
    )))
}
