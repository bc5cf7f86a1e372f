//! Tokens in the REST API of Grapevine 0.2.0, which have no scope.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An API token, as returned by `GET /tokens`. Times are in RFC 3339 format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenOut {
    /// The token's public ID.
    pub id: String,
    /// The user who owns the token.
    pub user: String,
    /// Whether the token is read-only.
    pub reads_only: bool,
    /// Creation time.
    pub created_at: String,
    /// Expiry time, or `null` if the token is valid until revoked.
    pub expires_at: Option<String>,
    /// Time of last use, accurate to a minute, or `null` if never used.
    pub used_at: Option<String>,
}

/// Body of `POST /tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenIn {
    /// The user to issue the token for.
    pub user: String,
    /// Whether to make the token read-only.
    #[serde(default)]
    pub reads_only: bool,
    /// Lifetime in seconds. If omitted, the token is valid until revoked.
    #[serde(default)]
    #[schema(value_type = Option<u64>, minimum = 1)]
    pub valid_s: Option<NonZeroU64>,
}
