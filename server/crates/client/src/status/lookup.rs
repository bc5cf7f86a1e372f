//! Finds a file by its ID, its name or `OWNER/NAME`.

use std::collections::BTreeSet;

use grapevine_base::unicode::nfc;
use shared::wire::fleet::RolloutOut;

use crate::client::Client;
use crate::client::routes::RolloutQuery;
use crate::error::ClientError;

const UUID_CHARS: usize = 36;
const MAX_SUGGESTIONS: usize = 5;

pub(super) async fn rollout(client: &Client, file: &str, query: RolloutQuery) -> Result<RolloutOut, ClientError> {
    let latest = match by_id(client, file).await? {
        Some(latest) => latest,
        None => by_name(client, file).await?,
    };
    client.rollout(&latest.id, query).await.map_err(|error| match query.version {
        Some(version) if error.is_not_found() => {
            ClientError::Unresolved(format!("file {file:?} has no version {version}; the latest is {}", latest.version))
        }
        _ => error,
    })
}

async fn by_id(client: &Client, file: &str) -> Result<Option<RolloutOut>, ClientError> {
    if file.len() != UUID_CHARS || !file.chars().all(|c| c.is_ascii_hexdigit() || c == '-') {
        return Ok(None);
    }
    match client.rollout(file, RolloutQuery::default()).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => found.map(Some),
    }
}

/// Prefers the files of the client's user. Never chooses between duplicates, which are exported under different names.
async fn by_name(client: &Client, file: &str) -> Result<RolloutOut, ClientError> {
    let mut found = Vec::new();
    // The owner and the name may contain slashes themselves.
    for name in file.match_indices('/').filter_map(|(at, _)| file.get(at + 1..)) {
        let named = client.rollouts(Some(name)).await?;
        found.extend(named.into_iter().filter(|rollout| nfc(&qualified_name(rollout)) == nfc(file)));
    }
    if found.is_empty() {
        found = client.rollouts(Some(file)).await?;
    }
    let is_own = |rollout: &RolloutOut| client.user().is_some_and(|user| user.as_str() == rollout.owner_id);
    if found.iter().any(is_own) {
        found.retain(is_own);
    }
    let names: BTreeSet<_> = found.iter().map(|rollout| nfc(&qualified_name(rollout)).into_owned()).collect();
    if names.len() > 1 {
        let names = names.into_iter().take(MAX_SUGGESTIONS).collect::<Vec<_>>().join(" or ");
        return Err(ClientError::Unresolved(format!(
            "several users have a file named {file:?}; use OWNER/NAME, such as {names}"
        )));
    }
    if found.len() > 1 {
        let ids: Vec<_> = found.iter().take(MAX_SUGGESTIONS).map(|rollout| &*rollout.id).collect();
        return Err(ClientError::Unresolved(format!(
            "{} files are named {file:?}; use an ID (newest first): {}",
            found.len(),
            ids.join(", ")
        )));
    }
    let missing = || format!("no visible file has the name or ID {file:?}; list files with `grapevine status`");
    found.into_iter().next().ok_or_else(|| ClientError::Unresolved(missing()))
}

pub(super) fn qualified_name(rollout: &RolloutOut) -> String {
    format!("{}/{}", rollout.owner_id, rollout.filename)
}
