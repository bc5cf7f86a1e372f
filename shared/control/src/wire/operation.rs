//! Operations: the recorded requests to change a deployed artifact, a service or a machine, as they are stored and as the REST
//! API shows them. Names, messages and errors are untrusted text. [`crate::wire::record`] has the rules.

pub(super) mod text;

use serde::{Deserialize, Serialize};
use shared::ids::PeerId;
use shared::wire::fleet::RolloutCounts;
use utoipa::ToSchema;

use crate::wire::halt::Halt;
pub use crate::wire::operation_id::{InvalidOperationId, OperationId};
use crate::wire::policy::Policy;
use crate::wire::verdict::VerdictLevel;
use crate::wire::wait::{Wait, Waiter};

/// One request, with its outcome and its progress. It leaves out the held machines. Machines are listed by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent fields of the API")]
pub struct Operation {
    /// `null` only for a rollout that began before the server recorded operations.
    #[schema(value_type = Option<String>)]
    pub id: Option<OperationId>,
    pub kind: OperationKind,
    /// Changes once, from `open` to another value.
    pub outcome: OperationOutcome,
    /// Refines `outcome`.
    pub state: OperationState,
    /// When it began (RFC 3339).
    pub started_at: String,
    /// When it got its outcome (RFC 3339).
    pub ended_at: Option<String>,
    /// Who asked for it. `null` if a request to a server without accounts has named no user.
    pub user: Option<String>,
    /// For a rollback, that of the content which it restores.
    pub message: Option<String>,
    /// Whether it bypasses the stages and the turns.
    pub now: bool,
    /// Whether it has published nothing, and only asks the machines to try their version again.
    pub repeated: bool,
    /// Whether it has published to an artifact that was locked.
    pub despite_lock: bool,

    /// The artifact that it changes. `null` for a service or a machine, and if the caller may not see it.
    pub subject: Option<Subject>,
    /// The other members of a set that the caller may see.
    pub with: Vec<Subject>,
    /// The service that it restarts.
    pub service: Option<String>,
    /// The machine that it drains, undrains, holds or releases.
    pub machine: Option<OperationMachine>,
    /// The policy that it sets. `null` if it clears one.
    pub policy: Option<Policy>,

    /// Whether it began with a rollout.
    pub staged: bool,
    /// Until the promotion, the current stage of that rollout, counted from 1, and the number of stages.
    #[schema(value_type = Option<Vec<usize>>)]
    pub stage: Option<(usize, usize)>,
    /// Number of machines that have finished or, while there is a `stage`, have passed their trial.
    pub done: u32,
    pub total: u32,
    /// The machines by their state. None is done while there is a `stage`.
    pub counts: RolloutCounts,
    /// The machines that are updating or soaking.
    pub active: Vec<String>,
    /// The machines that have yet to leave a failed release.
    pub reverting: Vec<String>,
    pub failed: Vec<String>,
    /// The machines that lack the change, and are offline, stopped or drained.
    pub absent: Vec<String>,
    /// Why it is paused, or has ended without success.
    pub reason: Option<String>,
    /// The machines that block it.
    pub wait: Option<Wait>,
    pub halt: Option<Halt>,
}

/// An artifact in an operation. For a policy or a lock, it has only a `name`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = OperationSubject)]
pub struct Subject {
    /// File ID.
    pub id: String,
    /// `OWNER/NAME`.
    pub name: String,
    /// The version that the machines change to. A candidate has the number that it would become.
    pub version: u64,
    pub content_hash: String,
    pub size_bytes: u64,
    /// The version whose content a rollback has published.
    pub restored: Option<u64>,
    /// The hash of the content that a rollback has replaced.
    pub replaced_hash: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperationMachine {
    /// Peer ID, as 64 hexadecimal digits.
    #[schema(value_type = String)]
    pub id: PeerId,
    /// Its name at that time.
    pub name: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationKind {
    Push,
    Promote,
    Rollback,
    /// The machines leave a candidate, and the latest version stays.
    Discard,
    Restart,
    Drain,
    Undrain,
    Hold,
    Unhold,
    Policy,
    Lock,
    Unlock,
    /// Kinds that a later server adds are read as this one.
    #[default]
    #[serde(other)]
    Other,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationOutcome {
    #[default]
    Open,
    /// Every expected machine has finished it.
    Succeeded,
    /// A machine has failed, and no other could make progress.
    Failed,
    /// Its rollout was aborted.
    Aborted,
    /// Another change of its subject has replaced it.
    Superseded,
}

/// In order of urgency.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationState {
    Failed,
    Blocked,
    Paused,
    Running,
    Aborted,
    /// Only absent machines remain.
    Incomplete,
    Finished,
    /// It has failed, but every machine has made the change since.
    Recovered,
    Superseded,
    /// States that a later server adds are read as this one.
    #[default]
    #[serde(other)]
    Unknown,
}

impl OperationKind {
    /// Returns whether it changes what the machines run of an artifact.
    pub fn is_release(self) -> bool {
        matches!(self, Self::Push | Self::Promote | Self::Rollback | Self::Discard)
    }

    pub fn is_undo(self) -> bool {
        matches!(self, Self::Rollback | Self::Discard)
    }

    /// Returns whether it succeeds as soon as it is stored.
    pub fn is_instant(self) -> bool {
        matches!(self, Self::Hold | Self::Unhold | Self::Policy | Self::Lock | Self::Unlock)
    }

    pub fn waiter(self) -> Waiter {
        if self.is_release() { Waiter::Release } else { Waiter::Order }
    }
}

impl Operation {
    pub fn is_open(&self) -> bool {
        self.outcome == OperationOutcome::Open
    }

    pub fn is_open_rollout(&self) -> bool {
        self.is_open() && self.stage.is_some()
    }

    /// Returns whether it has failed, and machines still lack its change.
    pub fn needs_retry(&self) -> bool {
        self.outcome == OperationOutcome::Failed && self.state != OperationState::Recovered
    }

    /// Returns whether every machine has made its change, even if only after a failure.
    pub fn has_worked(&self) -> bool {
        matches!(self.state, OperationState::Finished | OperationState::Recovered)
    }

    pub fn level(&self) -> VerdictLevel {
        match self.state {
            OperationState::Failed | OperationState::Aborted => VerdictLevel::Error,
            OperationState::Blocked | OperationState::Paused | OperationState::Incomplete => VerdictLevel::Warning,
            OperationState::Running => VerdictLevel::Progress,
            OperationState::Finished
            | OperationState::Recovered
            | OperationState::Superseded
            | OperationState::Unknown => VerdictLevel::Idle,
        }
    }

    pub fn artifacts(&self) -> impl Iterator<Item = &Subject> {
        self.subject.iter().chain(&self.with)
    }

    pub fn artifact(&self, file: &str) -> Option<&Subject> {
        self.artifacts().find(|it| it.id == file)
    }

    pub fn set_artifacts(&mut self, artifacts: impl IntoIterator<Item = Subject>) {
        let mut artifacts = artifacts.into_iter();
        self.subject = artifacts.next();
        self.with = artifacts.collect();
    }

    /// Makes `file` the `subject`, if it is a member of the set.
    #[must_use]
    pub fn about(mut self, file: &str) -> Self {
        if let Some((member, subject)) = self.with.iter_mut().find(|it| it.id == file).zip(self.subject.as_mut()) {
            std::mem::swap(member, subject);
        }
        self
    }

    /// Removes the artifacts that the caller may not see. Without any of them, it says only how far it has got.
    pub fn redact(&mut self, may_see: impl Fn(&str) -> bool) {
        let visible: Vec<_> = self.artifacts().filter(|it| may_see(&it.name)).cloned().collect();
        if visible.is_empty() && self.subject.is_some() {
            self.user = None;
            self.reason = None;
            self.policy = None;
        }

        // A halt's remedy names any member, and a rollback has the message of any member's content.
        if visible.len() < self.artifacts().count() {
            self.halt = None;
            self.message.take_if(|_| visible.is_empty() || self.kind == OperationKind::Rollback);
        }
        self.set_artifacts(visible);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::halt::HaltRemedy;

    #[test]
    fn rollback_of_a_set_tells_nothing_of_a_hidden_member() {
        let halt = Halt {
            version: 2,
            operation: None,
            machine: "web".to_owned(),
            remedy: HaltRemedy::RollBackOrHold,
            message: "run `grapevine rollback secret`".to_owned(),
        };
        let mut rollback = Operation {
            kind: OperationKind::Rollback,
            message: Some("of the secret".to_owned()),
            halt: Some(halt),
            ..Operation::default()
        };
        rollback.set_artifacts(
            ["ci/secret", "ci/site"].map(|name| Subject { name: name.to_owned(), ..Subject::default() }),
        );

        rollback.redact(|name| name == "ci/site");
        let shown = serde_json::to_string(&rollback).unwrap();
        assert!(shown.contains("ci/site") && !shown.contains("secret"), "{shown}");
    }
}
