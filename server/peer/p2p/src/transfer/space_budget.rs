//! The disk space that a peer's downloads may still use, and the limit that determines it.

use std::path::Path;

use grapevine_base::free_space::FreeSpace;
use grapevine_base::transfer_policy::TransferPolicy;
use shared::format::bytes;

use crate::transfer::events::NO_SPACE;

#[derive(Debug, Clone, Copy, Default)]
pub(super) enum SpaceBudget {
    #[default]
    Unlimited,
    Disk(FreeSpace),
    Quota {
        quota_bytes: u64,
        used_bytes: u64,
    },
}

impl SpaceBudget {
    /// Returns the tightest limit for `dir`, whose complete and partial blobs take `used_bytes`. Blocking.
    pub(super) fn measure(dir: &Path, policy: &TransferPolicy, used_bytes: u64) -> Self {
        let disk = FreeSpace::of(dir, policy.keep_free_bytes).map(Self::Disk);
        let quota = policy.quota_bytes.map(|quota_bytes| Self::Quota { quota_bytes, used_bytes });
        disk.into_iter().chain(quota).min_by_key(|limit| limit.balance()).unwrap_or(Self::Unlimited)
    }

    /// Returns the available bytes, which are negative if the limit is already exceeded.
    pub(super) fn balance(self) -> i128 {
        match self {
            Self::Unlimited => u64::MAX.into(),
            Self::Disk(FreeSpace { free_bytes, keep_free_bytes }) => {
                i128::from(free_bytes) - i128::from(keep_free_bytes)
            }
            Self::Quota { quota_bytes, used_bytes } => i128::from(quota_bytes) - i128::from(used_bytes),
        }
    }

    pub(super) fn available_bytes(self) -> u64 {
        u64::try_from(self.balance()).unwrap_or(0)
    }

    /// Explains why a download that needs `needed_bytes` more in `dir` is waiting.
    pub(super) fn explain(self, dir: &Path, needed_bytes: u64) -> String {
        let limit = match self {
            Self::Unlimited => return NO_SPACE.to_owned(),
            Self::Disk(FreeSpace { free_bytes, keep_free_bytes }) => format!(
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
