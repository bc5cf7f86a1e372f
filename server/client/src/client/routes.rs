//! Typed requests for the routes of the REST API.

use std::fmt::Display;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt as _};
use grapevine_control::wire::delivery::DeliveryOut;
use grapevine_control::wire::machine::MachineOut;
use grapevine_control::wire::readiness::ReadyOut;
use grapevine_control::wire::turn::HoldIn;
use jiff::Timestamp;
use reqwest::Method;
use serde::Deserialize;
use shared::ids::PeerId;
use shared::wire::fleet::MachineCondition;
use shared::wire::rest::{FileOut, RepublishOut};
use url::form_urlencoded::byte_serialize;

use crate::client::{Client, REQUEST_TIMEOUT};
use crate::error::ClientError;

/// The server republishes about 10,000 files per second.
const REPUBLISH_TIMEOUT: Duration = Duration::from_mins(10);

/// Parameters of a request for a delivery.
#[derive(Debug, Clone, Copy, Default)]
pub struct RolloutQuery {
    /// Defaults to the latest version.
    pub version: Option<u64>,
    /// How long to wait for the delivery to complete or be superseded, unless the client's wait ends earlier.
    pub wait: Option<Duration>,
    /// Whether the `legacy` machines are skipped.
    pub accept_legacy: bool,
}

impl Client {
    /// Streams the user's files, newest first, optionally only those whose name contains `search`.
    pub(crate) fn files(&self, search: Option<&str>) -> impl Stream<Item = Result<FileOut, ClientError>> {
        self.list("/files", &parameter("name", search))
    }

    /// Returns the propagation trace of a file's latest version, as untrusted text.
    ///
    /// # Errors
    /// Fails if the request fails or the file does not exist.
    pub(crate) async fn trace(&self, id: &str) -> Result<String, ClientError> {
        let response =
            self.fetch(Method::GET, &format!("/files/{}/trace", percent_encode(id)), REQUEST_TIMEOUT).await?;
        Ok(String::from_utf8_lossy(&response.body).into_owned())
    }

    /// Republishes the versions stored since `since`, or the latest version of every file.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn republish(&self, since: Option<Timestamp>) -> Result<RepublishOut, ClientError> {
        let query = since.map_or_default(|since| format!("?since={since}"));
        self.fetch(Method::POST, &format!("/republish{query}"), REPUBLISH_TIMEOUT).await?.json()
    }

    /// Returns the whole roster, sorted by name.
    pub async fn roster(&self) -> Result<Vec<MachineOut>, ClientError> {
        self.list("/machines", "").try_collect().await
    }

    /// Returns the conditions of a ready server, including those that this release does not know.
    pub(crate) async fn conditions(&self) -> Result<Vec<MachineCondition>, ClientError> {
        #[derive(Deserialize)]
        struct Ready {
            conditions: Vec<MachineCondition>,
        }
        Ok(self.fetch(Method::GET, "/ready", REQUEST_TIMEOUT).await?.json::<Ready>()?.conditions)
    }

    pub(crate) async fn readiness(&self) -> Result<ReadyOut, ClientError> {
        self.fetch(Method::GET, "/ready", REQUEST_TIMEOUT).await?.json()
    }

    pub(crate) async fn newest_deliveries(&self) -> Result<Vec<DeliveryOut>, ClientError> {
        self.fetch(Method::GET, "/rollouts?limit=500", REQUEST_TIMEOUT).await?.json()
    }

    /// Removes a machine from the roster.
    ///
    /// # Errors
    /// Fails if the request fails, or the machine is online or unknown.
    pub(crate) async fn forget_machine(&self, id: PeerId) -> Result<(), ClientError> {
        self.fetch(Method::DELETE, &format!("/machines/{id}"), REQUEST_TIMEOUT).await.map(drop)
    }

    pub(crate) async fn set_hold(&self, id: PeerId, hold: Option<&HoldIn>) -> Result<MachineOut, ClientError> {
        let path = format!("/machines/{id}/hold");
        let request = || match hold {
            Some(hold) => self.request(Method::PUT, &path).json(hold),
            None => self.request(Method::DELETE, &path),
        };
        self.send(request, REQUEST_TIMEOUT).await?.json()
    }

    /// Returns the delivery counts of all visible files, newest first, optionally only those called exactly `name`.
    pub(crate) async fn deliveries(&self, name: Option<&str>) -> Result<Vec<DeliveryOut>, ClientError> {
        self.list("/rollouts", &parameter("name", name)).try_collect().await
    }

    pub(crate) async fn incomplete_deliveries(&self) -> Result<Vec<DeliveryOut>, ClientError> {
        self.list("/rollouts", "&complete=false").try_collect().await
    }

    /// Returns the status of a file version on every machine, in a single request.
    ///
    /// # Errors
    /// Fails if the request fails or the version does not exist.
    pub(crate) async fn delivery(&self, id: &str, query: RolloutQuery) -> Result<DeliveryOut, ClientError> {
        let RolloutQuery { version, wait, accept_legacy } = query;
        let limit = REQUEST_TIMEOUT.saturating_add(wait.unwrap_or_default());
        let (id, version) = (percent_encode(id), parameter("version", version));
        let request = || {
            let wait = parameter("wait", wait.map(|wait| self.poll_time(wait)));
            self.request(Method::GET, &format!("/files/{id}/rollout?accept_legacy={accept_legacy}{version}{wait}"))
        };
        self.send(request, limit).await?.json()
    }
}

/// Formats `&name=value`, or nothing if there is no value.
pub(super) fn parameter(name: &str, value: Option<impl Display>) -> String {
    value.map_or_default(|value| format!("&{name}={}", percent_encode(&value.to_string())))
}

pub(super) fn percent_encode(text: &str) -> String {
    byte_serialize(text.as_bytes()).collect::<String>().replace('+', "%20")
}
