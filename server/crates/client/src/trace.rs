//! `grapevine trace`: fetches and prints a file's propagation trace.

use std::io::Write;
use std::time::Duration;

use axum::http::Method;
use grapevine_net::tls::Trust;
use shared::ids::UserId;
use shared::wire::rest::FileOut;
use url::form_urlencoded::byte_serialize;

use crate::endpoint::Endpoint;
use crate::request::{RequestError, call};

/// Timeout per request, including connecting. The server responds without contacting peers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Files per file-list request, few enough to fit the response size limit even with the longest names.
const PAGE_SIZE: usize = 20;

/// Prints the propagation trace of a file's latest version.
///
/// `file` is a file ID or name; if several files share the name, the newest is used. `user` is sent as `X-User-Id`. TLS
/// URLs require `trust`.
///
/// # Errors
/// Fails if a request fails or the file does not exist.
pub async fn run(
    endpoint: &Endpoint,
    trust: Option<&Trust>,
    file: &str,
    user: Option<&UserId>,
    out: &mut impl Write,
) -> Result<(), RequestError> {
    let get = async |path: String| call(endpoint, trust, (Method::GET, &path), user, REQUEST_TIMEOUT).await;
    let first = format!("/files?limit={PAGE_SIZE}&name={}", percent_encode(file));
    let mut next = first.clone();
    // The server matches substrings, so page through the results to find an exact match.
    let id = loop {
        let page = get(next).await?;
        let page: Vec<FileOut> =
            serde_json::from_slice(&page).map_err(|error| RequestError::Answer(error.to_string()))?;
        if let Some(named) = page.iter().find(|found| found.filename == file) {
            break named.id.clone();
        }
        match page.last() {
            Some(last) if page.len() == PAGE_SIZE => next = format!("{first}&after={}", percent_encode(&last.id)),
            _ => break file.to_owned(),
        }
    };
    // Request `/way` because 0.1.0 servers have no `/trace` route.
    Ok(out.write_all(&get(format!("/files/{}/way", percent_encode(&id))).await?)?)
}

fn percent_encode(text: &str) -> String {
    byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20")
}
