//! `grapevine trace`: fetches and prints a file's propagation trace.

use std::future::ready;
use std::io::Write;
use std::pin::pin;

use futures_util::TryStreamExt as _;
use grapevine_base::names::QualifiedName;
use grapevine_base::unicode::nfc;
use grapevine_net::tls::Trust;
use shared::format::printable;
use shared::ids::UserId;

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::request::RequestError;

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
    let mut client = Client::new(endpoint, trust, user)?;
    let id = match (find(&client, file).await, file.parse()) {
        (Err(error), Ok(QualifiedName { owner, name })) if client.lacks_user(&error).await => {
            client = client.acting_for(Some(owner));
            find(&client, name.as_str()).await?
        }
        (found, _) => found?,
    };

    match client.trace(&id).await {
        Ok(trace) => Ok(trace.lines().try_for_each(|line| writeln!(out, "{}", printable(line)))?),
        Err(error) if error.is_not_found() => {
            Err(RequestError::Refused(format!("Not found (no visible file has the name or ID {file:?})")))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the ID of the newest file with the name `file`, or else `file` itself.
async fn find(client: &Client, file: &str) -> Result<String, ClientError> {
    // The server matches substrings.
    let mut named = pin!(client.files(Some(file)).try_filter(|found| ready(nfc(&found.filename) == nfc(file))));
    Ok(named.try_next().await?.map_or_else(|| file.to_owned(), |found| found.id))
}
