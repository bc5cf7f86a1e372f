//! Pagination: page sizes and `Link` headers.

use axum::http::{HeaderMap, HeaderValue, header};
use shared::wire::rest::FileOrder;

use crate::error::ApiError;

const MAX_PAGE_SIZE: u32 = 500;
const DEFAULT_PAGE_SIZE: u32 = 100;

/// Returns the requested page size, or the default.
///
/// # Errors
/// Fails if the size is zero or above the maximum.
pub(crate) fn limit(requested: Option<u32>) -> Result<u32, ApiError> {
    let limit = requested.unwrap_or(DEFAULT_PAGE_SIZE);
    if (1..=MAX_PAGE_SIZE).contains(&limit) {
        Ok(limit)
    } else {
        Err(ApiError::Invalid(format!("limit must be from 1 to {MAX_PAGE_SIZE}")))
    }
}

/// Returns the query string fragment that selects `sort`.
pub(crate) fn order(sort: FileOrder) -> &'static str {
    match sort {
        FileOrder::Newest => "",
        FileOrder::Updated => "&sort=updated",
        FileOrder::Name => "&sort=name",
        FileOrder::Largest => "&sort=largest",
    }
}

/// Formats `&name=value` with URL encoding, or an empty string if there is no value.
pub(crate) fn parameter(name: &str, value: Option<&str>) -> String {
    let encoded = |value: &str| url::form_urlencoded::byte_serialize(value.as_bytes()).collect::<String>();
    value.map_or_default(|value| format!("&{name}={}", encoded(value)))
}

/// Truncates `entries` to `limit` and returns a `Link` header if more remain.
///
/// Callers fetch `limit + 1` entries. `next` builds the next page's URL from the last entry kept.
pub(crate) fn paginate<T>(entries: &mut Vec<T>, limit: u32, next: impl FnOnce(&T) -> String) -> HeaderMap {
    let length = usize::try_from(limit).unwrap_or(usize::MAX);
    let has_more = entries.len() > length;
    entries.truncate(length);
    let link = entries.last().filter(|_| has_more).map(|last| format!("<{}>; rel=\"next\"", next(last)));
    let value = link.and_then(|link| HeaderValue::try_from(link.into_bytes()).ok());
    value.map(|value| (header::LINK, value)).into_iter().collect()
}
