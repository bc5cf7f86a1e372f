//! User accounts and API tokens: the stored format and the REST bodies.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::UserId;

/// A user's level of access to the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum UserRole {
    /// Full access, including acting as any other user.
    Admin,
    /// Can manage their own files, read files shared with them, and see events for both.
    User,
    /// Can observe server activity but cannot make changes.
    Viewer,
    /// Can only read the server's health and metrics.
    Monitor,
}

impl UserRole {
    pub const ALL: [Self; 4] = [Self::Admin, Self::User, Self::Viewer, Self::Monitor];
}

impl fmt::Display for UserRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Admin => "admin",
            Self::User => "user",
            Self::Viewer => "viewer",
            Self::Monitor => "monitor",
        })
    }
}

impl FromStr for UserRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|role| role.to_string() == text);
        found.ok_or_else(|| "expected admin, user, viewer or monitor".to_owned())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Accounts {
    pub users: BTreeMap<UserId, UserRole>,
    /// Tokens, keyed by their public ID.
    pub tokens: BTreeMap<String, Token>,
    /// The names of removed users, which still own their files and shares.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub removed: BTreeSet<UserId>,
}

/// The stored record of a browser sign-in. The session ID itself is never stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRecord {
    /// Public ID of the token that was used to sign in.
    pub token: String,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub expires_ms: u64,
}

/// The stored record of an API token. The secret itself is never stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub user: UserId,
    /// Hex-encoded BLAKE3 hash of the token's secret.
    pub secret_hash: String,
    /// Whether the token is read-only, regardless of the user's role.
    pub reads_only: bool,
    /// Creation time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Expiry time, or `None` if the token is valid until revoked.
    pub expires_ms: Option<u64>,
    /// Time of last use, accurate to a minute.
    pub used_ms: Option<u64>,
}

/// A user, as returned by `GET /users`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserOut {
    /// User name.
    pub name: String,
    /// The user's role.
    pub role: UserRole,
}

/// Body of `POST /users`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserIn {
    /// Name of the new user.
    pub name: String,
    /// Role to grant.
    pub role: UserRole,
    /// Accept the name of a removed user, whose files and shares the new one gets.
    #[serde(default)]
    pub reuse_name: bool,
}

/// Response to `POST /tokens`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewTokenOut {
    /// The secret token. It cannot be retrieved again.
    pub token: String,
}

impl fmt::Debug for NewTokenOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NewTokenOut")
    }
}
