//! Requests about machines and deliveries. Those that only read name no user, so that admins and viewers see every
//! owner's files.

use dashboard::api::RestError;
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::readiness::{ReadyOut, UnstreamedCondition};
use grapevine_control::wire::turn::HoldIn;
use shared::ids::{FileId, PeerId, UserId};
use shared::wire::identity::IdentityOut;

use crate::rest::file_path;
pub use crate::rest::request::Page;
use crate::rest::request::{ApiRequest, all_pages, decode};

/// Fetches the whole roster, sorted by name.
pub(crate) async fn roster() -> Result<Vec<MachineOut>, RestError> {
    all_pages("/machines", "").await
}

pub(crate) async fn reporters() -> Result<Vec<dashboard::problems::Reporter>, RestError> {
    all_pages("/machines", "").await
}

/// Begins a hold with this reason, or ends it.
pub(crate) async fn set_hold(user: &UserId, machine: PeerId, message: Option<String>) -> Result<(), RestError> {
    let path = format!("/machines/{machine}/hold");
    let request = match message {
        Some(message) => ApiRequest::new("PUT", &path, user).with_json(&HoldIn { message: Some(message) }),
        None => ApiRequest::new("DELETE", &path, user),
    };
    request.send().await.map(drop)
}

pub(crate) async fn set_drain(user: &UserId, machine: PeerId, is_drained: bool) -> Result<(), RestError> {
    let method = if is_drained { "PUT" } else { "DELETE" };
    ApiRequest::new(method, &format!("/machines/{machine}/drain"), user).send().await.map(drop)
}

/// Fetches the machines that deploy `name` of `owner`. A caller that only counts them keeps the parser of [`MachineOut`] out
/// of the first load.
pub(crate) async fn deployers<T: serde::de::DeserializeOwned>(owner: &UserId, name: &str) -> Result<Vec<T>, RestError> {
    all_pages("/machines", &format!("&deploys={}", js_sys::encode_uri_component(&format!("{owner}/{name}")))).await
}

pub(crate) async fn identity() -> Result<IdentityOut, RestError> {
    decode(&ApiRequest::without_user("GET", "/me").send().await?).await
}

pub(crate) async fn unstreamed_conditions() -> Result<Vec<UnstreamedCondition>, RestError> {
    let ready: ReadyOut = decode(&ApiRequest::without_user("GET", "/ready").send().await?).await?;
    Ok(ready.more_conditions)
}

/// Removes a machine from the roster.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request, as it does for an online machine.
pub async fn forget(machine: PeerId) -> Result<(), RestError> {
    ApiRequest::without_user("DELETE", &format!("/machines/{machine}")).send().await.map(drop)
}

pub fn rollout_path(file: &FileId) -> String {
    format!("{}/rollout", file_path(file.as_str()))
}

/// Fetches the delivery of a file's latest version.
pub(crate) async fn delivery(file: &FileId) -> Result<DeliveryOut, RestError> {
    decode(&ApiRequest::without_user("GET", &rollout_path(file)).send().await?).await
}

pub(crate) async fn failed_deliveries() -> Result<Vec<DeliveryOut>, RestError> {
    all_pages("/rollouts", "&complete=false&failed=true").await
}

/// Fetches a page of deliveries. `query` is the query string for `GET /rollouts`.
pub(crate) async fn deliveries(query: &str) -> Result<Page<DeliveryOut>, RestError> {
    ApiRequest::without_user("GET", &format!("/rollouts?{query}")).page().await
}
