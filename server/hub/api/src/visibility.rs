//! Filters events by the files that a client may see.
//!
//! The `user` role sees only its own, shared and granted files. Users who could see a file also see its deletion propagate.

use std::collections::BTreeSet;
use std::sync::Arc;

use grapevine_base::events::Hub;
use grapevine_base::events::frame::Frame;
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use shared::ids::{FileId, UserId};
use shared::wire::accounts::UserRole;
use shared::wire::event::{Entry, Event};
use shared::wire::overview::{Overview, RestoredFiles};
use shared::wire::release_event::ReleaseEntry;
use shared::wire::stream::StreamFrame;

use crate::MonitorState;
use crate::middleware::rights::Rights;

/// Maximum deleted files tracked per client. Assumed to exceed the number of deletions propagating at once.
const DELETED_MAX: usize = 1000;

/// Determines which events a client may see.
#[derive(Debug)]
pub(crate) enum Visibility {
    All,
    /// Events about files that the user can access, and events unrelated to files.
    User(Box<UserVisibility>),
}

#[derive(Debug)]
pub(crate) struct UserVisibility {
    store: Store,
    user: UserId,
    rights: Rights,
    /// Deleted files that the user had access to.
    deleted: BTreeSet<FileId>,
    /// Whether the set of visible files has changed.
    has_changed: bool,
}

impl Visibility {
    pub(crate) fn for_client(state: &MonitorState, rights: &Rights) -> Self {
        match (&state.store, &rights.identity) {
            (Some(store), Some(identity)) if identity.role == UserRole::User => {
                let recorded =
                    state.hub.recorded(u64::MAX, u32::MAX, |event| event.deletion_for(&identity.user).is_some());
                let mut visibility = UserVisibility {
                    store: store.clone(),
                    user: identity.user.clone(),
                    rights: rights.clone(),
                    deleted: BTreeSet::new(),
                    has_changed: false,
                };
                visibility.track_deletions(recorded.iter().rev().map(|entry| &entry.event));
                Self::User(Box::new(visibility))
            }
            _ => Self::All,
        }
    }

    /// Applies the client's present rights. If they have changed, it needs a new snapshot.
    pub(crate) fn update(&mut self, rights: &Rights) {
        if let Self::User(visibility) = self
            && visibility.rights.differs_from(rights)
        {
            visibility.rights = rights.clone();
            visibility.has_changed = true;
        }
    }

    /// Removes the data that the client may not see from `frame`.
    pub(crate) async fn filter_frame(&mut self, frame: Arc<Frame>) -> Result<Arc<Frame>, StoreError> {
        let Self::User(visibility) = self else { return Ok(frame) };
        let visible = match frame.content() {
            StreamFrame::Snapshot { format, began_ms, missed, overview } => {
                visibility.track_deletions(overview.log.iter().map(|entry| &entry.event));
                let files = overview.files.keys().chain(overview.log.iter().filter_map(|entry| entry.event.file()));
                let visible = visibility.visible(files).await?;
                let log = overview.log.iter().map(|entry| redact(entry, &visible, visibility.addressee()));
                let log = log.filter(|entry| !entry.event.is_hidden()).collect();
                let overview = Box::new(Overview { log, ..overview.seen(|file| visible.contains(file)) });
                StreamFrame::Snapshot { format: *format, began_ms: *began_ms, missed: *missed, overview }
            }
            StreamFrame::Batch { entries } => {
                visibility.track_deletions(entries.iter().map(|entry| &entry.event));
                visibility.has_changed |= entries.iter().any(|entry| entry.event.is_share_with(&visibility.user));
                let visible = visibility.visible(entries.iter().filter_map(|entry| entry.event.file())).await?;
                StreamFrame::Batch {
                    entries: entries.iter().map(|entry| redact(entry, &visible, visibility.addressee())).collect(),
                }
            }
            StreamFrame::Kept(kept) => {
                let visible = visibility.visible(kept.versions.iter().map(|(file, ..)| file)).await?;
                let versions = kept.versions.iter().filter(|(file, ..)| visible.contains(file)).cloned().collect();
                StreamFrame::Kept(RestoredFiles { versions, ..*kept })
            }
            StreamFrame::Heartbeat { .. } => return Ok(frame),
        };
        Ok(Arc::new(Frame::new(visible)))
    }

    /// Removes the release events that the client may not see.
    pub(crate) async fn filter_releases(
        &self,
        mut entries: Vec<ReleaseEntry>,
    ) -> Result<Vec<ReleaseEntry>, StoreError> {
        if let Self::User(visibility) = self
            && !entries.is_empty()
        {
            let visible = visibility.visible(entries.iter().map(|entry| &entry.file)).await?;
            entries.retain(|entry| visible.contains(&entry.file));
        }
        Ok(entries)
    }

    /// Returns whether the set of visible files changed since the last call. If so, the client needs a new snapshot.
    pub(crate) fn has_changed(&mut self) -> bool {
        match self {
            Self::All => false,
            Self::User(visibility) => std::mem::take(&mut visibility.has_changed),
        }
    }

    /// Returns a filter for the events recorded so far.
    pub(crate) async fn for_recorded(&self, hub: &Hub) -> Result<RecordedVisibility, StoreError> {
        let Self::User(visibility) = self else { return Ok(RecordedVisibility::All) };
        let about_files = hub.recorded(u64::MAX, u32::MAX, |event| event.file().is_some());
        let files = about_files.iter().filter_map(|entry| entry.event.file());
        Ok(RecordedVisibility::User(visibility.visible(files).await?, visibility.addressee().cloned()))
    }
}

impl UserVisibility {
    /// Returns the user whose events are visible whatever file they are about.
    fn addressee(&self) -> Option<&UserId> {
        (!self.rights.token.is_limited()).then_some(&self.user)
    }

    fn track_deletions<'a>(&mut self, events: impl Iterator<Item = &'a Event>) {
        for file in events.filter_map(|event| event.deletion_for(&self.user)) {
            if self.deleted.len() == DELETED_MAX {
                self.deleted.clear();
            }
            self.deleted.insert(file.clone());
        }
    }

    /// Returns the subset of `files` that the user may see.
    async fn visible<'a>(&self, files: impl Iterator<Item = &'a FileId>) -> Result<BTreeSet<FileId>, StoreError> {
        let files: BTreeSet<_> = files.cloned().collect();
        let is_scoped = self.rights.token.is_limited();

        let mut visible = BTreeSet::new();
        if is_scoped || !self.rights.grants().is_empty() {
            let named = self.store.names_of(files.clone()).await?.into_iter();
            let allowed = named.filter(|(_, owner, name)| self.rights.right_on(owner, name).is_some());
            visible.extend(allowed.map(|(file, ..)| file));
        }
        if !is_scoped {
            let (deleted, others): (BTreeSet<_>, _) = files.into_iter().partition(|file| self.deleted.contains(file));
            visible.extend(self.store.visible_of(others, self.user.clone()).await?);
            visible.extend(deleted);
        }
        Ok(visible)
    }
}

/// A filter for recorded events, with file access already looked up.
#[derive(Debug)]
pub(crate) enum RecordedVisibility {
    All,
    /// Events about these files, events addressed to this user, and events unrelated to files.
    User(BTreeSet<FileId>, Option<UserId>),
}

impl RecordedVisibility {
    /// Returns whether any part of `event` is visible.
    pub(crate) fn is_visible(&self, event: &Event) -> bool {
        match self {
            Self::All => true,
            Self::User(files, user) => !redact_event(event, files, user.as_ref()).is_hidden(),
        }
    }

    /// Removes the data that the client may not see from `entries`.
    pub(crate) fn redact(&self, entries: Vec<Entry>) -> Vec<Entry> {
        match self {
            Self::All => entries,
            Self::User(files, user) => entries.iter().map(|entry| redact(entry, files, user.as_ref())).collect(),
        }
    }
}

/// Redacts an entry for `user`, who may see `files`. The entry itself is kept so that sequence numbers have no gaps.
fn redact(entry: &Entry, files: &BTreeSet<FileId>, user: Option<&UserId>) -> Entry {
    Entry { event: redact_event(&entry.event, files, user), ..*entry }
}

fn redact_event(event: &Event, files: &BTreeSet<FileId>, user: Option<&UserId>) -> Event {
    event.seen(|file| files.contains(file) || user.is_some_and(|user| event.is_for(user)))
}
