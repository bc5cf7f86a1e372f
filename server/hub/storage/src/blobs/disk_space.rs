//! Tracks free disk space and keeps a reserve for writes that must succeed on a full disk: tombstones, journals and
//! shutdown. The reserve is a preallocated ballast file, deleted when the disk fills and recreated when space returns.
//! Uploads never use it.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use grapevine_base::os;
use grapevine_blob::error::BlobError;
use parking_lot::Mutex;
use rustix::fs::statvfs;
use rustix::io::Errno;
use tracing::{info, warn};

const RESERVE_FILE: &str = "reserve";
/// Delay before retrying a failed allocation of the reserve.
const RETRY_AFTER: Duration = Duration::from_mins(1);
/// Buffer for filling the reserve file where `fallocate` is unsupported.
static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// Free-space accounting for one data directory.
#[derive(Debug)]
pub struct DiskSpace {
    dir: PathBuf,
    reserve_file: PathBuf,
    /// Configured size of the reserve. 0 disables it.
    reserve_bytes: u64,
    /// State of the reserve file. A blocking mutex suffices because the file system calls under it are short.
    reserve: Mutex<Reserve>,
    /// Whether uploads are refused.
    is_low: AtomicBool,
}

#[derive(Debug, Default)]
struct Reserve {
    /// Allocated size, or 0 while released.
    bytes: u64,
    /// Retry time and error message of the last failed allocation.
    failed: Option<(Instant, String)>,
}

impl DiskSpace {
    /// Starts tracking `dir`, releasing an existing reserve immediately if the disk is full. Performs blocking I/O.
    pub(crate) fn open(dir: &Path, reserve_bytes: u64) -> Self {
        let reserve_file = dir.join(RESERVE_FILE);
        let space = Self {
            dir: dir.to_owned(),
            reserve: Mutex::new(Reserve { bytes: existing_reserve(&reserve_file, reserve_bytes), failed: None }),
            reserve_file,
            reserve_bytes,
            is_low: AtomicBool::new(false),
        };
        space.make_room();
        space
    }

    /// Checks free space, and releases or allocates the reserve accordingly. Performs blocking I/O.
    ///
    /// # Errors
    /// Fails if free space cannot be queried or the reserve cannot be allocated.
    pub(crate) fn tend(&self) -> Result<(), BlobError> {
        let mut reserve = self.reserve.lock();
        let (free, margin) = (self.free()?, self.margin());
        let mut allocated = Ok(());
        if free < margin {
            self.release(&mut reserve);
        } else if reserve.bytes == 0 && self.reserve_bytes > 0 && free >= self.with_reserve(margin.saturating_mul(2)) {
            allocated = self.allocate(&mut reserve);
        }
        let total = self.free()?.saturating_add(reserve.bytes);
        // Hysteresis: leaving the low state takes more free space than entering it.
        let needed = self.with_reserve(if self.is_low() { margin.saturating_mul(2) } else { margin });
        self.is_low.store(total < needed, Ordering::Relaxed);
        allocated
    }

    /// Returns whether free space is so low that all uploads are refused.
    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    /// Returns the condition message to show while [`DiskSpace::is_low`] is true.
    pub(crate) fn explain(&self) -> String {
        let mib = self.with_reserve(self.margin()).div_ceil(1 << 20);
        let dir = self.dir.display();
        let rest = if self.total().is_ok_and(|total| total < self.margin()) {
            "the reserve is also exhausted, so downloads still work but deletions may fail"
        } else {
            "downloads and deletions still work"
        };
        format!(
            "less than {mib} MiB free on the disk holding {dir} (see --disk-reserve-bytes): uploads are \
             refused until space is freed; {rest}"
        )
    }

    /// Releases the reserve if the disk is full. Call before a small write that must succeed. Performs blocking I/O.
    pub(crate) fn make_room(&self) {
        // If the query fails, let the write itself report any problem.
        if self.free().is_ok_and(|free| free < self.margin()) {
            self.release(&mut self.reserve.lock());
        }
    }

    /// Checks that an upload with a declared size of `bytes` may start. No space is reserved, so a stalled upload
    /// cannot lock others out; each write is checked again. Performs blocking I/O.
    ///
    /// # Errors
    /// Returns [`BlobError::NoRoom`], or an I/O error if free space cannot be queried.
    pub(crate) fn admit(&self, bytes: u64) -> Result<(), BlobError> {
        if self.is_low() { Err(BlobError::NoRoom) } else { self.check(bytes) }
    }

    /// Checks that writing `bytes` leaves both the reserve and the margin free. Without the margin, an upload that is
    /// eventually refused would first trigger release of the reserve. Performs blocking I/O.
    pub(crate) fn check(&self, bytes: u64) -> Result<(), BlobError> {
        let needed = self.with_reserve(self.margin().saturating_add(bytes));
        if self.total()? < needed { Err(BlobError::NoRoom) } else { Ok(()) }
    }

    fn with_reserve(&self, bytes: u64) -> u64 {
        self.reserve_bytes.saturating_add(bytes)
    }

    /// Returns the free bytes plus those held by the reserve file.
    fn total(&self) -> Result<u64, BlobError> {
        let reserve = self.reserve.lock().bytes;
        Ok(self.free()?.saturating_add(reserve))
    }

    fn free(&self) -> Result<u64, BlobError> {
        let disk = statvfs(&self.dir).map_err(io::Error::from).map_err(BlobError::io("query free disk space"))?;
        // Some file systems report no capacity; rely on write errors there.
        Ok(if disk.f_blocks == 0 { u64::MAX } else { disk.f_bavail.saturating_mul(disk.f_frsize) })
    }

    /// Returns the headroom needed beyond the reserve for the WAL and directories, estimated as a quarter of it.
    fn margin(&self) -> u64 {
        self.reserve_bytes / 4
    }

    fn release(&self, reserve: &mut Reserve) {
        if reserve.bytes == 0 {
            return;
        }
        match fs::remove_file(&self.reserve_file) {
            Ok(()) => {
                reserve.bytes = 0;
                warn!("disk is full; released the reserve for writes other than uploads");
            }
            Err(error) => warn!(%error, "disk is full and releasing the reserve failed"),
        }
    }

    fn allocate(&self, reserve: &mut Reserve) -> Result<(), BlobError> {
        let failed =
            |reason: &str| Err(BlobError::io("allocate the disk reserve")(io::Error::other(reason.to_owned())));
        if let Some((_, reason)) = reserve.failed.as_ref().filter(|(retry_at, _)| Instant::now() < *retry_at) {
            return failed(reason);
        }
        match File::create(&self.reserve_file).and_then(|file| fill(&file, self.reserve_bytes)) {
            Ok(()) => {
                *reserve = Reserve { bytes: self.reserve_bytes, failed: None };
                let mib = self.reserve_bytes >> 20;
                info!("[Store] reserved {mib} MiB of disk space for deletions and shutdown (--disk-reserve-bytes)");
                Ok(())
            }
            Err(error) => {
                drop(fs::remove_file(&self.reserve_file));
                let reason = error.to_string();
                reserve.failed = Some((Instant::now() + RETRY_AFTER, reason.clone()));
                failed(&reason)
            }
        }
    }
}

/// Returns the size of an existing reserve file. Deletes it and returns 0 if it is sparse or has the wrong size.
fn existing_reserve(reserve_file: &Path, reserve_bytes: u64) -> u64 {
    let Ok(found) = fs::metadata(reserve_file) else { return 0 };
    if reserve_bytes > 0 && found.len() == reserve_bytes && found.blocks().saturating_mul(512) >= reserve_bytes {
        return reserve_bytes;
    }
    if let Err(error) = fs::remove_file(reserve_file) {
        warn!(%error, "failed to remove the outdated disk reserve file");
    }
    0
}

fn fill(file: &File, bytes: u64) -> io::Result<()> {
    match os::allocate(file, bytes) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::PERM) => {
            let (mut file, mut left) = (file, bytes);
            while left > 0 {
                let piece = ZEROS.get(..usize::try_from(left).unwrap_or(usize::MAX)).unwrap_or(&ZEROS);
                file.write_all(piece)?;
                left = left.saturating_sub(u64::try_from(piece.len()).unwrap_or(u64::MAX));
            }
            Ok(())
        }
        done => Ok(done?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn reserve_file_follows_configured_size() {
        let dir = tempfile::tempdir().unwrap();
        let reserve_file = || fs::metadata(dir.path().join(RESERVE_FILE)).map(|found| found.len()).ok();
        let open = |bytes| {
            let space = DiskSpace::open(dir.path(), bytes);
            space.tend().unwrap();
            assert!(!space.is_low());
        };
        open(MIB);
        assert_eq!(reserve_file(), Some(MIB));
        open(2 * MIB);
        assert_eq!(reserve_file(), Some(2 * MIB));
        open(0);
        assert_eq!(reserve_file(), None);
        // A sparse copy reserves nothing.
        File::create(dir.path().join(RESERVE_FILE)).unwrap().set_len(MIB).unwrap();
        assert_eq!(existing_reserve(&dir.path().join(RESERVE_FILE), MIB), 0);
    }

    #[test]
    fn declared_size_reserves_no_space() {
        let dir = tempfile::tempdir().unwrap();
        let space = DiskSpace::open(dir.path(), 0);
        let all = space.free().unwrap();
        for _ in 0..20 {
            space.admit(all / 2).unwrap();
        }
        space.check(1000).unwrap();
        assert!(matches!(space.admit(u64::MAX), Err(BlobError::NoRoom)));
    }

    #[test]
    fn failed_allocation_is_retried_after_a_delay() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(RESERVE_FILE)).unwrap();
        let space = DiskSpace::open(dir.path(), MIB);
        assert!(space.tend().is_err());
        fs::remove_dir(dir.path().join(RESERVE_FILE)).unwrap();
        // The retry delay has not passed yet.
        assert!(space.tend().is_err());
        assert!(!dir.path().join(RESERVE_FILE).exists() && !space.is_low());
    }

    #[test]
    fn huge_reserve_refuses_all_uploads() {
        let dir = tempfile::tempdir().unwrap();
        let space = DiskSpace::open(dir.path(), u64::MAX);
        space.tend().unwrap();
        assert!(space.is_low() && !space.explain().is_empty());
        assert!(matches!(space.admit(1), Err(BlobError::NoRoom)));
    }
}
