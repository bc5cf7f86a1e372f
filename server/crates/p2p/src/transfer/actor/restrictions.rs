//! Keeps confidential blobs from the peers that may not read them. Even a blob's hash must not reach such a peer, nor
//! be confirmed to it, because that would let it test guesses of the content.

use shared::content::io::SourceId;
use shared::ids::{FileId, ManifestHash};
use shared::wire::content::ContentMessage;
use shared::wire::labels::Labels;
use shared::wire::trial::{candidate_id, candidate_of};
use shared::wire::update::FileUpdate;

use crate::transfer::actor::Actor;

impl Actor {
    pub(super) fn set_readers(&mut self, file: &FileId, readers: &Labels) {
        self.readers.insert(file.clone(), readers.clone());
        self.restrict_blobs_of(file);
        let previous = self.files.blob_of(file).and_then(|blob| self.previous.get(&blob));
        for blob in previous.into_iter().flatten().filter(|blob| self.files.referring_to(**blob).next().is_none()) {
            self.context.access.restrict(*blob, Some(vec![readers.clone()]));
        }
    }

    /// Updates the restrictions on the blobs of a file and of its candidate.
    pub(super) fn restrict_blobs_of(&self, file: &FileId) {
        let candidate = candidate_id(file).and_then(|id| self.files.blob_of(&id));
        self.files.blob_of(file).into_iter().chain(candidate).for_each(|blob| self.restrict_blob(blob));
    }

    /// A blob without references keeps its restriction, because it may still supply chunks.
    pub(super) fn restrict_blob(&self, blob: ManifestHash) {
        let mut files = self.files.referring_to(blob).peekable();
        if files.peek().is_some() {
            let selectors: Option<Vec<_>> = files.map(|update| self.selector(update)).collect();
            self.context.access.restrict(blob, selectors.map(|all| all.into_iter().flatten().cloned().collect()));
        }
    }

    /// Returns `None` for a public file, and no selector for the candidate of a file that is not known yet.
    #[expect(clippy::option_option, reason = "collects into a blob's restriction")]
    pub(super) fn selector(&self, update: &FileUpdate) -> Option<Option<&Labels>> {
        let base = candidate_of(update);
        let readers = self.readers.get(base.as_ref().unwrap_or(&update.file));
        let is_unknown = base.is_some_and(|base| self.files.blob_of(&base).is_none());
        (readers.is_some() || is_unknown).then_some(readers)
    }

    pub(super) fn may_know(&self, source: SourceId, blob: ManifestHash) -> bool {
        self.links.get(&source).is_none_or(|link| self.context.access.permits(&link.clearance, blob))
    }

    /// Whether `message`, in either direction, is about a blob that `source` may not know of.
    pub(super) fn is_restricted(&self, source: SourceId, message: &ContentMessage) -> bool {
        use ContentMessage::{AskPages, AskRoot, Damaged, Gone, Have, Interest, NoInterest};
        match message {
            Interest { manifest }
            | NoInterest { manifest }
            | Have { manifest, .. }
            | Gone { manifest }
            | Damaged { manifest, .. }
            | AskRoot { manifest, .. }
            | AskPages { manifest, .. } => !self.may_know(source, *manifest),
            _ => false,
        }
    }
}
