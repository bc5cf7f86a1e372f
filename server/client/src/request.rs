//! The error type of `trace` and `republish`.

use std::io;
use std::time::Duration;

use grapevine_net::dial::HostPort;
use shared::format::printable;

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
    #[error("{0}")]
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
