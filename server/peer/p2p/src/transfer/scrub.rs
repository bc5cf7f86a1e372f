//! Finds bit rot by periodically reading every blob of this process at a limited rate, in the order of their hashes.
//!
//! The scrub only reports. Each peer downloads its corrupt chunks again, and a server repairs its store.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::clock::now_ms;
use grapevine_base::error_chain::explain;
use grapevine_base::hint::Hint;
use grapevine_base::throttle::Throttle;
use grapevine_blob::damage::Inode;
use grapevine_blob::listing::hashes_in;
use shared::ids::ContentHash;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::host::HostStore;
use crate::transfer::damage_reports::{DamageReports, MAX_REPORTS};
use crate::transfer::scrub::checkpoint::Checkpoint;
use crate::transfer::scrub::copies::{Copies, STEP_BYTES};
use crate::transfer::shared_blobs::SharedBlobs;

mod checkpoint;
mod copies;

/// Name of the checkpoint in the data directory.
const CHECKPOINT_FILE: &str = "scrub";
/// Keeps the scrub from competing with startup.
const START_DELAY: Duration = Duration::from_mins(1);
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// Hashes kept per directory listing: 2 MiB.
const BATCH: usize = 1 << 16;

#[derive(Debug, Clone)]
pub struct ScrubConfig {
    pub data_dir: PathBuf,
    /// Time between the starts of two passes.
    pub interval: Duration,
    /// 0 disables the scrub.
    pub bytes_per_second: u64,
}

/// Scrubs the directories registered in `blobs` until `token` is cancelled.
pub async fn run(config: ScrubConfig, blobs: SharedBlobs, store: Option<Arc<dyn HostStore>>, token: CancellationToken) {
    let interval = config.interval.max(MIN_INTERVAL);
    if config.bytes_per_second == 0 || token.run_until_cancelled(sleep(START_DELAY.min(interval))).await.is_none() {
        return;
    }
    let path = config.data_dir.join(CHECKPOINT_FILE);
    let mut scrubber = Scrubber {
        checkpoint: Checkpoint::load(&path).await,
        path,
        saved_at: Instant::now(),
        throttle: Throttle::new(Some(config.bytes_per_second)),
        damage: blobs.damage,
        store,
    };
    token.run_until_cancelled(scrubber.repeat(interval)).await;
    scrubber.save().await;
}

struct Scrubber {
    checkpoint: Checkpoint,
    path: PathBuf,
    saved_at: Instant,
    throttle: Throttle,
    damage: Arc<DamageReports>,
    store: Option<Arc<dyn HostStore>>,
}

impl Scrubber {
    async fn repeat(&mut self, interval: Duration) -> Infallible {
        loop {
            // The store forgets damage when it restarts.
            for (content, offset) in self.checkpoint.corrupt.clone() {
                self.checkpoint.corrupt.remove(&content);
                self.step(Copies::new(self.damage.dirs(), content), offset).await;
            }
            if self.checkpoint.position.is_none() {
                sleep(self.checkpoint.next_pass_in(interval, now_ms())).await;
                self.checkpoint.started_ms = now_ms();
            }
            self.finish_pass().await;
        }
    }

    async fn finish_pass(&mut self) {
        let mut after = None;
        if let Some((content, offset)) = self.checkpoint.position {
            self.scrub_blob(content, offset).await;
            after = Some(content);
        }
        loop {
            let dirs = self.damage.dirs();
            let batch = spawn_blocking(move || next_batch(&dirs, after)).await.unwrap_or_default();
            let Some(last) = batch.last() else { break };
            after = Some(*last);
            for content in batch {
                self.scrub_blob(content, 0).await;
            }
        }
        self.checkpoint.position = None;
        self.save().await;
        info!(corrupt = self.checkpoint.corrupt.len(), "finished scrubbing the stored blobs");
    }

    async fn scrub_blob(&mut self, content: ContentHash, mut offset: u64) {
        let mut unfinished = Some(Copies::new(self.damage.dirs(), content));
        if offset == 0 {
            self.checkpoint.corrupt.remove(&content);
        }
        while let Some(copies) = unfinished {
            self.checkpoint.position = Some((content, offset));
            if self.saved_at.elapsed() >= SAVE_INTERVAL {
                self.save().await;
            }
            unfinished = self.step(copies, offset).await;
            offset = offset.saturating_add(STEP_BYTES.into());
        }
    }

    /// Checks one step of a blob. Returns the copies unless they are finished.
    async fn step(&mut self, mut copies: Copies, offset: u64) -> Option<Copies> {
        // The runtime has already reported any panic.
        let (step, copies) = spawn_blocking(move || (copies.check(offset), copies)).await.ok()?;
        for inode in step.corrupt {
            self.report(copies.content, offset, inode).await;
        }
        self.throttle.acquire(step.cost_bytes).await;
        (!step.is_last).then_some(copies)
    }

    async fn report(&mut self, content: ContentHash, offset: u64, inode: Inode) {
        if self.checkpoint.corrupt.len() < MAX_REPORTS {
            self.checkpoint.corrupt.insert(content, offset);
        }
        let damage = Arc::clone(&self.damage);
        drop(spawn_blocking(move || damage.report(content, inode)).await);
        // The origin peer knows only the latest versions.
        if let Some(store) = &self.store
            && let Err(error) = store.report_corrupt(content, inode).await
        {
            warn!(error = explain(&*error), %content, "failed to record a corrupt blob; run {}", Hint::local("fsck"));
        }
    }

    async fn save(&mut self) {
        self.saved_at = Instant::now();
        if let Err(error) = self.checkpoint.save(&self.path).await {
            warn!(%error, "failed to save {}; the scrub will repeat work after a restart", self.path.display());
        }
    }
}

/// Returns the smallest hashes above `after` in any of `dirs`. Blocking.
fn next_batch(dirs: &[PathBuf], after: Option<ContentHash>) -> BTreeSet<ContentHash> {
    let mut batch = BTreeSet::new();
    for dir in dirs {
        let listed = hashes_in(dir).and_then(|mut hashes| {
            hashes.try_for_each(|hash| {
                batch.extend(Some(hash?).filter(|hash| Some(*hash) > after));
                if batch.len() > BATCH {
                    batch.pop_last();
                }
                Ok(())
            })
        });
        if let Err(error) = listed {
            warn!(error = explain(&error), "failed to list the blobs to scrub");
        }
    }
    batch
}

#[cfg(test)]
mod tests;
