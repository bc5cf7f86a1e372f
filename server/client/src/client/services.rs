//! Typed requests for services, drains and operations.

use std::time::Duration;

use futures_util::TryStreamExt as _;
use grapevine_control::wire::machine::{MachineOut, OrderedMachine};
use grapevine_control::wire::operation::{Operation, OperationId};
use grapevine_control::wire::operation_status::OperationOut;
use grapevine_control::wire::service_status::ServiceStatus;
use reqwest::Method;
use shared::ids::PeerId;

use crate::client::names::STALL_TIMEOUT;
use crate::client::routes::{parameter, percent_encode};
use crate::client::{Client, REQUEST_TIMEOUT};
use crate::error::ClientError;

impl Client {
    pub async fn services(&self) -> Result<Vec<ServiceStatus>, ClientError> {
        self.list("/services", "").try_collect().await
    }

    pub async fn service(&self, name: &str) -> Result<ServiceStatus, ClientError> {
        let path = format!("/services/{}", percent_encode(name));
        self.fetch(Method::GET, &path, REQUEST_TIMEOUT).await?.json()
    }

    /// Not safe to repeat: machines that have restarted would do so again.
    pub async fn restart(&self, name: &str, is_now: bool) -> Result<ServiceStatus, ClientError> {
        let path = format!("/services/{}/restart{}", percent_encode(name), if is_now { "?now=true" } else { "" });
        self.fetch(Method::POST, &path, STALL_TIMEOUT).await?.json()
    }

    /// Returns the latest `limit` operations that concern a `service` or an `artifact`, as `filter` says, newest first.
    pub async fn operations(&self, filter: &str, name: &str, limit: usize) -> Result<Vec<Operation>, ClientError> {
        let path = format!("/operations?limit={limit}{}", parameter(filter, Some(name)));
        self.fetch(Method::GET, &path, REQUEST_TIMEOUT).await?.json()
    }

    /// Waits up to `wait` for the operation's outcome, unless the client's wait ends earlier.
    pub(crate) async fn operation(&self, id: OperationId, wait: Option<Duration>) -> Result<OperationOut, ClientError> {
        let request = || {
            let query = wait.map_or_default(|wait| format!("?wait={}", self.poll_time(wait)));
            self.request(Method::GET, &format!("/operations/{id}{query}"))
        };
        match self.send(request, REQUEST_TIMEOUT + wait.unwrap_or_default()).await {
            Err(error) if error.is_not_found() => {
                let remedy = "`grapevine history` lists those of an artifact or a service";
                Err(ClientError::Unresolved(format!("no visible operation has the ID {id}; {remedy}")))
            }
            response => response?.json(),
        }
    }

    pub async fn machine(&self, id: PeerId) -> Result<MachineOut, ClientError> {
        self.fetch(Method::GET, &format!("/machines/{id}"), REQUEST_TIMEOUT).await?.json()
    }

    pub(crate) async fn set_drain(&self, id: PeerId, is_drained: bool) -> Result<OrderedMachine, ClientError> {
        let method = if is_drained { Method::PUT } else { Method::DELETE };
        self.fetch(method, &format!("/machines/{id}/drain"), REQUEST_TIMEOUT).await?.json()
    }
}
