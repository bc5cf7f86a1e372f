//! Middleware for cache headers (RFC 9111) and conditional JSON responses.
//!
//! It also converts the framework's own error responses to problem details.

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderValue, Method, Response, StatusCode, header};
use axum::middleware::Next;
use axum::response::IntoResponse;
use http_body::Body as _;
use shared::ids::Version;
use shared::wire::rest::USER_HEADER;

use crate::MIN_COMPRESS_BYTES;
use crate::error::{self, ApiError};
use crate::etag::{self, Tags};

/// Largest JSON body that gets an `ETag`. Estimated from a full page of files with long names.
const MAX_ETAG_BODY_BYTES: usize = 2 << 20;

/// Response extension for JSON that describes one file version. Its `ETag` then works in `If-Match` for that file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Describes(pub(crate) Version);

/// Response extension for an error that is a page for people to read, and so is not converted to problem details.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ErrorPage;

/// Sets `Cache-Control`, `Vary` and `ETag` on the response.
pub(crate) async fn apply(request: Request, next: Next) -> Response<Body> {
    // HEAD responses still have their body here; it is dropped later.
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let scope = CacheScope::of(request.uri().path(), is_read);
    let is_tagged = is_read && tags_json(request.uri().path());
    let if_match = Tags::read(request.headers(), &header::IF_MATCH);
    let if_none_match = Tags::read(request.headers(), &header::IF_NONE_MATCH);
    let mut response = next.run(request).await;
    if is_tagged && response.status() == StatusCode::OK && is_untagged_json(&response) {
        response = with_etag(response, if_match, if_none_match).await;
    }
    let is_error = response.status().is_client_error() || response.status().is_server_error();
    if is_error && response.extensions().get::<ErrorPage>().is_none() {
        response = error::as_problem(response).await;
    }
    // Some error statuses are cacheable by default (RFC 9110, section 15.1), but these errors may be transient.
    let policy = if is_error { Some("no-store") } else { scope.policy() };
    let headers = response.headers_mut();
    if let Some(policy) = policy {
        headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static(policy));
    }
    if scope == CacheScope::Private {
        headers.append(header::VARY, HeaderValue::from_static(USER_HEADER));
    }
    response
}

/// Returns whether the JSON that is read from `path` gets an `ETag`.
pub(crate) fn tags_json(path: &str) -> bool {
    matches!(CacheScope::of(path, true), CacheScope::Private | CacheScope::Shared)
}

/// Selects the cache policy for a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CacheScope {
    /// The response depends on the requesting user.
    Private,
    /// The response may be cached but must be revalidated.
    Shared,
    Uncached,
    /// Dashboard and API docs assets, which set their own cache headers.
    Asset,
}

impl CacheScope {
    fn of(path: &str, is_read: bool) -> Self {
        match path.trim_start_matches('/').split('/').next().unwrap_or_default() {
            // Only a new token's response contains the secret.
            "tokens" if !is_read => Self::Uncached,
            // A name means another file for each user, and its tag is only a version number. A browser would revalidate
            // one user's copy for the next.
            "names" if is_read && path.trim_matches('/') != "names" => Self::Uncached,
            "events" | "files" | "machines" | "me" | "names" | "recording" | "releases" | "rollouts" | "services"
            | "shares" | "tokens" | "users" => Self::Private,
            "peers" if path.contains("/files/") => Self::Private,
            "checksums" | "chunks" | "commits" | "health" | "metrics" | "ready" | "signin" | "signout" => {
                Self::Uncached
            }
            "ui" | "docs" => Self::Asset,
            _ => Self::Shared,
        }
    }

    fn policy(self) -> Option<&'static str> {
        match self {
            Self::Private => Some("private, no-cache"),
            Self::Shared => Some("no-cache"),
            Self::Uncached => Some("no-store"),
            Self::Asset => None,
        }
    }
}

fn is_untagged_json(response: &Response<Body>) -> bool {
    let headers = response.headers();
    let is_json = headers.get(header::CONTENT_TYPE).is_some_and(|value| value.as_bytes() == b"application/json");
    let bytes_max = u64::try_from(MAX_ETAG_BODY_BYTES).unwrap_or(u64::MAX);
    let is_small = response.body().size_hint().upper().is_some_and(|bytes| bytes <= bytes_max);
    is_json && is_small && !headers.contains_key(header::ETAG)
}

/// Adds an `ETag` hashed from the body and evaluates the preconditions. Without [`Describes`], the tag is weak so
/// that the body can be compressed later.
async fn with_etag(response: Response<Body>, if_match: Option<Tags>, if_none_match: Option<Tags>) -> Response<Body> {
    let version = response.extensions().get().map(|Describes(version)| *version);
    // Strong comparison: no weak tag matches (RFC 9110, section 13.1.1).
    let matches = |tags: Tags| version.map_or(tags == Tags::Any, |version| tags.strong_versions().contains(version));
    if !if_match.is_none_or(matches) {
        return ApiError::PreconditionFailed.into_response();
    }
    let (mut parts, body) = response.into_parts();
    let bytes: Bytes = match to_bytes(body, MAX_ETAG_BODY_BYTES).await {
        Ok(bytes) => bytes,
        Err(error) => return ApiError::Internal(error.into()).into_response(),
    };
    let (opaque, is_weak) = (etag::of_json(&bytes, version), version.is_none());
    if let Ok(tag) = HeaderValue::try_from(if is_weak { format!("W/{opaque}") } else { opaque.clone() }) {
        parts.headers.insert(header::ETAG, tag);
    }
    if if_none_match.is_some_and(|tags| tags.have(&opaque)) {
        parts.status = StatusCode::NOT_MODIFIED;
        parts.headers.remove(header::CONTENT_TYPE);
        parts.headers.remove(header::CONTENT_LENGTH);
        // Send the same `Vary` as the full response, which could be compressed.
        if is_weak && u64::try_from(bytes.len()).is_ok_and(|length| length >= MIN_COMPRESS_BYTES) {
            parts.headers.append(header::VARY, HeaderValue::from_static(header::ACCEPT_ENCODING.as_str()));
        }
        return Response::from_parts(parts, Body::empty());
    }
    Response::from_parts(parts, Body::from(bytes))
}
