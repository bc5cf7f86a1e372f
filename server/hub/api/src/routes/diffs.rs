//! The route that compares two versions, and the preview of an upload.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::Body;
use axum::extract::State;
use axum::http::Response;
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::releases::DiffOut;
use grapevine_fleet::followers::Follower;
use grapevine_storage::blobs::staged::StagedBlob;
use grapevine_storage::store::NewContent;
use grapevine_storage::store::error::{NameConflict, StoreError};
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::readers::Readers;
use serde::Deserialize;
use shared::content::manifest::Manifest;
use shared::format::printable;
use shared::ids::{FileId, UserId, Version};
use shared::wire::directory::DirectoryError;
use utoipa::IntoParams;

use crate::diff::{Side, compare};
use crate::error::ApiError;
use crate::extract::path::{Path, Query};
use crate::fleet_preview::{Archive, DryRun, Predictor, PreviewError, Proposal};
use crate::memory::{self, Reservation};
use crate::middleware::auth::Caller;
use crate::{AppState, file_id};

/// The lines of two text files, or later the largest response.
const DIFF_BYTES: u64 = 12 << 20;
/// Two parsed fleet configurations, which are dropped before the diff begins. Fits in what downloads leave of the budget.
const FLEET_BYTES: u64 = 30 << 20;
const MAX_FLEET_ARCHIVE_BYTES: u64 = 64 << 20;
/// Number of different versions on the machines that a fleet configuration is compared with.
const MAX_APPLIED_VERSIONS: usize = 8;

/// Query parameters for comparing versions.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct DiffQuery {
    /// The old version. Defaults to the one before `to`.
    from: Option<u64>,
    /// The new version. Defaults to the candidate of an open or aborted staged rollout, or else the latest version.
    to: Option<u64>,
}

/// Compare two versions
///
/// Lists the added, removed and changed entries, with a unified diff of small text files. Requires the same access as a
/// download. A share does not cover the candidate of a staged rollout. The lines of a confidential name are omitted.
#[utoipa::path(get, path = "/files/{id}/diff", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), DiffQuery),
    responses(
        (status = 200, description = "The differences", body = DiffOut),
        (status = 404, description = "The file or a version does not exist, or you do not have access"),
        (status = 409, description = "A version's content was pruned"),
        (status = 422, description = "A parameter is invalid, or a version is not a valid directory archive"),
        (status = 500, description = "The content is missing or corrupt on the server's disk"),
    ))]
pub(crate) async fn diff(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
    Query(DiffQuery { from, to }): Query<DiffQuery>,
) -> Result<Response<Body>, ApiError> {
    let latest = state.store.file(file_id(&id)?, user.clone(), None).await?;
    let new = find(&state, &latest, &user, to).await?;
    let old = match from {
        Some(_) => Some(find(&state, &latest, &user, from).await?),
        None => state.store.history(latest.id.clone(), user, Some(new.version), 1).await?.1.pop(),
    };
    let memory = reserve(DIFF_BYTES, old.as_ref(), new.size_bytes).await?;
    let side = open(&state, &new, &latest.name).await?;
    let diff = against(&state, old.as_ref(), side, &latest.name).await?;
    let diff = if state.store.readers(latest.id).await?.is_some() { without_lines(diff) } else { diff };
    memory.into_json(&DiffOut { to: Some(new.version.0), ..diff })
}

/// Compares an upload with the latest version of `name`, and checks it for the machines whose fleet configuration it is.
pub(crate) async fn preview(
    state: &AppState,
    name: &QualifiedName,
    upload: StagedBlob,
    new_readers: Readers,
    DryRun { predictor, audience }: DryRun,
) -> Result<Response<Body>, ApiError> {
    let latest = match state.store.named(name.clone()).await {
        Err(StoreError::NotFound) => None,
        found => Some(found?),
    };
    let readers = match (new_readers, &latest) {
        (Readers::Set(labels) | Readers::Exactly(labels) | Readers::Within(labels), _) => Some(labels),
        (Readers::Inherit, Some(latest)) => state.store.readers(latest.id.clone()).await?,
        (Readers::Inherit, None) => None,
    };

    let followers =
        state.swarm.fleet().followers(name, readers.clone().unwrap_or_default(), |name| audience.may_see(name)).await;
    let followers = followers.map_err(|error| ApiError::Internal(error.into()))?;
    let predictor = if followers.is_empty() { None } else { predictor };
    if predictor.is_some() && upload.size_bytes > MAX_FLEET_ARCHIVE_BYTES {
        return Err(PreviewError::TooLarge("of more than 64 MiB").into());
    }

    let work_bytes = if predictor.is_some() { FLEET_BYTES } else { DIFF_BYTES };
    let memory = reserve(work_bytes, latest.as_ref(), upload.size_bytes).await?;
    let file_name = name.name.last_segment().to_owned();
    let open = move || {
        let manifest = Manifest::from_bytes(upload.manifest.name, &upload.manifest.bytes);
        let side = Side::open(upload.open().map_err(DirectoryError::Io)?, manifest, &file_name)?;
        side.reopen_directory().map(|directory| (side, directory.map(Archive)))
    };
    let (side, upload) = spawn_blocking(open).await??;

    let mut fleet = None;
    if let Some(Predictor { predict, .. }) = predictor {
        let applied = open_applied(state, latest.as_ref(), &followers).await?;
        let proposal = Proposal { name: name.clone(), upload, followers, applied, audience };
        fleet = Some(spawn_blocking(move || predict(proposal)).await??);
    }

    let diff = DiffOut { fleet, ..against(state, latest.as_ref(), side, name.name.as_str()).await? };
    memory.into_json(&if readers.is_some() { without_lines(diff) } else { diff })
}

/// Refuses a fleet configuration with deployments that would not apply. Machines cannot do so, because they must accept
/// what an earlier Grapevine has published.
pub(crate) async fn refuse_misplaced(
    state: &AppState,
    name: &QualifiedName,
    upload: NewContent,
    predictor: Option<Predictor>,
) -> Result<NewContent, ApiError> {
    let Some(Predictor { find_misplaced, .. }) = predictor else { return Ok(upload) };
    if upload.content_type != shared::wire::directory::MEDIA_TYPE || !state.swarm.fleet().has_followers(name) {
        return Ok(upload);
    }

    let _memory = memory::reserve(DIFF_BYTES).await?;
    let search = move || {
        let side = Side::open(upload.received.open().map_err(DirectoryError::Io)?, None, "")?;
        find_misplaced(Archive(side)).map(|problem| (upload, problem))
    };
    match spawn_blocking(search).await?? {
        (upload, None) => Ok(upload),
        (_, Some(problem)) => Err(ApiError::Invalid(printable(&problem))),
    }
}

/// Opens the newest versions that `followers` run. They may have refused the latest one, or be trying a candidate.
async fn open_applied(
    state: &AppState,
    latest: Option<&FileRecord>,
    followers: &[Follower],
) -> Result<BTreeMap<(FileId, Version), Archive>, ApiError> {
    let mut applied = BTreeMap::new();
    let Some(latest) = latest else { return Ok(applied) };
    let contents = followers.iter().flat_map(|follower| &follower.runs).filter(|it| it.file == latest.id);
    let versions: BTreeSet<_> = contents.map(|content| content.version).collect();

    for version in versions.into_iter().rev().take(MAX_APPLIED_VERSIONS) {
        let file = match find(state, latest, &latest.owner, Some(version.0)).await {
            Err(ApiError::NotFound) => continue,
            found => found?,
        };
        if file.content.is_some() && file.size_bytes <= MAX_FLEET_ARCHIVE_BYTES {
            applied.insert((latest.id.clone(), version), Archive(open(state, &file, &latest.name).await?));
        }
    }
    Ok(applied)
}

async fn reserve(work_bytes: u64, old: Option<&FileRecord>, new_bytes: u64) -> Result<Reservation, ApiError> {
    let old_bytes = old.map_or(0, |old| old.size_bytes);
    // Matching the two manifests takes a hash table.
    memory::reserve(work_bytes + 2 * memory::manifest_bytes(old_bytes) + memory::manifest_bytes(new_bytes)).await
}

/// Keeps confidential content out of terminals and CI logs.
fn without_lines(mut diff: DiffOut) -> DiffOut {
    diff.changes.iter_mut().for_each(|change| change.patch = None);
    diff
}

async fn find(
    state: &AppState,
    latest: &FileRecord,
    user: &UserId,
    version: Option<u64>,
) -> Result<FileRecord, ApiError> {
    let version = version.map(Version::try_from).transpose()?;
    if latest.owner == *user && version.is_none_or(|version| version > latest.version) {
        let candidate = state.store.candidate(latest.id.clone()).await?.filter(|it| it.version > latest.version);
        if let Some(candidate) = candidate.filter(|candidate| version.is_none_or(|it| it == candidate.version)) {
            return Ok(candidate);
        }
    }
    Ok(state.store.file(latest.id.clone(), user.clone(), version).await?)
}

async fn open(state: &AppState, file: &FileRecord, name: &str) -> Result<Side, ApiError> {
    file.content.ok_or(StoreError::from(NameConflict::Pruned(file.version)))?;
    let blob = state.store.open_blob(file).await?;
    let manifest = state.store.manifest(file).await?;
    let file_name = name.rsplit('/').next().unwrap_or(name).to_owned();
    Ok(spawn_blocking(move || Side::open(blob, manifest, &file_name)).await??)
}

async fn against(state: &AppState, old: Option<&FileRecord>, new: Side, name: &str) -> Result<DiffOut, ApiError> {
    let side = match old {
        Some(old) => Some(open(state, old, name).await?),
        None => None,
    };
    Ok(DiffOut { from: old.map(|old| old.version.0), ..spawn_blocking(move || compare(side, new)).await?? })
}
