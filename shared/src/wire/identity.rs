//! The response of `GET /me`, and the bodies about tokens that are limited to some names. Internal.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::wire::accounts::TokenOut;
use crate::wire::rest::MeOut;

/// The caller's identity and the server's cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct IdentityOut {
    #[serde(flatten)]
    pub me: MeOut,
    /// The cluster that machines need an invitation to join. Omitted if the server accepts any peer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Whether the token is limited to some names. Omitted if it is not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub scoped: bool,
}

/// Body of `POST /tokens`.
#[derive(Debug, Deserialize, ToSchema)]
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
}

/// An API token and its scope.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ScopedTokenOut {
    #[serde(flatten)]
    pub token: TokenOut,
    /// Patterns of the only names that the token reaches, or `null` if it is not limited.
    pub names: Option<Vec<String>>,
}
