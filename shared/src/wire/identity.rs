//! The response of `GET /me`, and the bodies about tokens that are limited to some names.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::wire::accounts::{Grant, UserRole};

/// The caller's identity and the server's cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[expect(clippy::struct_excessive_bools, reason = "independent properties of a JSON object")]
#[schema(as = MeOut)]
pub struct IdentityOut {
    /// The user that the request runs as. `null` on a server without accounts if the request names no user.
    pub user: Option<String>,
    /// The caller's role. A server without accounts treats every caller as an admin.
    pub role: UserRole,
    /// Whether the token is read-only, regardless of the role.
    pub reads_only: bool,
    /// Whether a token or a trusted proxy authenticated the caller.
    pub authenticated: bool,
    /// Whether the caller has signed in at `/signin`, and can therefore sign out. Omitted if it has not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub session: bool,
    /// Whether the server runs with `--no-experiments`.
    #[serde(default)]
    pub no_experiments: bool,
    /// The cluster that machines need an invitation to join. Omitted if the server accepts any peer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Whether the token is limited to some names. Omitted if it is not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub scoped: bool,
    /// The rights that the caller has on other people's artifacts. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<Grant>,
    /// The owners that those grants name. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grant_owners: Vec<String>,
    /// Whether the server runs the demonstration of `--demo`. Omitted if it does not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub demo: bool,
    /// Whether the server offers the release files at `/install/`. Omitted if it does not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub downloads: bool,
}

/// Body of `POST /tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = TokenIn)]
pub struct ScopedTokenIn {
    /// The user to issue the token for.
    pub user: String,
    /// Whether to make the token read-only.
    #[serde(default)]
    pub reads_only: bool,
    /// Lifetime in seconds. If omitted, the token is valid until revoked.
    #[serde(default)]
    #[schema(value_type = Option<u64>, minimum = 1)]
    pub valid_s: Option<NonZeroU64>,
    /// Patterns, such as `web/*`, of the only names that the token reaches. Must not be empty if it is given.
    #[serde(default)]
    pub names: Option<Vec<String>>,
    /// What the token is for, such as `Bob's laptop`. One line of at most 200 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}

/// An API token, as returned by `GET /tokens`. Times are in RFC 3339 format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = TokenOut)]
pub struct ScopedTokenOut {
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
    /// Patterns of the only names that the token reaches, or `null` if it is not limited.
    pub names: Option<Vec<String>>,
    /// What the token is for. Omitted if its creator has not said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}
