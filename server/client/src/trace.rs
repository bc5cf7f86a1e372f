//! `grapevine trace`: fetches a file's propagation trace.

use std::future::ready;
use std::pin::pin;

use futures_util::TryStreamExt as _;
use grapevine_base::names::QualifiedName;
use grapevine_base::unicode::nfc;
use reqwest::StatusCode;

use crate::client::Client;
use crate::error::ClientError;

/// Returns the propagation trace of a file's latest version, as untrusted text.
///
/// `file` is a file ID or name; if several files share the name, the newest is used.
pub async fn fetch(mut client: Client, file: &str) -> Result<String, ClientError> {
    let id = match (find(&client, file).await, file.parse()) {
        (Err(error), Ok(QualifiedName { owner, name })) if client.lacks_user(&error).await => {
            client = client.acting_for(Some(owner));
            find(&client, name.as_str()).await?
        }
        (found, _) => found?,
    };

    match client.trace(&id).await {
        Err(error) if error.is_not_found() => {
            let message = format!("Not found (no visible file has the name or ID {file:?})");
            Err(ClientError::Rejected { status: StatusCode::NOT_FOUND, kind: error.kind().map(str::to_owned), message })
        }
        trace => trace,
    }
}

/// Returns the ID of the newest file with the name `file`, or else `file` itself.
async fn find(client: &Client, file: &str) -> Result<String, ClientError> {
    // The server matches substrings.
    let mut named = pin!(client.files(Some(file)).try_filter(|found| ready(nfc(&found.filename) == nfc(file))));
    Ok(named.try_next().await?.map_or_else(|| file.to_owned(), |found| found.id))
}
