//! Typed requests for users, grants and tokens. They need an admin's token.

use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shared::ids::UserId;
use shared::wire::accounts::{Grant, NewTokenOut, RoleIn, UserIn, UserOut, UserRole};
use shared::wire::identity::{ScopedTokenIn, ScopedTokenOut};

use crate::client::routes::{parameter, percent_encode};
use crate::client::{Client, REQUEST_TIMEOUT};
use crate::error::ClientError;

impl Client {
    pub async fn users(&self) -> Result<Vec<UserOut>, ClientError> {
        self.fetch(Method::GET, "/users", REQUEST_TIMEOUT).await?.json()
    }

    pub async fn add_user(&self, user: &UserIn) -> Result<UserOut, ClientError> {
        self.exchange(Method::POST, "/users", user).await
    }

    pub async fn change_role(&self, user: &UserId, role: UserRole) -> Result<UserOut, ClientError> {
        self.exchange(Method::PATCH, &path(user), &RoleIn { role }).await
    }

    pub async fn remove_user(&self, user: &UserId) -> Result<(), ClientError> {
        self.fetch(Method::DELETE, &path(user), REQUEST_TIMEOUT).await.map(drop)
    }

    pub async fn grant(&self, user: &UserId, grant: &Grant) -> Result<UserOut, ClientError> {
        self.exchange(Method::POST, &format!("{}/grants", path(user)), grant).await
    }

    pub async fn revoke_grant(&self, user: &UserId, Grant { right, pattern }: &Grant) -> Result<UserOut, ClientError> {
        let path = format!("{}/grants?right={right}{}", path(user), parameter("pattern", Some(pattern)));
        self.fetch(Method::DELETE, &path, REQUEST_TIMEOUT).await?.json()
    }

    pub async fn tokens(&self) -> Result<Vec<ScopedTokenOut>, ClientError> {
        self.fetch(Method::GET, "/tokens", REQUEST_TIMEOUT).await?.json()
    }

    pub async fn create_token(&self, token: &ScopedTokenIn) -> Result<NewTokenOut, ClientError> {
        self.exchange(Method::POST, "/tokens", token).await
    }

    pub async fn revoke_token(&self, id: &str) -> Result<(), ClientError> {
        self.fetch(Method::DELETE, &format!("/tokens/{}", percent_encode(id)), REQUEST_TIMEOUT).await.map(drop)
    }

    async fn exchange<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, ClientError> {
        self.send(|| self.request(method.clone(), path).json(body), REQUEST_TIMEOUT).await?.json()
    }
}

fn path(user: &UserId) -> String {
    format!("/users/{}", percent_encode(user.as_str()))
}
