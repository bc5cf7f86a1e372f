//! The results of a push in Grapevine 0.2.0, which has no rollouts.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::wire::fleet::RolloutOut;
use crate::wire::rest::FileOut;

/// Response to `PUT /names/{name}` and `POST /files/{id}/rollback`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PublishOut {
    #[serde(flatten)]
    pub file: FileOut,
    /// Whether a version was created. `false` if the latest version already had this content.
    pub changed: bool,
}

/// The `--json` output of `grapevine push` and `grapevine rollback`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushReport {
    #[serde(flatten)]
    pub published: PublishOut,
    /// The rollout at the end of `--wait`.
    pub wait: Option<RolloutOut>,
}
