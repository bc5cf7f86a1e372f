//! Typed requests for services and drains.

use futures_util::TryStreamExt as _;
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::service_status::ServiceStatus;
use reqwest::Method;
use shared::ids::PeerId;

use crate::client::names::STALL_TIMEOUT;
use crate::client::routes::percent_encode;
use crate::client::{Client, REQUEST_TIMEOUT};
use crate::error::ClientError;

impl Client {
    pub(crate) async fn services(&self) -> Result<Vec<ServiceStatus>, ClientError> {
        self.list("/services", "").try_collect().await
    }

    pub(crate) async fn service(&self, name: &str) -> Result<ServiceStatus, ClientError> {
        let path = format!("/services/{}", percent_encode(name));
        self.fetch(Method::GET, &path, REQUEST_TIMEOUT).await?.json()
    }

    /// Not safe to repeat: machines that have restarted would do so again.
    pub async fn restart(&self, name: &str, is_now: bool) -> Result<ServiceStatus, ClientError> {
        let path = format!("/services/{}/restart{}", percent_encode(name), if is_now { "?now=true" } else { "" });
        self.fetch(Method::POST, &path, STALL_TIMEOUT).await?.json()
    }

    pub(crate) async fn roster_entry(&self, id: PeerId) -> Result<MachineOut, ClientError> {
        self.fetch(Method::GET, &format!("/machines/{id}"), REQUEST_TIMEOUT).await?.json()
    }

    pub(crate) async fn set_drain(&self, id: PeerId, is_drained: bool) -> Result<MachineOut, ClientError> {
        let method = if is_drained { Method::PUT } else { Method::DELETE };
        self.fetch(method, &format!("/machines/{id}/drain"), REQUEST_TIMEOUT).await?.json()
    }
}
