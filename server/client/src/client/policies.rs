//! Typed requests for policies and staged rollouts.

use futures_util::TryStreamExt as _;
use grapevine_base::names::Name;
use grapevine_control::wire::lock::{Lock, LockIn, LockOut};
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::release_status::ReleaseOut;
use grapevine_control::wire::rollout::StagesOut;
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use shared::wire::labels::Labels;

use crate::client::names::{STALL_TIMEOUT, encode};
use crate::client::routes::percent_encode;
use crate::client::{Client, REQUEST_TIMEOUT};
use crate::error::ClientError;

impl Client {
    pub async fn policy(&self, id: &str) -> Result<Option<Policy>, ClientError> {
        self.optional(&path(id, "policy")).await
    }

    pub(crate) async fn policy_of(&self, name: &Name) -> Result<Option<Policy>, ClientError> {
        self.optional(&policy_path(name)).await
    }

    pub(crate) async fn set_policy(&self, name: &Name, policy: &Policy) -> Result<Policy, ClientError> {
        self.send(|| self.request(Method::PUT, &policy_path(name)).json(policy), REQUEST_TIMEOUT).await?.json()
    }

    pub(crate) async fn clear_policy(&self, name: &Name) -> Result<(), ClientError> {
        self.fetch(Method::DELETE, &policy_path(name), REQUEST_TIMEOUT).await.map(drop)
    }

    pub(crate) async fn lock(&self, name: &Name) -> Result<Option<Lock>, ClientError> {
        self.optional(&format!("/locks/{}", encode(name))).await
    }

    /// With `lock`, locks the artifact, and otherwise unlocks it.
    pub(crate) async fn set_lock(&self, name: &Name, lock: Option<&LockIn>) -> Result<LockOut, ClientError> {
        let path = format!("/locks/{}", encode(name));
        let request = || match lock {
            Some(lock) => self.request(Method::PUT, &path).json(lock),
            None => self.request(Method::DELETE, &path),
        };
        self.send(request, STALL_TIMEOUT).await?.json()
    }

    pub(crate) async fn stages(&self, id: &str) -> Result<Option<StagesOut>, ClientError> {
        self.optional(&path(id, "stages")).await
    }

    /// Returns the deployed names.
    pub(crate) async fn releases(&self) -> Result<Vec<ReleaseOut>, ClientError> {
        self.list("/releases", "").try_collect().await
    }

    pub(crate) async fn release(&self, id: &str) -> Result<Option<ReleaseOut>, ClientError> {
        self.optional(&path(id, "release")).await
    }

    /// Returns the selector of a confidential file.
    pub(crate) async fn readers(&self, id: &str) -> Result<Option<Labels>, ClientError> {
        Ok(self.release(id).await?.and_then(|release| release.readers))
    }

    pub(crate) async fn control_stages(&self, id: &str, action: &str) -> Result<StagesOut, ClientError> {
        self.fetch(Method::POST, &path(id, &format!("stages/{action}")), REQUEST_TIMEOUT).await?.json()
    }

    async fn optional<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, ClientError> {
        match self.fetch(Method::GET, path, REQUEST_TIMEOUT).await {
            Err(ClientError::Rejected { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            response => response?.json().map(Some),
        }
    }
}

fn policy_path(name: &Name) -> String {
    format!("/policies/{}", encode(name))
}

fn path(id: &str, rest: &str) -> String {
    format!("/files/{}/{rest}", percent_encode(id))
}
