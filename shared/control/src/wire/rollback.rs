//! What a rollback would do, in the REST API. [`crate::rollout::rollback`] has the rules.

use serde::{Deserialize, Serialize};
use shared::format::printable;
use utoipa::ToSchema;

use crate::wire::facts::with_message;
use crate::wire::operation::OperationId;
use crate::wire::set::Companion;

/// Response to `GET /files/{id}/rollback`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RollbackPlan {
    pub action: RollbackAction,
    /// The latest version, for `If-Match`.
    pub latest: u64,
    /// The name's latest change, for `if_changed_at`.
    pub changed_at: Option<String>,
    /// The version or candidate that the machines leave.
    pub from: u64,
    /// The version whose content they return to.
    pub to: u64,
    /// What speaks against `to`, as a phrase that follows its number.
    pub objection: Option<String>,
    /// The message with which the content of `to` was published.
    pub message: Option<String>,
    /// In a join, the earlier rollback or discard. `null` unless a machine deploys the name.
    #[schema(value_type = Option<String>)]
    pub operation: Option<OperationId>,
    /// Whether that has finished, so that there is nothing to hurry.
    #[serde(default)]
    pub finished: bool,
    /// The newest five versions above the last good one.
    pub skipped: Vec<SkippedVersion>,
    /// Whether a good version exists below the latest. Only a discard or a join sets it.
    pub can_go_further: bool,
    /// The way to that version.
    pub further: Option<Further>,
    /// The other names of a set, which return too. In a join, `to` is the version that the rollback has published.
    pub with: Vec<RollbackMember>,
    /// The declared services that deploy the name.
    pub services: Vec<String>,
}

/// A rollback that leaves the latest version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Further {
    /// The last good version.
    pub to: u64,
    /// If that is the previous one, the operation that has published the latest. Unlike `to`, it keeps a set together.
    #[schema(value_type = Option<String>)]
    pub from: Option<OperationId>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RollbackAction {
    /// Publish the content of `to` as a new version. If `to` is the latest, retry it where it has failed.
    Publish,
    /// Something speaks against the previous version, so the operator must choose. `to` is the last good one.
    Choose,
    /// Discard the candidate `from`. The latest version stays.
    Discard,
    /// An earlier rollback or discard does this already, or has done it. A request with `now` hurries it.
    Join,
    /// `from` was rolled back, and the name has changed again since.
    Past,
    /// No other content is retained.
    NoEarlierVersion,
    /// Something speaks against every earlier version.
    NoGoodVersion,
    /// Several contents have had the number `from`. `operation` is the one that is current, if any is.
    Ambiguous,

    /// `from` does not exist, a push has replaced it or is doing so, or its content was published again. Actions that a later server adds are read as this one.
    #[default]
    #[serde(other)]
    NotCurrent,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SkippedVersion {
    pub version: u64,
    /// A phrase that follows its number.
    pub objection: String,
    /// Whether its content is gone, so that it is no choice.
    #[serde(default)]
    pub pruned: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RollbackMember {
    /// `OWNER/NAME`.
    pub name: String,
    /// The version whose content it returns to. `null` if it has changed since its set, so that the rollback is refused.
    pub to: Option<u64>,
}

impl RollbackPlan {
    /// Returns the `version` of the request that carries it out.
    pub fn version(&self) -> u64 {
        if matches!(self.action, RollbackAction::Publish | RollbackAction::Choose) { self.to } else { self.latest }
    }

    /// Returns `to` with its message, such as `v3 "fix the cart"`.
    pub fn target(&self) -> String {
        with_message(format!("v{}", self.to), self.message.as_deref())
    }

    /// Says what speaks against the plan, in lower case and without full stops.
    pub fn warnings(&self) -> Vec<String> {
        let to = self.to;
        let skipped = self.skipped.iter().map(|it| format!("skipping v{}, which {}", it.version, it.objection));
        let objection = self.objection.iter().map(|objection| format!("v{to} {objection}"));
        skipped.chain(objection).map(|text| printable(&text)).collect()
    }
}

impl RollbackMember {
    /// Returns the member whose `candidate` is discarded.
    pub fn before(candidate: &Companion) -> Self {
        Self { name: candidate.name.clone(), to: candidate.version.checked_sub(1) }
    }

    pub fn describe(&self) -> String {
        printable(&match self.to {
            Some(to) => format!("{} also returns to v{to}", self.name),
            None => format!("{} cannot return with it", self.name),
        })
    }
}
