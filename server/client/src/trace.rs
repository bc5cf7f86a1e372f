//! `grapevine trace`: fetches a file's propagation trace.

use crate::client::Client;
use crate::error::ClientError;
use crate::status::lookup;

/// Returns the propagation trace of a file's latest version, as untrusted text.
///
/// `file` is a file ID or a name, as for `status`. If several files share the name, the newest is used.
pub async fn fetch(client: &Client, file: &str) -> Result<String, ClientError> {
    let newest = lookup::matches(client, file).await?.into_iter().next();
    let newest = newest.ok_or_else(|| ClientError::Deleted(file.to_owned()))?;
    client.acting_for(newest.owner_id.parse().ok()).trace(&newest.id).await
}
