//! Routes to publish, download, list and delete files by name. The owner is the user in `X-User-Id`, or else the caller.

use std::convert::identity;
use std::io::{Cursor, Read, Seek};
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Response, StatusCode, header};
use axum::response::IntoResponse as _;
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::publication::{CandidateOut, PublishOut};
use grapevine_control::wire::releases::DiffOut;
use grapevine_control::wire::set::MemberIn;
use grapevine_fleet::uploads::Announcement;
use grapevine_storage::blobs::staged::StagedBlob;
use grapevine_storage::blobs::writer::UNCOMPUTED_SHA256;
use grapevine_storage::store::NewContent;
use grapevine_storage::store::commit::{Allowances, Request, Staging, Target};
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::metadata::{DEFAULT_MEDIA_TYPE, FileRecord};
use grapevine_storage::store::readers::Readers;
use serde::Deserialize;
use shared::ids::UserId;
use shared::wire::accounts::Right;
use shared::wire::delta_upload;
use shared::wire::directory::{self, DirectoryError};
use shared::wire::labels::Labels;
use shared::wire::rest::FileOut;
use tokio::time::{Instant, sleep};
use utoipa::{IntoParams, ToSchema};

use crate::deletion::{self, Address, DeleteQuery};
use crate::error::ApiError;
use crate::extract::path::{Path, Query};
use crate::extract::{delta, lanes, raw};
use crate::fleet_preview::DryRun;
use crate::headers::{pagination, preconditions};
use crate::middleware::auth::{Caller, Publisher};
use crate::middleware::rights::Rights;
use crate::routes::download::{VersionQuery, download_file};
use crate::routes::files::{describe_latest, respond};
use crate::routes::{diffs, sets};
use crate::schemas::Binary;
use crate::{AppState, publishing};

/// The first download of a version waits for its SHA-256. For more new content than this, that could take too long.
const MAX_LAZY_DIGEST_BYTES: u64 = 512 << 20;
const MAX_DIGEST_DELAY: Duration = Duration::from_mins(30);

/// Query parameters for publishing.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "independent parameters")]
pub(crate) struct PublishQuery {
    /// Accept an empty file or directory.
    #[serde(default)]
    allow_empty: bool,
    /// Let a file replace a deployed directory, or a directory a deployed file.
    #[serde(default)]
    allow_kind_change: bool,
    /// Publish the content although a rollback has withdrawn it.
    #[serde(default)]
    again: bool,
    /// Publish the content although the name is locked.
    #[serde(default)]
    despite_lock: bool,
    /// Bypass the stages of the name's policy.
    #[serde(default)]
    now: bool,
    /// Why the content is published, for the history. At most 1,000 bytes.
    message: Option<String>,
    /// Publish nothing, and respond like `GET /files/{id}/diff` with the differences from the latest version. A fleet
    /// configuration is also validated, and `fleet` lists its effects.
    #[serde(default)]
    dry_run: bool,
    /// Publish nothing yet, and keep the content for `POST /sets` for a day. Replaces the name's previous such upload.
    #[serde(default)]
    for_set: bool,
    /// The `content_hash` of an open staged rollout that may be replaced in spite of `If-Match`.
    supersedes: Option<String>,
    /// Deliver the name only to machines that have all these labels, such as `role=db,env=prod`. Later versions
    /// inherit them.
    readers: Option<String>,
}

/// Query parameters for checking an upload.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct CheckQuery {
    /// As for the upload.
    #[serde(default)]
    again: bool,
    /// As for the upload.
    #[serde(default)]
    despite_lock: bool,
    /// As for the upload.
    #[serde(default)]
    now: bool,
    /// As for the upload.
    message: Option<String>,
    /// As for the upload.
    supersedes: Option<String>,
    /// As for the upload.
    readers: Option<String>,
    /// The content's BLAKE3 hash. Without it, the content counts as new.
    content_hash: Option<String>,
}

/// A version, the differences that a dry run has found, or an upload that awaits its set.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "only describes the OpenAPI schema")]
pub(super) enum PublishOrDiff {
    Published(Box<PublishOut>),
    DryRun(DiffOut),
    ForSet(MemberIn),
}

/// Publish a file or directory under a name
///
/// Creates the name or adds a version. The body is the raw content, as sent by `curl -T`. Content identical to the
/// latest version creates no version, and makes machines retry it or repair their release.
///
/// A directory is a tar archive that starts with the PAX global header `comment=grapevine-directory-1`, and lists its
/// directories, files and symlinks depth-first, with siblings sorted bytewise. GNU tar writes one with
/// `tar -c --sort=name --format=pax --hard-dereference --pax-option=comment=grapevine-directory-1 -C DIR .`. The server
/// validates it, and machines unpack it. Any other archive is a plain file.
#[utoipa::path(put, path = "/names/{*name}", tag = "names", security(("user" = [])),
    params(("name" = String, Path, description = "The name, which may contain slashes"), PublishQuery,
        ("if-match" = Option<String>, Header, description = "The expected `ETag`, a list of them, or `*`"),
        ("if-none-match" = Option<String>, Header, description = "`*` to fail if the name exists"),
        ("idempotency-key" = Option<String>, Header, description = "A unique string that makes the request safe to repeat; see `GET /commits/{key}`"),
        ("x-delta-lane" = Option<String>, Header, description = "`ID/NUMBER`, if four requests share the body; see the manual's `internals/protocol.md`"),
        ("repr-digest" = Option<String>, Header, description = "Digest of the content to verify, as `sha-256=:BASE64:`")),
    request_body(content((Binary = "*/*"), (Binary = "application/vnd.grapevine.delta")),
        description = "The content, or a delta: records that each have a tag byte and a big-endian field. They are 1 (the \
            8-byte size), 2 (an 8-byte length and that much content), 3 (the 32-byte hash of a chunk that \
            `GET /chunks/{name}` lists) and, last, 0 (the content's BLAKE3 hash). The manual's `internals/protocol.md` has the optional types 4 to 7."),
    responses(
        (status = 200, description = "Version added, content unchanged, or the result of `dry_run` or `for_set`", body = inline(PublishOrDiff),
            headers(("etag" = String, description = "The latest version in quotes"))),
        (status = 201, description = "Name created", body = PublishOut,
            headers(("location" = String, description = "The file's path"),
                ("etag" = String, description = "The version in quotes"))),
        (status = 202, description = "The name has a policy, and a staged rollout has started", body = CandidateOut,
            headers(("location" = String, description = "The rollout's path"))),
        (status = 204, description = "The request was a further lane of an upload, whose lane 0 gets the result"),
        (status = 400, description = "Partial body, or digest mismatch"),
        (status = 409, description = "The name is locked, the content was withdrawn, only one of it and the deployed version is a directory, \
            the peers have this name from another server, a new name spells another artifact's `OWNER/NAME`, a delta refers to an unknown chunk, no \
            online machine could try a candidate, the name cannot get these readers, or the idempotency key is in use"),
        (status = 410, description = "The file that this idempotency key changed has been deleted"),
        (status = 412, description = "Precondition failed, or `If-Match` met the open rollout of other content"),
        (status = 413, description = "The content is larger than allowed"),
        (status = 415, description = "The body is compressed or multipart"),
        (status = 422, description = "The name is invalid, the content is empty, the directory archive is unsafe, or \
            `dry_run` finds that machines would refuse this fleet configuration"),
        (status = 503, description = "The catalogue was moved or removed, or a commit failed and may still take effect"),
        (status = 507, description = "The disk is full"),
    ))]
pub(crate) async fn publish(
    State(state): State<AppState>,
    Caller(user): Caller,
    (publisher, rights, preview): (Publisher, Rights, DryRun),
    Path(name): Path<String>,
    Query(query): Query<PublishQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response<Body>, ApiError> {
    let name = qualify(user, &name)?;
    let Some(body) = lanes::join(&name, &headers, body).await? else {
        return Ok(StatusCode::NO_CONTENT.into_response());
    };
    let request = parse_request(&state, &name, (publisher, rights), &query, &headers)?;
    // After a disconnect, the task keeps a partial delta, or publishes content that is complete.
    publishing::run(state, request, headers, |state, request, headers| {
        receive_and_publish(state, name, request, query, preview, headers, body)
    })
    .await
}

/// Check whether an upload would be refused
///
/// Runs the checks of `PUT /names/{name}` without its body, and publishes nothing. The upload is checked again when it
/// is committed.
#[utoipa::path(post, path = "/checks/{*name}", tag = "names", security(("user" = [])),
    params(("name" = String, Path, description = "The name, which may contain slashes"), CheckQuery,
        ("if-match" = Option<String>, Header, description = "As for the upload"),
        ("if-none-match" = Option<String>, Header, description = "As for the upload")),
    responses(
        (status = 204, description = "The upload would be accepted now"),
        (status = 403, description = "The token does not allow the upload"),
        (status = 409, description = "The upload would get this conflict"),
        (status = 412, description = "The upload's precondition would fail"),
        (status = 422, description = "The name or a parameter is invalid"),
    ))]
pub(crate) async fn check(
    State(state): State<AppState>,
    Caller(user): Caller,
    sender: (Publisher, Rights),
    Path(name): Path<String>,
    Query(CheckQuery { again, despite_lock, now, message, supersedes, readers, content_hash }): Query<CheckQuery>,
    headers: HeaderMap,
) -> Result<StatusCode, ApiError> {
    let query = PublishQuery { again, despite_lock, now, message, supersedes, readers, ..PublishQuery::default() };
    let request = parse_request(&state, &qualify(user, &name)?, sender, &query, &headers)?;
    let hash = content_hash.as_deref().map(str::parse).transpose()?;
    let tasks = state.tasks.clone();
    tasks.spawn(async move { publishing::check(&state, request, hash).await }).await??;
    Ok(StatusCode::NO_CONTENT)
}

fn parse_request(
    state: &AppState,
    name: &QualifiedName,
    (publisher, rights): (Publisher, Rights),
    query: &PublishQuery,
    headers: &HeaderMap,
) -> Result<Request, ApiError> {
    rights.token.forbid("bypass the stages", query.now)?;
    rights.token.forbid("override a lock", query.despite_lock)?;
    if query.for_set && query.readers.is_some() {
        return Err(ApiError::Invalid(
            "each name of a set keeps its readers; change them in a push of that name alone".to_owned(),
        ));
    }
    let labels = query.readers.as_deref().map(str::parse::<Labels>).transpose();
    let labels = labels.map_err(|error| ApiError::Invalid(format!("invalid `readers`: {error}")))?;
    let may_change_readers = rights.may(Right::Own, name) && !rights.token.is_limited();
    let readers = labels.map_or(Readers::Inherit, if may_change_readers { Readers::Set } else { Readers::Exactly });
    check_confidentiality(state, &readers)?;
    Ok(Request {
        user: name.owner.clone(),
        grantee: rights.grantee(&name.owner),
        target: Target::Name { name: name.name.clone(), may_create: !headers.contains_key(header::IF_MATCH) },
        precondition: preconditions::optional(headers),
        supersedes: query.supersedes.as_deref().map(str::parse).transpose()?,
        if_changed_at: None,
        staging: if query.now { Staging::Bypass } else { Staging::Obey },
        default_policy: None,
        readers,
        note: publisher.note(query.message.as_deref())?,
        promotes: None,
        key: None,
        is_deployed: false,
        is_name_deployed: false,
        allows: Allowances {
            withdrawn: query.again,
            kind_change: query.allow_kind_change,
            empty: query.allow_empty,
            locked: query.despite_lock,
        },
    })
}

async fn receive_and_publish(
    state: AppState,
    name: QualifiedName,
    request: Request,
    PublishQuery { allow_empty, dry_run, for_set, .. }: PublishQuery,
    preview: DryRun,
    headers: HeaderMap,
    body: Body,
) -> Result<Response<Body>, ApiError> {
    // The commit checks this too, but machines download during the upload.
    publishing::refuse_lookalike(&state, &name).await?;
    let member = if for_set { Some(sets::existing(&state, &name).await?) } else { None };
    let declared = raw::media_type(&headers)?;
    let (received, announcement) = if declared.eq_ignore_ascii_case(delta_upload::MEDIA_TYPE) {
        delta::receive(&state, &name, (!dry_run && !for_set).then_some(&request.readers), &headers, body).await?
    } else {
        (raw::receive(&state, &headers, body).await?, None)
    };
    // The latest version was validated when it was published.
    let is_repeat = allow_empty && is_latest_directory(&state, &name, &received).await;
    let (received, entries) = if is_repeat { (received, None) } else { inspect(received).await? };
    if !allow_empty && entries.unwrap_or(received.size_bytes) == 0 {
        return Err(ApiError::Invalid("the content is empty; add ?allow_empty=true to publish it".to_owned()));
    }
    let content_type = match entries {
        None if is_repeat => directory::MEDIA_TYPE.to_owned(),
        Some(_) => directory::MEDIA_TYPE.to_owned(),
        None if [directory::MEDIA_TYPE, delta_upload::MEDIA_TYPE].contains(&&*declared.to_ascii_lowercase()) => {
            DEFAULT_MEDIA_TYPE.to_owned()
        }
        None => declared,
    };
    let is_large = received.size_bytes > MAX_LAZY_DIGEST_BYTES && !received.is_layered();
    let new = NewContent { name: name.name.to_string(), content_type, received };
    if dry_run {
        return diffs::preview(&state, &name, new.received, request.readers, preview).await;
    }

    let new = diffs::refuse_misplaced(&state, &name, new, preview.predictor).await?;
    if let Some(latest) = member {
        let content_hash = Some(new.received.hash.to_string());
        state.store.park(latest, new).await?;
        let member = MemberIn { name: name.to_string(), content_hash, source: None, if_version: None };
        return Ok(Json(member).into_response());
    }

    let committed = publishing::commit(&state, request, new.into()).await?;
    if is_large {
        state.tasks.spawn(state.tasks.token().clone().run_until_cancelled_owned(digest_later(state.clone(), name)));
    }
    announcement.into_iter().for_each(Announcement::committed);
    Ok(respond(&state, committed, &[], identity))
}

/// Computes the SHA-256 of a name's latest version once the machines have it, or seem not to get it.
async fn digest_later(state: AppState, name: QualifiedName) {
    let deadline = Instant::now() + MAX_DIGEST_DELAY;
    while let Ok(latest) = state.store.named(name.clone()).await {
        let counts = state.swarm.fleet().counts(&latest);
        let is_staged =
            state.store.staged_rollout(latest.id.clone()).await.is_ok_and(|it| it.is_some_and(|it| it.is_open()));
        if (counts.done + counts.offline + counts.failed >= counts.expected && !is_staged) || Instant::now() >= deadline
        {
            state.store.sha256(&latest).await;
            return;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Refuses readers where they could not be enforced.
fn check_confidentiality(state: &AppState, readers: &Readers) -> Result<(), ApiError> {
    let cluster = state.swarm.cluster();
    let remedy = match readers {
        Readers::Inherit => return Ok(()),
        _ if cluster.role().is_none() => "a cluster; create one with `grapevine cluster init`",
        _ if !cluster.requires_signatures() => "signed updates; run `grapevine cluster require-signatures`",
        _ => return Ok(()),
    };
    Err(ApiError::Conflict(format!("confidential names need {remedy}")))
}

/// Returns whether a delta upload has repeated a directory that is the name's latest version.
async fn is_latest_directory(state: &AppState, name: &QualifiedName, blob: &StagedBlob) -> bool {
    let is_same =
        |latest: FileRecord| latest.content == Some(blob.hash) && latest.content_type == directory::MEDIA_TYPE;
    blob.sha256 == UNCOMPUTED_SHA256 && state.store.named(name.clone()).await.is_ok_and(is_same)
}

/// Validates a directory archive and counts its entries. Returns `None` for other content.
async fn inspect(blob: StagedBlob) -> Result<(StagedBlob, Option<u64>), ApiError> {
    if let Some(bytes) = blob.in_memory() {
        return Ok(count_entries(Cursor::new(bytes)).map(|entries| (blob, entries))?);
    }
    let count = move || count_entries(blob.open().map_err(DirectoryError::Io)?.reader()).map(|entries| (blob, entries));
    Ok(spawn_blocking(count).await??)
}

fn count_entries(content: impl Read + Seek) -> Result<Option<u64>, DirectoryError> {
    match directory::read(content, |_entry, _offset| Ok(())) {
        Err(DirectoryError::NotMarked) => Ok(None),
        counted => counted.map(Some),
    }
}

/// Download a file by name
///
/// Behaves like `GET /files/{id}`, including ranges and preconditions. A directory downloads as a tar archive.
#[utoipa::path(get, path = "/names/{*name}", tag = "names", security(("user" = [])),
    params(("name" = String, Path, description = "The name, which may contain slashes"), VersionQuery),
    responses(
        (status = 200, description = "The content, with its media type", body = Binary, content_type = "*/*",
            headers(("etag" = String, description = "The version in quotes"))),
        (status = 206, description = "The requested byte range", body = Binary, content_type = "*/*"),
        (status = 304, description = "Not modified (If-None-Match, If-Modified-Since)"),
        (status = 404, description = "You have no file with this name, or the version does not exist"),
        (status = 412, description = "Precondition failed (If-Match, If-Unmodified-Since)"),
        (status = 416, description = "The range is outside the file"),
        (status = 422, description = "The name or a parameter is invalid"),
        (status = 500, description = "The content is missing or corrupt on the server's disk"),
    ))]
pub(crate) async fn download_name(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(name): Path<String>,
    Query(query): Query<VersionQuery>,
    request: Parts,
) -> Result<Response<Body>, ApiError> {
    let file = state.store.named(qualify(user.clone(), &name)?).await?;
    download_file(&state, user, file.id, &query, &request).await
}

/// Delete a name
///
/// Deletes the file and all its versions. A name that machines deploy needs `force`, and they keep their live release.
#[utoipa::path(delete, path = "/names/{*name}", tag = "names", security(("user" = [])),
    params(("name" = String, Path, description = "The name, which may contain slashes"), DeleteQuery,
        ("if-match" = Option<String>, Header, description = "The expected `ETag`, a list of them, or `*`")),
    responses(
        (status = 204, description = "Name deleted"),
        (status = 404, description = "You have no file with this name"),
        (status = 409, description = "Machines deploy the name, or several files have it"),
        (status = 412, description = "Version mismatch; `ETag` holds the current version"),
        (status = 422, description = "The name is invalid"),
        (status = 503, description = "The catalogue was moved or removed, or a commit failed and may still take effect"),
        (status = 507, description = "The disk is full and the reserved space is used up"),
    ))]
pub(crate) async fn delete_name(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(name): Path<String>,
    Query(query): Query<DeleteQuery>,
    headers: HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let name = qualify(user, &name)?;
    state.store.discard_interrupted(&name);
    let latest = state.store.named(name.clone()).await?;
    deletion::delete(&state, latest, Address::Name(name), preconditions::optional(&headers), query).await
}

/// Query parameters for listing names.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct NamesQuery {
    /// Page size, from 1 to 500. Defaults to 100.
    limit: Option<u32>,
    /// Start the page after this name.
    after: Option<String>,
    /// Return only names that begin with this text.
    prefix: Option<String>,
    /// Return only this name, ignoring `after` and `prefix`.
    name: Option<String>,
}

/// List names
///
/// Lists your names or, with `X-User-Id`, those of that user which you may see.
/// Returns the latest version of the file that each name refers to, sorted by name. The `Link` header points to the
/// next page.
#[utoipa::path(get, path = "/names", tag = "names", security(("user" = [])), params(NamesQuery),
    responses(
        (status = 200, description = "A page of files", body = Vec<FileOut>,
            headers(("link" = String, description = "URL of the next page, if any"))),
    ))]
pub(crate) async fn list_names(
    State(state): State<AppState>,
    Caller(user): Caller,
    rights: Rights,
    Query(NamesQuery { limit, after, prefix, name }): Query<NamesQuery>,
) -> Result<Response<Body>, ApiError> {
    let limit = pagination::limit(limit)?;
    let mut files = Vec::new();
    if let Some(name) = name {
        match state.store.named(qualify(user, &name)?).await {
            Err(StoreError::NotFound) => {}
            found => files.push(found?),
        }
        rights.retain_visible(&state.store, &mut files, |file| file).await?;
    } else {
        let mut after = after.unwrap_or_default();
        while files.len() <= limit as usize {
            let mut page =
                state.store.names(user.clone(), prefix.clone().unwrap_or_default(), after, limit + 1).await?;
            let last = page.get(limit as usize).map(|last| last.name.clone());
            rights.retain_visible(&state.store, &mut page, |file| file).await?;
            files.extend(page);

            let Some(last) = last else { break };
            after = last;
        }
        files.truncate(limit as usize + 1);
    }

    let link = pagination::paginate(&mut files, limit, |last: &FileRecord| {
        let rest = [("prefix", prefix.as_deref()), ("after", Some(last.name.as_str()))];
        format!("/names?limit={limit}{}", rest.map(|(name, value)| pagination::parameter(name, value)).concat())
    });
    let files: Vec<FileOut> = files.iter().map(|file| describe_latest(state.swarm.fleet(), file)).collect();
    Ok((link, Json(files)).into_response())
}

pub(super) fn qualify(owner: UserId, name: &str) -> Result<QualifiedName, ApiError> {
    Ok(QualifiedName { owner, name: name.parse()? })
}
