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
    /// Can manage their own files, read files shared with them, use their grants, and see events for all of those.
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

/// What a user may do with an artifact. Each right includes the earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// Read its status and history.
    #[default]
    See,
    /// Restart, roll back, pause, resume, abort, lock and unlock.
    Operate,
    /// Download, compare, push and promote.
    Publish,
    /// Change its policy and its readers, share it and delete it. Only owners and admins have this right.
    Own,
}

impl Right {
    /// The rights that an admin can grant.
    pub const GRANTABLE: [Self; 2] = [Self::Operate, Self::Publish];
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::See => "see",
            Self::Operate => "operate",
            Self::Publish => "publish",
            Self::Own => "own",
        })
    }
}

impl FromStr for Right {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::GRANTABLE.into_iter().find(|right| right.to_string() == text).ok_or("expected operate or publish")
    }
}

/// A user's right on other people's artifacts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// `operate` or `publish`.
    pub right: Right,
    /// `OWNER/NAME`, in which the name may have wildcards, such as `ci/prod/*`.
    pub pattern: String,
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.right, self.pattern)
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
    /// A user has at most one grant for each pattern.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub grants: BTreeMap<UserId, Vec<Grant>>,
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}

/// A user, as returned by `GET /users`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserOut {
    /// User name.
    pub name: String,
    /// The user's role.
    pub role: UserRole,
    /// The user's rights on other people's artifacts. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<Grant>,
}

/// Body of `PATCH /users/{name}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RoleIn {
    /// The new role.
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
