//! Reduces an overview to its most recent files, or to those that a subscriber may see.

use std::collections::{BTreeMap, BinaryHeap};

use crate::ids::FileId;
use crate::wire::event::Entry;
use crate::wire::file_view::FileView;
use crate::wire::overview::{DeliveryCounters, Overview};

impl Overview {
    /// Returns a copy with only the `limit` most recently touched files.
    #[must_use]
    pub fn recent(&self, limit: u32) -> Self {
        let mut recent = Self { file_limit: limit, files: BTreeMap::new(), ..self.clone_without_files() };
        let mut is_recent = most_recent(&self.files, limit);
        for (file, view) in &self.files {
            if is_recent(view) {
                recent.files.insert(file.clone(), view.clone());
            } else {
                recent.ledger.beyond += u64::from(view.undelivered());
            }
        }
        recent
    }

    /// Returns a redacted copy for a subscriber with access only to files for which `sees` returns true.
    #[must_use]
    pub fn seen(&self, sees: impl Fn(&FileId) -> bool) -> Self {
        let mut part = self.clone_without_files();
        let files = self.files.iter().filter(|(file, _)| sees(file));
        part.files = files.map(|(file, view)| (file.clone(), view.clone())).collect();
        part.trails.retain(|trace| sees(&trace.file));
        // The subscriber gets no events for hidden files, so count only pending changes to visible ones.
        let waiting = part.files.values().map(|view| u64::from(view.undelivered())).sum();
        part.ledger = DeliveryCounters { acknowledged: waiting, ..DeliveryCounters::default() };
        part.conditions.values_mut().for_each(|active| active.detail = String::new());
        let log = self.log.iter().map(|entry| Entry { event: entry.event.seen(&sees), ..*entry });
        part.log = log.filter(|entry| !entry.event.is_hidden()).collect();
        part
    }

    /// Evicts the least recently touched files once the limit is exceeded by 10%, which amortizes the scan.
    pub(super) fn evict_old_files(&mut self) {
        let limit = usize::try_from(self.file_limit).unwrap_or(usize::MAX);
        if self.files.len() > limit.saturating_add(limit / 10) {
            let mut is_recent = most_recent(&self.files, self.file_limit);
            let ledger = &mut self.ledger;
            self.files.retain(|_, view| {
                let is_recent = is_recent(view);
                ledger.beyond += if is_recent { 0 } else { view.undelivered().into() };
                is_recent
            });
        }
    }

    fn clone_without_files(&self) -> Self {
        Self {
            seq: self.seq,
            peers: self.peers.clone(),
            up: self.up,
            files: BTreeMap::new(),
            file_limit: self.file_limit,
            broker: self.broker.clone(),
            bridge: self.bridge.clone(),
            external_bridges: self.external_bridges,
            away_since_ms: self.away_since_ms,
            conditions: self.conditions.clone(),
            faults: self.faults.clone(),
            ledger: self.ledger,
            trails: self.trails.clone(),
            log: self.log.clone(),
        }
    }
}

/// Returns a stateful predicate that selects the `limit` most recently touched files. Call it once per file.
fn most_recent(files: &BTreeMap<FileId, FileView>, limit: u32) -> impl FnMut(&FileView) -> bool + use<> {
    // Heap sort keeps the standard library's larger sort out of the dashboard's WASM.
    let touched = files.values().map(|view| view.touched_seq).collect::<BinaryHeap<u64>>().into_sorted_vec();
    let kept = usize::try_from(limit.max(1)).unwrap_or(usize::MAX);
    let recent = touched.split_at(touched.len().saturating_sub(kept)).1;
    let oldest = recent.first().copied().unwrap_or(0);
    // Loading a catalogue gives all its files the same sequence number, so limit the ties.
    let mut ties = recent.iter().take_while(|touched| **touched == oldest).count();
    move |view| {
        let is_tie = view.touched_seq == oldest && ties > 0;
        ties -= usize::from(is_tie);
        is_tie || view.touched_seq > oldest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::overview::tests::{applied, feed};

    #[test]
    fn least_recently_touched_files_are_evicted() {
        let mut overview = Overview::new(10, true);
        feed(&mut overview, (0..30).map(|n| applied(1, &format!("f{n:02}"), 1)));
        assert!(overview.files.len() <= 11);
        assert!(overview.files.contains_key(&"f29".parse().unwrap()));
        assert!(!overview.files.contains_key(&"f00".parse().unwrap()));
        assert_eq!(overview.recent(3).files.len(), 3);
    }
}
