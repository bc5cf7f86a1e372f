//! Requests that lock and unlock an artifact.

use dashboard::api::RestError;
use grapevine_control::wire::lock::LockIn;
use shared::ids::UserId;

use crate::rest::request::ApiRequest;

/// With `lock`, locks the artifact `name` of `owner`, and otherwise unlocks it.
pub(crate) async fn set(owner: &UserId, name: &str, lock: Option<&LockIn>) -> Result<(), RestError> {
    let path = format!("/locks/{}", js_sys::encode_uri_component(name));
    let request = match lock {
        Some(lock) => ApiRequest::new("PUT", &path, owner).with_json(lock),
        None => ApiRequest::new("DELETE", &path, owner),
    };
    request.send().await.map(drop)
}
