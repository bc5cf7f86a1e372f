//! Turns and holds: when a machine may disturb its service. [`crate::rollout::gate`] has the rules.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shared::ids::{FileId, PeerId, Version};
use shared::wire::status::NameKey;
use shared::wire::zone::Zone;
use utoipa::ToSchema;

pub use crate::wire::mark::HoldMark;
use crate::wire::slot::{Purpose, Slot};
use crate::wire::trial::RolloutId;

/// The value of [`TurnOrder::delay_ms`] with which a machine never proceeds without a server.
pub const ENDLESS_MS: u64 = u64::MAX;

/// One name's view of its service's request or slot. Unlike a slot report, a server stores it.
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

/// Whether a name needs turns. A server repeats this message while the machine waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TurnOrder {
    pub name: NameKey,
    /// `None` if no name of the service has a policy. Otherwise, how much longer the machine waits once no server responds.
    pub delay_ms: Option<u64>,
    /// Always 0. The field keeps its place in the encoding.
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

/// The slots that are stored with a file. Times are Unix milliseconds on the database's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredTurns", into = "StoredTurns")]
pub struct Turns {
    pub slots: Vec<Slot>,
    /// Until when the requests for the latest push, rollback or abort are granted at once, because an operator said `--now`.
    pub urgent_until_ms: u64,
    /// Set if that was an abort, which covers only the reverts from this rollout and earlier ones.
    pub urgent_rollout: Option<RolloutId>,
}

/// Grapevine 0.5.0 stored only the first three fields.
#[derive(Default, Serialize, Deserialize)]
struct StoredTurns {
    /// Written as an empty map, without which a host of Grapevine 0.7.0 on the same database cannot read the turns.
    holders: BTreeMap<PeerId, StoredHolder>,
    urgent_until_ms: u64,
    #[serde(default, skip_serializing)]
    siblings: BTreeSet<NameKey>,
    slots: Option<Vec<Slot>>,
    urgent_rollout: Option<RolloutId>,
}

#[derive(Serialize, Deserialize)]
struct StoredHolder {
    zone: Option<Zone>,
    claim: Option<u64>,
    trial: Option<RolloutId>,
}

impl From<StoredTurns> for Turns {
    fn from(StoredTurns { holders, urgent_until_ms, siblings, slots, urgent_rollout }: StoredTurns) -> Self {
        let convert = |(machine, turn): (PeerId, StoredHolder)| {
            let claim = turn.claim.map(|number| Purpose::Turn { number, soak_ms: None });
            let trial = turn.trial.map(|rollout| Purpose::Trial { rollout, attempt: 0 });
            let group = Vec::from_iter(siblings.clone());
            claim.into_iter().chain(trial).map(move |purpose| Slot {
                machine,
                zone: turn.zone.clone(),
                purpose,
                serial: turn.claim.unwrap_or(0),
                // The next step supplies the time and the name.
                since_ms: 0,
                names: Vec::new(),
                declared: Vec::new(),
                group: group.clone(),
                live: Vec::new(),
            })
        };
        let slots = slots.unwrap_or_else(|| holders.into_iter().flat_map(convert).collect());
        Self { slots, urgent_until_ms, urgent_rollout }
    }
}

impl From<Turns> for StoredTurns {
    fn from(Turns { slots, urgent_until_ms, urgent_rollout }: Turns) -> Self {
        Self { urgent_until_ms, slots: Some(slots), urgent_rollout, ..Self::default() }
    }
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
    pub(crate) fn merge(self, other: Self) -> Self {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_turns_have_the_key_that_another_host_requires() {
        let stored = serde_json::to_value(Turns::default()).unwrap();
        assert_eq!(stored["holders"], serde_json::json!({}));
    }
}
