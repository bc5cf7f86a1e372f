//! Turns and holds: when a machine may disturb its service. [`crate::rollout::turns`] has the rules.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shared::ids::{FileId, PeerId, Version};
use shared::wire::status::NameKey;
use shared::wire::zone::Zone;
use utoipa::ToSchema;

use crate::wire::trial::RolloutId;

/// A machine's latest request for a turn.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Grows with each request and across restarts, so that a host can tell an old report from a new one.
    pub number: u64,
    pub need: Need,
    /// The longest time that its commands may take.
    pub budget_ms: u64,
}

/// Of several deployments of one name, the greatest counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Need {
    #[default]
    None,
    /// The turn has ended, and this version does not work on the machine.
    Failed(Version),
    /// The machine is changing its release, with a grant or because it could not wait for one.
    Taken,
    Wanted,
}

/// A name's policy status and granted turn. A server repeats this message while the machine waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnOrder {
    pub name: NameKey,
    /// `None` if no name of the service has a policy. Otherwise, how much longer the machine waits once no server responds.
    pub delay_ms: Option<u64>,
    /// The number of the claim that may proceed, or 0.
    pub granted: u64,
}

/// The latest change to a file's policy. Machines keep it unread, so that a server can recover it after a restore.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PolicyRecord {
    /// Servers and machines each keep the later of two records.
    pub at_ms: u64,
    pub file: FileId,
    /// The policy in JSON, or `null`.
    pub policy: String,
    /// The server's public key and its signature, in Base64.
    pub proof: String,
}

/// The turns of a file that has a policy, as they are stored. Times are Unix milliseconds on the database's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turns {
    pub holders: BTreeMap<PeerId, Turn>,
    /// Until when the claims for the latest push, rollback or abort are granted at once, because an operator said `--now`.
    pub urgent_until_ms: u64,
    /// The other names of the holders' services. A host with older reports may not know that they share these turns.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub siblings: BTreeSet<NameKey>,
}

/// It lasts while it has a claim or a trial, but counts only until its deadline.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    pub zone: Option<Zone>,
    pub deadline_ms: u64,
    pub claim: Option<u64>,
    /// Outlives the rollout's own record, which the next push replaces.
    pub trial: Option<RolloutId>,
    /// From when every host's reports of the machine are newer than the grant of that trial.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reported_ms: Option<u64>,
}

/// The beginning or the end of a hold. Servers and the machine each keep the later of two.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HoldMark {
    pub at_ms: u64,
    pub is_held: bool,
}

/// A machine's latest hold, as it is stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub mark: HoldMark,
    pub user: Option<String>,
    pub message: Option<String>,
}

/// Body of `PUT /machines/{id}/hold`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HoldIn {
    /// Why the machine is held, in at most 1,000 bytes.
    pub message: Option<String>,
}

/// A held machine changes no deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HoldOut {
    /// When the hold began (RFC 3339).
    pub since: String,
    pub user: Option<String>,
    pub message: Option<String>,
    /// Whether the machine has reported that it obeys the hold.
    pub confirmed: bool,
}

impl Claim {
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            number: self.number.max(other.number),
            need: self.need.max(other.need),
            budget_ms: self.budget_ms.max(other.budget_ms),
        }
    }
}

impl HoldOut {
    /// Returns a phrase such as `held by ops: replacing a disk`.
    pub fn describe(&self) -> String {
        let user = self.user.as_ref().map(|user| format!(" by {user}")).unwrap_or_default();
        let message = self.message.as_ref().and_then(|it| it.lines().next()).map(|line| format!(": {line}"));
        shared::format::printable(&format!("held{user}{}", message.unwrap_or_default()))
    }
}
