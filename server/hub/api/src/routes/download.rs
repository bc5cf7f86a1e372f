//! File downloads, including range and conditional requests.

use std::ops::Range;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, Response, StatusCode, header};
use axum::response::IntoResponse;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use grapevine_base::clock;
use grapevine_blob::error::BlobError;
use grapevine_storage::blobs::reader::BlobReader;
use grapevine_storage::blobs::writer::UNCOMPUTED_SHA256;
use grapevine_storage::store::metadata::FileRecord;
use serde::Deserialize;
use shared::ids::{FileId, UserId, Version};
use shared::wire::directory;
use tokio::time::timeout;
use utoipa::IntoParams;

use crate::error::ApiError;
use crate::extract::path::{Path, Query};
use crate::headers::{csp, disposition, preconditions, range};
use crate::middleware::auth::Caller;
use crate::routes::files::insert_header;
use crate::schemas::Binary;
use crate::{AppState, etag, file_id, memory};

/// How long the first download of a version may wait for its SHA-256. Well below the timeouts of common proxies.
const MAX_DIGEST_WAIT: Duration = Duration::from_secs(10);

/// Query parameters for a download.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct VersionQuery {
    /// Version to download. Defaults to the latest.
    version: Option<u64>,
    /// Alternative to `X-User-Id`, for links.
    #[expect(dead_code, reason = "read during authentication")]
    user: Option<String>,
}

/// Download a file
///
/// Supports `HEAD`, a single byte range and all RFC 9110 preconditions. A request for multiple ranges, or for a range
/// of an empty file, returns the whole file. Each chunk is verified before it is sent; a corrupt chunk aborts the
/// connection.
#[utoipa::path(get, path = "/files/{id}", tag = "files", security(("user" = [])),
    params(("id" = String, Path, description = "File ID"), VersionQuery,
        ("range" = Option<String>, Header, description = "A single byte range, such as `bytes=0-99`"),
        ("if-range" = Option<String>, Header, description = "Apply `Range` only if this `ETag` matches"),
        ("if-match" = Option<String>, Header, description = "Return 412 unless one of these ETags, or `*`, matches"),
        ("if-none-match" = Option<String>, Header, description = "Return 304 if one of these ETags, or `*`, matches"),
        ("if-modified-since" = Option<String>, Header, description = "Return 304 unless modified after this date"),
        ("if-unmodified-since" = Option<String>, Header, description = "Return 412 if modified after this date")),
    responses(
        (status = 200, description = "The file content, with its media type", body = Binary, content_type = "*/*",
            headers(("etag" = String, description = "The version in quotes"),
                ("last-modified" = String, description = "When this version was uploaded"),
                ("repr-digest" = String, description = "SHA-256 of the whole content"))),
        (status = 206, description = "The requested byte range", body = Binary, content_type = "*/*"),
        (status = 304, description = "Not modified (If-None-Match, If-Modified-Since)"),
        (status = 404, description = "The file or version does not exist, or you do not have access"),
        (status = 412, description = "Precondition failed (If-Match, If-Unmodified-Since)"),
        (status = 416, description = "The range is outside the file"),
        (status = 500, description = "The file content is missing or corrupt on the server's disk"),
    ))]
pub(crate) async fn download(
    State(state): State<AppState>,
    Caller(user): Caller,
    Path(id): Path<String>,
    Query(query): Query<VersionQuery>,
    request: Parts,
) -> Result<Response<Body>, ApiError> {
    download_file(&state, user, file_id(&id)?, &query, &request).await
}

pub(crate) async fn download_file(
    state: &AppState,
    user: UserId,
    id: FileId,
    query: &VersionQuery,
    request: &Parts,
) -> Result<Response<Body>, ApiError> {
    let version = query.version.map(Version::try_from).transpose()?;
    let mut file = state.store.file(id, user.clone(), version).await?;
    let has_date =
        [header::IF_MODIFIED_SINCE, header::IF_UNMODIFIED_SINCE].iter().any(|name| request.headers.contains_key(name));
    let previous_ms = if has_date && version.is_none() && file.version.previous().is_some() {
        let (_latest, older) = state.store.history(file.id.clone(), user, Some(file.version), 1).await?;
        // A pruned version may have been stored in the same second.
        let previous = older.first().filter(|older| Some(older.version) == file.version.previous());
        Some(previous.unwrap_or(&file).stored_ms)
    } else {
        None
    };
    if !preconditions::is_cached(&request.headers, &file, previous_ms)?
        && wants_digest(&request.headers, requested_part(request, &file)?.is_some())
    {
        file.sha256 = timeout(MAX_DIGEST_WAIT, state.store.sha256(&file)).await.ok().flatten();
    }
    let store = state.store.clone();
    let requested = file.clone();
    let open = async |part| Ok(state.store.open_content(&file, part).await?);
    respond(request, &file, previous_ms, open, move |error| store.report_content(&requested, error)).await
}

/// Returns whether to compute a missing SHA-256. That reads the whole file, so a request for a part has to ask for it
/// (RFC 9530, section 4).
fn wants_digest(headers: &HeaderMap, is_partial: bool) -> bool {
    let values = headers.get_all("want-repr-digest").into_iter().filter_map(|value| value.to_str().ok());
    let mut preferences = values.flat_map(|value| value.split(',')).filter_map(|it| it.trim().split_once('='));
    let preference = preferences.find(|(algorithm, _)| algorithm.eq_ignore_ascii_case("sha-256"));
    preference.map_or(!is_partial, |(_, weight)| weight != "0")
}

fn requested_part(request: &Parts, file: &FileRecord) -> Result<Option<Range<u64>>, ApiError> {
    let headers = &request.headers;
    let may_have_range = request.method == Method::GET && preconditions::if_range_matches(headers, file.version);
    if may_have_range { range::requested(headers, file.size_bytes) } else { Ok(None) }
}

/// Builds a download response. `open` opens the requested byte range, and `report` receives streaming errors. For
/// `previous_ms`, see [`preconditions::is_cached`].
pub(crate) async fn respond(
    request: &Parts,
    file: &FileRecord,
    previous_ms: Option<u64>,
    open: impl AsyncFnOnce(Range<u64>) -> Result<BlobReader, ApiError>,
    report: impl Fn(&BlobError) + Send + 'static,
) -> Result<Response<Body>, ApiError> {
    let headers = &request.headers;
    if preconditions::is_cached(headers, file, previous_ms)? {
        // These headers replace the cached ones, so the default policy would lift the sandbox.
        let policy = [(header::CONTENT_SECURITY_POLICY, csp::DOWNLOAD)];
        return Ok((StatusCode::NOT_MODIFIED, policy, [(header::ETAG, etag::of(file.version))]).into_response());
    }
    let part = requested_part(request, file)?;
    let bytes = part.clone().unwrap_or(0..file.size_bytes);
    let length = bytes.end - bytes.start;
    let mut memory = memory::reserve_download(if request.method == Method::HEAD { 0 } else { file.size_bytes }).await?;
    let block_bytes = memory.add_large_blocks(length).await;
    let blocks = memory.attach(open(bytes.clone()).await?.with_blocks_of(block_bytes).into_blocks(report));
    let body = if request.method == Method::HEAD { Body::empty() } else { blocks };
    let mut response = (content_headers(file), body).into_response();
    response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    if part.is_some() {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        let content_range = format!("bytes {}-{}/{}", bytes.start, bytes.end - 1, file.size_bytes);
        insert_header(response.headers_mut(), header::CONTENT_RANGE, content_range);
    }
    Ok(response)
}

pub(crate) fn content_headers(file: &FileRecord) -> HeaderMap {
    let mut headers = HeaderMap::new();
    insert_header(&mut headers, header::ETAG, etag::of(file.version));
    insert_header(&mut headers, header::LAST_MODIFIED, clock::http_date(file.stored_ms));
    insert_header(&mut headers, header::CONTENT_TYPE, disposition::safe_type(&file.content_type).to_owned());
    let extension = if file.content_type == directory::MEDIA_TYPE { ".tar" } else { "" };
    insert_header(
        &mut headers,
        header::CONTENT_DISPOSITION,
        disposition::attachment(&[&file.name, extension].concat()),
    );
    insert_header(&mut headers, header::ACCEPT_RANGES, "bytes".to_owned());
    insert_header(&mut headers, header::CONTENT_SECURITY_POLICY, csp::DOWNLOAD.to_owned());
    if let Some(sha256) = file.sha256.filter(|sha256| *sha256 != UNCOMPUTED_SHA256) {
        let digest = format!("sha-256=:{}:", STANDARD.encode(sha256));
        insert_header(&mut headers, HeaderName::from_static("repr-digest"), digest);
    }
    headers
}
