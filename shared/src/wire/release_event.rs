//! Events about staged rollouts and the health of live releases.
//!
//! They share their sequence numbers with [`Entry`]s: a batch has a hidden event in the place of
//! each. A subscriber that opts in receives a [`ReleaseFrame`] just before that batch, so older clients never see them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ids::{FileId, PeerId, Version};
use crate::wire::event::{DisplayNames, Entry, Event};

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

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StagesState {
    Running,
    Paused,
    Promoted,
    Aborted,
    /// The name was published again.
    Superseded,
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

/// An event of either kind, as `GET /events`, `grapevine watch` and the dashboard list it.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(untagged)]
pub enum LogEntry<'a> {
    Event(&'a Entry),
    Release(&'a ReleaseEntry),
}

/// Selects events. An empty field selects all.
#[derive(Debug, Clone, Default)]
pub struct LogFilter {
    /// One of [`TOPICS`](super::event::TOPICS).
    pub topic: Option<String>,
    pub file: Option<FileId>,
    pub peers: Vec<PeerId>,
}

impl<'a> LogEntry<'a> {
    /// Returns `entry`, or the one of `releases` that it stands for.
    pub fn of(entry: &'a Entry, releases: &'a [ReleaseEntry]) -> Self {
        releases.iter().find(|release| release.seq == entry.seq).map_or(Self::Event(entry), Self::Release)
    }

    /// Inserts `releases` among `events`, which are sorted newest first.
    pub fn merged(events: impl IntoIterator<Item = &'a Entry>, releases: &'a [ReleaseEntry]) -> Vec<Self> {
        let mut all: Vec<_> = events.into_iter().map(Self::Event).collect();
        for release in releases {
            all.insert(all.partition_point(|newer| newer.seq() > release.seq), Self::Release(release));
        }
        all
    }

    pub fn seq(self) -> u64 {
        let (Self::Event(&Entry { seq, .. }) | Self::Release(&ReleaseEntry { seq, .. })) = self;
        seq
    }

    pub fn at_ms(self) -> u64 {
        let (Self::Event(&Entry { at_ms, .. }) | Self::Release(&ReleaseEntry { at_ms, .. })) = self;
        at_ms
    }

    pub fn file(self) -> Option<&'a FileId> {
        match self {
            Self::Event(entry) => entry.event.file(),
            Self::Release(entry) => Some(&entry.file),
        }
    }

    pub fn topic(self) -> &'static str {
        match self {
            Self::Event(entry) => entry.event.topic(),
            Self::Release(entry) => entry.event.topic(),
        }
    }

    pub fn is_routine(self) -> bool {
        match self {
            Self::Event(entry) => entry.event.is_routine(),
            Self::Release(entry) => entry.is_routine(),
        }
    }

    /// Describes the event in one line.
    pub fn sentence(self, names: &DisplayNames<'_>) -> String {
        match self {
            Self::Event(entry) => entry.event.sentence(names),
            Self::Release(entry) => entry.sentence(names),
        }
    }
}

impl LogFilter {
    pub fn matches(&self, event: &Event) -> bool {
        self.selects(event.topic(), event.file(), |peer| event.is_about(peer))
    }

    pub fn matches_release(&self, ReleaseEntry { file, event, .. }: &ReleaseEntry) -> bool {
        let is_about = |wanted: &PeerId| matches!(event, ReleaseEvent::Health { peer, .. } if peer == wanted);
        self.selects(event.topic(), Some(file), is_about)
    }

    fn selects(&self, topic: &str, file: Option<&FileId>, is_about: impl Fn(&PeerId) -> bool) -> bool {
        self.topic.as_ref().is_none_or(|wanted| wanted == topic)
            && (self.file.is_none() || self.file.as_ref() == file)
            && (self.peers.is_empty() || self.peers.iter().any(is_about))
    }
}

impl ReleaseEvent {
    fn topic(&self) -> &'static str {
        if matches!(self, Self::Health { .. }) { "condition" } else { "file" }
    }
}

impl ReleaseEntry {
    pub fn is_routine(&self) -> bool {
        self.event == ReleaseEvent::Progress
    }

    fn sentence(&self, names: &DisplayNames<'_>) -> String {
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
