//! Filters events by the files that a client may see.
//!
//! The `user` role sees only its own and shared files. Users who could see a file also see its deletion propagate.

use std::collections::BTreeSet;
use std::sync::Arc;

use shared::ids::{FileId, UserId};
use shared::wire::accounts::UserRole;
use shared::wire::event::{Entry, Event};
use shared::wire::overview::{Kept, Overview};
use shared::wire::stream::StreamFrame;

use crate::accounts::SignedIn;
use crate::http::Shown;
use crate::hub::Hub;
use crate::hub::frame::Frame;
use crate::store::Store;
use crate::store::error::StoreError;

/// Maximum deleted files tracked per client. Assumed to exceed the number of deletions propagating at once.
const DELETED_MAX: usize = 1000;

/// Determines which events a client may see.
#[derive(Debug)]
pub(super) enum Sight {
    All,
    /// Events about files that the user can access, and events unrelated to files.
    Of(UserSight),
}

/// State of the event filter for one user.
#[derive(Debug)]
pub(super) struct UserSight {
    store: Store,
    user: UserId,
    /// Deleted files that the user had access to.
    deleted: BTreeSet<FileId>,
    /// Whether the set of visible files has changed.
    has_changed: bool,
}

impl Sight {
    /// Returns the filter for a client's role.
    pub(super) fn of(shown: &Shown, who: Option<&SignedIn>) -> Self {
        match (&shown.store, who) {
            (Some(store), Some(who)) if who.role == UserRole::User => {
                let recorded = shown.hub.recorded(u64::MAX, u32::MAX, |event| event.deletion_for(&who.user).is_some());
                let mut sight = UserSight {
                    store: store.clone(),
                    user: who.user.clone(),
                    deleted: BTreeSet::new(),
                    has_changed: false,
                };
                sight.note_deleted(recorded.iter().rev().map(|entry| &entry.event));
                Self::Of(sight)
            }
            _ => Self::All,
        }
    }

    /// Removes the data that the client may not see from `frame`.
    ///
    /// # Errors
    ///
    /// Fails if the catalogue query fails.
    pub(super) async fn frame(&mut self, frame: Arc<Frame>) -> Result<Arc<Frame>, StoreError> {
        let Self::Of(sight) = self else { return Ok(frame) };
        let seen = match frame.content() {
            StreamFrame::Snapshot { format, began_ms, missed, overview } => {
                sight.note_deleted(overview.log.iter().map(|entry| &entry.event));
                let files = overview.files.keys().chain(overview.log.iter().filter_map(|entry| entry.event.file()));
                let seen = sight.visible(files).await?;
                let log = overview.log.iter().map(|entry| part(entry, &seen, &sight.user));
                let log = log.filter(|entry| !entry.event.is_hidden()).collect();
                let overview = Box::new(Overview { log, ..overview.seen(|file| seen.contains(file)) });
                StreamFrame::Snapshot { format: *format, began_ms: *began_ms, missed: *missed, overview }
            }
            StreamFrame::Batch { entries } => {
                sight.note_deleted(entries.iter().map(|entry| &entry.event));
                sight.has_changed |= entries.iter().any(|entry| entry.event.is_share_with(&sight.user));
                let seen = sight.visible(entries.iter().filter_map(|entry| entry.event.file())).await?;
                StreamFrame::Batch { entries: entries.iter().map(|entry| part(entry, &seen, &sight.user)).collect() }
            }
            StreamFrame::Kept(kept) => {
                let seen = sight.visible(kept.versions.iter().map(|(file, ..)| file)).await?;
                let versions = kept.versions.iter().filter(|(file, ..)| seen.contains(file)).cloned().collect();
                StreamFrame::Kept(Kept { versions, ..*kept })
            }
            StreamFrame::Heartbeat { .. } => return Ok(frame),
        };
        Ok(Arc::new(Frame::new(seen)))
    }

    /// Returns whether the set of visible files changed since the last call. If so, the client needs a new snapshot.
    pub(super) fn has_changed(&mut self) -> bool {
        match self {
            Self::All => false,
            Self::Of(sight) => std::mem::take(&mut sight.has_changed),
        }
    }

    /// Returns a filter for the events recorded so far.
    ///
    /// # Errors
    ///
    /// Fails if the catalogue query fails.
    pub(super) async fn of_recorded(&self, hub: &Hub) -> Result<RecordedSight, StoreError> {
        let Self::Of(sight) = self else { return Ok(RecordedSight::All) };
        let about_files = hub.recorded(u64::MAX, u32::MAX, |event| event.file().is_some());
        let files = about_files.iter().filter_map(|entry| entry.event.file());
        Ok(RecordedSight::Of(sight.visible(files).await?, sight.user.clone()))
    }
}

impl UserSight {
    fn note_deleted<'a>(&mut self, events: impl Iterator<Item = &'a Event>) {
        for file in events.filter_map(|event| event.deletion_for(&self.user)) {
            if self.deleted.len() == DELETED_MAX {
                self.deleted.clear();
            }
            self.deleted.insert(file.clone());
        }
    }

    /// Returns the subset of `files` that the user may see.
    async fn visible<'a>(&self, files: impl Iterator<Item = &'a FileId>) -> Result<BTreeSet<FileId>, StoreError> {
        let (deleted, others): (BTreeSet<_>, BTreeSet<_>) =
            files.cloned().partition(|file| self.deleted.contains(file));
        let mut visible = self.store.visible_of(others, self.user.clone()).await?;
        visible.extend(deleted);
        Ok(visible)
    }
}

/// A filter for recorded events, with file access already looked up.
#[derive(Debug)]
pub(super) enum RecordedSight {
    All,
    /// Events about these files, events addressed to this user, and events unrelated to files.
    Of(BTreeSet<FileId>, UserId),
}

impl RecordedSight {
    /// Returns whether any part of `event` is visible.
    pub(super) fn sees(&self, event: &Event) -> bool {
        match self {
            Self::All => true,
            Self::Of(files, user) => !seen(event, files, user).is_hidden(),
        }
    }

    /// Removes the data that the client may not see from `entries`.
    pub(super) fn part(&self, entries: Vec<Entry>) -> Vec<Entry> {
        match self {
            Self::All => entries,
            Self::Of(files, user) => entries.iter().map(|entry| part(entry, files, user)).collect(),
        }
    }
}

/// Redacts an entry for `user`, who may see `files`. The entry itself is kept so that sequence numbers have no gaps.
fn part(entry: &Entry, files: &BTreeSet<FileId>, user: &UserId) -> Entry {
    Entry { event: seen(&entry.event, files, user), ..*entry }
}

fn seen(event: &Event, files: &BTreeSet<FileId>, user: &UserId) -> Event {
    event.seen(|file| files.contains(file) || event.is_for(user))
}
