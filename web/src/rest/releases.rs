//! Requests about deployed names. `user` is the owner of the artifact that a request is about.

use dashboard::api::RestError;
use grapevine_control::wire::deploy_status::VersionOut;
use grapevine_control::wire::operation::Operation;
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::publication::PublishOut;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::releases::{DiffOut, PromoteIn};
use serde::de::IgnoredAny;
use shared::ids::{PeerId, UserId};
use web_sys::File;

use crate::rest::request::{ApiRequest, Page, all_pages, decode};
use crate::rest::upload::Terms;
use crate::rest::{browser_error, file_path, get_json};

/// What a list of operations is about.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Topic {
    /// With its file ID and its `OWNER/NAME`.
    Artifact {
        id: String,
        name: String,
    },
    Service(String),
}

/// Fetches the deployed names of every visible owner, or those of one machine.
pub(crate) async fn list(machine: Option<PeerId>) -> Result<Vec<ReleaseOut>, RestError> {
    all_pages("/releases", &machine.map(|id| format!("&machine={id}")).unwrap_or_default()).await
}

/// Returns whether [`list`] would find a name.
pub(crate) async fn exist() -> Result<bool, RestError> {
    Ok(!ApiRequest::without_user("GET", "/releases?limit=1").page::<IgnoredAny>().await?.items.is_empty())
}

pub(crate) async fn get(id: &str) -> Result<ReleaseOut, RestError> {
    decode(&ApiRequest::without_user("GET", &format!("{}/release", file_path(id))).send().await?).await
}

/// Fetches the newest versions.
pub(crate) async fn history(user: &UserId, id: &str) -> Result<Page<VersionOut>, RestError> {
    ApiRequest::new("GET", &format!("{}/history", file_path(id)), user).page().await
}

/// Fetches the newest operations.
pub(crate) async fn operations(topic: &Topic, limit: usize) -> Result<Page<Operation>, RestError> {
    let (filter, name) = match topic {
        Topic::Artifact { name, .. } => ("artifact", name),
        Topic::Service(name) => ("service", name),
    };
    let path = format!("/operations?limit={limit}&{filter}={}", js_sys::encode_uri_component(name));
    ApiRequest::without_user("GET", &path).page().await
}

/// `query` is empty or the query string for `GET /files/{id}/diff`, with its `?`.
pub(crate) async fn diff(user: &UserId, id: &str, query: &str) -> Result<DiffOut, RestError> {
    get_json(&format!("{}/diff{query}", file_path(id)), user).await
}

/// Compares `content` with the latest version of `name`, and publishes nothing.
pub(crate) async fn preview(user: &UserId, name: &str, content: &File, terms: &Terms) -> Result<DiffOut, RestError> {
    let path = format!("/names/{}?dry_run=true&{}", js_sys::encode_uri_component(name), terms.query());
    decode(&ApiRequest::new("PUT", &path, user).with_file(content).send().await?).await
}

/// Publishes `content`, which must be small, whatever the latest version is.
pub(crate) async fn publish(user: &UserId, name: &str, message: &str, content: &[u8]) -> Result<(), RestError> {
    let parts = js_sys::Array::of1(&js_sys::Uint8Array::from(content));
    let file = File::new_with_u8_array_sequence(&parts, name).map_err(|error| browser_error(&error))?;
    let [name, message] = [name, message].map(js_sys::encode_uri_component);
    ApiRequest::new("PUT", &format!("/names/{name}?message={message}"), user).with_file(&file).send().await.map(drop)
}

/// Fails if the server would refuse new content for `name`.
pub(crate) async fn check(user: &UserId, name: &str, terms: &Terms) -> Result<(), RestError> {
    let path = format!("/checks/{}?{}", js_sys::encode_uri_component(name), terms.query());
    ApiRequest::new("POST", &path, user).send().await.map(drop)
}

/// `changed_at` is that of the target's release, or empty for a new name.
pub(crate) async fn promote(
    user: &UserId,
    id: &str,
    body: &PromoteIn,
    changed_at: &str,
) -> Result<PublishOut, RestError> {
    decode(&ApiRequest::new("POST", &action_path(id, "promote", changed_at, false), user).with_json(body).send().await?)
        .await
}

/// `action` is a path below the file's, such as `stages/pause`.
pub(crate) async fn control(
    user: &UserId,
    id: &str,
    action: &str,
    changed_at: &str,
    now: bool,
) -> Result<(), RestError> {
    ApiRequest::new("POST", &action_path(id, action, changed_at, now), user).send().await.map(drop)
}

/// Returns the path of an action that the server refuses if the name has changed since the user saw `changed_at`.
pub(super) fn action_path(id: &str, action: &str, changed_at: &str, now: bool) -> String {
    format!("{}/{action}?now={now}&if_changed_at={}", file_path(id), js_sys::encode_uri_component(changed_at))
}

pub(crate) async fn set_policy(user: &UserId, id: &str, policy: Option<&Policy>) -> Result<(), RestError> {
    let path = format!("{}/policy", file_path(id));
    let request = match policy {
        Some(policy) => ApiRequest::new("PUT", &path, user).with_json(policy),
        None => ApiRequest::new("DELETE", &path, user),
    };
    request.send().await.map(drop)
}
