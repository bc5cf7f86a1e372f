//! A version's progress to all machines, in the REST API. Names, errors and details are untrusted text.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shared::ids::PeerId;
use shared::wire::fleet::{MachineState, RolloutCounts, RolloutState};
use utoipa::ToSchema;

use crate::wire::facts::{ActivityState, HealthState, MachineFacts};
use crate::wire::halt::Halt;
use crate::wire::rollout::StagesOut;
use crate::wire::wait::Wait;

/// The status of one file version on every machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = RolloutOut)]
#[expect(clippy::struct_excessive_bools, reason = "independent properties of a JSON object")]
pub struct DeliveryOut {
    /// File ID.
    pub id: String,
    pub filename: String,
    pub owner_id: String,
    pub version: u64,
    pub size_bytes: u64,
    /// Number of machines that should receive the file, including offline and stopped ones.
    pub expected: u32,
    /// Number of machines on which every configured step succeeded.
    pub done: u32,
    /// Whether at least one machine is expected and all expected machines are done.
    pub complete: bool,
    /// Whether a newer version exists. Machines may then never receive this one.
    pub superseded: bool,
    pub counts: RolloutCounts,
    /// Sorted by state, failures first, and then by name. Empty in `GET /rollouts`.
    pub machines: Vec<DeliveryMachine>,
    /// Whether no expected machine deploys or exports the file, so that they only store it. Omitted if it is `false`, and
    /// in `GET /rollouts`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_stored: bool,
    /// Whether no machine is expected because the name's deployments were removed after this version was published.
    /// Omitted if it is `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// What the counts do not show, such as the deployments that a fleet configuration has taken off machines. Omitted if
    /// it is empty, and in `GET /rollouts`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// Why the machines that wait for a turn get none. Omitted otherwise, and in `GET /rollouts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub halt: Option<Halt>,
    /// The rollout that would replace the version. Only `--json` output has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(ignore)]
    pub stages: Option<StagesOut>,
    /// Number of machines whose live release has drifted, if any has. Only `--json` listings have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(ignore)]
    pub drifted: Option<u32>,
}

/// One machine in a delivery. Times are milliseconds since the server stored the version, and are kept only for recent
/// versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = RolloutMachine)]
pub struct DeliveryMachine {
    /// Peer ID, as 64 hexadecimal digits.
    #[schema(value_type = String)]
    pub id: PeerId,
    pub name: String,
    pub state: RolloutState,
    /// Why the machine failed, followed by the end of the command's output, if any.
    pub error: Option<String>,
    /// One line that explains the state.
    pub detail: String,
    pub machine_state: MachineState,
    /// When the server last received a report (RFC 3339).
    pub last_seen: Option<String>,
    /// The version of this file that is live on the machine or, if it does not deploy it, the newest that it finished.
    pub current_version: Option<u64>,
    /// Verified bytes of this version on the machine. `null` if unknown.
    pub held_bytes: Option<u64>,
    /// Current download rate.
    pub bytes_per_second: Option<u64>,
    /// When the announcement arrived.
    pub announced_ms: Option<u64>,
    /// When the content was complete and verified.
    pub stored_ms: Option<u64>,
    /// When the last step succeeded.
    pub done_ms: Option<u64>,
    /// Peer ID of the neighbour that delivered the announcement.
    #[schema(value_type = Option<String>)]
    pub from: Option<PeerId>,
    /// Number of links that the announcement crossed.
    pub hops: Option<u16>,
    /// Why the machine is not expected. Omitted unless its state is `skipped`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<SkipCause>,
    /// Why it gets no turn, while it waits for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<Wait>,
    /// Whether an operator has drained the name's service there. Omitted if it is `false`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// Omitted unless it deploys the name, and is `pending` or `fetching` with the latest version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub facts: Option<MachineFacts>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SkipCause {
    Held,
    /// It is ephemeral, and has stopped.
    Departed,
    /// It may not read the confidential name.
    NotAReader,
    /// It deploys a name that has not been published, which may be a mistyped form of this one.
    UnknownName,
    /// It is `legacy`, and the request accepts that.
    Legacy,
    /// Its configuration does not select the file. Causes that a later server adds are read as this one.
    #[serde(other)]
    NotSelected,
}

/// Describes [`SkipCause::UnknownName`].
pub const UNKNOWN_NAME: &str = "deploys a name that has not been published";

impl DeliveryMachine {
    /// Returns the word that the other views have for the machine, if `state` is too coarse.
    fn finer_word(&self) -> Option<&'static str> {
        match self.state {
            RolloutState::Pending | RolloutState::Fetching | RolloutState::Offline if self.drained => {
                Some(HealthState::Drained.word())
            }
            RolloutState::Offline if self.machine_state == MachineState::Stopped => Some(HealthState::Stopped.word()),
            RolloutState::Pending if self.activity() == Some(ActivityState::Downloading) => None,
            RolloutState::Pending | RolloutState::Fetching => self.facts.as_ref().map(MachineFacts::word),
            RolloutState::Failed
            | RolloutState::Offline
            | RolloutState::Legacy
            | RolloutState::Done
            | RolloutState::Skipped => None,
        }
    }

    fn activity(&self) -> Option<ActivityState> {
        Some(self.facts.as_ref()?.activity.state)
    }

    pub fn word(&self) -> String {
        self.finer_word().map_or_else(|| self.state.to_string(), str::to_owned)
    }

    /// Explains [`Self::word`] in one line.
    pub fn explanation(&self) -> String {
        let of_facts = |MachineFacts { activity, health, reason, .. }: &MachineFacts| {
            if activity.state == ActivityState::Waiting {
                return activity.describe();
            }
            activity.detail().or_else(|| if *health == HealthState::NotResponding { reason.clone() } else { None })
        };
        let described = if self.drained { None } else { self.facts.as_ref().and_then(of_facts) };
        described.unwrap_or_else(|| self.detail.clone())
    }
}

impl DeliveryOut {
    /// Returns a phrase such as `1 of 3 machines done, 1 offline, 1 drained`, which counts each machine under its own word.
    pub fn summary(&self) -> String {
        let mut counts = self.counts;
        let mut finer: BTreeMap<_, u32> = BTreeMap::new();
        for (machine, word) in self.machines.iter().filter_map(|it| Some((it, it.finer_word()?))) {
            let coarse = match machine.state {
                RolloutState::Pending => &mut counts.pending,
                RolloutState::Fetching => &mut counts.fetching,
                RolloutState::Offline => &mut counts.offline,
                RolloutState::Failed | RolloutState::Legacy | RolloutState::Done | RolloutState::Skipped => continue,
            };
            *coarse = coarse.saturating_sub(1);
            *finer.entry(word).or_default() += 1;
        }

        finer.iter().fold(counts.to_string(), |text, (word, count)| format!("{text}, {count} {word}"))
    }

    /// Sets the counts, and the fields that repeat them.
    #[must_use]
    pub fn with_counts(self, counts: RolloutCounts) -> Self {
        Self { expected: counts.expected, done: counts.done, complete: counts.is_complete(), counts, ..self }
    }

    /// Stops expecting the `legacy` machines.
    #[must_use]
    pub fn without_legacy(mut self) -> Self {
        for machine in self.machines.iter_mut().filter(|machine| machine.state == RolloutState::Legacy) {
            machine.state = RolloutState::Skipped;
            machine.skipped = Some(SkipCause::Legacy);
        }
        self.machines.sort_by_key(|machine| machine.state);

        let counts = self.counts.without_legacy();
        self.with_counts(counts)
    }

    /// Counts every expected machine as done, as an operation that has succeeded does. What has happened since is health.
    #[must_use]
    pub fn finished(mut self) -> Self {
        for machine in self.machines.iter_mut().filter(|machine| machine.state != RolloutState::Skipped) {
            machine.state = RolloutState::Done;
        }
        let RolloutCounts { expected, skipped, reached, holding, .. } = self.counts;
        self.with_counts(RolloutCounts {
            expected,
            done: expected,
            skipped,
            reached,
            holding,
            ..RolloutCounts::default()
        })
    }

    /// Returns `OWNER/NAME`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.owner_id, self.filename)
    }
}
