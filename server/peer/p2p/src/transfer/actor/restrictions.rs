//! Keeps confidential blobs from the peers that may not read them. Even a blob's hash must not reach such a peer, nor
//! be confirmed to it, because that would let it test guesses of the content.

use shared::content::io::SourceId;
use shared::ids::ManifestHash;
use shared::wire::content::ContentMessage;

use crate::transfer::actor::Actor;

impl Actor {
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
