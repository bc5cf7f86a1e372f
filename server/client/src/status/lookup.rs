//! Finds a file by its ID, its name or `OWNER/NAME`.

use std::collections::BTreeSet;

use grapevine_base::hint::Hint;
use grapevine_base::unicode::nfc;
use grapevine_control::wire::delivery::DeliveryOut;
use shared::ids::UserId;

use crate::client::Client;
use crate::client::routes::RolloutQuery;
use crate::error::ClientError;
use crate::spelling::ambiguous;

const UUID_CHARS: usize = 36;
const MAX_SUGGESTIONS: usize = 5;

/// Returns the IDs and latest versions of the files that `file` can mean, newest first. They have one owner and name.
pub(crate) async fn matches(client: &Client, file: &str) -> Result<Vec<DeliveryOut>, ClientError> {
    let reader = client.reader().await?;
    match by_id(client, file).await? {
        Some(latest) => Ok(vec![latest]),
        None => by_name(client, reader.as_ref(), file).await,
    }
}

/// Never chooses between several `matches`, which are exported under different names.
pub(super) async fn delivery(
    client: &Client,
    file: &str,
    matches: &[DeliveryOut],
    query: RolloutQuery,
) -> Result<DeliveryOut, ClientError> {
    let [latest] = matches else {
        let ids: Vec<_> = matches.iter().take(MAX_SUGGESTIONS).map(|delivery| &*delivery.id).collect();
        return Err(ClientError::Unresolved(format!(
            "{} files are named {file:?}; use an ID (newest first): {}",
            matches.len(),
            ids.join(", ")
        )));
    };
    client.delivery(&latest.id, query).await.map_err(|error| match query.version {
        Some(version) if error.is_not_found() => {
            ClientError::Unresolved(format!("file {file:?} has no version {version}; the latest is {}", latest.version))
        }
        _ => error,
    })
}

async fn by_id(client: &Client, file: &str) -> Result<Option<DeliveryOut>, ClientError> {
    if file.len() != UUID_CHARS || !file.chars().all(|c| c.is_ascii_hexdigit() || c == '-') {
        return Ok(None);
    }
    match client.delivery(file, RolloutQuery::default()).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => found.map(Some),
    }
}

/// A name without an owner means the `reader`'s artifact or, because a status changes nothing, the only one with that name.
async fn by_name(client: &Client, reader: Option<&UserId>, file: &str) -> Result<Vec<DeliveryOut>, ClientError> {
    let mut found = Vec::new();
    // The owner and the name may contain slashes themselves.
    for name in file.match_indices('/').filter_map(|(at, _)| file.get(at + 1..)) {
        let named = client.deliveries(Some(name)).await?;
        found.extend(named.into_iter().filter(|delivery| nfc(&delivery.name()) == nfc(file)));
    }

    let mut unqualified = client.deliveries(Some(file)).await?;
    let is_own = |delivery: &DeliveryOut| reader.is_some_and(|user| user.as_str() == delivery.owner_id);
    if let Some(user) = reader.filter(|_| unqualified.iter().any(is_own)) {
        if let (false, Ok(theirs)) = (found.is_empty(), file.parse()) {
            return Err(ambiguous(&theirs, user));
        }
        unqualified.retain(is_own);
    }
    if found.is_empty() {
        found = unqualified;
    }

    let names: BTreeSet<_> = found.iter().map(|delivery| nfc(&delivery.name()).into_owned()).collect();
    if names.len() > 1 {
        let names = names.into_iter().take(MAX_SUGGESTIONS).collect::<Vec<_>>().join(" or ");
        return Err(ClientError::Unresolved(format!(
            "several users have a file named {file:?}; use OWNER/NAME, such as {names}"
        )));
    }
    if found.is_empty() {
        let list = Hint::client("status");
        return Err(ClientError::Unresolved(format!(
            "no visible file has the name or ID {file:?}; list files with {list}"
        )));
    }
    Ok(found)
}
