//! JSON request bodies, with media type, size and time limits.

use axum::body::Body;
use axum::extract::{FromRequest, OptionalFromRequest, Request};
use axum::http::{HeaderMap, header};
use futures_util::StreamExt as _;
use grapevine_base::text;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::AppState;
use crate::error::ApiError;
use crate::headers::content;

const MAX_BODY_BYTES: usize = 64 * 1024;

/// The body of a request that takes no input: empty or `{}`.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EmptyBody {}

#[derive(Debug, Clone)]
pub(crate) struct JsonBody<T>(pub T);

impl<T: DeserializeOwned> FromRequest<AppState> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &AppState) -> Result<Self, ApiError> {
        let (parts, body) = request.into_parts();
        if !is_json(&parts.headers) {
            return Err(ApiError::UnsupportedMediaType("send the body as application/json".to_owned()));
        }
        parse(&read(state, &parts.headers, body).await?)
    }
}

/// Extracts an optional body. An empty body yields `None`, and `Content-Type` may be omitted.
impl<T: DeserializeOwned> OptionalFromRequest<AppState> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &AppState) -> Result<Option<Self>, ApiError> {
        let (parts, body) = request.into_parts();
        let bytes = read(state, &parts.headers, body).await?;
        if bytes.trim_ascii().is_empty() {
            return Ok(None);
        }
        if parts.headers.contains_key(header::CONTENT_TYPE) && !is_json(&parts.headers) {
            return Err(ApiError::UnsupportedMediaType("send the body as application/json".to_owned()));
        }
        parse(&bytes).map(Some)
    }
}

/// Parses a JSON object. Rejects arrays, which serde would accept as positional struct fields.
fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<JsonBody<T>, ApiError> {
    let text = text::decode(bytes).map_err(|error| ApiError::Invalid(format!("failed to decode the body: {error}")))?;
    if text.trim_ascii().starts_with('[') {
        return Err(ApiError::Invalid("send the body as a JSON object".to_owned()));
    }
    let mut json = serde_json::Deserializer::from_str(&text);
    let value = serde_path_to_error::deserialize(&mut json).map_err(|error| ApiError::Invalid(error.to_string()))?;
    json.end().map_err(|error| ApiError::Invalid(error.to_string()))?;
    Ok(JsonBody(value))
}

/// Matches `application/json` and `application/*+json` (RFC 6839).
fn is_json(headers: &HeaderMap) -> bool {
    let value = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let essence = value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    essence == "application/json" || (essence.starts_with("application/") && essence.ends_with("+json"))
}

async fn read(state: &AppState, headers: &HeaderMap, body: Body) -> Result<Vec<u8>, ApiError> {
    let mut digests = content::check(headers)?;
    let mut chunks = body.into_data_stream();
    let collect = async {
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| ApiError::BrokenBody(error.to_string()))?;
            if bytes.len().saturating_add(chunk.len()) > MAX_BODY_BYTES {
                return Err(ApiError::TooLarge(u64::try_from(MAX_BODY_BYTES).unwrap_or(u64::MAX)));
            }
            bytes.extend_from_slice(&chunk);
        }
        digests.update(&bytes);
        digests.verify()?;
        Ok(bytes)
    };
    timeout(state.config.limits.body_time, collect).await.map_err(|_elapsed| ApiError::TooSlow)?
}

#[cfg(test)]
mod tests {
    use shared::wire::fault::Fault;
    use shared::wire::lab::LabConfig;

    use super::*;

    fn error<T: DeserializeOwned>(body: &str) -> String {
        parse::<T>(body.as_bytes()).err().unwrap().to_string()
    }

    #[test]
    fn errors_name_the_invalid_field() {
        assert!(error::<LabConfig>(r#"{"packets":-1}"#).contains("packets: invalid value"));
        assert!(error::<Fault>(r#"{"kind":"flood"}"#).contains("kind: unknown variant"));
        assert!(error::<LabConfig>("{} x").contains("trailing characters"));
    }
}
