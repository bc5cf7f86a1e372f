//! Owns the free space on a peer's disks, and the part of it that must stay free. All functions block.
//!
//! Whatever writes much asks here first, so that writers which each fit alone cannot overrun a disk together:
//!
//! 1. Releases and exports [`reserve`] their space. Spares are deleted for them, and downloads pause.
//! 2. Downloads use what remains, and announce that with a [`Claim`].
//! 3. Spares get only what nothing else has asked for, through [`reserve_unclaimed`].

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Weak;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Condvar, Mutex};
use rustix::fs::{statfs, statvfs};
use shared::format::bytes;

use crate::free_space::ledger::Ledger;
use crate::os;

mod ledger;

/// Upper bound of the default amount of disk space left free.
const MAX_KEEP_FREE_BYTES: u64 = 1 << 30;

/// By device. A disk belongs to the whole process, which may run several peers.
static LEDGERS: Mutex<BTreeMap<u64, Ledger>> = Mutex::new(BTreeMap::new());
static WRITER_ENDED: Condvar = Condvar::new();
static RECLAIMERS: Mutex<Vec<Weak<dyn Reclaim>>> = Mutex::new(Vec::new());
/// Counts the reservations that have taken space which downloads had claimed.
static DISPLACEMENTS: AtomicU64 = AtomicU64::new(0);

/// Has files that only save time.
pub trait Reclaim: Send + Sync {
    /// Deletes them, the least valuable first, until `fits`.
    fn reclaim(&self, dir: &Path, fits: &dyn Fn() -> bool);
}

#[derive(Debug, Clone, Copy)]
pub struct FreeSpace {
    pub free_bytes: u64,
    pub keep_free_bytes: u64,
}

/// What a writer asks for.
#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_field_names, reason = "the unit")]
pub struct Demand {
    pub size_bytes: u64,
    /// What must fit beside that, although it does not write it.
    pub beside_bytes: u64,
    pub keep_free_bytes: Option<u64>,
}

/// Space that is being written. Drop it once that has ended.
#[derive(Debug)]
#[must_use]
pub struct Reservation {
    /// `None` for a disk whose size is unknown.
    device: Option<u64>,
}

/// The space that one peer's running downloads still need.
#[derive(Debug)]
pub struct Claim {
    id: u64,
    device: Option<u64>,
    displacements: u64,
}

impl FreeSpace {
    /// Measures the disk that holds `dir`, without its reserved space. If its size is unknown, callers rely on write errors.
    pub fn of(dir: &Path, keep_free_bytes: Option<u64>) -> Option<Self> {
        let measured = Self::measure(dir, keep_free_bytes)?;
        let ledgers = LEDGERS.lock();
        let ledger = ledgers.values().any(Ledger::has_writers).then(|| ledgers.get(&device(dir)?)).flatten();
        Some(ledger.map_or(measured, |ledger| measured.after(ledger)))
    }

    fn measure(dir: &Path, keep_free_bytes: Option<u64>) -> Option<Self> {
        let disk = statvfs(dir).ok().filter(|disk| disk.f_blocks > 0)?;
        let usual = (disk.f_blocks.saturating_mul(disk.f_frsize) / 100).min(MAX_KEEP_FREE_BYTES);
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        Some(Self { free_bytes, keep_free_bytes: keep_free_bytes.unwrap_or(usual) })
    }

    fn after(self, ledger: &Ledger) -> Self {
        Self { free_bytes: ledger.free_bytes(self.free_bytes), ..self }
    }

    pub fn available_bytes(self) -> u64 {
        self.free_bytes.saturating_sub(self.keep_free_bytes)
    }

    fn check(self, size_bytes: u64) -> io::Result<()> {
        if size_bytes <= self.available_bytes() {
            return Ok(());
        }
        let message = format!(
            "not enough disk space ({} needed, {} available after subtracting --keep-free); free space or lower --keep-free",
            bytes(size_bytes),
            bytes(self.available_bytes())
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }
}

/// Identifies the disk that holds `dir`.
pub fn device(dir: &Path) -> Option<u64> {
    Some(dir.metadata().ok()?.dev())
}

/// Fails with [`io::ErrorKind::StorageFull`] unless `size_bytes` fit on the disk that holds `dir`. Reserves nothing.
pub fn check_free_space(dir: &Path, size_bytes: u64, keep_free_bytes: Option<u64>) -> io::Result<()> {
    FreeSpace::of(dir, keep_free_bytes).map_or(Ok(()), |space| space.check(size_bytes))
}

/// Lets `reclaimer` make room for reservations, for as long as it exists.
pub fn add_reclaimer(reclaimer: Weak<dyn Reclaim>) {
    let mut reclaimers = RECLAIMERS.lock();
    reclaimers.retain(|known| known.strong_count() > 0);
    reclaimers.push(reclaimer);
}

/// Reserves space for a release or an export, or fails with [`io::ErrorKind::StorageFull`]. The caller must have no other
/// reservation, because it may wait for all that there are.
pub fn reserve(dir: &Path, demand: Demand) -> io::Result<Reservation> {
    if let Ok(reservation) = take(dir, demand, Priority::Prompt) {
        return Ok(reservation);
    }

    let fits = || check_free_space(dir, demand.total_bytes(), demand.keep_free_bytes).is_ok();
    let reclaimers: Vec<_> = RECLAIMERS.lock().iter().filter_map(Weak::upgrade).collect();
    for reclaimer in reclaimers {
        reclaimer.reclaim(dir, &fits);
    }
    take(dir, demand, Priority::Patient)
        .or_else(|full| if release_deleted(dir) { take(dir, demand, Priority::Patient) } else { Err(full) })
}

/// Reserves space for a spare, if it fits beside the running downloads too.
pub fn reserve_unclaimed(dir: &Path, demand: Demand) -> io::Result<Reservation> {
    take(dir, demand, Priority::Last)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Priority {
    Prompt,
    /// Waits for the other writers if only their reservations are in the way. They may need less than those.
    Patient,
    Last,
}

fn take(dir: &Path, demand: Demand, priority: Priority) -> io::Result<Reservation> {
    let Some(device) = device(dir) else { return Ok(Reservation { device: None }) };
    let mut ledgers = LEDGERS.lock();
    loop {
        let Some(measured) = FreeSpace::measure(dir, demand.keep_free_bytes) else {
            return Ok(Reservation { device: None });
        };
        let ledger = ledgers.entry(device).or_default();
        let space = measured.after(ledger);
        let claimed_bytes = ledger.claimed_bytes();
        let spared_bytes = if priority == Priority::Last { claimed_bytes } else { 0 };

        match space.check(demand.total_bytes().saturating_add(spared_bytes)) {
            Ok(()) => {
                if space.available_bytes() - demand.size_bytes < claimed_bytes {
                    DISPLACEMENTS.fetch_add(1, Ordering::Relaxed);
                }
                ledger.add_writer(measured.free_bytes, demand.size_bytes);
                return Ok(Reservation { device: Some(device) });
            }
            Err(_) if priority == Priority::Patient && measured.check(demand.total_bytes()).is_ok() => {
                WRITER_ENDED.wait(&mut ledgers);
            }
            Err(full) => return Err(full),
        }
    }
}

impl Demand {
    fn total_bytes(self) -> u64 {
        self.size_bytes.saturating_add(self.beside_bytes)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(device) = self.device {
            LEDGERS.lock().entry(device).and_modify(Ledger::remove_writer);
            WRITER_ENDED.notify_all();
        }
    }
}

impl Default for Claim {
    fn default() -> Self {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Self { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), device: None, displacements: 0 }
    }
}

impl Claim {
    /// Claims `bytes` on the disk of `dir`, which never changes, in place of the former amount.
    pub fn set(&mut self, dir: &Path, bytes: u64) {
        self.device = self.device.or_else(|| device(dir));
        self.record(bytes);
    }

    fn record(&self, bytes: u64) {
        if let Some(device) = self.device {
            LEDGERS.lock().entry(device).or_default().set_claim(self.id, bytes);
        }
    }

    /// Returns whether a reservation may have taken claimed space since the last call. The downloads must then measure again.
    pub fn is_displaced(&mut self) -> bool {
        let count = DISPLACEMENTS.load(Ordering::Relaxed);
        std::mem::replace(&mut self.displacements, count) != count
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.record(0);
    }
}

/// ZFS frees the blocks of deleted files in the background, and [`release_deleted`] cannot wait for that.
pub fn is_slow_to_free(dir: &Path) -> bool {
    const ZFS: i128 = 0x2fc1_2fc1;
    statfs(dir).and_then(os::file_system_magic).is_ok_and(|magic| magic == ZFS)
}

/// Btrfs and XFS free the blocks of deleted files only in the background. Returns whether that was finished now.
pub fn release_deleted(dir: &Path) -> bool {
    const BTRFS_AND_XFS: [i128; 2] = [0x9123_683e, 0x5846_5342];
    statfs(dir).and_then(os::file_system_magic).is_ok_and(|magic| BTRFS_AND_XFS.contains(&magic))
        && File::open(dir).is_ok_and(|dir| os::sync_file_system(&dir).is_ok())
}
