//! What a rollback would do, in the REST API. [`crate::rollout::rollback`] has the rules.

use serde::{Deserialize, Serialize};
use shared::format::printable;
use utoipa::ToSchema;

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
    /// The earlier rollback that has replaced `to`, if one has.
    pub withdrawn_by: Option<u64>,
    /// The newest five versions that a default rollback passes over.
    pub skipped: Vec<SkippedVersion>,
    /// Whether a good version exists below the latest. Only a discard or a join sets it.
    pub can_go_further: bool,
    /// The other names of a set, which return too. In a join, `to` is the version that the rollback has published.
    pub with: Vec<RollbackMember>,
    /// The declared services that deploy the name.
    pub services: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RollbackAction {
    /// Publish the content of `to` as a new version.
    Publish,
    /// Discard the candidate `from`. The latest version stays.
    Discard,
    /// An earlier rollback or discard does this already. A request with `now` hurries it.
    Join,
    /// `from` was rolled back, and the name has changed again since.
    Past,
    /// No other content is retained.
    NoEarlierVersion,
    /// Something speaks against every earlier version.
    NoGoodVersion,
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
        if self.action == RollbackAction::Publish { self.to } else { self.latest }
    }

    /// Returns whether the target may not be the one that the operator means.
    pub fn is_doubtful(&self) -> bool {
        self.withdrawn_by.is_some() || !self.skipped.is_empty()
    }

    /// Says what speaks against the plan, in lower case and without full stops.
    pub fn warnings(&self) -> Vec<String> {
        let to = self.to;
        let skipped = self.skipped.iter().map(|it| format!("skipping v{}, which {}", it.version, it.objection));
        let objection = self.objection.iter().map(|objection| format!("v{to} {objection}"));
        let withdrawn = self.withdrawn_by.map(|by| format!("v{to} was rolled back by v{by}, and this restores it"));
        skipped.chain(objection).chain(withdrawn).map(|text| printable(&text)).collect()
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
