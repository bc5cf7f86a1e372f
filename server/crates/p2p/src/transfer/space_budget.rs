//! The disk space that a peer's downloads may still use, and the limit that determines it.

use std::io;
use std::path::Path;

use rustix::fs::statvfs;
use shared::format::bytes;

use crate::transfer::TransferPolicy;
use crate::transfer::events::NO_SPACE;

/// Upper bound of the default amount of disk space left free.
const MAX_KEEP_FREE_BYTES: u64 = 1 << 30;

#[derive(Debug, Clone, Copy)]
pub(crate) enum SpaceBudget {
    Unlimited,
    Disk { free_bytes: u64, keep_free_bytes: u64 },
    Quota { quota_bytes: u64, used_bytes: u64 },
}

impl SpaceBudget {
    /// Returns the tightest limit for `dir`, whose complete and partial blobs take `used_bytes`. Blocking.
    pub(super) fn measure(dir: &Path, policy: &TransferPolicy, used_bytes: u64) -> Self {
        let disk = Self::of_disk(dir, policy.keep_free_bytes);
        let quota = policy.quota_bytes.map(|quota_bytes| Self::Quota { quota_bytes, used_bytes });
        disk.into_iter().chain(quota).min_by_key(|limit| limit.balance()).unwrap_or(Self::Unlimited)
    }

    /// Returns the limit of the disk that holds `dir`. If it is unknown, callers rely on write errors. Blocking.
    pub(crate) fn of_disk(dir: &Path, keep_free_bytes: Option<u64>) -> Option<Self> {
        let disk = statvfs(dir).ok().filter(|disk| disk.f_blocks > 0)?;
        let usual = (disk.f_blocks.saturating_mul(disk.f_frsize) / 100).min(MAX_KEEP_FREE_BYTES);
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        Some(Self::Disk { free_bytes, keep_free_bytes: keep_free_bytes.unwrap_or(usual) })
    }

    /// Returns the available bytes, which are negative if the limit is already exceeded.
    pub(super) fn balance(self) -> i128 {
        match self {
            Self::Unlimited => u64::MAX.into(),
            Self::Disk { free_bytes, keep_free_bytes } => i128::from(free_bytes) - i128::from(keep_free_bytes),
            Self::Quota { quota_bytes, used_bytes } => i128::from(quota_bytes) - i128::from(used_bytes),
        }
    }

    pub(crate) fn available_bytes(self) -> u64 {
        u64::try_from(self.balance()).unwrap_or(0)
    }

    /// Explains why a download that needs `needed_bytes` more in `dir` is waiting.
    pub(super) fn explain(self, dir: &Path, needed_bytes: u64) -> String {
        let limit = match self {
            Self::Unlimited => return NO_SPACE.to_owned(),
            Self::Disk { free_bytes, keep_free_bytes } => format!(
                "{} is free and {} must stay free; free some space or lower --keep-free",
                bytes(free_bytes),
                bytes(keep_free_bytes)
            ),
            Self::Quota { quota_bytes, used_bytes } => format!(
                "{} of the {} quota is used; delete files or raise --disk-quota",
                bytes(used_bytes),
                bytes(quota_bytes)
            ),
        };
        let others = if needed_bytes <= self.available_bytes() { " after other downloads" } else { "" };
        format!("{NO_SPACE} in {}: {} more is needed{others}, but {limit}", dir.display(), bytes(needed_bytes))
    }
}

/// Checks that `size_bytes` fit on the disk that holds `dir`. Blocking.
pub(crate) fn check_free_space(dir: &Path, size_bytes: u64, keep_free_bytes: Option<u64>) -> io::Result<()> {
    let budget = SpaceBudget::of_disk(dir, keep_free_bytes);
    let available = budget.map_or(u64::MAX, SpaceBudget::available_bytes);
    if size_bytes <= available {
        return Ok(());
    }
    let (needed, available) = (bytes(size_bytes), bytes(available));
    let message = format!(
        "not enough disk space ({needed} needed, {available} available after subtracting --keep-free); free space \
             or lower --keep-free"
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}
