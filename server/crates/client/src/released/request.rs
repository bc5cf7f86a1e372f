//! The untyped request function of release 0.1.0.

use std::time::Duration;

use axum::body::Bytes;
use grapevine_net::tls::Trust;
use reqwest::Method;
use shared::ids::UserId;

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::request::RequestError;

/// Sends a request without a body and returns the response body. `user` is sent as `X-User-Id`. TLS URLs require
/// `trust`.
///
/// # Errors
/// Fails if the server is unreachable, responds with an error, or takes longer than `limit`.
pub async fn call(
    endpoint: &Endpoint,
    trust: Option<&Trust>,
    (method, path): (Method, &str),
    user: Option<&UserId>,
    limit: Duration,
) -> Result<Bytes, RequestError> {
    Ok(Client::new(endpoint, trust, user)?.fetch(method, path, limit).await?.body.into())
}
