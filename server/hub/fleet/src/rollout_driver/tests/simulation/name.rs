//! The simulated catalogue's state of one name.

use std::sync::Arc;

use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::rollout::{Rollout, State};
use grapevine_control::wire::turn::Turns;
use grapevine_storage::store::metadata::FileRecord;
use shared::hybrid_clock::Stamp;
use shared::ids::{ContentHash, FileId, PeerId, Version};
use shared::wire::labels::Labels;
use shared::wire::update::FileUpdate;

#[derive(Debug)]
pub(crate) struct Name {
    pub(crate) file: FileId,
    /// `None` until the name is published.
    pub(crate) latest: Option<Arc<FileUpdate>>,
    /// Every version, as the overlay has it.
    pub(crate) versions: Vec<Arc<FileUpdate>>,
    /// The content of each version, also of a confidential one.
    pub(crate) published: Vec<(Version, Option<ContentHash>)>,
    /// Every content that has been created.
    pub(crate) contents: Vec<ContentHash>,
    pub(crate) pushed: Vec<ContentHash>,
    pub(crate) readers: Option<Labels>,
    pub(crate) policy: Option<Policy>,
    pub(crate) rollout: Option<Rollout>,
    pub(crate) backup: Option<Rollout>,
    pub(crate) turns: Turns,
    /// Until when a machine may still act on a `--now` that has been superseded.
    pub(crate) aftermath_ms: u64,
}

impl Name {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            file: name.parse().unwrap(),
            latest: None,
            versions: Vec::new(),
            published: Vec::new(),
            contents: Vec::new(),
            pushed: Vec::new(),
            readers: None,
            policy: None,
            rollout: None,
            backup: None,
            turns: Turns::default(),
            aftermath_ms: 0,
        }
    }

    pub(crate) fn latest(&self) -> &Arc<FileUpdate> {
        self.latest.as_ref().unwrap()
    }

    pub(crate) fn record(&self) -> FileRecord {
        FileRecord::told(self.latest(), 0).unwrap()
    }

    pub(crate) fn next(&self, content: ContentHash) -> FileUpdate {
        let version = self.latest.as_ref().map_or(Version::FIRST, |latest| latest.version.next().unwrap());
        let bare = FileUpdate::injected(self.file.clone(), version, Stamp(1), PeerId([0; 32]));
        FileUpdate { owner: "ci".parse().ok(), name: self.file.to_string(), content: Some(content), ..bare }
    }

    /// The overlay has no hash of a confidential version.
    pub(crate) fn publish(&mut self, update: FileUpdate) {
        let content = if self.readers.is_some() { None } else { update.content };
        self.versions.push(Arc::new(FileUpdate { content, ..update.clone() }));
        self.published.push((update.version, update.content));
        self.latest = Some(Arc::new(update));
        if let Some(rollout) = self.rollout.as_mut().filter(|it| it.is_open() || it.is_undone()) {
            rollout.state = State::Superseded;
        }
    }

    /// Publishes a candidate that has passed, as the store does.
    pub(crate) fn promote(&mut self) {
        if let Some(rollout) = self.rollout.as_mut().filter(|rollout| rollout.state == State::Passed) {
            let update = rollout.candidate.update.clone();
            rollout.state = State::Promoted(update.version);
            self.publish(update);
        }
    }
}
