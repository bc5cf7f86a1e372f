//! The untyped request function and error type of release 0.1.0, as a wrapper around [`Client`].

use std::io;
use std::time::Duration;

use axum::body::Bytes;
use grapevine_net::dial::HostPort;
use grapevine_net::tls::Trust;
use reqwest::Method;
use shared::format::printable;
use shared::ids::UserId;

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::error::ClientError;

#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("failed to build HTTP request")]
    Question(#[from] axum::http::Error),
    #[error("failed to connect to {0} (check the server URL)")]
    Connect(HostPort, #[source] io::Error),
    #[error("HTTP request to the server failed")]
    Http(#[from] hyper::Error),
    #[error("the server did not respond within {0:?}")]
    TooSlow(Duration),
    #[error("invalid response from the server: {0}")]
    Answer(String),
    /// The server responded with 401 Unauthorized.
    #[error("the server requires authentication: {0} (see --token, or --user for `trace`)")]
    Nobody(String),
    /// The server responded with an error status other than 401.
    #[error("the server returned an error: {0}")]
    Refused(String),
    #[error("failed to write to standard output")]
    Write(#[from] io::Error),
}

impl From<ClientError> for RequestError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Connect(place, cause) => Self::Connect(place, cause),
            ClientError::Timeout(limit) => Self::TooSlow(limit),
            ClientError::InvalidResponse(reason) => Self::Answer(printable(&reason)),
            ClientError::Unauthenticated(reason) => Self::Nobody(printable(&reason)),
            ClientError::Rejected { message, .. } => Self::Refused(printable(&message)),
            ClientError::Build(_) | ClientError::Interrupted(..) => Self::Answer(error.to_string()),
            ClientError::Unresolved(_) | ClientError::Deleted(_) => Self::Refused(error.to_string()),
        }
    }
}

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
