//! Rejects request content that is partial or encoded, which would otherwise be stored as if it were the whole file.

use axum::http::{HeaderMap, header};

use crate::error::ApiError;
use crate::headers::digest::Digests;

/// Values of `Content-Transfer-Encoding` that leave the bytes unchanged (RFC 2045, section 6.2).
const IDENTITY_ENCODINGS: [&[u8]; 3] = [b"binary", b"8bit", b"7bit"];

/// Checks the headers of a request or multipart part, and returns the digests that its content must match.
pub(crate) fn check(headers: &HeaderMap) -> Result<Digests, ApiError> {
    refuse_encoded(headers)?;
    // RFC 9110, section 14.5.
    if headers.contains_key(header::CONTENT_RANGE) {
        let reason = "partial uploads are not supported; send the whole content without Content-Range";
        return Err(ApiError::BadRequest(reason.to_owned()));
    }
    let mut encodings = headers.get_all("content-transfer-encoding").iter();
    if !encodings.all(|value| IDENTITY_ENCODINGS.iter().any(|name| name.eq_ignore_ascii_case(value.as_bytes()))) {
        let reason = "send the content unencoded, without Content-Transfer-Encoding";
        return Err(ApiError::UnsupportedMediaType(reason.to_owned()));
    }
    Digests::read(headers)
}

/// Rejects compressed request bodies.
///
/// # Errors
/// Fails if `Content-Encoding` is anything other than `identity`.
fn refuse_encoded(headers: &HeaderMap) -> Result<(), ApiError> {
    let codings = headers.get_all(header::CONTENT_ENCODING);
    let is_plain = codings.iter().all(|coding| coding.as_bytes().eq_ignore_ascii_case(b"identity"));
    if is_plain { Ok(()) } else { Err(ApiError::EncodedBody) }
}
