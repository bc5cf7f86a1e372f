//! The route that tests the receivers of `serve --notify`.

use std::sync::Arc;

use axum::Extension;
use axum::http::StatusCode;

use crate::error::ApiError;
use crate::notify::Announcer;

/// Send a test notification
#[utoipa::path(post, path = "/notifications/test", tag = "health",
    responses(
        (status = 204, description = "Every receiver has accepted the message"),
        (status = 409, description = "This server has no receiver"),
        (status = 502, description = "A receiver has not accepted the message"),
    ))]
pub(crate) async fn test(announcer: Option<Extension<Arc<Announcer>>>) -> Result<StatusCode, ApiError> {
    let failures = match announcer {
        Some(announcer) => announcer.test().await,
        None => None,
    };
    match failures {
        None => Err(ApiError::Conflict("this server has no receiver; start it with --notify".to_owned())),
        Some(failures) if failures.is_empty() => Ok(StatusCode::NO_CONTENT),
        Some(failures) => Err(ApiError::Rejected(StatusCode::BAD_GATEWAY, failures.join("; "))),
    }
}
