//! Events about staged rollouts and the health of live releases. Internal.
//!
//! They share their sequence numbers with [`Entry`]s: a batch has a hidden event in the place of
//! each. A subscriber that opts in receives a [`ReleaseFrame`] just before that batch, so older clients never see them.

use serde::{Deserialize, Serialize};

use crate::ids::{FileId, PeerId, Version};
use crate::wire::event::{DisplayNames, Entry};
use crate::wire::rollout::StagesState;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ReleaseEvent {
    /// A rollout began, or its stage or state changed. `stage` counts from 1.
    Rollout { state: StagesState, stage: usize, stages: usize, reason: Option<String> },
    /// A machine's live release became unhealthy, or healthy again.
    Health { peer: PeerId, error: Option<String> },
    /// Another part of a machine's state changed. It is a cue to refetch, and too frequent for logs. Kinds that a later
    /// server adds are read as this one.
    #[serde(other)]
    Progress,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseEntry {
    pub seq: u64,
    pub at_ms: u64,
    pub file: FileId,
    /// A candidate has the number that it would become.
    pub version: Version,
    pub event: ReleaseEvent,
}

/// A WebSocket message with the release events of the next batch, or with the recent ones before a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename = "releases")]
pub struct ReleaseFrame {
    pub releases: Vec<ReleaseEntry>,
}

/// An element of the response to `GET /events`.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum ListedEntry {
    Event(Entry),
    Release(ReleaseEntry),
}

impl ListedEntry {
    pub fn seq(&self) -> u64 {
        match self {
            Self::Event(entry) => entry.seq,
            Self::Release(entry) => entry.seq,
        }
    }
}

impl ReleaseEntry {
    pub fn is_routine(&self) -> bool {
        self.event == ReleaseEvent::Progress
    }

    /// Returns the event's category, one of [`TOPICS`](super::event::TOPICS).
    pub fn topic(&self) -> &'static str {
        match self.event {
            ReleaseEvent::Rollout { .. } | ReleaseEvent::Progress => "file",
            ReleaseEvent::Health { .. } => "condition",
        }
    }

    pub fn is_about(&self, wanted: &PeerId) -> bool {
        matches!(&self.event, ReleaseEvent::Health { peer, .. } if peer == wanted)
    }

    /// Describes the event in one line, for the dashboard log and `grapevine watch`.
    pub fn sentence(&self, names: &DisplayNames<'_>) -> String {
        let subject = format!("{} v{}", (names.file)(&self.file), self.version);
        let (sentence, reason) = match &self.event {
            ReleaseEvent::Rollout { state, stage, stages, reason } => {
                let what = match state {
                    StagesState::Running => format!("is in stage {stage} of {stages}"),
                    StagesState::Paused => format!("is paused in stage {stage} of {stages}"),
                    StagesState::Aborted => format!("was aborted in stage {stage} of {stages}"),
                    StagesState::Promoted => "was promoted".to_owned(),
                    StagesState::Superseded => "was superseded".to_owned(),
                };
                (format!("the rollout of {subject} {what}"), reason.as_deref())
            }
            ReleaseEvent::Health { peer, error } => {
                let health = if error.is_some() { "unhealthy" } else { "healthy again" };
                (format!("{subject} is {health} on {}", (names.peer)(peer)), error.as_deref())
            }
            ReleaseEvent::Progress => (format!("the deployments of {subject} changed"), None),
        };
        match reason.and_then(|reason| reason.lines().next()) {
            Some(reason) => format!("{sentence}: {reason}"),
            None => sentence,
        }
    }
}
