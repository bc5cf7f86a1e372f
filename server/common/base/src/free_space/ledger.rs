//! The space that has been promised on one disk. Does no I/O.

use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Number of releases, exports and spares that are being written.
    writers: usize,
    /// What is free once they have finished. Their sizes would count twice, because the disk fills while they write.
    left_bytes: u64,
    /// What each downloader has yet to write.
    claims: BTreeMap<u64, u64>,
}

impl Ledger {
    /// Returns what remains of the `measured_bytes` that are free now.
    pub(super) fn free_bytes(&self, measured_bytes: u64) -> u64 {
        if self.has_writers() { self.left_bytes.min(measured_bytes) } else { measured_bytes }
    }

    pub(super) fn has_writers(&self) -> bool {
        self.writers > 0
    }

    pub(super) fn claimed_bytes(&self) -> u64 {
        self.claims.values().copied().fold(0, u64::saturating_add)
    }

    pub(super) fn add_writer(&mut self, measured_bytes: u64, size_bytes: u64) {
        self.left_bytes = self.free_bytes(measured_bytes).saturating_sub(size_bytes);
        self.writers += 1;
    }

    pub(super) fn remove_writer(&mut self) {
        self.writers -= 1;
    }

    /// What a downloader no longer claims, it may have written.
    pub(super) fn set_claim(&mut self, downloader: u64, bytes: u64) {
        let before = if bytes == 0 { self.claims.remove(&downloader) } else { self.claims.insert(downloader, bytes) };
        self.left_bytes = self.left_bytes.saturating_sub(before.unwrap_or(0).saturating_sub(bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promised_space_counts_once_until_the_last_writer_has_finished() {
        let mut ledger = Ledger::default();
        ledger.add_writer(100, 30);
        assert_eq!([100, 80, 70, 50].map(|measured| ledger.free_bytes(measured)), [70, 70, 70, 50]);

        ledger.add_writer(80, 20);
        ledger.remove_writer();
        assert_eq!(ledger.free_bytes(70), 50);

        ledger.remove_writer();
        assert_eq!(ledger.free_bytes(90), 90);
    }

    #[test]
    fn what_a_download_writes_meanwhile_counts_too() {
        let mut ledger = Ledger::default();
        ledger.set_claim(1, 40);
        ledger.add_writer(100, 30);
        ledger.set_claim(1, 15);
        assert_eq!((ledger.free_bytes(75), ledger.claimed_bytes()), (45, 15));
    }
}
