//! The one rule for a machine's verdict, in a name and in a service alike. It follows the facts that people see.

use grapevine_control::wire::facts::{HealthState, MachineFacts};
use grapevine_control::wire::verdict::VerdictState;

use crate::instance::Instance;

/// How far a machine has got with the latest version of a name, or with the rollout on top of it. Of several names, the
/// first in this order counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Uptake {
    /// The version or the candidate has never worked there.
    Failed,
    Blocked,
    InRollout,
    Behind,
    Current,
}

pub(crate) fn judge(
    instance @ Instance { machine, .. }: &Instance<'_>,
    facts: &MachineFacts,
    uptake: Uptake,
) -> VerdictState {
    let is_ill = matches!(facts.health, HealthState::Unhealthy | HealthState::NotResponding);

    match (facts.health, uptake) {
        _ if facts.held && is_ill => VerdictState::Unhealthy,
        _ if facts.held => VerdictState::Held,
        (_, Uptake::Failed) => VerdictState::Failed,
        _ if machine.facts().has_departed => VerdictState::Undeployed,

        (HealthState::Unhealthy | HealthState::NotResponding, _) => VerdictState::Unhealthy,
        (HealthState::Drained, _) => VerdictState::Drained,
        (HealthState::Stopped, _) => VerdictState::Stopped,
        (HealthState::Offline, _) => VerdictState::Offline,
        (HealthState::Unknown, _) if !machine.is_online() => VerdictState::Reconnecting,
        (HealthState::NotStarted | HealthState::Unknown, _) if instance.lacks_name() => VerdictState::Unstarted,

        (_, Uptake::Blocked) => VerdictState::Blocked,
        (_, Uptake::InRollout) => VerdictState::RollingOut,
        (HealthState::Healthy | HealthState::NoCheck, Uptake::Current) if facts.drifted => VerdictState::Drifted,
        (HealthState::Healthy | HealthState::NoCheck, Uptake::Current) => VerdictState::Live,
        (_, Uptake::Behind | Uptake::Current) => VerdictState::Changing,
    }
}
