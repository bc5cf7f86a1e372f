//! Hashes whole blobs on demand, for receipts, on at most one thread.
//!
//! Requests for one file share the work, including through hard links. Files take turns, so a large one does not block
//! a small one, and a request that follows a cancelled one continues where that stopped.

use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use grapevine_base::blocking::spawn_blocking;
use grapevine_blob::Blob;
use grapevine_blob::damage::Inode;
use shared::ids::ContentHash;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::transfer::file_io::is_data_loss;

/// Bytes hashed per turn.
const STEP_BYTES: usize = 1 << 20;
/// A result is reused for this multiple of the time it took, which bounds the load from repeated requests.
const REUSE_FACTOR: u32 = 10;
const MAX_REUSE: Duration = Duration::from_hours(1);
/// Maximum remembered checks. The oldest is dropped.
const MAX_CHECKS: usize = 1024;

/// Verifies the blobs of all peers in this process. The lock is fair, and its holder has the turn.
#[derive(Debug, Default)]
pub(super) struct Verifier(Arc<Mutex<Vec<Check>>>);

/// The modification time and the number of changed placed files invalidate a check when the blob is written to.
type Key = (ContentHash, Inode, SystemTime, usize);

#[derive(Debug)]
struct Check {
    file: Key,
    hasher: blake3::Hasher,
    started_at: Instant,
    expires_at: Instant,
    is_intact: Option<bool>,
}

impl Verifier {
    /// Returns whether `file` has the hash `content`. Cancel safe.
    pub(super) async fn verify(&self, file: Blob, content: ContentHash) -> io::Result<bool> {
        let modified = file.packs().map(|pack| pack.metadata()?.modified()).collect::<io::Result<Vec<_>>>()?;
        let placed = file.placed().iter().filter_map(|placed| placed.modified());
        let modified = modified.into_iter().chain(placed).max().unwrap_or(SystemTime::UNIX_EPOCH);
        let key = (content, Inode::of(&file.metadata()?), modified, file.changed_files().count());
        let requested_at = Instant::now();
        loop {
            let mut checks = Arc::clone(&self.0).lock_owned().await;
            let file = file.clone();
            let turn = spawn_blocking(move || {
                let known = checks.iter().position(|check| check.file == key).map(|index| checks.remove(index));
                let known = known.filter(|check| check.expires_at >= requested_at);
                let mut check = known.unwrap_or_else(|| Check::new(key));
                let result = check.advance(&file);
                if checks.len() == MAX_CHECKS {
                    checks.remove(0);
                }
                checks.push(check);
                result
            });
            if let Some(is_intact) = turn.await?? {
                return Ok(is_intact);
            }
        }
    }
}

impl Check {
    fn new(file: Key) -> Self {
        let now = Instant::now();
        Self { file, hasher: blake3::Hasher::new(), started_at: now, expires_at: now, is_intact: None }
    }

    /// Hashes the next part of the file. Returns the result once it is known. Blocking.
    fn advance(&mut self, file: &Blob) -> io::Result<Option<bool>> {
        if self.is_intact.is_none() {
            let (mut buffer, (content, ..)) = (vec![0; STEP_BYTES], self.file);
            let mut reader = file.reader();
            reader.seek(SeekFrom::Start(self.hasher.count()))?;
            match reader.read(&mut buffer) {
                Ok(0) => self.is_intact = Some(self.hasher.finalize() == content.0),
                Ok(count) => _ = self.hasher.update(buffer.get(..count).unwrap_or_default()),
                Err(error) if is_data_loss(&error) => self.is_intact = Some(false),
                Err(error) => return Err(error),
            }
            self.expires_at = Instant::now() + (self.started_at.elapsed() * REUSE_FACTOR).min(MAX_REUSE);
        }
        Ok(self.is_intact)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn result_is_reused_until_it_expires_or_the_file_is_modified() {
        let (verifier, file, bytes) = (Verifier::default(), tempfile::tempfile().unwrap(), vec![7; 2 * STEP_BYTES + 1]);
        let content = ContentHash(*blake3::hash(&bytes).as_bytes());
        let write_and_verify = async |bytes: &[u8], modified_s| {
            file.write_all_at(bytes, 0).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(modified_s)).unwrap();
            verifier.verify(Blob::plain(file.try_clone().unwrap()).unwrap(), content).await.unwrap()
        };
        assert!(write_and_verify(&bytes, 1).await);
        assert!(write_and_verify(&[0], 1).await, "the file was read again");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(!write_and_verify(&[0], 1).await);
        assert!(write_and_verify(&[7], 2).await);
    }
}
