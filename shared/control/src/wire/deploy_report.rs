//! What a machine runs under a deployed name, and whether it works.

use serde::{Deserialize, Serialize};
use shared::format::truncated;
use shared::ids::{FileId, Version};
use shared::wire::status::{MAX_ITEMS, NameKey};
use utoipa::ToSchema;

use crate::wire::service::{Membership, Presence};
use crate::wire::trial::RolloutId;
use crate::wire::turn::{Claim, HoldMark, Need, PolicyRecord};
use crate::wire::vitals::Check;

/// Maximum length of each text in a [`Definition`], and of a warning.
pub const MAX_DEFINITION_BYTES: usize = 512;
/// Where the deployment of a fleet configuration is defined.
pub(crate) const CONFIG_FROM: &str = "config-from";

/// Replaces the machine's previous record of the name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentReport {
    pub name: NameKey,
    /// The version or candidate that the symlink leads to, unless an earlier use of the path has left it.
    pub runs: Option<Content>,
    pub activity: Activity,
    pub health: Health,
    /// How the live release differs from the published content.
    pub drift: Option<String>,
    pub claim: Claim,
    pub hold: HoldMark,
    pub policy: Option<Box<PolicyRecord>>,
    /// The name that must be live on the machine before this one changes, or the names without which it cannot start.
    pub awaited: Option<String>,
    /// The name's first [`MAX_ITEMS`] deployments.
    pub definitions: Vec<Definition>,
    /// One for each of `definitions`. Empty in a record that Grapevine 0.4.0 has stored.
    #[serde(default)]
    pub memberships: Vec<Membership>,
    /// What the operator should know although nothing has failed.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// A deployment on a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Definition {
    /// `OWNER/NAME`.
    pub name: String,
    pub path: String,
    /// `local configuration`, `config-from` for the fleet configuration itself, or a file of the fleet configuration.
    pub defined_in: String,
}

/// Describes a machine that waits for `names`.
pub fn waiting_for(names: &str) -> String {
    format!("waiting until the latest push of {names} is live")
}

/// Why a machine with [`super::condition_code::ConditionCode::ConfigInvalid`] may not be deploying.
pub const MISCONFIGURED: &str = "reports deployment_config_invalid, as for a missing program";

impl Definition {
    pub fn new(name: &str, path: &str, defined_in: &str) -> Self {
        let [name, path, defined_in] =
            [name, path, defined_in].map(|it| truncated(it, MAX_DEFINITION_BYTES).to_owned());
        Self { name, path, defined_in }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    pub file: FileId,
    /// A candidate has the number that it would become.
    pub version: Version,
    /// Set for a candidate.
    pub rollout: Option<RolloutId>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Activity {
    #[default]
    Idle,
    Activating,
    Reverting,
}

/// Worse results compare as greater.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Health {
    /// The reload succeeded, and so did a recent health check, if the deployment has one.
    Passed,
    /// The release is starting, or its health check is overdue.
    #[default]
    Unknown,
    Unhealthy(String),
    ReloadFailed(String),
}

impl From<&Health> for Check {
    fn from(health: &Health) -> Self {
        match health {
            Health::Passed => Self::Passed,
            Health::Unknown => Self::Unknown,
            Health::Unhealthy(_) | Health::ReloadFailed(_) => Self::Failed,
        }
    }
}

impl Health {
    /// Describes a failure in a sentence that already calls the release unhealthy.
    pub fn reason(&self) -> Option<String> {
        if let Self::Unhealthy(reason) = self { Some(reason.clone()) } else { self.problem() }
    }

    /// Describes a failure.
    pub fn problem(&self) -> Option<String> {
        match self {
            Self::Passed | Self::Unknown => None,
            Self::Unhealthy(reason) => Some(format!("unhealthy: {reason}")),
            Self::ReloadFailed(reason) => Some(format!("the service may be down: reload: {reason}")),
        }
    }
}

impl DeploymentReport {
    /// Describes an idle deployment without drift, a claim or a hold.
    pub fn new(name: NameKey, runs: Option<Content>, health: Health) -> Self {
        let claim = Claim::default();
        Self {
            name,
            runs,
            activity: Activity::Idle,
            health,
            drift: None,
            claim,
            hold: HoldMark::default(),
            policy: None,
            awaited: None,
            definitions: Vec::new(),
            memberships: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Returns whether the machine runs a version, and that is known to work.
    pub fn is_working(&self) -> bool {
        self.health == Health::Passed
            && self.candidate().is_none()
            && self.activity != Activity::Reverting
            && self.claim.need != Need::Wanted
    }

    pub fn has(&self, presence: Presence) -> bool {
        self.memberships.iter().any(|membership| membership.presence == presence)
    }

    /// Returns whether it is a fleet configuration whose services have yet to apply or revert it.
    pub fn is_applying(&self) -> bool {
        self.is_configuration() && (self.activity != Activity::Idle || self.health == Health::Unknown)
    }

    pub fn is_configuration(&self) -> bool {
        self.definitions.iter().any(|definition| definition.defined_in == CONFIG_FROM)
    }

    /// Returns whether the two names of one machine share a turn.
    pub fn is_grouped_with(&self, other: &Self) -> bool {
        self.memberships.iter().any(|own| other.memberships.iter().any(|it| it.group == own.group))
    }

    /// Returns the candidate, if the machine runs one.
    pub fn candidate(&self) -> Option<&Content> {
        self.runs.as_ref().filter(|content| content.rollout.is_some())
    }

    /// Combines two deployments of one name. The worse of each part counts: a candidate, or else the older version.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let contents = self.runs.into_iter().chain(other.runs);
        Self {
            name: self.name,
            runs: contents.min_by_key(|content| (content.rollout.is_none(), content.version)),
            activity: self.activity.max(other.activity),
            health: self.health.max(other.health),
            drift: self.drift.or(other.drift),
            claim: self.claim.merge(other.claim),
            hold: self.hold.min(other.hold),
            policy: self.policy.max(other.policy),
            awaited: self.awaited.or(other.awaited),
            definitions: self.definitions.into_iter().chain(other.definitions).take(MAX_ITEMS).collect(),
            memberships: self.memberships.into_iter().chain(other.memberships).take(MAX_ITEMS).collect(),
            warnings: self.warnings.into_iter().chain(other.warnings).take(MAX_ITEMS).collect(),
        }
    }
}
