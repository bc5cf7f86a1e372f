//! Sends a single HTTP request to a Grapevine server.

use std::io;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Method, Request, StatusCode, header};
use grapevine_net::dial::HostPort;
use grapevine_net::tls::Trust;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use shared::ids::UserId;
use shared::wire::rest::Problem;
use tokio::time::timeout;

use crate::endpoint::Endpoint;

const MAX_RESPONSE_BYTES: usize = 64 * 1024;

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
    let uri = format!("{}{path}", endpoint.base);
    let mut request = Request::builder().method(method).uri(uri).header(header::HOST, &endpoint.authority);
    if let Some(user) = user {
        request = request.header("X-User-Id", user.as_str());
    }
    let mut request = request.body(Body::empty())?;
    request.headers_mut().extend(endpoint.authorization().map(|value| (header::AUTHORIZATION, value)));
    timeout(limit, exchange(endpoint, trust, request)).await.map_err(|_elapsed| RequestError::TooSlow(limit))?
}

async fn exchange(endpoint: &Endpoint, trust: Option<&Trust>, request: Request<Body>) -> Result<Bytes, RequestError> {
    let connected = endpoint.connect(trust).await;
    let stream = connected.map_err(|error| RequestError::Connect(endpoint.place.clone(), error))?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = to_bytes(Body::new(response.into_body()), MAX_RESPONSE_BYTES).await;
        body.map(|body| (status, body)).map_err(|error| RequestError::Answer(error.to_string()))
    };
    let driven = async { connection.await.map_err(RequestError::from) };
    let (status, body) = tokio::select! {
        // Poll the exchange first: the connection finishes earlier only if it was interrupted.
        biased;
        done = exchange => done?,
        ended = driven => return Err(ended.err().unwrap_or_else(|| RequestError::Answer("connection closed early".to_owned()))),
    };
    if status.is_success() {
        return Ok(body);
    }
    let problem: Problem = serde_json::from_slice(&body).map_err(|error| RequestError::Answer(error.to_string()))?;
    Err(match status {
        StatusCode::UNAUTHORIZED => RequestError::Nobody(problem.detail),
        _ => RequestError::Refused(format!("{} ({})", problem.title, problem.detail)),
    })
}
