//! Copies a large single file out of its blob during the download, so that little is left to unpack afterwards.
//!
//! The copy has no name until it is complete, so a crash leaves nothing behind. Directories are not copied early,
//! because chunks arrive in random order and an archive can only be parsed from its start.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::Path;

use grapevine_blob::{Blob, Download};
use rustix::fs::{Mode, OFlags, ioctl_ficlone, open};
use shared::wire::directory::{self, TRAILER};

use crate::direct;

#[derive(Debug)]
pub struct EarlyCopy {
    file: File,
    /// The offsets of the parts that have been written.
    copied: BTreeSet<u64>,
    copied_bytes: u64,
}

impl EarlyCopy {
    /// Starts a copy on the file system of `dir`.
    ///
    /// # Errors
    /// Fails if the file system has no unnamed files.
    pub fn create(dir: &Path) -> io::Result<Self> {
        let file = open(dir, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)?.into();
        Ok(Self { file, copied: BTreeSet::new(), copied_bytes: 0 })
    }

    /// Copies the parts that have arrived. Returns `false` if the copy is useless: the blob is a directory, or the file
    /// system can clone it.
    ///
    /// # Errors
    /// Fails on an I/O error, after which the copy must be dropped.
    pub fn advance(&mut self, download: &dyn Download) -> io::Result<bool> {
        let blob = download.blob();
        if !download.is_verified(0..TRAILER.len() as u64) {
            return Ok(true);
        }
        let is_cloned = || blob.as_plain().is_some_and(|whole| ioctl_ficlone(&self.file, whole).is_ok());
        if self.copied.is_empty() && (directory::is_directory(&mut blob.reader())? || is_cloned()) {
            return Ok(false);
        }
        self.copy(blob, |offset, len| download.is_verified(offset..offset + len)).map(|()| true)
    }

    pub fn copied_bytes(&self) -> u64 {
        self.copied_bytes
    }

    /// Copies the remaining parts from the complete blob.
    pub(super) fn finish(mut self, blob: &Blob) -> io::Result<File> {
        self.copy(blob, |_, _| true).map(|()| self.file)
    }

    fn copy(&mut self, blob: &Blob, is_ready: impl Fn(u64, u64) -> bool) -> io::Result<()> {
        direct::write_parts(blob.size_bytes(), &self.file, |buffer, offset| {
            let len = buffer.len() as u64;
            if self.copied.contains(&offset) || !is_ready(offset, len) {
                return Ok(false);
            }
            blob.read_exact_at(buffer, offset)?;
            self.copied.insert(offset);
            self.copied_bytes += len;
            Ok(true)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::ops::Range;
    use std::os::unix::fs::FileExt as _;

    use shared::wire::deployment::Attributes;

    use super::*;
    use crate::pack::Source;
    use crate::unpack::Plan;

    struct Arrived(Blob, Range<u64>);

    impl Download for Arrived {
        fn blob(&self) -> &Blob {
            &self.0
        }

        fn is_verified(&self, range: Range<u64>) -> bool {
            self.1.start <= range.start && range.end <= self.1.end
        }
    }

    fn file_with(content: &[u8]) -> File {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(content).unwrap();
        file
    }

    fn arrived(file: &File, range: Range<u64>) -> Arrived {
        Arrived(Blob::plain(file.try_clone().unwrap()).unwrap(), range)
    }

    #[test]
    fn only_verified_parts_are_copied_early_and_none_twice() {
        let dir = tempfile::tempdir().unwrap();
        let content: Vec<u8> = (1..=251).cycle().take(1_000_001).collect();
        let file = file_with(&content[..600_000]);
        file.set_len(content.len() as u64).unwrap();
        let mut early = EarlyCopy::create(dir.path()).unwrap();
        assert!(early.advance(&arrived(&file, 1..600_000)).unwrap());
        assert_eq!(early.copied_bytes(), 0, "it may be a directory");
        if !early.advance(&arrived(&file, 0..600_000)).unwrap() {
            return assert!(ioctl_ficlone(file_with(&[]), &file).is_ok());
        }
        assert_eq!(early.copied_bytes(), 512 << 10);
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);

        file.write_all_at(&content[600_000..], 600_000).unwrap();
        file.write_all_at(b"not read again", 0).unwrap();
        let plan = Plan::new(&file, "model".as_ref(), None, Attributes::default()).unwrap();
        plan.unpack_cloning(dir.path(), Some(early)).unwrap();
        assert!(std::fs::read(dir.path().join("model")).unwrap() == content);
    }

    #[test]
    fn directory_is_not_copied_early() {
        let dir = tempfile::tempdir().unwrap();
        let mut archive = Vec::new();
        Source::scan(dir.path(), Vec::new()).unwrap().write(&mut archive).unwrap();
        let mut early = EarlyCopy::create(dir.path()).unwrap();
        assert!(!early.advance(&arrived(&file_with(&archive), 0..u64::MAX)).unwrap());
    }
}
