//! An operation with the present state of its subject, in the REST API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::wire::facts::{Changing, FleetFacts};
use crate::wire::operation::{Operation, OperationOutcome};
use crate::wire::rollout::StagesOut;

/// Response to `GET /operations/{id}`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperationOut {
    #[serde(flatten)]
    pub operation: Operation,
    /// The first 32 machines that are in the middle of its change.
    pub changing: Vec<Changing>,
    /// Its rollout, until another one replaces that.
    pub stages: Option<StagesOut>,
    /// The present health, releases and operation of its artifact or service.
    pub facts: Option<FleetFacts>,
}

impl OperationOut {
    /// Returns whether it has an outcome and, after an abort, no online machine is still about to revert.
    pub fn is_settled(&self) -> bool {
        let is_aborted = self.operation.outcome == OperationOutcome::Aborted;
        !self.operation.is_open() && self.stages.as_ref().is_none_or(|stages| !is_aborted || stages.settled)
    }
}
