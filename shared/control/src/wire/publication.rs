//! The results of publishing a name, in the REST API and in `--json` output.

use serde::{Deserialize, Serialize};
use shared::wire::rest::FileOut;
use utoipa::ToSchema;

use crate::wire::delivery::DeliveryOut;
use crate::wire::operation::OperationId;
use crate::wire::rollout::StagesOut;

/// Response to `PUT /names/{name}` and `POST /files/{id}/rollback`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PublishOut {
    #[serde(flatten)]
    pub file: FileOut,
    /// Whether a version was created. `false` if the latest version already had this content.
    pub changed: bool,
    /// The ID of the operation that the request has begun or joined. Omitted unless a machine deploys the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub operation: Option<OperationId>,
    /// The rollout that has begun instead of a version. The other fields then describe the version that its candidate
    /// would become.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stages: Option<StagesOut>,
    /// The results of the other members of a set. Omitted for a single name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(no_recursion)]
    #[expect(clippy::use_self, reason = "the schema needs the name")]
    pub with: Vec<PublishOut>,
}

/// The `--json` output of `grapevine push` and `grapevine rollback`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushReport {
    #[serde(flatten)]
    pub published: PublishOut,
    /// The delivery at the end of the wait.
    pub wait: Option<DeliveryOut>,
}

/// An element of `grapevine ls --json`.
#[derive(Debug, Serialize)]
pub struct ListedFile<'a> {
    #[serde(flatten)]
    pub file: &'a FileOut,
    /// The open or aborted rollout on top of the latest version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stages: Option<&'a StagesOut>,
    /// Number of machines whose live release has drifted, if any has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drifted: Option<u32>,
}

/// Response to an upload that began a staged rollout. It describes the version that the candidate would become.
// Only the documented name and schema of a `PublishOut` that has `stages`.
#[derive(Debug, ToSchema)]
pub struct CandidateOut {
    #[serde(flatten)]
    pub published: PublishOut,
    /// Never null.
    // Client generators can merge it with the field of `PublishOut` only if both have the same type.
    #[schema(value_type = Option<StagesOut>, required = true)]
    pub stages: StagesOut,
}
