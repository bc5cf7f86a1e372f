//! The record of every blob that a peer wants or is working on. Performs no I/O, and never visits all records: each
//! change also updates the indexes by file, by [`List`] and by deadline, and the readers that connections enforce.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};
use std::sync::{Arc, LazyLock};

use shared::ids::{FileId, ManifestHash};
use shared::wire::labels::Labels;
use shared::wire::update::FileUpdate;
use tokio::time::Instant;

use crate::transfer::access::{Access, Readers};
use crate::transfer::blob_record::{Activity, BlobRecord, List, Prefetch, Purpose, Timer};

#[derive(Debug, Default)]
pub(super) struct BlobTable {
    records: BTreeMap<ManifestHash, BlobRecord>,
    /// The latest version of each file with content.
    versions: BTreeMap<FileId, Arc<FileUpdate>>,
    candidates: BTreeMap<FileId, Arc<FileUpdate>>,
    /// The labels that the readers of each confidential file need.
    selectors: BTreeMap<FileId, Labels>,
    lists: BTreeSet<(List, ManifestHash)>,
    deadlines: BTreeSet<(Instant, ManifestHash, Timer)>,
    pub(super) access: Arc<Access>,
}

/// The effect of [`BlobTable::apply`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Change {
    /// A blob that had no version or candidate before.
    pub(super) added: Option<ManifestHash>,
    /// The blob of the replaced purpose.
    pub(super) replaced: Option<ManifestHash>,
    /// The same, if it has no purpose left.
    pub(super) released: Option<ManifestHash>,
}

impl BlobTable {
    /// Replaces or deletes a file's version or candidate, or begins a prefetch.
    pub(super) fn apply(&mut self, purpose: &Purpose) -> Change {
        let (latest, update) = match purpose {
            Purpose::Version(update) => (&mut self.versions, update),
            Purpose::Candidate(update) => (&mut self.candidates, update),
            Purpose::Prefetch(_) => return Change { added: self.begin_prefetch(purpose), ..Change::default() },
        };
        let blob = purpose.blob();
        let replaced = match blob {
            Some(_) => latest.insert(update.file.clone(), Arc::clone(update)),
            None => latest.remove(&update.file),
        };
        let mut change = Change { replaced: replaced.and_then(|replaced| replaced.manifest), ..Change::default() };
        if let Some(name) = blob {
            self.end_prefetch(name);
            change.added = (!self.is_needed(name)).then_some(name);
            self.modify(name, |record| record.add(purpose.clone()));
        }
        if let Some(name) = change.replaced.filter(|name| Some(*name) != blob) {
            self.modify(name, |record| record.remove(purpose));
            change.released = (!self.is_needed(name)).then_some(name);
            self.refresh_readers(name);
        }
        self.refresh_readers_of(&update.file);
        change
    }

    /// Refuses a blob that has a purpose or is confidential, so that a client's claim never changes its readers.
    fn begin_prefetch(&mut self, purpose: &Purpose) -> Option<ManifestHash> {
        let name = purpose.blob()?;
        if self.is_needed(name) || self.records.get(&name).is_some_and(|record| record.readers != Readers::Everyone) {
            return None;
        }
        self.modify(name, |record| record.add(purpose.clone()));
        self.lists.insert((List::Prefetched, name));
        self.refresh_readers(name);
        Some(name)
    }

    /// Returns whether the blob was being prefetched.
    pub(super) fn end_prefetch(&mut self, name: ManifestHash) -> bool {
        let was_prefetched = self.lists.remove(&(List::Prefetched, name));
        if was_prefetched {
            self.modify(name, |record| record.purposes.clear());
        }
        was_prefetched
    }

    /// Lifts the restriction on a blob that has no purpose. Call it once the blob is out of service.
    pub(super) fn forget(&mut self, name: ManifestHash) {
        if !self.is_needed(name) {
            self.set_readers(name, Readers::Everyone);
        }
    }

    pub(super) fn purposes(&self, name: ManifestHash) -> &[Purpose] {
        self.records.get(&name).map_or(&[], |record| &record.purposes)
    }

    pub(super) fn is_needed(&self, name: ManifestHash) -> bool {
        !self.purposes(name).is_empty()
    }

    /// Returns the versions and candidates that have the blob.
    pub(super) fn updates(&self, name: ManifestHash) -> impl Iterator<Item = Arc<FileUpdate>> {
        self.purposes(name).iter().filter_map(Purpose::reported)
    }

    pub(super) fn prefetch(&self, name: ManifestHash) -> Option<&Prefetch> {
        if let [Purpose::Prefetch(prefetch)] = self.purposes(name) { Some(prefetch) } else { None }
    }

    /// Returns the blob of a file's latest version.
    pub(super) fn blob_of(&self, file: &FileId) -> Option<ManifestHash> {
        self.versions.get(file)?.manifest
    }

    pub(super) fn candidates(&self) -> &BTreeMap<FileId, Arc<FileUpdate>> {
        &self.candidates
    }

    /// Makes a file confidential, with the earlier versions that its download still reads.
    pub(super) fn restrict(&mut self, file: &FileId, selector: &Labels) {
        self.selectors.insert(file.clone(), selector.clone());
        self.refresh_readers_of(file);
        let previous = self.blob_of(file).and_then(|name| self.activity(name).previous.clone());
        for name in previous.unwrap_or_default() {
            if !self.is_needed(name) {
                self.set_readers(name, Readers::AnyOf([selector.clone()].into()));
            }
        }
    }

    /// Must follow the update that replaces the file's last confidential version.
    pub(super) fn unrestrict(&mut self, file: &FileId) {
        self.selectors.remove(file);
        self.refresh_readers_of(file);
    }

    /// Returns the labels that a machine needs for the content of a confidential name.
    pub(super) fn selector<'a>(&'a self, purpose: &'a Purpose) -> Option<&'a Labels> {
        match purpose {
            Purpose::Version(update) | Purpose::Candidate(update) => self.selectors.get(&update.file),
            Purpose::Prefetch(prefetch) => prefetch.upload.readers.as_ref(),
        }
    }

    /// The candidate of a file that is not known may be confidential.
    fn is_public(&self, purpose: &Purpose) -> bool {
        let is_unknown = matches!(purpose, Purpose::Candidate(update) if !self.versions.contains_key(&update.file));
        !is_unknown && self.selector(purpose).is_none()
    }

    fn refresh_readers_of(&mut self, file: &FileId) {
        let candidate = self.candidates.get(file).and_then(|candidate| candidate.manifest);
        for name in self.blob_of(file).into_iter().chain(candidate) {
            self.refresh_readers(name);
        }
    }

    /// Whoever may read one purpose may read the blob. Without a purpose it keeps its readers, since it may still
    /// supply chunks.
    fn refresh_readers(&mut self, name: ManifestHash) {
        let purposes = self.purposes(name);
        if purposes.iter().any(|purpose| self.is_public(purpose)) {
            self.set_readers(name, Readers::Everyone);
        } else if !purposes.is_empty() {
            let selectors = purposes.iter().filter_map(|purpose| self.selector(purpose));
            self.set_readers(name, Readers::AnyOf(selectors.cloned().collect()));
        }
    }

    fn set_readers(&mut self, name: ManifestHash, readers: Readers) {
        if self.modify(name, |record| std::mem::replace(&mut record.readers, readers.clone())) != readers {
            self.access.set_readers(name, readers);
        }
    }

    pub(super) fn activity(&self, name: ManifestHash) -> &Activity {
        static IDLE: LazyLock<Activity> = LazyLock::new(Activity::default);
        self.records.get(&name).and_then(|record| record.activity.as_deref()).unwrap_or(&IDLE)
    }

    pub(super) fn update<T>(&mut self, name: ManifestHash, change: impl FnOnce(&mut Activity) -> T) -> T {
        let record = self.records.entry(name).or_default();
        let activity = record.activity.get_or_insert_default();
        let lists = activity.lists();
        let timers = activity.timers();
        let result = change(activity);
        for ((list, was_on), (_, is_on)) in lists.into_iter().zip(activity.lists()) {
            if is_on && !was_on {
                self.lists.insert((list, name));
            } else if was_on && !is_on {
                self.lists.remove(&(list, name));
            }
        }
        for ((timer, before), (_, after)) in timers.into_iter().zip(activity.timers()) {
            if let Some(at) = before {
                self.deadlines.remove(&(at, name, timer));
            }
            self.deadlines.extend(after.map(|at| (at, name, timer)));
        }
        record.activity.take_if(|activity| **activity == Activity::default());
        if record.is_empty() {
            self.records.remove(&name);
        }
        result
    }

    /// Returns the blobs on a list, ordered by hash.
    pub(super) fn list(&self, list: List) -> impl Iterator<Item = ManifestHash> {
        self.list_after(list, None)
    }

    pub(super) fn list_after(&self, list: List, after: Option<ManifestHash>) -> impl Iterator<Item = ManifestHash> {
        let start = after.map_or(Included((list, ManifestHash([0; 32]))), |name| Excluded((list, name)));
        self.lists.range((start, Included((list, ManifestHash([u8::MAX; 32]))))).map(|(_, name)| *name)
    }

    pub(super) fn has_any(&self, list: List) -> bool {
        self.list(list).next().is_some()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, ..)| *at)
    }

    /// Clears and returns the earliest timer, if it is due.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<(ManifestHash, Timer)> {
        let (_, name, timer) = *self.deadlines.first().filter(|(at, ..)| *at <= now)?;
        self.update(name, |activity| match timer {
            Timer::ReportStall => activity.report_at = None,
            Timer::Retry => activity.retry_at = None,
        });
        Some((name, timer))
    }

    fn modify<T>(&mut self, name: ManifestHash, change: impl FnOnce(&mut BlobRecord) -> T) -> T {
        let record = self.records.entry(name).or_default();
        let result = change(record);
        if record.is_empty() {
            self.records.remove(&name);
        }
        result
    }
}

#[cfg(test)]
mod tests;
