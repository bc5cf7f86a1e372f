//! Computes the SHA-256 of a version on demand, so that a push does not wait for it.

use std::collections::BTreeMap;
use std::pin::pin;

use futures_util::TryStreamExt as _;
use grapevine_base::error_chain::explain;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use shared::ids::ContentHash;
use tokio::sync::watch;
use tracing::debug;

use crate::blobs::writer::UNCOMPUTED_SHA256;
use crate::store::Store;
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord};

/// Blobs that are hashed at once. Requests for others get no hash meanwhile.
const MAX_RUNNING: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Computations(Mutex<BTreeMap<ContentHash, watch::Receiver<Option<[u8; 32]>>>>);

impl Store {
    /// Returns the SHA-256 of a version, if it is known or can be computed. The computation outlives this call, and
    /// its result is stored.
    pub async fn sha256(&self, file: &FileRecord) -> Option<[u8; 32]> {
        if file.sha256 != Some(UNCOMPUTED_SHA256) {
            return file.sha256;
        }
        let mut result = self.start_sha256(file, file.content?)?;
        *result.wait_for(Option::is_some).await.ok()?
    }

    fn start_sha256(&self, file: &FileRecord, content: ContentHash) -> Option<watch::Receiver<Option<[u8; 32]>>> {
        let mut running = self.inner.sha256.0.lock();
        if running.contains_key(&content) || running.len() >= MAX_RUNNING {
            return running.get(&content).cloned();
        }
        let (sender, result) = watch::channel(None);
        running.insert(content, result.clone());
        let store = self.clone();
        let file = file.clone();
        #[expect(clippy::disallowed_methods, reason = "outlives the request, and is repeated if a shutdown ends it")]
        tokio::spawn(async move {
            match store.compute_sha256(&file, content).await {
                Ok(sha256) => drop(sender.send_replace(Some(sha256))),
                // The download that follows reports a bad blob.
                Err(error) => debug!(%content, "failed to compute a SHA-256: {}", explain(&error)),
            }
            store.inner.sha256.0.lock().remove(&content);
        });
        Some(result)
    }

    async fn compute_sha256(&self, file: &FileRecord, content: ContentHash) -> Result<[u8; 32], StoreError> {
        let mut blocks = pin!(self.open_content(file, 0..file.size_bytes).await?.into_blocks(|_error| ()));
        let mut hasher = Sha256::new();
        while let Some(block) = blocks.try_next().await? {
            hasher.update(&block);
        }
        let sha256 = hasher.finalize().into();
        // On a full disk, the next download computes it again.
        drop(self.db.write(move |sql| metadata::set_sha256(sql, content, sha256)).await);
        Ok(sha256)
    }
}
