//! Requests about a file's versions: rollback and directory listings.

use dashboard::api::RestError;
use grapevine_control::wire::publication::PublishOut;
use shared::ids::UserId;
use shared::wire::names::{EntryOut, RollbackIn};
use shared::wire::rest::FileOut;

use crate::rest::file_path;
use crate::rest::request::{ApiRequest, Page, decode};

/// Publishes the content of `version` again, provided `latest` is still the latest version.
pub(crate) async fn roll_back(user: &UserId, latest: &FileOut, version: u64) -> Result<PublishOut, RestError> {
    let request = ApiRequest::new("POST", &format!("{}/rollback", file_path(&latest.id)), user)
        .with_header("if-match", format!("\"{}\"", latest.version))
        .with_json(&RollbackIn { version });
    decode(&request.send().await?).await
}

/// Fetches a page of a directory's entries. `query` is the query string for `GET /files/{id}/entries`.
pub(crate) async fn entries(user: &UserId, id: &str, query: &str) -> Result<Page<EntryOut>, RestError> {
    ApiRequest::new("GET", &format!("{}/entries?{query}", file_path(id)), user).page().await
}
