//! The staged rollout of one name on this machine: what the servers allow, and how far each deployment has got.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use shared::ids::FileId;
use shared::rollout::participant::Participant;
use shared::wire::trial::{Progress, RolloutId, TrialReport};
use shared::wire::update::FileUpdate;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Offer {
    pub(super) participant: Participant,
    /// The file that the rollout is about.
    pub(super) file: Option<FileId>,
    /// The candidate, while its content is wanted.
    pub(super) wanted: Option<Arc<FileUpdate>>,
    /// The directory that has its blob, or why it cannot be downloaded.
    pub(super) blob_dir: Option<Result<Arc<Path>, String>>,
}

/// The latest progress of each deployment of a name.
#[derive(Debug, Default)]
pub(super) struct Progresses(pub(super) BTreeMap<usize, (RolloutId, Progress)>);

impl Offer {
    /// Decides whether the content is wanted, given the catalogue's entry for the file and whether that is stored.
    pub(super) fn refresh_wanted(&mut self, known: Option<(&FileUpdate, bool)>) {
        let wanted = self.participant.candidate().zip(known).filter(|(candidate, (known, is_stored))| {
            // The base comes first, because it supplies most chunks. The promoted version takes the blob over.
            // A confidential version has no content until its record is opened.
            let may_be_same = known.content.is_none() || known.content == candidate.update.content;
            let is_promoted = known.version > candidate.base && may_be_same;
            if *is_stored { known.version == candidate.base } else { is_promoted }
        });
        let wanted = wanted.map(|(candidate, _)| Arc::new(candidate.update.clone()));
        if wanted != self.wanted {
            self.wanted = wanted;
            self.blob_dir = None;
        }
    }

    /// Combines the progress of `deployments`.
    pub(super) fn report(
        &self,
        progresses: &Progresses,
        deployments: impl Iterator<Item = usize>,
    ) -> Option<TrialReport> {
        let file = self.file.clone()?;
        let rollout = self.participant.rollout();
        let progress_of = |index| match progresses.0.get(&index) {
            Some((known, progress)) if *known == rollout => progress.clone(),
            _ if self.participant.is_open(rollout) => Progress::Preparing,
            _ => Progress::Ended,
        };
        let slowest = |a, b| match (&a, &b) {
            (Progress::Ready { .. }, Progress::Ready { .. }) => a.max(b),
            _ => a.min(b),
        };
        Some(TrialReport { file, rollout, progress: deployments.map(progress_of).reduce(slowest)? })
    }
}
