//! Lets the origin peer of a host with shared storage serve any file, by caching the blobs that peers ask for.

use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_blob::error::BlobError;
use grapevine_control::wire::prefetch::MIN_NEW_BYTES;
use shared::ids::ManifestHash;
use tokio::time::Instant;
use tracing::debug;

use crate::transfer::actor::Actor;
use crate::transfer::actor::jobs::JobResult;
use crate::transfer::arrivals;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay before retrying a blob that the bucket lacks or has damaged, since an attempt may download all of it.
const BAD_BLOB_DELAY: Duration = Duration::from_secs(30);

impl Actor {
    /// Withdraws a blob that the cache has evicted, before a peer is told that it is available.
    pub(super) fn check_cached(&mut self, name: ManifestHash) {
        let blob_dir = &self.inventory.blob_dir;
        let complete = blob_dir.shared_blobs.cache.as_ref().zip(self.inventory.complete(name));
        let Some((store, blob)) = complete else { return };
        store.keep_cached(blob.content);
        if blob_dir.find(blob.content, blob.size_bytes).is_none() {
            self.download_again(name, "was evicted");
        }
    }

    /// Starts caching a missing blob if a peer is waiting for it. The chunks of a large one are served as they arrive.
    pub(super) fn fill_cache(&mut self, name: ManifestHash) {
        let Some(store) = &self.inventory.blob_dir.shared_blobs.cache else { return };
        let activity = self.blobs.activity(name);
        let is_due = activity.missing.is_some() && !activity.is_caching && activity.retry_at.is_none();
        if !is_due || !self.announcer.has_subscribers(name) {
            return;
        }
        let update = self.blobs.updates(name).next();
        let Some((content, size_bytes)) = update.and_then(|update| Some((update.content?, update.size_bytes))) else {
            return;
        };
        let store = store.clone();
        let token = self.tasks.token().clone();
        if let Some(arrival) = (size_bytes >= MIN_NEW_BYTES).then(|| store.follow_blob(content, size_bytes)).flatten() {
            let follow = arrivals::follow(name, arrival, self.context.events.clone());
            self.tasks.spawn(token.clone().run_until_cancelled_owned(follow));
        }
        self.blobs.update(name, |activity| activity.is_caching = true);
        self.jobs.running.spawn(async move {
            let cached = token.run_until_cancelled(store.cache_blob(content, size_bytes)).await;
            JobResult::Cached(name, cached.unwrap_or(Err(BlobError::Interrupted)))
        });
    }

    pub(super) fn on_cached(&mut self, name: ManifestHash, result: &Result<(), BlobError>) {
        let delay = if matches!(result, Err(BlobError::Bad(_))) { BAD_BLOB_DELAY } else { RETRY_DELAY };
        self.blobs.update(name, |activity| {
            activity.is_caching = false;
            activity.retry_at = Some(Instant::now() + delay);
        });
        if let Err(error) = result {
            if self.inventory.partial(name).is_some() {
                self.inventory.remove(name);
            }
            // The store raises a condition for each cause.
            return debug!(error = explain(error), manifest = %name, "failed to cache a blob for a peer");
        }
        // The new file may have the inode number of a corrupt predecessor.
        if self.blobs.update(name, |activity| activity.missing.take()).is_some() {
            self.start_download(name, Vec::new());
            self.report_already_stored();
        }
    }

    /// Keeps the blobs that peers are reading from being evicted.
    pub(super) fn keep_served_cached(&self) {
        let Some(store) = &self.inventory.blob_dir.shared_blobs.cache else { return };
        self.inventory.take_served().into_iter().for_each(|content| store.keep_cached(content));
    }
}
