//! The route that lists the entries of a published directory.

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::Response;
use axum::response::IntoResponse as _;
use grapevine_blob::Blob;
use serde::Deserialize;
use shared::ids::Version;
use shared::wire::directory::{self, DirectoryError};
use shared::wire::names::EntryOut;
use tokio::task::spawn_blocking;
use utoipa::IntoParams;

use crate::diff::describe;
use crate::error::ApiError;
use crate::extract::path::Path;
use crate::headers::pagination;
use crate::middleware::auth::Caller;
use crate::{AppState, file_id};

/// Query parameters for listing a directory.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct EntriesQuery {
    /// Version to list. Defaults to the latest.
    version: Option<u64>,
    /// Page size, from 1 to 500. Defaults to 100.
    limit: Option<u32>,
    /// Number of entries to skip.
    #[serde(default)]
    offset: u32,
}

/// List a directory's entries
///
/// Returns the files, subdirectories and symlinks of a published directory in depth-first order. The `Link` header
/// points to the next page of the same version.
#[utoipa::path(get, path = "/files/{id}/entries", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), EntriesQuery),
    responses(
        (status = 200, description = "A page of entries", body = Vec<EntryOut>,
            headers(("link" = String, description = "URL of the next page, if any"))),
        (status = 304, description = "Not modified (If-None-Match)"),
        (status = 401, description = "Authentication required"),
        (status = 404, description = "The file or version does not exist, or you do not have access"),
        (status = 422, description = "The file is not a valid directory archive, or a parameter is invalid"),
        (status = 500, description = "The file content is missing or corrupt on the server's disk"),
    ))]
pub(crate) async fn entries(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
    query: Result<Query<EntriesQuery>, QueryRejection>,
) -> Result<Response<Body>, ApiError> {
    let Query(EntriesQuery { version, limit, offset }) = query?;
    let (limit, version) = (pagination::limit(limit)?, version.map(Version::try_from).transpose()?);
    let file = state.store.file(file_id(&id)?, user, version).await?;
    let blob = state.store.open_blob(&file).await?;
    let mut entries = spawn_blocking(move || read_page(&blob, offset, limit + 1)).await??;
    let link = pagination::paginate(&mut entries, limit, |_last| {
        let offset = offset.saturating_add(limit);
        format!("/files/{}/entries?version={}&limit={limit}&offset={offset}", file.id, file.version)
    });
    Ok((link, Json(entries)).into_response())
}

fn read_page(blob: &Blob, offset: u32, limit: u32) -> Result<Vec<EntryOut>, DirectoryError> {
    let (mut entries, mut seen) = (Vec::new(), 0_u32);
    // `Err(None)` ends the read when the page is full.
    let read = directory::read(blob.reader(), |entry, _offset| {
        seen += u32::from(!entry.path.is_empty());
        entries.extend((seen > offset).then(|| describe(entry)));
        if seen < offset.saturating_add(limit) { Ok(()) } else { Err(None) }
    });
    read.err().flatten().map_or(Ok(entries), Err)
}
