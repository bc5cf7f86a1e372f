//! Errors of the REST client. Messages are safe to print: they contain no control characters from the server.

use std::error::Error;
use std::time::Duration;
use std::{io, iter};

use grapevine_base::error_chain::root_cause;
use grapevine_net::dial::HostPort;
use grapevine_net::tls;
use reqwest::StatusCode;
use shared::format::printable;
use shared::wire::rest::Problem;

use crate::endpoint::Endpoint;

/// Timeout for connecting, including the TLS handshake.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MISSING_USER: &str =
    "no user is given, and the server has no accounts: pass --user NAME, or write an existing name as OWNER/NAME";
const USE_HTTPS: &str = "if the server uses HTTPS, begin its URL with https://";

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("failed to build HTTP request: {0}")]
    Build(String),
    #[error("failed to connect to {0} (check the server URL)")]
    Connect(HostPort, #[source] io::Error),
    #[error("failed to connect to {0} through the proxy {1} (check the proxy, or bypass it with NO_PROXY)")]
    Proxy(HostPort, String, #[source] io::Error),
    #[error("the connection to {0} ended without a complete HTTP response: {1}")]
    Interrupted(HostPort, String),
    #[error("the server did not respond within {0:.0?}")]
    Timeout(Duration),
    #[error("invalid response from the server: {}", printable(.0))]
    InvalidResponse(String),
    /// The server needs a token or, if it has no accounts, a user name.
    #[error("{}", printable(.0))]
    Unauthenticated(String),
    /// The server responded with a status other than 2xx and 401.
    #[error("the server returned an error: {}", printable(.message))]
    Rejected {
        status: StatusCode,
        /// The problem type, such as `not-found`. `None` if the response did not come from Grapevine.
        kind: Option<String>,
        message: String,
    },
    /// A file or machine that the user named does not exist, or the name is ambiguous.
    #[error("{}", printable(.0))]
    Unresolved(String),
    #[error("file {0:?} was deleted or unshared during the wait")]
    Deleted(String),
}

impl ClientError {
    /// Returns whether Grapevine itself, and not a proxy, reported that the resource does not exist.
    pub fn is_not_found(&self) -> bool {
        self.kind() == Some("not-found")
    }

    /// Returns the problem type, if Grapevine itself has rejected the request.
    pub(crate) fn kind(&self) -> Option<&str> {
        if let Self::Rejected { kind, .. } = self { kind.as_deref() } else { None }
    }

    /// Returns whether the server is still working on a request with the same idempotency key.
    pub(crate) fn is_commit_in_progress(&self) -> bool {
        self.kind() == Some("key-at-work")
    }

    /// Returns whether the request may succeed later, for example after a server restart.
    pub fn is_transient(&self) -> bool {
        match self {
            // rustls reports a rejected handshake as invalid data.
            Self::Connect(_, error) | Self::Proxy(_, _, error) => error.kind() != io::ErrorKind::InvalidData,
            Self::Interrupted(..) | Self::Timeout(_) => true,
            Self::Rejected { status, .. } => matches!(status.as_u16(), 408 | 429 | 502..=504),
            _ => false,
        }
    }

    /// Describes an unsuccessful response. `location` is the target of a redirect.
    pub(crate) fn from_response(status: StatusCode, location: Option<&str>, body: &[u8]) -> Self {
        let needs_token =
            |reason| Self::Unauthenticated(format!("the server requires authentication: {reason} (see --token)"));
        let Ok(Problem { kind, title, detail, .. }) = serde_json::from_slice(body) else {
            let message = match (status.as_u16(), location) {
                // A web server's page for a plain request to its TLS port.
                (400, _) if String::from_utf8_lossy(body).contains("HTTPS") => format!("{status} ({USE_HTTPS})"),
                (401, _) => return needs_token(format!("a proxy responded with {status}")),
                (300..=399, Some(to)) => format!("{status} to {to} (redirects are not followed; check the server URL)"),
                (502..=504, _) => {
                    format!("{status} (a proxy cannot reach Grapevine; check that the server is running)")
                }
                _ => format!("{status} (not a Grapevine response; check the server URL and any proxy)"),
            };
            return Self::Rejected { status, kind: None, message };
        };

        let kind = kind.strip_prefix("urn:grapevine:problem:");
        if kind == Some("missing-user") {
            return Self::Unauthenticated(MISSING_USER.to_owned());
        }
        if status == StatusCode::UNAUTHORIZED {
            return needs_token(detail);
        }
        let detail = match kind {
            Some("no-such-page") => "check the path in the server URL, or upgrade the server",
            _ => &detail,
        };
        Self::Rejected { status, kind: kind.map(str::to_owned), message: format!("{title} ({detail})") }
    }

    /// Describes an answer to a plain request that is in another protocol, such as a TLS alert.
    fn not_http(place: &HostPort) -> Self {
        Self::InvalidResponse(format!("{place} did not answer in plain HTTP; {USE_HTTPS}, or else check the port"))
    }

    pub(crate) fn from_transport(error: &reqwest::Error, endpoint: &Endpoint) -> Self {
        let place = endpoint.place.clone();
        if error.is_builder() {
            return Self::Build(root_cause(error));
        }
        if !endpoint.encrypted && find_cause::<hyper::Error>(error).is_some_and(hyper::Error::is_parse) {
            return Self::not_http(&place);
        }
        if !error.is_connect() {
            return Self::Interrupted(place, root_cause(error));
        }
        let cause = match innermost_io_error(error) {
            _ if error.is_timeout() => {
                io::Error::new(io::ErrorKind::TimedOut, format!("connection timed out after {CONNECT_TIMEOUT:?}"))
            }
            Some(cause) if cause.kind() == io::ErrorKind::InvalidData => tls::handshake_error(&endpoint.host, cause),
            cause => io::Error::new(cause.map_or(io::ErrorKind::Other, io::Error::kind), root_cause(error)),
        };
        let cause = io::Error::new(cause.kind(), printable(&cause.to_string()));
        match endpoint.proxy_place() {
            Some(proxy) => Self::Proxy(place, printable(&proxy), cause),
            None => Self::Connect(place, cause),
        }
    }
}

fn find_cause<T: Error + 'static>(error: &reqwest::Error) -> Option<&T> {
    iter::successors(error.source(), |&cause| cause.source()).find_map(|cause| cause.downcast_ref::<T>())
}

fn innermost_io_error(error: &reqwest::Error) -> Option<&io::Error> {
    let outer = find_cause::<io::Error>(error);
    // `io::Error::source` skips the error that it wraps.
    iter::successors(outer, |&cause| cause.get_ref()?.downcast_ref()).last()
}
