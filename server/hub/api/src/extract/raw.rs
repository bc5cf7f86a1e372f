//! Streams a raw request body to disk with bounded memory.

use axum::body::Body;
use axum::http::{HeaderMap, header};
use futures_util::StreamExt as _;
use grapevine_storage::blobs::staged::StagedBlob;
use grapevine_storage::store::metadata::DEFAULT_MEDIA_TYPE;

use crate::AppState;
use crate::error::ApiError;
use crate::extract::multipart::{content_length, read_with_timeout, reserve_upload};
use crate::headers::content;
use crate::headers::single_value::single;

const MAX_MEDIA_TYPE_BYTES: usize = 255;

/// Returns the declared media type.
pub(crate) fn media_type(headers: &HeaderMap) -> Result<String, ApiError> {
    let declared = single(headers, &header::CONTENT_TYPE)?.and_then(|value| value.to_str().ok()).unwrap_or_default();
    match declared.split(';').next().unwrap_or_default().trim().to_ascii_lowercase().as_str() {
        "multipart/form-data" => Err(ApiError::UnsupportedMediaType(
            "send the file as the raw request body; with curl, use -T FILE instead of -F".to_owned(),
        )),
        // The default of wget and of `curl --data-binary`.
        "" | "application/x-www-form-urlencoded" => Ok(DEFAULT_MEDIA_TYPE.to_owned()),
        _ if declared.len() > MAX_MEDIA_TYPE_BYTES => {
            Err(ApiError::Invalid(format!("Content-Type is longer than {MAX_MEDIA_TYPE_BYTES} bytes")))
        }
        _ => Ok(declared.to_owned()),
    }
}

/// Writes the body to a temporary file and verifies its digests.
pub(crate) async fn receive(state: &AppState, headers: &HeaderMap, body: Body) -> Result<StagedBlob, ApiError> {
    let mut digests = content::check(headers)?;
    let (bytes_max, announced) = (state.config.max_upload_bytes, content_length(headers).unwrap_or_default());
    if announced > bytes_max {
        return Err(ApiError::TooLarge(bytes_max));
    }
    state.store.admit(announced).await?;
    let _memory = reserve_upload(headers).await?;
    let mut blob = state.store.receive(bytes_max).await?;
    let (mut chunks, mut min_rate) = (body.into_data_stream(), state.config.limits.pace());
    while let Some(chunk) = read_with_timeout(&mut min_rate, async { chunks.next().await.transpose() }).await? {
        min_rate.pay_back(chunk.len());
        digests.update(&chunk);
        blob.write(chunk).await?;
    }
    digests.verify()?;
    Ok(blob.finish().await?)
}
