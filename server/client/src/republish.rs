//! `grapevine republish`: asks a running server to publish its catalogue again.

use std::io::Write;

use grapevine_net::tls::Trust;
use jiff::Timestamp;

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::request::RequestError;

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
    let response = Client::new(endpoint, trust, None)?.republish(since).await?;
    Ok(writeln!(out, "{} versions queued for republishing", response.versions)?)
}
