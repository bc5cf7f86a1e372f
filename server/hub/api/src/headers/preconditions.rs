//! Conditional requests (RFC 9110, section 13), evaluated in the order of section 13.2.2.
//!
//! Handlers check access before evaluating any precondition (section 13.2.1).

use std::time::{SystemTime, UNIX_EPOCH};

use axum::http::{HeaderMap, HeaderName, header};
use grapevine_storage::store::metadata::FileRecord;
use grapevine_storage::store::precondition::{Precondition, Versions};
use shared::ids::Version;

use crate::error::ApiError;
use crate::etag::{Tag, Tags};

/// Returns whether the client's cached copy is current, so that the response is 304, or 412 if a precondition fails. If
/// the URL used to serve another version, stored no later than `previous_ms`, a date that could be that version's
/// `Last-Modified` does not validate this one (section 8.8.2.2).
pub(crate) fn is_cached(headers: &HeaderMap, file: &FileRecord, previous_ms: Option<u64>) -> Result<bool, ApiError> {
    let modified_s = (file.stored_ms / 1000).max(previous_ms.map_or(0, |ms| ms / 1000 + 1));
    check_if_match(headers, file.version, modified_s)?;
    Ok(match Tags::read(headers, &header::IF_NONE_MATCH) {
        Some(tags) => tags.weak_versions().contains(file.version),
        None => date(headers, &header::IF_MODIFIED_SINCE).is_some_and(|since_s| modified_s <= since_s),
    })
}

/// Checks a write's preconditions against `file` and returns them for the store to recheck in its transaction.
///
/// # Errors
/// Returns 412 if a precondition fails, or 428 if `If-Match` is missing.
pub(crate) fn for_write(headers: &HeaderMap, file: &FileRecord) -> Result<Precondition, ApiError> {
    check_if_match(headers, file.version, file.stored_ms / 1000)?;
    let others =
        Tags::read(headers, &header::IF_NONE_MATCH).map_or(Versions::OneOf(Vec::new()), |tags| tags.weak_versions());
    if others.contains(file.version) {
        return Err(ApiError::VersionMismatch(file.version));
    }
    let these = Tags::read(headers, &header::IF_MATCH).ok_or(ApiError::PreconditionRequired)?.strong_versions();
    Ok(Precondition { these, others })
}

/// Returns the preconditions of a write that does not require any, for the store to check in its transaction.
pub(crate) fn optional(headers: &HeaderMap) -> Precondition {
    let these = Tags::read(headers, &header::IF_MATCH).map_or(Versions::Any, |tags| tags.strong_versions());
    let others = Tags::read(headers, &header::IF_NONE_MATCH).map(|tags| tags.weak_versions());
    Precondition { these, others: others.unwrap_or(Versions::OneOf(Vec::new())) }
}

/// Returns the preconditions if they match the previous version, in which case the request may be a retry of the latest
/// write.
pub(crate) fn for_retried_write(headers: &HeaderMap, file: &FileRecord) -> Option<Precondition> {
    for_write(headers, &FileRecord { version: file.version.previous()?, ..file.clone() }).ok()
}

/// Evaluates `If-Range`. A date never matches: two versions can share a second, so it is not a strong validator
/// (section 8.8.2.2). Sending the whole file is always correct.
pub(crate) fn if_range_matches(headers: &HeaderMap, version: Version) -> bool {
    match headers.get(header::IF_RANGE) {
        None => true,
        Some(value) => Tag::parse(value.as_bytes()).and_then(|tag| tag.strong_version()) == Some(version),
    }
}

/// Evaluates `If-Match` or, if that is absent, `If-Unmodified-Since`.
fn check_if_match(headers: &HeaderMap, version: Version, modified_s: u64) -> Result<(), ApiError> {
    let holds = match Tags::read(headers, &header::IF_MATCH) {
        Some(tags) => tags.strong_versions().contains(version),
        None => date(headers, &header::IF_UNMODIFIED_SINCE).is_none_or(|since_s| modified_s <= since_s),
    };
    if holds { Ok(()) } else { Err(ApiError::VersionMismatch(version)) }
}

/// Parses an HTTP date header (RFC 9110, section 5.6.7) into Unix seconds. Ignores invalid or repeated headers.
fn date(headers: &HeaderMap, name: &HeaderName) -> Option<u64> {
    let mut lines = headers.get_all(name).iter();
    let (Some(value), None) = (lines.next(), lines.next()) else { return None };
    let date: SystemTime = httpdate::parse_http_date(value.to_str().ok()?).ok()?;
    Some(date.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sun, 06 Nov 1994 08:49:37 GMT, plus 250 ms that HTTP dates cannot represent.
    const STORED_MS: u64 = 784_111_777_250;
    const AT: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
    const BEFORE: &str = "Sun, 06 Nov 1994 08:49:36 GMT";
    const AFTER: &str = "Sun, 06 Nov 1994 08:49:38 GMT";

    fn file() -> FileRecord {
        FileRecord {
            id: "f".parse().unwrap(),
            owner: "alice".parse().unwrap(),
            version: Version(2),
            name: "a".to_owned(),
            content_type: "text/plain".to_owned(),
            size_bytes: 1,
            content: None,
            sha256: None,
            manifest: None,
            created_ms: STORED_MS,
            stored_ms: STORED_MS,
        }
    }

    type Lines = &'static [(&'static str, &'static str)];

    fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(HeaderName::from_static(name), value.parse().unwrap());
        }
        headers
    }

    fn status(error: &ApiError) -> u16 {
        match error {
            ApiError::VersionMismatch(Version(2)) => 412,
            ApiError::PreconditionRequired => 428,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the status codes of a read and a write with these headers.
    fn check(lines: &[(&'static str, &str)]) -> (u16, u16) {
        let headers = headers(lines);
        let read = match is_cached(&headers, &file(), None) {
            Ok(known) => {
                if known {
                    304
                } else {
                    200
                }
            }
            Err(error) => status(&error),
        };
        (read, for_write(&headers, &file()).map_or_else(|error| status(&error), |_allowed| 200))
    }

    /// Covers RFC 9110, sections 13.1 and 13.2.2.
    #[test]
    fn preconditions_follow_rfc_precedence() {
        const MATCH: &str = "if-match";
        const NONE: &str = "if-none-match";
        const MODIFIED: &str = "if-modified-since";
        const UNMODIFIED: &str = "if-unmodified-since";
        let table: &[(Lines, (u16, u16))] = &[
            (&[], (200, 428)),
            // 13.1.1: strong comparison; `*` matches any version.
            (&[(MATCH, "\"2\"")], (200, 200)),
            (&[(MATCH, "\"1\", \"2\"")], (200, 200)),
            (&[(MATCH, "*")], (200, 200)),
            (&[(MATCH, "\"1\"")], (412, 412)),
            (&[(MATCH, "W/\"2\"")], (412, 412)),
            (&[(MATCH, "\"x,*,y\"")], (412, 412)),
            (&[(MATCH, "2")], (412, 412)),
            // 13.1.2: weak comparison; false is 304 for reads and 412 for changes.
            (&[(NONE, "\"2\"")], (304, 412)),
            (&[(NONE, "W/\"2\"")], (304, 412)),
            (&[(NONE, "\"1\", W/\"2\"")], (304, 412)),
            (&[(NONE, "*")], (304, 412)),
            (&[(NONE, "\"1\"")], (200, 428)),
            (&[(NONE, "\"x,*,y\"")], (200, 428)),
            // 13.1.3: ignored for invalid dates and for writes.
            (&[(MODIFIED, AT)], (304, 428)),
            (&[(MODIFIED, AFTER)], (304, 428)),
            (&[(MODIFIED, BEFORE)], (200, 428)),
            (&[(MODIFIED, "Sunday, 06-Nov-94 08:49:37 GMT")], (304, 428)),
            (&[(MODIFIED, "Sun Nov  6 08:49:37 1994")], (304, 428)),
            (&[(MODIFIED, "yesterday")], (200, 428)),
            (&[(MODIFIED, "1994-11-06T08:49:37Z")], (200, 428)),
            // 13.1.4.
            (&[(UNMODIFIED, AT)], (200, 428)),
            (&[(UNMODIFIED, AFTER)], (200, 428)),
            (&[(UNMODIFIED, BEFORE)], (412, 412)),
            (&[(UNMODIFIED, "yesterday")], (200, 428)),
            // 13.2.2, step 1 before 2: If-Match overrides the date.
            (&[(MATCH, "\"2\""), (UNMODIFIED, BEFORE)], (200, 200)),
            (&[(MATCH, "\"1\""), (UNMODIFIED, AFTER)], (412, 412)),
            // Step 3 after 1 and 2.
            (&[(MATCH, "\"2\""), (NONE, "\"2\"")], (304, 412)),
            (&[(MATCH, "\"1\""), (NONE, "\"2\"")], (412, 412)),
            (&[(MATCH, "*"), (NONE, "*")], (304, 412)),
            (&[(MATCH, "*"), (NONE, "\"1\"")], (200, 200)),
            (&[(UNMODIFIED, BEFORE), (NONE, "\"2\"")], (412, 412)),
            // Step 4: If-None-Match overrides the date.
            (&[(NONE, "\"1\""), (MODIFIED, AFTER)], (200, 428)),
            (&[(NONE, "\"2\""), (MODIFIED, BEFORE)], (304, 412)),
            // Repeated date headers are ignored.
            (&[(MODIFIED, AFTER), (MODIFIED, AFTER)], (200, 428)),
        ];
        for (lines, expected) in table {
            assert_eq!(check(lines), *expected, "{lines:?}");
        }
    }

    #[test]
    fn date_of_the_previous_version_never_validates() {
        for (previous_ms, date, is_current) in [
            (STORED_MS - 251, AT, true),
            (STORED_MS - 250, AT, false),
            (STORED_MS, AFTER, true),
            // The clock was set back between the versions.
            (STORED_MS + 1000, AFTER, false),
        ] {
            let check = |name| is_cached(&headers(&[(name, date)]), &file(), Some(previous_ms));
            assert_eq!(check("if-modified-since").unwrap(), is_current, "{previous_ms} {date}");
            assert_eq!(check("if-unmodified-since").is_ok(), is_current, "{previous_ms} {date}");
        }
    }

    /// Covers RFC 9110, section 13.1.5.
    #[test]
    fn if_range_requires_a_matching_strong_etag() {
        let wanted = |value: &str| if_range_matches(&headers(&[("if-range", value)]), Version(2));
        assert!(if_range_matches(&HeaderMap::new(), Version(2)));
        assert!(wanted("\"2\""));
        for other in ["\"1\"", "W/\"2\"", "*", "2", "\"2\", \"1\"", AT, ""] {
            assert!(!wanted(other), "{other}");
        }
    }
}
