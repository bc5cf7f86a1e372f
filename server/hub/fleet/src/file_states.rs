//! One machine's status for every file: a bitmap of positions per phase, and bounded details for the exceptions.

use std::collections::BTreeMap;
use std::io;

use roaring::RoaringBitmap;
use shared::ids::FileId;
use shared::wire::roster::Timing;
use shared::wire::status::{Digests, FileReport, Phase, Progress, Revision};

use crate::versions::{RECENT_POSITIONS, Slot, VersionIndex};

/// The phases in the order of the stored bitmaps, most common first.
const PHASES: [Phase; 6] =
    [Phase::Done, Phase::Skipped, Phase::Announced, Phase::Stored, Phase::DownloadFailed, Phase::ExportFailed];
/// Maximum errors, and maximum progress reports, per machine. Those of the oldest versions are dropped.
const MAX_DETAILS: usize = 64;
/// Maximum reports per machine about versions that the server's peers have not received.
const MAX_UNINDEXED: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct FileStates {
    phases: [RoaringBitmap; PHASES.len()],
    pub(crate) timings: BTreeMap<u32, Timing>,
    pub(crate) errors: BTreeMap<u32, String>,
    progress: BTreeMap<u32, Progress>,
    /// Reports about versions without a position, with their receive times.
    unindexed: BTreeMap<FileId, (FileReport, u64)>,
}

/// A machine's status for one version.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FileState<'a> {
    pub(crate) phase: Phase,
    pub(crate) timing: Option<Timing>,
    pub(crate) progress: Option<&'a Progress>,
    pub(crate) error: Option<&'a String>,
}

impl FileStates {
    pub(crate) fn phase(&self, position: u32) -> Option<Phase> {
        self.by_phase().find(|(_, positions)| positions.contains(position)).map(|(phase, _)| phase)
    }

    pub(crate) fn get(&self, file: &FileId, slots: &[Slot], revision: Revision) -> Option<FileState<'_>> {
        if let Some((report, at_ms)) = self.unindexed.get(file).filter(|(report, _)| report.revision == revision) {
            let (progress, error) = (report.progress.as_ref(), report.error.as_ref());
            return Some(FileState { phase: report.phase, timing: timing(report, *at_ms), progress, error });
        }
        let position = slots.iter().find(|slot| slot.revision == revision)?.position;
        Some(FileState {
            phase: self.phase(position)?,
            timing: self.timings.get(&position).copied(),
            progress: self.progress.get(&position),
            error: self.errors.get(&position),
        })
    }

    /// Returns the versions of a file that the machine has reported, newest first.
    pub(crate) fn history(&self, file: &FileId, slots: &[Slot]) -> impl Iterator<Item = (Revision, Phase)> {
        let unindexed = self.unindexed.get(file).map(|(report, _)| (report.revision, report.phase));
        let indexed = slots.iter().rev().filter_map(|slot| Some((slot.revision, self.phase(slot.position)?)));
        unindexed.into_iter().chain(indexed)
    }

    /// Records the machine's newest version of a file. Returns `false` if there was no space for it.
    pub(crate) fn set(&mut self, index: &VersionIndex, report: FileReport, at_ms: u64) -> bool {
        self.unindexed.remove(&report.file);
        let mut position = None;
        for slot in index.slots(&report.file) {
            if slot.revision == report.revision {
                position = Some(slot.position);
            } else if slot.revision.version >= report.revision.version {
                self.remove(slot.position);
            } else {
                self.progress.remove(&slot.position);
            }
        }
        let Some(position) = position else {
            let has_space = self.unindexed.len() < MAX_UNINDEXED;
            if has_space {
                self.unindexed.insert(report.file.clone(), (report, at_ms));
            }
            return has_space;
        };
        for (phase, positions) in PHASES.into_iter().zip(&mut self.phases) {
            if phase == report.phase {
                positions.insert(position);
            } else {
                positions.remove(position);
            }
        }
        if let Some(timing) = timing(&report, at_ms).filter(|_| index.is_recent(position)) {
            // Each report yields a slightly different estimate. Keep the first.
            let timing =
                self.timings.get(&position).map_or(timing, |first| Timing { arrival: timing.arrival, ..*first });
            put(&mut self.timings, position, Some(timing), RECENT_POSITIONS as usize);
        }
        put(&mut self.errors, position, report.error, MAX_DETAILS);
        put(&mut self.progress, position, report.progress, MAX_DETAILS);
        true
    }

    pub(crate) fn remove(&mut self, position: u32) {
        for positions in &mut self.phases {
            positions.remove(position);
        }
        self.timings.remove(&position);
        self.errors.remove(&position);
        self.progress.remove(&position);
    }

    /// Clears the positions from `first` on, so that an incomplete database cannot mark future versions as done.
    pub(crate) fn remove_from(&mut self, first: u32) {
        for positions in &mut self.phases {
            positions.remove_range(first..);
        }
    }

    /// Removes and returns the report about `revision`, if it arrived before the version had a position.
    pub(crate) fn take_unindexed(&mut self, file: &FileId, revision: Revision) -> Option<(FileReport, u64)> {
        self.unindexed.get(file).filter(|(report, _)| report.revision == revision)?;
        self.unindexed.remove(file)
    }

    /// Starts a synchronisation. Unindexed reports are discarded, so the machine sends them again.
    pub(crate) fn begin_sync(&mut self, index: &VersionIndex) -> Digests {
        self.unindexed.clear();
        self.progress.clear();
        let [done, ..] = &self.phases;
        index.digests(done, |position| self.phase(position))
    }

    pub(crate) fn by_phase(&self) -> impl Iterator<Item = (Phase, &RoaringBitmap)> {
        PHASES.into_iter().zip(&self.phases)
    }

    pub(crate) fn unindexed_files(&self) -> impl Iterator<Item = &FileId> {
        self.unindexed.keys()
    }

    /// Removes the files of the resent `buckets` for which none of the `reported` positions arrived.
    pub(crate) fn end_sync(&mut self, index: &VersionIndex, buckets: u64, reported: &RoaringBitmap) {
        for (id, file) in index.files() {
            let is_missing = |slot: &Slot| slot.key.is_in(buckets) && !reported.contains(slot.position);
            if file.slots.iter().all(is_missing) && !self.unindexed.contains_key(id) {
                file.slots.iter().for_each(|slot| self.remove(slot.position));
            }
        }
    }

    /// Counts the positions of `among` that the machine has reported.
    pub(crate) fn count(&self, among: &RoaringBitmap) -> u32 {
        u32::try_from(self.phases.iter().map(|positions| positions.intersection_len(among)).sum::<u64>())
            .unwrap_or(u32::MAX)
    }

    /// Concatenates the bitmaps in the portable Roaring format.
    pub(crate) fn encode_phases(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for mut positions in self.phases.clone() {
            positions.optimize();
            // Writing to a vector cannot fail.
            drop(positions.serialize_into(&mut bytes));
        }
        bytes
    }

    pub(crate) fn decode_phases(mut bytes: &[u8]) -> io::Result<Self> {
        let mut states = Self::default();
        for positions in &mut states.phases {
            *positions = RoaringBitmap::deserialize_from(&mut bytes)?;
        }
        Ok(states)
    }
}

pub(crate) fn timing(report: &FileReport, received_ms: u64) -> Option<Timing> {
    report.arrival.map(|arrival| Timing {
        announced_ms: received_ms.saturating_sub(arrival.age_ms),
        committed_ms: None,
        arrival,
    })
}

/// Sets or removes the value at `position`, keeping only the `limit` highest positions.
fn put<T>(map: &mut BTreeMap<u32, T>, position: u32, value: Option<T>, limit: usize) {
    match value {
        Some(value) => map.insert(position, value),
        None => map.remove(&position),
    };
    if map.len() > limit {
        map.pop_first();
    }
}
