//! The changes that an operator has hurried with `--now`.

use serde::{Deserialize, Serialize};
use shared::ids::Version;
use shared::wire::status::NameKey;

use crate::wire::slot::{Cause, Change};
use crate::wire::trial::RolloutId;

/// How long `--now` lasts. Machines that return later take turns again.
pub const URGENCY_MS: u64 = 3_600_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Urgent {
    /// The change of a name to this version.
    Version(NameKey, Version),
    /// Leaving the candidate of this rollout, or of an earlier one.
    Abort(NameKey, RolloutId),
    /// A declared service's restart, up to this value of its counter.
    Restart(String, u64),
}

impl Urgent {
    pub fn name(&self) -> Option<NameKey> {
        match self {
            Self::Version(name, _) | Self::Abort(name, _) => Some(*name),
            Self::Restart(..) => None,
        }
    }

    /// Returns whether it is about a change of `name` in one of the `declared` services.
    pub fn covers(&self, declared: &[impl AsRef<str>], name: NameKey, change: Change) -> bool {
        match (self, change.cause) {
            (Self::Version(key, version), Cause::Version | Cause::Repair) => (*key, *version) == (name, change.version),
            (Self::Abort(key, aborted), Cause::Undo(rollout)) => *key == name && rollout <= *aborted,
            (Self::Restart(service, ordered), Cause::Order(counter)) => {
                counter <= *ordered && declared.iter().any(|it| it.as_ref() == service)
            }
            (Self::Version(..) | Self::Abort(..) | Self::Restart(..), _) => false,
        }
    }
}
