//! Requests about machines and rollouts. They name no user, so that admins and viewers see every owner's files.

use dashboard::api::RestError;
use dashboard::fleet::{Placement, Placements};
use serde::de::IgnoredAny;
use shared::ids::{FileId, PeerId, UserId};
use shared::wire::deploy_status::MachineDetailsOut;
use shared::wire::fleet::{MachineCondition, MachineOut, RolloutOut};
use shared::wire::identity::IdentityOut;
use shared::wire::notification::{ReceiverCondition, WithReceivers};
use shared::wire::turn::{HoldIn, HoldOut};

use crate::rest::file_path;
pub use crate::rest::request::Page;
use crate::rest::request::{ApiRequest, all_pages, decode};

/// Fetches the whole roster, sorted by name.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn machines() -> Result<Vec<MachineOut>, RestError> {
    all_pages("/machines", "").await
}

/// The condition as which [`placed_machines`] shows a hold.
pub(crate) const HELD: &str = "held";

pub(crate) async fn machine_details() -> Result<Vec<MachineDetailsOut>, RestError> {
    all_pages("/machines", "").await
}

pub(crate) async fn placed_machines() -> Result<(Vec<MachineOut>, Placements), RestError> {
    let all = machine_details().await?;
    let place = |MachineDetailsOut { machine, labels, zone, deployments, .. }: &MachineDetailsOut| {
        let zone = zone.as_ref().map(ToString::to_string).unwrap_or_default();
        (machine.id, Placement { labels: labels.clone(), zone, deployments: deployments.clone() })
    };
    let placements = all.iter().map(place).collect();
    let with_hold = |MachineDetailsOut { mut machine, hold, .. }| {
        let detail = hold.map(|HoldOut { since, message, .. }| message.unwrap_or_else(|| format!("since {since}")));
        machine.conditions.extend(detail.map(|detail| MachineCondition { name: HELD.to_owned(), detail }));
        machine
    };
    Ok((all.into_iter().map(with_hold).collect(), placements))
}

/// Begins a hold with this reason, or ends it.
pub(crate) async fn set_hold(machine: PeerId, message: Option<String>) -> Result<(), RestError> {
    let path = format!("/machines/{machine}/hold");
    let request = match message {
        Some(message) => ApiRequest::without_user("PUT", &path).with_json(&HoldIn { message: Some(message) }),
        None => ApiRequest::without_user("DELETE", &path),
    };
    request.send().await.map(drop)
}

/// Fetches the machines that deploy `name` of `owner`.
pub(crate) async fn deployers(owner: &UserId, name: &str) -> Result<Vec<MachineDetailsOut>, RestError> {
    all_pages("/machines", &format!("&deploys={}", js_sys::encode_uri_component(&format!("{owner}/{name}")))).await
}

pub(crate) async fn identity() -> Result<IdentityOut, RestError> {
    decode(&ApiRequest::without_user("GET", "/me").send().await?).await
}

pub(crate) async fn failing_receivers() -> Result<Option<ReceiverCondition>, RestError> {
    let ready: WithReceivers<IgnoredAny> = decode(&ApiRequest::without_user("GET", "/ready").send().await?).await?;
    Ok(ready.notifications_failing)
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

/// Fetches the rollout of a file's latest version.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn rollout(file: &FileId) -> Result<RolloutOut, RestError> {
    decode(&ApiRequest::without_user("GET", &rollout_path(file)).send().await?).await
}

/// Fetches a page of rollouts. `query` is the query string for `GET /rollouts`.
///
/// # Errors
/// Fails if the server is unreachable or rejects the request.
pub async fn rollouts(query: &str) -> Result<Page<RolloutOut>, RestError> {
    ApiRequest::without_user("GET", &format!("/rollouts?{query}")).page().await
}
