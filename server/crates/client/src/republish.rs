//! `grapevine republish`: asks a running server to publish its catalogue again.

use std::io::Write;
use std::time::Duration;

use axum::http::Method;
use grapevine_net::tls::Trust;
use jiff::Timestamp;
use shared::wire::rest::RepublishOut;

use crate::endpoint::Endpoint;
use crate::request::{RequestError, call};

/// Request timeout. The server processes about 10,000 files per second.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(10);

/// Asks the server to republish versions stored since `since`, and prints their count. TLS URLs require `trust`.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn run(
    endpoint: &Endpoint,
    trust: Option<&Trust>,
    since: Option<Timestamp>,
    out: &mut impl Write,
) -> Result<(), RequestError> {
    let query = since.map(|since| format!("?since={since}")).unwrap_or_default();
    let response = call(endpoint, trust, (Method::POST, &format!("/republish{query}")), None, REQUEST_TIMEOUT).await?;
    let response: RepublishOut =
        serde_json::from_slice(&response).map_err(|error| RequestError::Answer(error.to_string()))?;
    Ok(writeln!(out, "{} versions queued for republishing", response.versions)?)
}
