//! Rejects duplicates of single-valued headers (RFC 9110, section 5.3), because the server and a proxy might pick
//! different values.

use axum::http::{HeaderMap, HeaderName, HeaderValue};

use crate::error::ApiError;

/// Returns the value of the header `name`, if present.
///
/// # Errors
/// Fails if the header is repeated.
pub(crate) fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a HeaderValue>, ApiError> {
    let mut lines = headers.get_all(name).iter();
    let first = lines.next();
    match lines.next() {
        None => Ok(first),
        Some(_second) => Err(ApiError::BadRequest(format!("duplicate {name} header; send only one"))),
    }
}
