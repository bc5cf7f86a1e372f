//! A bitset of chunk indices.

use crate::wire::content::Run;

const WORD_BITS: u32 = u64::BITS;

/// A growable bitset with a cached element count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BitSet {
    words: Vec<u64>,
    count: u32,
}

impl BitSet {
    /// Returns the set `0..end`.
    pub fn below(end: u32) -> Self {
        let mut all = Self::default();
        all.insert_run(Run { first: 0, count: end });
        all
    }

    pub fn count(&self) -> u32 {
        self.count
    }

    pub fn contains(&self, number: u32) -> bool {
        self.word(number / WORD_BITS) & bit(number) != 0
    }

    /// Returns the 64-bit word at index `word_index`, or 0 if out of range.
    pub(crate) fn word(&self, word_index: u32) -> u64 {
        self.words.get(index(word_index)).copied().unwrap_or(0)
    }

    /// Inserts `number` and returns whether it was absent.
    pub fn insert(&mut self, number: u32) -> bool {
        let word_index = index(number / WORD_BITS);
        if word_index >= self.words.len() {
            self.words.resize(word_index + 1, 0);
        }
        let Some(word) = self.words.get_mut(word_index).filter(|word| **word & bit(number) == 0) else { return false };
        *word |= bit(number);
        self.count += 1;
        true
    }

    /// Removes `number` and returns whether it was present.
    pub fn remove(&mut self, number: u32) -> bool {
        let word = self.words.get_mut(index(number / WORD_BITS)).filter(|word| **word & bit(number) != 0);
        let Some(word) = word else { return false };
        *word &= !bit(number);
        self.count -= 1;
        true
    }

    /// Inserts every index in `run` and returns how many were absent.
    pub fn insert_run(&mut self, run: Run) -> u32 {
        let before = self.count;
        let words = index(run.end().div_ceil(WORD_BITS));
        if run.count > 0 && words > self.words.len() {
            self.words.resize(words, 0);
        }
        for (word_index, mask) in word_masks(run) {
            if let Some(word) = self.words.get_mut(index(word_index)) {
                self.count += (mask & !*word).count_ones();
                *word |= mask;
            }
        }
        self.count - before
    }

    /// Removes all indices greater than or equal to `end`.
    pub fn truncate(&mut self, end: u32) {
        self.words.truncate(index(end.div_ceil(WORD_BITS)));
        if let Some(last) = self.words.get_mut(index(end / WORD_BITS)) {
            *last &= bit(end) - 1;
        }
        self.count = self.words.iter().map(|word| word.count_ones()).sum();
    }

    /// Iterates over runs of consecutive indices in ascending order.
    pub fn runs(&self) -> impl Iterator<Item = Run> {
        let words = u32::try_from(self.words.len()).unwrap_or(u32::MAX);
        let mut from = 0;
        std::iter::from_fn(move || {
            let first = next(words, from, |word_index| self.word(word_index))?;
            let end = next(words, first, |word_index| !self.word(word_index)).unwrap_or(words * WORD_BITS);
            from = end;
            Some(Run { first, count: end - first })
        })
    }
}

/// Returns the `(word index, bit mask)` pairs that cover `run`.
pub(crate) fn word_masks(run: Run) -> impl Iterator<Item = (u32, u64)> {
    let (first, end) = (run.first, run.end());
    (first / WORD_BITS..end.div_ceil(WORD_BITS)).map(move |word_index| {
        let from = u64::MAX << first.saturating_sub(word_index * WORD_BITS).min(WORD_BITS - 1);
        let until = u64::MAX >> (word_index * WORD_BITS + WORD_BITS).saturating_sub(end).min(WORD_BITS - 1);
        (word_index, from & until)
    })
}

/// Finds the first set bit at or after `start`, wrapping around, in the bitset `word(0)..word(words)`.
pub(crate) fn next_set_wrapping(words: u32, start: u32, word: impl Fn(u32) -> u64) -> Option<u32> {
    next(words, start, &word).or_else(|| next(words.min(start.div_ceil(WORD_BITS)), 0, &word))
}

fn next(words: u32, start: u32, word: impl Fn(u32) -> u64) -> Option<u32> {
    let first = start / WORD_BITS;
    (first..words).find_map(|word_index| {
        let from = if word_index == first { u64::MAX << (start % WORD_BITS) } else { u64::MAX };
        let bits = word(word_index) & from;
        (bits != 0).then(|| word_index * WORD_BITS + bits.trailing_zeros())
    })
}

fn bit(number: u32) -> u64 {
    1 << (number % WORD_BITS)
}

fn index(word_index: u32) -> usize {
    usize::try_from(word_index).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_btree_set(steps in vec((any::<bool>(), 0_u32..300), 0..200), end in 0_u32..300) {
            let (mut bits, mut set) = (BitSet::default(), BTreeSet::new());
            for (adds, number) in steps {
                if adds {
                    prop_assert_eq!(bits.insert(number), set.insert(number));
                } else {
                    prop_assert_eq!(bits.remove(number), set.remove(&number));
                }
            }
            bits.truncate(end);
            set.retain(|number| *number < end);
            prop_assert_eq!(usize::try_from(bits.count()).unwrap(), set.len());
            prop_assert!((0..400).all(|number| bits.contains(number) == set.contains(&number)));
            let listed: Vec<u32> = bits.runs().flat_map(|run| run.first..run.end()).collect();
            prop_assert!(listed.iter().eq(set.iter()));
            let mut again = BitSet::default();
            prop_assert_eq!(bits.runs().map(|run| again.insert_run(run)).sum::<u32>(), bits.count());
        }

        #[test]
        fn insert_run_matches_single_inserts(runs in vec((0_u32..300, 0_u32..200), 0..9)) {
            let (mut at_once, mut one_by_one) = (BitSet::default(), BitSet::default());
            for (first, count) in runs {
                let new = (first..first + count).filter(|number| one_by_one.insert(*number)).count();
                prop_assert_eq!(usize::try_from(at_once.insert_run(Run { first, count })).unwrap(), new);
                prop_assert_eq!(at_once.count(), one_by_one.count());
                prop_assert!((0..600).all(|number| at_once.contains(number) == one_by_one.contains(number)));
            }
        }

        #[test]
        fn search_wraps_around(set in btree_set(0_u32..256, 0..20), start in 0_u32..256) {
            let mut bits = BitSet::default();
            for number in &set {
                bits.insert(*number);
            }
            let expected = set.range(start..).next().or_else(|| set.first()).copied();
            prop_assert_eq!(next_set_wrapping(4, start, |place| bits.word(place)), expected);
        }
    }

    #[test]
    fn below_yields_one_run() {
        assert_eq!(BitSet::below(130).runs().collect::<Vec<_>>(), [Run { first: 0, count: 130 }]);
        assert_eq!(BitSet::below(0).runs().next(), None);
    }
}
