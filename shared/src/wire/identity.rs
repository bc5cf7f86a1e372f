//! The response of `GET /me`. Internal.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::wire::rest::MeOut;

/// The caller's identity and the server's cluster.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct IdentityOut {
    #[serde(flatten)]
    pub me: MeOut,
    /// The cluster that machines need an invitation to join. Omitted if the server accepts any peer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}
