//! Holds each [`EarlyCopy`] until its release is unpacked. Discarding one only costs time. All functions block.

use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use grapevine_tree::unpack::early_copy::{EarlyCopy, Part};
use parking_lot::Mutex;
use shared::ids::ManifestHash;

/// Each early copy is an open file. Further files are copied after their download.
const MAX_COPIES: usize = 64;

/// The early copies of all deployments. One part is written at a time, which bounds the memory.
#[derive(Debug, Default)]
pub struct EarlyCopies(Mutex<Open>);

#[derive(Debug, Default)]
struct Open {
    copies: Vec<Held>,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct Held {
    blob: ManifestHash,
    range: Range<u64>,
    releases_dir: PathBuf,
    device: u64,
    copy: EarlyCopy,
}

impl EarlyCopies {
    /// Begins a copy of a range of `blob`. Returns `false` if there are too many.
    pub fn begin(&self, blob: ManifestHash, range: Range<u64>, releases_dir: PathBuf) -> io::Result<bool> {
        let mut open = self.0.lock();
        if open.copies.len() >= MAX_COPIES {
            return Ok(false);
        }

        let copy = EarlyCopy::create(&releases_dir, range.clone())?;
        let device = releases_dir.metadata()?.dev();
        open.copies.push(Held { blob, range, releases_dir, device, copy });
        Ok(true)
    }

    /// Writes a part of the copy of `range`, unless that has been taken or discarded. `read` must verify the bytes.
    pub fn write(
        &self,
        blob: ManifestHash,
        range: &Range<u64>,
        part: &Part,
        read: impl FnOnce(&mut [u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut open = self.0.lock();
        let Open { copies, buffer } = &mut *open;
        let Some(held) = copies.iter_mut().find(|held| held.blob == blob && held.range == *range) else {
            return Ok(());
        };
        held.copy.write(part, buffer, read)
    }

    pub fn discard(&self, blob: ManifestHash) {
        self.close(|held| held.blob == blob);
    }

    /// Discards the copies on the disk of `dir`.
    pub(super) fn discard_on(&self, dir: &Path) {
        if let Ok(found) = dir.metadata() {
            self.close(|held| held.device == found.dev());
        }
    }

    pub(super) fn take(&self, blob: ManifestHash, releases_dir: &Path) -> Vec<EarlyCopy> {
        let mut open = self.0.lock();
        open.buffer = Vec::new();
        let taken = open.copies.extract_if(.., |held| held.blob == blob && held.releases_dir == releases_dir);
        taken.map(|held| held.copy).collect()
    }

    /// Closes the files under the lock, so that a concurrent space check waits for their space.
    fn close(&self, is_selected: impl Fn(&Held) -> bool) {
        let mut open = self.0.lock();
        open.buffer = Vec::new();
        open.copies.retain(|held| !is_selected(held));
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn copies_make_way_only_on_their_own_disk() {
        let dir = tempfile::tempdir().unwrap();
        let blob = ManifestHash([1; 32]);
        let copies = EarlyCopies::default();
        for (full, kept) in [(Path::new("/proc"), 1), (dir.path(), 0)] {
            assert!(copies.begin(blob, 0..1, dir.path().to_owned()).unwrap());
            copies.discard_on(full);
            assert_eq!(copies.take(blob, dir.path()).len(), kept);
        }
    }
}
