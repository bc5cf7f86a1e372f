//! Requests about declared services. Those that only read name no user, so that admins and viewers see every
//! owner's names.

use dashboard::api::RestError;
use grapevine_control::wire::service_status::ServiceStatus;
use shared::ids::UserId;

use crate::rest::request::{ApiRequest, all_pages, decode};

pub(crate) fn path(name: &str) -> String {
    format!("/services/{}", js_sys::encode_uri_component(name))
}

pub(crate) async fn list() -> Result<Vec<ServiceStatus>, RestError> {
    all_pages("/services", "").await
}

pub(crate) async fn get(name: &str) -> Result<ServiceStatus, RestError> {
    decode(&ApiRequest::without_user("GET", &path(name)).send().await?).await
}

pub(crate) async fn restart(user: &UserId, name: &str) -> Result<ServiceStatus, RestError> {
    decode(&ApiRequest::new("POST", &format!("{}/restart", path(name)), user).send().await?).await
}
