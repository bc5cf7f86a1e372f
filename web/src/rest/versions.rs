//! Requests about a file's versions: rollback and directory listings.

use dashboard::api::RestError;
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::rollback::RollbackPlan;
use shared::ids::UserId;
use shared::wire::names::{EntryOut, RollbackIn};

use crate::rest::file_path;
use crate::rest::releases::action_path;
use crate::rest::request::{ApiRequest, Page, decode};

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Undo {
    /// Skip the turns.
    pub(crate) now: bool,
    /// Leave the other names of a set as they are.
    pub(crate) alone: bool,
}

/// Asks what a rollback to version `to`, or by default, would do.
pub(crate) async fn rollback_plan(user: &UserId, id: &str, to: Option<u64>) -> Result<RollbackPlan, RestError> {
    let query = to.map(|to| format!("?to={to}")).unwrap_or_default();
    decode(&ApiRequest::new("GET", &format!("{}/rollback{query}", file_path(id)), user).send().await?).await
}

/// Publishes the content of `version` again, provided the name has not changed since it was `shown`.
pub(crate) async fn roll_back(
    user: &UserId,
    shown: &ReleaseOut,
    version: u64,
    Undo { now, alone }: Undo,
) -> Result<PublishOut, RestError> {
    let path = action_path(&shown.id, "rollback", &shown.changed_at, now) + if alone { "&alone=true" } else { "" };
    let request = ApiRequest::new("POST", &path, user);
    let request = request.with_header("if-match", format!("\"{}\"", shown.version));
    decode(&request.with_json(&RollbackIn { version }).send().await?).await
}

/// Fetches a page of a directory's entries. `query` is the query string for `GET /files/{id}/entries`.
pub(crate) async fn entries(user: &UserId, id: &str, query: &str) -> Result<Page<EntryOut>, RestError> {
    ApiRequest::new("GET", &format!("{}/entries?{query}", file_path(id)), user).page().await
}
