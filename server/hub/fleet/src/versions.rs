//! Assigns each file version in the overlay a position, so that a machine's state fits in a few compressed bitmaps.
//! Only the server's own peers add versions: reports cannot grow or evict them.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use grapevine_base::names::name_key;
use grapevine_storage::store::metadata::FileRecord;
use roaring::RoaringBitmap;
use shared::gossip::trust::{Publisher, Trust};
use shared::ids::{FileId, Version};
use shared::wire::labels::Labels;
use shared::wire::status::{DigestKey, Digests, NameKey, Phase, Revision};
use shared::wire::update::FileUpdate;

/// Versions per file whose rollout status is kept.
const MAX_REVISIONS: usize = 16;
/// Number of most recent positions for which timings are kept and events are published.
pub(crate) const RECENT_POSITIONS: u32 = 256;

pub(crate) fn key_of(update: &FileUpdate) -> Option<NameKey> {
    Some(name_key(update.owner.as_ref()?, &update.name))
}

#[derive(Debug, Default)]
pub(crate) struct VersionIndex {
    pub(crate) trust: Trust,
    files: HashMap<FileId, IndexedFile>,
    /// The position of each file's latest version, excluding deleted files.
    live: RoaringBitmap,
    /// The same for deleted files.
    pub(crate) deleted: RoaringBitmap,
    /// The positions in `live`, by name.
    named: BTreeSet<(NameKey, u32)>,
    /// The positions in `live` whose files have another version with the same or a higher number.
    pub(crate) contested: RoaringBitmap,
    /// The positions in `live` that have, or have had, readers.
    pub(crate) confidential: RoaringBitmap,
    /// The positions that have entered or left any of these sets since the standings were refreshed.
    pub(crate) changed: RoaringBitmap,
    /// The position of each file's last slot.
    newest: RoaringBitmap,
    /// The digests of a machine that is done with every position in `newest`.
    all_done: Digests,
    by_position: HashMap<u32, FileId>,
    next: u32,
    unsaved: HashSet<FileId>,
}

#[derive(Debug, Default)]
pub(crate) struct IndexedFile {
    /// Sorted by version. Replaced forged versions stay, because machines may still have them.
    pub(crate) slots: Vec<Slot>,
    /// The overlay's current version and its position. Not stored: the peers supply it at each start.
    latest: Option<(Arc<FileUpdate>, u32)>,
    /// The signer of `latest`.
    publisher: Publisher,
    /// The selector of a confidential file, and the version at which it was last set or removed.
    readers: Option<Box<(Version, Option<Labels>)>>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Slot {
    pub(crate) position: u32,
    pub(crate) revision: Revision,
    pub(crate) key: DigestKey,
}

/// The effect of [`VersionIndex::register`].
#[derive(Debug)]
pub(crate) struct Registered {
    /// The position of an old version that was dropped to make space.
    pub(crate) evicted: Option<u32>,
    /// Whether the previous latest version had a higher number.
    pub(crate) is_rollback: bool,
}

impl VersionIndex {
    /// Makes `update` the file's latest version. Returns `None` if it already is, or a newer or more trusted one is.
    pub(crate) fn register(&mut self, update: &Arc<FileUpdate>, publisher: Publisher) -> Option<Registered> {
        let file = self.files.entry(update.file.clone()).or_default();
        let latest = file.latest.as_ref().map(|(latest, _)| latest);
        let by_trust = self.trust.compare(&publisher, &file.publisher);
        if latest.is_some_and(|latest| by_trust.then_with(|| update.rank().cmp(&latest.rank())).is_lt()) {
            return None;
        }
        file.publisher = publisher;
        if latest == Some(update) {
            return None;
        }
        let is_rollback = latest.is_some_and(|latest| latest.version > update.version);
        let revision = Revision::of(update);
        let position = self.position(&update.file, revision).unwrap_or_else(|| {
            let position = self.next;
            self.insert(&update.file, revision, position);
            self.unsaved.insert(update.file.clone());
            position
        });
        let file = self.files.get_mut(&update.file)?;
        if let Some((former, previous)) = file.latest.replace((Arc::clone(update), position)) {
            self.changed.insert(previous);
            for positions in [&mut self.live, &mut self.deleted, &mut self.contested, &mut self.confidential] {
                positions.remove(previous);
            }
            if let Some(key) = key_of(&former) {
                self.named.remove(&(key, previous));
            }
        }
        self.changed.insert(position);
        if update.deleted {
            self.deleted.insert(position);
        } else {
            let is_rival = |slot: &Slot| slot.position != position && slot.revision.version >= update.version;
            self.live.insert(position);
            self.named.extend(key_of(update).map(|key| (key, position)));
            self.contested.extend(file.slots.iter().any(is_rival).then_some(position));
            self.confidential.extend(file.readers.as_ref().is_some_and(|it| it.1.is_some()).then_some(position));
        }
        let oldest = file.slots.iter().position(|slot| slot.position != position);
        let evicted = oldest.filter(|_| file.slots.len() > MAX_REVISIONS);
        let evicted = evicted.map(|index| file.slots.remove(index).position);
        if let Some(position) = &evicted {
            self.by_position.remove(position);
        }
        Some(Registered { evicted, is_rollback })
    }

    pub(crate) fn insert(&mut self, file: &FileId, revision: Revision, position: u32) {
        let slots = &mut self.files.entry(file.clone()).or_default().slots;
        let index = slots.partition_point(|slot| slot.revision.version <= revision.version);
        let key = DigestKey::new(file, revision);
        if index == slots.len() {
            if let Some(previous) = slots.last() {
                self.newest.remove(previous.position);
                self.all_done.remove(previous.key, Phase::Done);
            }
            self.newest.insert(position);
            self.all_done.add(key, Phase::Done);
        }
        self.by_position.insert(position, file.clone());
        slots.reserve_exact(1);
        slots.insert(index, Slot { position, revision, key });
        self.next = self.next.max(position.saturating_add(1));
    }

    /// Ignores a peer that lags behind another.
    pub(crate) fn set_readers(&mut self, update: &FileUpdate, readers: Option<Labels>) {
        let IndexedFile { readers: known, latest, .. } = self.files.entry(update.file.clone()).or_default();
        self.changed.extend(latest.as_ref().map(|(_, position)| *position));
        self.confidential.extend(latest.iter().filter(|(it, _)| readers.is_some() && !it.deleted).map(|(_, at)| *at));
        if known.as_ref().is_none_or(|known| known.0 <= update.version) {
            *known = Some(Box::new((update.version, readers)));
        }
    }

    pub(crate) fn readers(&self, file: &FileId) -> Option<&Labels> {
        self.files.get(file)?.readers.as_ref()?.1.as_ref()
    }

    /// Returns the revision under which machines report a version. That of a confidential one has no hash.
    pub(crate) fn revision(&self, file: &FileRecord) -> Revision {
        Revision::new(file.version, file.content.filter(|_| self.readers(&file.id).is_none()))
    }

    pub(crate) fn slots(&self, file: &FileId) -> &[Slot] {
        self.files.get(file).map_or(&[], |file| &file.slots)
    }

    pub(crate) fn position(&self, file: &FileId, revision: Revision) -> Option<u32> {
        self.slots(file).iter().find(|slot| slot.revision == revision).map(|slot| slot.position)
    }

    pub(crate) fn latest(&self, file: &FileId) -> Option<&Arc<FileUpdate>> {
        self.files.get(file)?.latest.as_ref().map(|(update, _)| update)
    }

    /// Returns the number of the file's latest version, if that version is signed.
    pub(crate) fn signed_version(&self, file: &FileId) -> Option<Version> {
        let file = self.files.get(file).filter(|file| file.publisher.is_some())?;
        file.latest.as_ref().map(|(update, _)| update.version)
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = (&FileId, &IndexedFile)> {
        self.files.iter()
    }

    pub(crate) fn live(&self) -> &RoaringBitmap {
        &self.live
    }

    pub(crate) fn latest_at(&self, position: u32) -> Option<&Arc<FileUpdate>> {
        self.latest(self.by_position.get(&position)?)
    }

    /// Returns the positions of the latest versions of the files with a name.
    pub(crate) fn named(&self, key: NameKey) -> impl Iterator<Item = u32> {
        self.named.range((key, 0)..=(key, u32::MAX)).map(|(_, position)| *position)
    }

    /// Computes a machine's digests, visiting only the files whose newest position is not in `done`.
    pub(crate) fn digests(&self, done: &RoaringBitmap, phase: impl Fn(u32) -> Option<Phase>) -> Digests {
        let mut digests = self.all_done.clone();
        for file in (&self.newest - done).iter().filter_map(|position| self.by_position.get(&position)) {
            let slots = self.slots(file);
            if let Some(newest) = slots.last() {
                digests.remove(newest.key, Phase::Done);
            }
            if let Some((key, phase)) = slots.iter().rev().find_map(|slot| Some((slot.key, phase(slot.position)?))) {
                digests.add(key, phase);
            }
        }
        digests
    }

    pub(crate) fn next_position(&self) -> u32 {
        self.next
    }

    pub(crate) fn is_recent(&self, position: u32) -> bool {
        position.saturating_add(RECENT_POSITIONS) >= self.next
    }

    /// Returns the files whose versions changed since the previous call.
    pub(crate) fn take_unsaved(&mut self) -> HashMap<FileId, Vec<Slot>> {
        let unsaved = std::mem::take(&mut self.unsaved);
        unsaved.into_iter().map(|file| (file.clone(), self.slots(&file).to_vec())).collect()
    }
}
