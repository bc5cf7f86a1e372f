//! The dashboard's REST client, using the types in `shared::wire::rest`.

pub(crate) mod files;
pub mod fleet;
pub(crate) mod locks;
pub(crate) mod releases;
pub(crate) mod request;
pub(crate) mod services;
pub mod upload;
pub(crate) mod versions;

use dashboard::api::{RestError, next_page};
use serde::de::DeserializeOwned;
use shared::ids::{PeerId, UserId, Version};
use shared::wire::event::Entry;
use shared::wire::fault::Fault;
use shared::wire::lab::{LabConfig, LabRunOut};
use shared::wire::rest::{FileOut, PeerAction, PeerActionIn, PeerDetailOut, PeerOut, PeerSaysOut, ShareIn, ShareOut};
use wasm_bindgen::JsCast;

use crate::rest::request::{ApiRequest, decode, text};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilePage {
    pub files: Vec<FileOut>,
    /// The request path of the next page of the file list, if there is one.
    pub next: Option<String>,
}

/// Returns the request path for the first `limit` files whose names contain `name`, sorted by `order`.
pub fn first_page(limit: usize, name: &str, order: &str) -> String {
    let name = if name.is_empty() { String::new() } else { format!("&name={}", js_sys::encode_uri_component(name)) };
    format!("/files?limit={limit}&sort={order}{name}")
}

/// Fetches recent events, newest first. `query` is the query string for `GET /events`.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn events(user: &UserId, query: &str) -> Result<Vec<Entry>, RestError> {
    get_json(&format!("/events?{query}"), user).await
}

/// Returns a file's API path, with the ID percent-encoded.
pub fn file_path(id: &str) -> String {
    format!("/files/{}", js_sys::encode_uri_component(id))
}

/// Fetches a page of the files visible to `user`. `path` comes from [`first_page`] or [`FilePage::next`].
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn list_files(user: &UserId, path: &str) -> Result<FilePage, RestError> {
    let response = ApiRequest::new("GET", path, user).send().await?;
    let next = response.headers().get("link").ok().flatten().as_deref().and_then(next_page);
    Ok(FilePage { files: decode(&response).await?, next })
}

/// Deletes a file, provided `version` is still its latest version. If machines deploy it, the server demands `force`.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn delete_file(user: &UserId, id: &str, version: Version, force: bool) -> Result<(), RestError> {
    let path = file_path(id) + if force { "?force=true" } else { "" };
    let request = ApiRequest::new("DELETE", &path, user).with_header("if-match", format!("\"{version}\""));
    request.send().await.map(drop).map_err(|error| RestError::File(format!("Could not delete the file: {error}")))
}

/// Shares a file with `target`.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn share_file(user: &UserId, id: &str, target: &UserId) -> Result<(), RestError> {
    let path = format!("/shares/{}", js_sys::encode_uri_component(id));
    let body = ShareIn { target_user_id: target.to_string() };
    ApiRequest::new("POST", &path, user).with_json(&body).send().await.map(drop)
}

/// Fetches a file's versions, newest first.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn history(user: &UserId, id: &str) -> Result<Vec<FileOut>, RestError> {
    get_json(&format!("{}/history", file_path(id)), user).await
}

/// Lists the shares of a file that `user` owns.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn shares(user: &UserId, id: &str) -> Result<Vec<ShareOut>, RestError> {
    get_json(&format!("/shares/{}", js_sys::encode_uri_component(id)), user).await
}

/// Revokes `target`'s access to a file.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn unshare(user: &UserId, id: &str, target: &str) -> Result<(), RestError> {
    let (id, target) = (js_sys::encode_uri_component(id), js_sys::encode_uri_component(target));
    ApiRequest::new("DELETE", &format!("/shares/{id}/{target}"), user).send().await.map(drop)
}

/// Starts a temporary local peer.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn start_peer(user: &UserId) -> Result<PeerOut, RestError> {
    decode(&ApiRequest::new("POST", "/peers", user).send().await?).await
}

/// Shuts a peer down gracefully.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn leave_peer(user: &UserId, peer: PeerId) -> Result<(), RestError> {
    ApiRequest::new("DELETE", &format!("/peers/{peer}"), user).send().await.map(drop)
}

/// Applies `action` to a local peer.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn act_on_peer(user: &UserId, peer: PeerId, action: PeerAction) -> Result<(), RestError> {
    let path = format!("/peers/{peer}/actions");
    ApiRequest::new("POST", &path, user).with_json(&PeerActionIn { action }).send().await.map(drop)
}

/// Injects a fault.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn inject_fault(user: &UserId, fault: &Fault) -> Result<(), RestError> {
    ApiRequest::new("POST", "/faults", user).with_json(fault).send().await.map(drop)
}

/// Heals the given fault, or all faults if `number` is `None`.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn heal(user: &UserId, number: Option<u32>) -> Result<(), RestError> {
    let path = number.map_or_else(|| "/faults".to_owned(), |number| format!("/faults/{number}"));
    ApiRequest::new("DELETE", &path, user).send().await.map(drop)
}

/// Fetches the server's event recording as JSON for [`dashboard::replay::Replay::read`].
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn recording(user: &UserId) -> Result<String, RestError> {
    let path = format!("/recording?format={}", shared::wire::stream::FLEET_VERSION);
    text(&ApiRequest::new("GET", &path, user).send().await?).await
}

/// Starts a concurrency lab run, unless one is in progress.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn start_lab(user: &UserId, config: &LabConfig) -> Result<LabRunOut, RestError> {
    decode(&ApiRequest::new("POST", "/lab/runs", user).with_json(config).send().await?).await
}

/// Fetches the report of a concurrency lab run.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn lab_run(user: &UserId, id: &str) -> Result<LabRunOut, RestError> {
    let path = format!("/lab/runs/{}", js_sys::encode_uri_component(id));
    get_json(&path, user).await
}

/// Cancels a concurrency lab run.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn cancel_lab(user: &UserId, id: &str) -> Result<(), RestError> {
    let path = format!("/lab/runs/{}", js_sys::encode_uri_component(id));
    ApiRequest::new("DELETE", &path, user).send().await.map(drop)
}

/// Fetches a peer's links and counters. Returns `None` if the peer is remote or does not respond.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn peer_report(user: &UserId, peer: PeerId) -> Result<Option<PeerSaysOut>, RestError> {
    let detail: PeerDetailOut = get_json(&format!("/peers/{peer}"), user).await?;
    Ok(detail.says)
}

/// Posts to a repair endpoint, such as `/requeue` or `/recover`.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn repair(path: &str, user: &UserId) -> Result<(), RestError> {
    ApiRequest::new("POST", path, user).send().await.map(drop)
}

pub(crate) async fn get_json<T: DeserializeOwned>(path: &str, user: &UserId) -> Result<T, RestError> {
    decode(&ApiRequest::new("GET", path, user).send().await?).await
}

pub(crate) fn browser_error(error: &wasm_bindgen::JsValue) -> RestError {
    RestError::Browser(format!("{error:?}"))
}

/// Hands `url` to the browser's download manager by clicking a detached link.
pub(crate) fn save_url(url: &str, name: &str) -> Result<(), RestError> {
    let document = web_sys::window().and_then(|window| window.document());
    let document = document.ok_or_else(|| RestError::Browser("no document".to_owned()))?;
    let link = document.create_element("a").map_err(|error| browser_error(&error))?;
    let link: web_sys::HtmlAnchorElement = link.unchecked_into();
    link.set_href(url);
    link.set_download(name);
    link.click();
    Ok(())
}
