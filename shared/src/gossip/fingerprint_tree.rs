//! A mergeable keyed set that maintains range fingerprints for reconciliation.
//!
//! Entries are ordered by the hash of their name, so ranges are hexadecimal prefixes of roughly equal size.
//! Fingerprints of the upper levels are updated on every merge and read in O(1). Those of leaf ranges are computed in
//! O(`ENTRIES_PER_RANGE`).
//!
//! The `negentropy` crate does not fit: its storage is sealed for each session and rebuilt in O(n), whereas this set
//! changes constantly and is reconciled with several neighbours at once.

use std::sync::Arc;

use crate::wire::peer::{Fingerprint, Key, Prefix};

/// Subranges per range: one for each hexadecimal digit.
const FANOUT: u64 = 16;
const DIGIT_BITS: u32 = 4;
/// Average leaf size above which leaf ranges are split. Listing 32 entries costs 1 kB; splitting costs a round trip and
/// 16 fingerprints.
const ENTRIES_PER_RANGE: u64 = 32;
/// Maximum tree depth. Its 16^5 leaf ranges are enough for 33 million entries.
const MAX_DEPTH: u32 = 5;

pub trait Entry: Clone + PartialEq {
    /// Returns a hash of the entry's name. Must be the same on every peer.
    fn key(&self) -> Key;
    /// Returns a hash of the whole entry. Must be the same on every peer.
    fn hash(&self) -> u64;
    /// Whether this entry supersedes `other`, which has the same key. Must define a total order.
    fn replaces(&self, other: &Self) -> bool;
}

impl<T: Entry> Entry for Arc<T> {
    fn key(&self) -> Key {
        T::key(self)
    }

    fn hash(&self) -> u64 {
        T::hash(self)
    }

    fn replaces(&self, other: &Self) -> bool {
        T::replaces(self, other)
    }
}

/// Hashes an entry's name into its key.
pub fn key_of(name: &[u8]) -> Key {
    let hash = blake3::hash(name);
    hash.as_bytes().first_chunk().map_or(Key(0), |bytes| Key(u128::from_be_bytes(*bytes)))
}

pub const FULL_RANGE: Prefix = Prefix { depth: 0, digits: 0 };

impl Prefix {
    /// Returns the first and last key of the range, or `None` if the prefix is invalid.
    fn bounds(self) -> Option<(Key, Key)> {
        let bits = DIGIT_BITS * u32::from(self.depth);
        if bits > u64::BITS || self.digits.checked_shr(bits).unwrap_or(0) != 0 {
            return None;
        }
        let free = u128::BITS - bits;
        let first = u128::from(self.digits).checked_shl(free).unwrap_or(0);
        Some((Key(first), Key(first | u128::MAX.checked_shr(bits).unwrap_or(0))))
    }

    /// Returns the 16 subranges, or none at the maximum depth.
    pub(crate) fn children(self) -> impl Iterator<Item = Self> {
        let divisible = DIGIT_BITS * u32::from(self.depth) < u64::BITS;
        let children = if divisible { 0..FANOUT } else { 0..0 };
        children.map(move |digit| Self { depth: self.depth + 1, digits: (self.digits << DIGIT_BITS) | digit })
    }
}

impl Fingerprint {
    fn add(&mut self, hash: u64) {
        self.count = self.count.saturating_add(1);
        self.sum = self.sum.wrapping_add(hash);
    }

    fn remove(&mut self, hash: u64) {
        self.count = self.count.saturating_sub(1);
        self.sum = self.sum.wrapping_sub(hash);
    }
}

#[derive(Debug, Clone)]
struct Slot<T> {
    key: Key,
    hash: u64,
    entry: T,
}

/// A set that keeps the newest entry for each key and a fingerprint for each key range.
#[derive(Debug, Clone)]
pub struct FingerprintTree<T> {
    /// The leaf ranges, each sorted by key. Short vectors cause fewer cache misses than tree nodes, and cache misses
    /// dominate the cost of a merge.
    ranges: Vec<Vec<Slot<T>>>,
    /// Prefix length of a leaf range, in hexadecimal digits.
    depth: u32,
    /// Cached fingerprints of the levels above the leaves, starting at depth 1.
    levels: Vec<Vec<Fingerprint>>,
    total: Fingerprint,
}

impl<T> Default for FingerprintTree<T> {
    fn default() -> Self {
        Self { ranges: vec![Vec::new()], depth: 0, levels: Vec::new(), total: Fingerprint::default() }
    }
}

impl<T: PartialEq> PartialEq for FingerprintTree<T> {
    fn eq(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|tree| tree.ranges.iter().flatten().map(|slot| &slot.entry));
        self.total == other.total && ours.eq(theirs)
    }
}

impl<T: Eq> Eq for FingerprintTree<T> {}

impl<T: Entry> FingerprintTree<T> {
    /// Inserts `entry` if it is new or supersedes the existing one. Returns whether the set changed.
    pub fn merge(&mut self, entry: T) -> bool {
        let key = entry.key();
        if self.get(key).is_some_and(|known| !entry.replaces(known)) {
            return false;
        }
        self.put(key, entry);
        true
    }

    /// Inserts `entry`, overwriting any entry at `key`.
    pub(crate) fn put(&mut self, key: Key, entry: T) {
        let hash = entry.hash();
        let slot = Slot { key, hash, entry };
        let Some(range) = self.ranges.get_mut(range_index(key, self.depth)) else { return };
        let previous = match range.binary_search_by_key(&key, |slot| slot.key) {
            Ok(found) => range.get_mut(found).map(|known| std::mem::replace(known, slot).hash),
            Err(here) => {
                range.insert(here, slot);
                None
            }
        };
        self.update_fingerprints(key, |fingerprint| {
            if let Some(previous) = previous {
                fingerprint.remove(previous);
            }
            fingerprint.add(hash);
        });
        self.split_if_full();
    }

    pub(crate) fn remove(&mut self, key: Key) -> Option<T> {
        let range = self.ranges.get_mut(range_index(key, self.depth))?;
        let found = range.binary_search_by_key(&key, |slot| slot.key).ok()?;
        let slot = range.remove(found);
        self.update_fingerprints(key, |fingerprint| fingerprint.remove(slot.hash));
        Some(slot.entry)
    }

    pub fn get(&self, key: Key) -> Option<&T> {
        self.slot(key).map(|slot| &slot.entry)
    }

    /// Loads the leaves of `keys` into the CPU cache. These loads overlap, whereas those of successive merges cannot.
    pub(super) fn prefetch(&self, keys: &[Key]) {
        let leaves: Vec<&[Slot<T>]> =
            keys.iter().filter_map(|key| self.ranges.get(range_index(*key, self.depth)).map(Vec::as_slice)).collect();
        std::hint::black_box(leaves.into_iter().flatten().fold(0, |sum, slot| sum ^ slot.hash));
    }

    pub(crate) fn hash_of(&self, key: Key) -> Option<u64> {
        self.slot(key).map(|slot| slot.hash)
    }

    /// Iterates over all entries in key order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.ranges.iter().flatten().map(|slot| &slot.entry)
    }

    pub fn len(&self) -> usize {
        usize::try_from(self.total.count).unwrap_or(usize::MAX)
    }

    pub fn is_empty(&self) -> bool {
        self.total.count == 0
    }

    /// Returns the fingerprint of the whole set.
    pub fn total(&self) -> Fingerprint {
        self.total
    }

    /// Returns the fingerprint of `range`, or `None` if it is narrower than a leaf and thus small enough to list.
    pub(crate) fn short(&self, range: Prefix) -> Option<Fingerprint> {
        let Some(level) = usize::from(range.depth).checked_sub(1) else { return Some(self.total) };
        let digits = usize::try_from(range.digits).ok()?;
        if u32::from(range.depth) == self.depth {
            return self.ranges.get(digits).map(|slots| fingerprint_of(slots));
        }
        self.levels.get(level)?.get(digits).copied()
    }

    /// Iterates over the entries in `range` with their keys and hashes, starting at `from`.
    pub fn range(&self, range: Prefix, from: Key) -> impl Iterator<Item = (Key, u64, &T)> {
        let (first, last) = range.bounds().unwrap_or((Key(u128::MAX), Key(0)));
        let first = first.max(from);
        let ranges =
            self.ranges.get(range_index(first, self.depth)..=range_index(last, self.depth)).unwrap_or_default();
        let slots =
            ranges.iter().flat_map(move |slots| slots.iter().skip(slots.partition_point(|slot| slot.key < first)));
        slots.take_while(move |slot| slot.key <= last).map(|slot| (slot.key, slot.hash, &slot.entry))
    }

    fn slot(&self, key: Key) -> Option<&Slot<T>> {
        let range = self.ranges.get(range_index(key, self.depth))?;
        range.get(range.binary_search_by_key(&key, |slot| slot.key).ok()?)
    }

    fn update_fingerprints(&mut self, key: Key, change: impl Fn(&mut Fingerprint)) {
        change(&mut self.total);
        for (depth, level) in (1..).zip(&mut self.levels) {
            if let Some(fingerprint) = level.get_mut(range_index(key, depth)) {
                change(fingerprint);
            }
        }
    }

    /// Splits all leaf ranges once their average size exceeds [`ENTRIES_PER_RANGE`].
    fn split_if_full(&mut self) {
        let ranges = FANOUT.saturating_pow(self.depth);
        if self.depth >= MAX_DEPTH || u64::from(self.total.count) <= ENTRIES_PER_RANGE * ranges {
            return;
        }
        if self.depth > 0 {
            self.levels.push(self.ranges.iter().map(|slots| fingerprint_of(slots)).collect());
        }
        self.depth += 1;
        let depth = self.depth;
        let mut slots = std::mem::take(&mut self.ranges).into_iter().flatten().peekable();
        let children = 0..usize::try_from(ranges * FANOUT).unwrap_or(0);
        let child =
            |number| std::iter::from_fn(|| slots.next_if(|slot| range_index(slot.key, depth) == number)).collect();
        self.ranges = children.map(child).collect();
    }
}

fn fingerprint_of<T>(slots: &[Slot<T>]) -> Fingerprint {
    let mut fingerprint = Fingerprint::default();
    for slot in slots {
        fingerprint.add(slot.hash);
    }
    fingerprint
}

/// Returns the index of the range that contains `key` at `depth`.
fn range_index(key: Key, depth: u32) -> usize {
    usize::try_from(key.0.checked_shr(u128::BITS - DIGIT_BITS * depth).unwrap_or(0)).unwrap_or(usize::MAX)
}

impl<T: Entry> FromIterator<T> for FingerprintTree<T> {
    fn from_iter<I: IntoIterator<Item = T>>(entries: I) -> Self {
        let mut tree = Self::default();
        for entry in entries {
            tree.merge(entry);
        }
        tree
    }
}
