//! The desired state of the export directory: a function of the catalogue and the filter, independent of arrival order.
//!
//! Each file, in ID order, gets the first of its [candidate paths](ExportPath::candidates) that no older file has. The
//! assignment is maintained incrementally, so that a change costs O(log n) even if all files have the same name.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;

use grapevine_base::transfer_policy::Follow;
use shared::gossip::trust::{Publisher, Trust};
use shared::ids::{FileId, Version};
use shared::wire::update::FileUpdate;

use crate::export::names::{ExportPath, Slot};
use crate::export::scheduler::Trigger;
use crate::export::state::ExportRecord;

#[derive(Debug, Default)]
pub(super) struct Desired {
    filter: Follow,
    pub(super) trust: Trust,
    files: HashMap<FileId, Entry>,
    /// Each file claims its candidate paths up to the first that it wins. The oldest claimant of a slot wins it. The ID
    /// is `None` only in range bounds.
    claims: BTreeSet<(Slot, Option<FileId>)>,
    /// The blob directories of the peers that share the exporter.
    blob_dirs: BTreeSet<Arc<Path>>,
    /// Files to reconcile.
    dirty: BTreeMap<FileId, Trigger>,
}

#[derive(Debug, Default)]
struct Entry {
    /// `None` until a peer reports a version that is at least `exported` or has a more trusted publisher.
    update: Option<Arc<FileUpdate>>,
    /// The version on record at startup. A peer that is catching up must not revert it.
    exported: Option<Version>,
    /// The signer of `update`, or else of the exported version.
    publisher: Publisher,
    is_held: bool,
    /// Whether any version has been held since the start.
    was_held: bool,
    /// For a confidential file, whether the machine may read it.
    is_reader: Option<bool>,
    /// The first candidate path. `None` if the file claims no path.
    preferred: Option<ExportPath>,
    /// Number of candidates lost to older files.
    lost: usize,
}

/// The desired state of one file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Goal {
    pub(super) update: Arc<FileUpdate>,
    pub(super) publisher: Publisher,
    pub(super) target: Target,
    pub(super) is_confidential: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Target {
    Present(ExportPath),
    /// The content has not arrived.
    Pending,
    /// The filter does not select the file.
    Excluded,
    Deleted,
}

impl Desired {
    pub(super) fn new(filter: Follow) -> Self {
        Self { filter, ..Self::default() }
    }

    /// Reserves the path of an earlier export until the catalogue has caught up with it.
    pub(super) fn reserve(&mut self, file: &FileId, ExportRecord { version, publisher, copy, .. }: ExportRecord) {
        let entry = self.files.entry(file.clone()).or_default();
        let by_trust = self.trust.compare(&entry.publisher, &publisher);
        if entry.update.as_ref().is_none_or(|update| by_trust.then(update.version.cmp(&version)).is_lt()) {
            (entry.update, entry.exported, entry.publisher) = (None, Some(version), publisher);
            self.set_preferred(file, copy.map(|copy| copy.path));
        }
    }

    /// Merges a catalogue entry. `blob_dir` is the directory that holds its content, if any.
    pub(super) fn merge(&mut self, update: &Arc<FileUpdate>, publisher: Publisher, blob_dir: Option<&Arc<Path>>) {
        self.blob_dirs.extend(blob_dir.cloned());
        let file = &update.file;
        let entry = self.files.entry(file.clone()).or_default();
        let is_repeat = entry.update.as_ref() == Some(update);
        let order = self.trust.compare(&publisher, &entry.publisher).then_with(|| match &entry.update {
            Some(known) => update.rank().cmp(&known.rank()),
            None => Some(update.version).cmp(&entry.exported),
        });
        if order.is_ge() && self.trust.accepts(&publisher) {
            entry.publisher = publisher;
        } else if !is_repeat {
            return;
        }
        entry.is_held = blob_dir.is_some() || (is_repeat && entry.is_held);
        entry.was_held |= entry.is_held;
        if is_repeat {
            // The reporting peer still needs the result.
            self.dirty.entry(file.clone()).or_insert(Trigger::Recheck);
            return;
        }
        entry.update = Some(Arc::clone(update));
        self.dirty.insert(file.clone(), Trigger::Changed);
        self.select(update);
    }

    /// `is_reader` is `None` if the file is not confidential.
    pub(super) fn set_confidential(&mut self, file: &FileId, is_reader: Option<bool>) {
        let entry = self.files.entry(file.clone()).or_default();
        let has_changed = std::mem::replace(&mut entry.is_reader, is_reader) != is_reader;
        if let Some(update) = entry.update.clone().filter(|_| has_changed && is_reader.is_some()) {
            self.dirty.insert(file.clone(), Trigger::Changed);
            self.select(&update);
        }
    }

    /// Claims or releases a path. A version without content leaves the previous export in place.
    fn select(&mut self, update: &FileUpdate) {
        let is_reader = self.files.get(&update.file).and_then(|entry| entry.is_reader);
        if update.deleted || update.manifest.is_some() || is_reader.is_some() {
            let is_selected = !update.deleted && is_reader != Some(false) && self.filter.wants(update);
            self.set_preferred(&update.file, is_selected.then(|| ExportPath::preferred(update)));
        }
    }

    /// Returns `None` if the file must stay as it is, because no trusted version is known.
    pub(super) fn goal(&self, file: &FileId) -> Option<Goal> {
        let entry = self.files.get(file).filter(|entry| self.trust.accepts(&entry.publisher))?;
        let update = entry.update.clone()?;
        let target = match self.path(file) {
            _ if update.deleted => Target::Deleted,
            Some(path) if entry.is_held => Target::Present(path),
            None if update.manifest.is_some() || entry.is_reader.is_some() => Target::Excluded,
            Some(_) | None => Target::Pending,
        };
        Some(Goal { update, publisher: entry.publisher.clone(), target, is_confidential: entry.is_reader.is_some() })
    }

    pub(super) fn is_forbidden(&self, file: &FileId) -> bool {
        self.files.get(file).is_some_and(|entry| entry.is_reader == Some(false))
    }

    pub(super) fn is_confidential(&self, file: &FileId) -> bool {
        self.files.get(file).is_some_and(|entry| entry.is_reader.is_some())
    }

    pub(super) fn blob_dirs(&self) -> Vec<Arc<Path>> {
        self.blob_dirs.iter().cloned().collect()
    }

    /// Returns the file that is entitled to `slot`.
    pub(super) fn winner(&self, slot: Slot) -> Option<&FileId> {
        self.claims.range((slot, None)..).next().filter(|(claimed, _)| *claimed == slot)?.1.as_ref()
    }

    pub(super) fn mark(&mut self, file: FileId, trigger: Trigger) {
        self.dirty.entry(file).and_modify(|known| *known = trigger.max(*known)).or_insert(trigger);
    }

    pub(super) fn mark_all(&mut self) {
        self.dirty = self.files.keys().map(|file| (file.clone(), Trigger::Changed)).collect();
    }

    /// Leaves out new files until their content arrives. A job that was still waiting then would run a second time.
    pub(super) fn take_dirty(&mut self) -> BTreeMap<FileId, Trigger> {
        let is_awaited = |entry: &Entry| entry.preferred.is_some() && entry.exported.is_none() && !entry.was_held;
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.retain(|file, _| !self.files.get(file).is_some_and(is_awaited));
        dirty
    }

    fn path(&self, file: &FileId) -> Option<ExportPath> {
        let entry = self.files.get(file)?;
        entry.preferred.clone()?.candidates(file).nth(entry.lost)
    }

    fn set_preferred(&mut self, file: &FileId, preferred: Option<ExportPath>) {
        if self.files.get(file).is_some_and(|entry| entry.preferred == preferred) {
            return;
        }
        // A promoted file vacates its own path in turn.
        let mut vacated = self.withdraw(file, None);
        while let Some(heir) = vacated.and_then(|slot| self.winner(slot)).cloned() {
            vacated = self.withdraw(&heir, vacated);
            self.mark(heir, Trigger::Changed);
        }
        self.files.entry(file.clone()).or_default().preferred = preferred;
        self.claim(file.clone());
    }

    /// Withdraws a file's claims after the one on `keep`, or all of them. Returns the slot that the file had won.
    fn withdraw(&mut self, file: &FileId, keep: Option<Slot>) -> Option<Slot> {
        let entry = self.files.get_mut(file)?;
        let slots = entry.preferred.clone()?.candidates(file).map(|path| path.slot());
        let mut slots: Vec<_> = slots.take(entry.lost + 1).collect();
        let kept = slots.iter().position(|slot| Some(*slot) == keep);
        entry.lost = kept.unwrap_or(0);
        let withdrawn = slots.split_off(kept.map_or(0, |index| index + 1));
        for slot in &withdrawn {
            self.claims.remove(&(*slot, Some(file.clone())));
        }
        withdrawn.last().copied()
    }

    /// Claims a file's current candidate. In each conflict, the younger file moves on to its next candidate.
    fn claim(&mut self, mut file: FileId) {
        while let Some(slot) = self.path(&file).map(|path| path.slot()) {
            let rival = self.winner(slot).cloned();
            self.claims.insert((slot, Some(file.clone())));
            let Some(rival) = rival else { return };
            file = file.max(rival);
            self.files.entry(file.clone()).or_default().lost += 1;
            self.mark(file.clone(), Trigger::Changed);
        }
    }
}
