//! The route that lists the entries of a published directory.

use axum::body::Body;
use axum::extract::State;
use axum::http::Response;
use axum::response::IntoResponse as _;
use grapevine_base::blocking::spawn_blocking;
use grapevine_blob::Blob;
use serde::Deserialize;
use shared::ids::Version;
use shared::wire::directory::{self, DirectoryError};
use shared::wire::names::EntryOut;
use utoipa::IntoParams;

use crate::diff::{MAX_LISTED_BYTES, describe, text_bytes};
use crate::error::ApiError;
use crate::extract::path::{Path, Query};
use crate::headers::pagination;
use crate::middleware::auth::Caller;
use crate::{AppState, file_id, memory};

/// The longest page and its JSON.
const PAGE_BYTES: u64 = 10 * MAX_LISTED_BYTES as u64;

/// Query parameters for listing a directory.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct EntriesQuery {
    /// Version to list. Defaults to the latest.
    version: Option<u64>,
    /// Page size, from 1 to 500. Defaults to 100. A page with very long paths is shorter.
    limit: Option<u32>,
    /// Begin at this path or, if it does not exist, at the entry that would follow it.
    from: Option<String>,
    /// Number of entries to skip.
    #[serde(default)]
    offset: u32,
    /// Begin with the directory itself, whose path is empty.
    #[serde(default)]
    root: bool,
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
        (status = 404, description = "The file or version does not exist, or you do not have access"),
        (status = 422, description = "The file is not a valid directory archive, or a parameter is invalid"),
        (status = 500, description = "The file content is missing or corrupt on the server's disk"),
    ))]
pub(crate) async fn entries(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
    Query(EntriesQuery { version, limit, from, offset, root }): Query<EntriesQuery>,
) -> Result<Response<Body>, ApiError> {
    let (limit, version) = (pagination::limit(limit)?, version.map(Version::try_from).transpose()?);
    let file = state.store.file(file_id(&id)?, user, version).await?;
    let memory = memory::reserve(PAGE_BYTES + memory::manifest_bytes(file.size_bytes)).await?;
    let blob = state.store.open_blob(&file).await?;
    let start = from.clone().unwrap_or_default();
    let (mut entries, length) = spawn_blocking(move || read_page(&blob, (&start, root), offset, limit)).await??;
    let link = pagination::paginate(&mut entries, length, |_last| {
        let offset = offset.saturating_add(length);
        let rest = pagination::parameter("from", from.as_deref()) + if root { "&root=true" } else { "" };
        format!("/files/{}/entries?version={}&limit={limit}&offset={offset}{rest}", file.id, file.version)
    });
    Ok((link, memory.into_json(&entries)?).into_response())
}

/// Returns a page followed by the next entry, if there is one, and the length of the page.
fn read_page(
    blob: &Blob,
    (from, has_root): (&str, bool),
    offset: u32,
    limit: u32,
) -> Result<(Vec<EntryOut>, u32), DirectoryError> {
    let mut entries = Vec::new();
    let mut seen = 0_u32;
    let mut length = 0;
    let mut listed_bytes = 0;
    // `Err(None)` ends the read when the page is full.
    let read = directory::read(blob.reader(), |entry, _offset| {
        let is_separator = |byte: &u8| *byte == b'/';
        let is_early = seen == 0 && entry.path.split(is_separator).lt(from.as_bytes().split(is_separator));
        if is_early || (entry.path.is_empty() && !has_root) {
            return Ok(());
        }

        seen += 1;
        if seen <= offset {
            return Ok(());
        }
        let is_full = length == limit || listed_bytes >= MAX_LISTED_BYTES;
        let described = describe(entry);
        listed_bytes += text_bytes(&described);
        entries.push(described);
        length += u32::from(!is_full);
        if is_full { Err(None) } else { Ok(()) }
    });
    read.err().flatten().map_or(Ok((entries, length)), Err)
}
