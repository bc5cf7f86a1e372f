//! Downloads a blob from the shared bucket into the cache, and verifies it before it takes its final name.

use std::io::Write as _;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use shared::content::scanner::Scanned;
use shared::ids::ContentHash;
use tempfile::NamedTempFile;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::blobs::bucket::Object;
use crate::blobs::cache::Cache;
use crate::blobs::damage::{BlobFault, Inode};
use crate::blobs::error::BlobError;
use crate::blobs::manifests;
use crate::blobs::objects::Located;
use crate::blobs::reader::Arrival;

/// Bytes collected before each write.
const WRITE_BYTES: usize = 256 * 1024;
/// Attempts per download. An upload of the same content replaces its object, possibly during a download.
const MAX_ATTEMPTS: usize = 3;

impl Cache {
    /// Downloads a blob and returns its size.
    pub(super) async fn download(
        self: &Arc<Self>,
        hash: ContentHash,
        progress: &watch::Sender<Arrival>,
    ) -> Result<u64, BlobError> {
        let _permit = self.permits.acquire().await.map_err(|_closed| BlobError::Interrupted)?;
        let (located, object) = self.open_object(hash).await?;
        let size_bytes = located.size_bytes;
        if object.size_bytes != size_bytes {
            return Err(BlobError::Bad(BlobFault::Length { found: object.size_bytes, expected: size_bytes }));
        }
        let manifest = manifests::parse_valid(&located.manifest, hash).ok_or(BlobError::Bad(BlobFault::Missing))?;
        let scanned = Scanned { name: manifest.name(), bytes: located.manifest };
        let cache = Arc::clone(self);
        let (file, reader) = blocking(move || {
            cache.space.admit(size_bytes)?;
            let failed = BlobError::io("create a temporary file");
            let file = NamedTempFile::new_in(&cache.blobs.temp_dir).map_err(failed)?;
            file.reopen().map(|reader| (file, reader)).map_err(failed)
        })
        .await?;
        progress.send_modify(|arrival| arrival.opened = Some((Arc::new(reader), Arc::new(manifest))));
        let (file, found) = self.receive(object, file, progress).await?;
        let cache = Arc::clone(self);
        blocking(move || {
            if found != hash {
                let read = Inode::of(&file.as_file().metadata().map_err(BlobError::io("read a blob"))?);
                return Err(BlobError::Bad(BlobFault::Bytes { read }));
            }
            manifests::save(cache.blobs.dir(), hash, size_bytes, &scanned).map_err(BlobError::io("save a manifest"))?;
            let renamed = file.persist(cache.blobs.path(hash));
            renamed.map(|_file| size_bytes).map_err(|error| BlobError::io("rename a blob into place")(error.error))
        })
        .await
    }

    async fn open_object(&self, hash: ContentHash) -> Result<(Located, Object), BlobError> {
        for _ in 0..MAX_ATTEMPTS {
            let Some(located) = self.objects.locate(hash).await? else { break };
            if let Some(object) = self.objects.bucket.get(&located.key).await? {
                return Ok((located, object));
            }
        }
        Err(BlobError::Bad(BlobFault::Missing))
    }

    /// Writes the object to `file` and returns its hash.
    async fn receive(
        &self,
        mut object: Object,
        mut file: NamedTempFile,
        progress: &watch::Sender<Arrival>,
    ) -> Result<(NamedTempFile, ContentHash), BlobError> {
        let (mut hasher, mut is_complete) = (Box::new(blake3::Hasher::new()), false);
        while !is_complete {
            let mut buffer = Vec::new();
            while !is_complete && buffer.len() < WRITE_BYTES {
                match object.body.try_next().await? {
                    Some(piece) => buffer.extend_from_slice(&piece),
                    None => is_complete = true,
                }
            }
            let space = Arc::clone(&self.space);
            (file, hasher) = blocking(move || {
                space.check(buffer.len() as u64)?;
                hasher.update(&buffer);
                file.write_all(&buffer).map(|()| (file, hasher)).map_err(BlobError::io("write a blob"))
            })
            .await?;
            progress.send_modify(|arrival| arrival.bytes = hasher.count());
        }
        Ok((file, ContentHash(*hasher.finalize().as_bytes())))
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BlobError> + Send + 'static,
) -> Result<T, BlobError> {
    spawn_blocking(work).await.map_err(|_panicked| BlobError::Interrupted)?
}
