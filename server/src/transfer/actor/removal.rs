//! Cancels the transfers of unreferenced blobs and deletes their files.

use shared::content::io::Input;
use shared::ids::{ContentHash, ManifestHash};
use shared::wire::content::ContentMessage;
use tokio::time::Instant;
use tracing::warn;

use crate::transfer::Follow;
use crate::transfer::actor::Actor;
use crate::transfer::actor::contents::Done;

impl Actor {
    /// Cancels and deletes a blob unless a file still refers to it.
    pub(super) fn drop_content(&mut self, name: ManifestHash) {
        if self.files.with(name).next().is_some() {
            return;
        }
        self.lacking.remove(&name);
        self.feed(Input::Forget { manifest: name });
        self.stops(name);
        for former in self.former.remove(&name).unwrap_or_default() {
            self.drop_content(former);
        }
        let whole = self.holdings.remove(name);
        for source in self.telling.ended(name) {
            self.say(source, ContentMessage::Gone { manifest: name });
        }
        self.take_out(name, whole.map(|whole| whole.content));
    }

    /// Deletes a blob's complete and partial files.
    pub(super) fn take_out(&mut self, name: ManifestHash, content: Option<ContentHash>) {
        // The server's store owns the origin peer's blobs.
        if self.rules.follow == Follow::Origin {
            return;
        }
        match self.holdings.shelf.take_out(name, content) {
            Ok(gone) if gone.is_empty() => {}
            Ok(gone) => self.run_aside(move |_shelf| {
                // Leftovers are removed at the next start.
                for path in gone {
                    drop(std::fs::remove_file(path));
                }
                Done::Removed
            }),
            Err(error) => warn!(%error, manifest = %name, "failed to remove an unreferenced blob"),
        }
    }

    /// Clears a blob's progress, retry and pending commit state.
    pub(super) fn stops(&mut self, name: ManifestHash) {
        self.waiting.remove(&name);
        self.again.remove(&name);
        self.to_keep.retain(|other| *other != name);
        self.progress.end(name, Instant::now());
    }
}
