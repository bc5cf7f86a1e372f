//! Cache validation for a URL that has served only one version.

use axum::http::HeaderMap;
use grapevine_storage::store::metadata::FileRecord;

use crate::error::ApiError;
use crate::headers::preconditions::is_cached;

/// Returns whether the client's cached copy is current, so that the response is 304.
///
/// # Errors
/// Returns 412 if `If-Match` or `If-Unmodified-Since` fails.
pub fn is_not_modified(headers: &HeaderMap, file: &FileRecord) -> Result<bool, ApiError> {
    is_cached(headers, file, None)
}
