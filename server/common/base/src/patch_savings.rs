//! Counts the traffic that the patches received by this process have saved.

use std::sync::atomic::{AtomicU64, Ordering};

pub static UPLOADS: Savings = Savings(AtomicU64::new(0));
pub static DOWNLOADS: Savings = Savings(AtomicU64::new(0));

#[derive(Debug)]
pub struct Savings(AtomicU64);

impl Savings {
    pub fn record(&self, content_bytes: usize, patch_bytes: usize) {
        self.0.fetch_add(content_bytes.saturating_sub(patch_bytes) as u64, Ordering::Relaxed);
    }

    pub fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
