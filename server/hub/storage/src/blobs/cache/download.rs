//! Downloads a blob from the shared bucket into the cache, and verifies it before it takes its final name. Packs whose
//! data a cached version already has are not downloaded.

use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use grapevine_base::blocking::spawn_blocking;
use grapevine_blob::arrival::Arrival;
use grapevine_blob::damage::{BlobFault, Inode};
use grapevine_blob::error::BlobError;
use grapevine_blob::manifests;
use grapevine_blob::{Blob, digest, directory, sharing};
use shared::content::manifest::Manifest;
use shared::content::scanner::Scanned;
use shared::content::sharing::Matches;
use shared::ids::ContentHash;
use shared::wire::layout::{Extent, Layout};
use tempfile::{NamedTempFile, TempPath};
use tokio::sync::watch;

use crate::blobs::bucket::Object;
use crate::blobs::cache::Cache;
use crate::blobs::error::unavailable;
use crate::blobs::objects::Located;
use crate::blobs::temporary::Temporary;

/// Bytes collected before each write.
const WRITE_BYTES: usize = 256 * 1024;
/// Attempts per download. An upload of the same content replaces its object, possibly during a download.
const MAX_ATTEMPTS: usize = 3;

/// A blob that lacks only the parts that must come from the bucket.
struct Draft {
    blob: Blob,
    path: TempPath,
    /// The blobs that may share packs with the cached one that supplied the other parts. Empty if none did.
    suppliers: Vec<ContentHash>,
    /// For each pack, the missing parts in the order of their offsets in it.
    missing: Vec<Vec<Extent>>,
}

impl Cache {
    /// Downloads a blob and returns its size.
    pub(super) async fn download(
        self: &Arc<Self>,
        hash: ContentHash,
        progress: &watch::Sender<Arrival>,
    ) -> Result<u64, BlobError> {
        let _permit = self.permits.acquire().await.map_err(|_closed| BlobError::Interrupted)?;
        let (draft, scanned) = self.assemble(hash, progress).await?;
        let size_bytes = draft.blob.size_bytes();
        let cache = Arc::clone(self);
        blocking(move || cache.install(draft, hash, &scanned)).await.map(|()| size_bytes)
    }

    /// Downloads a damaged blob to an unnamed file, for its intact chunks.
    pub(crate) async fn download_unverified(self: &Arc<Self>, hash: ContentHash) -> Result<Blob, BlobError> {
        let _permit = self.permits.acquire().await.map_err(|_closed| BlobError::Interrupted)?;
        Ok(self.assemble(hash, &watch::Sender::default()).await?.0.blob)
    }

    async fn assemble(
        self: &Arc<Self>,
        hash: ContentHash,
        progress: &watch::Sender<Arrival>,
    ) -> Result<(Draft, Scanned), BlobError> {
        let (located, own) = self.open_object(hash).await?;
        let manifest = manifests::parse_valid(&located.manifest, hash).ok_or(BlobError::Bad(BlobFault::Missing))?;
        let manifest = Arc::new(manifest);
        let relatives = if located.layout.is_layered() {
            self.objects.relatives(&located).await.map_err(unavailable)?
        } else {
            Vec::new()
        };
        let cache = Arc::clone(self);
        let wanted = Arc::clone(&manifest);
        let layout = located.layout.clone();
        let draft = blocking(move || cache.draft(&wanted, &layout, &relatives)).await?;
        let scanned = Scanned { name: manifest.name(), bytes: located.manifest };
        progress.send_modify(|arrival| arrival.opened = Some((draft.blob.clone(), manifest)));

        // The largest pack comes last, so that readers can follow its download.
        let mut packs: Vec<_> = located.layout.packs().iter().zip(&draft.missing).collect();
        packs.retain(|(_, missing)| !missing.is_empty());
        packs.sort_by_key(|(pack, _)| pack.data_bytes);
        let mut own = (!located.layout.is_layered()).then_some(own);
        for (number, (pack, missing)) in packs.iter().enumerate() {
            let object = match own.take() {
                Some(own) => own,
                None => self.objects.bucket.get(&pack.name).await?.ok_or(BlobError::Bad(BlobFault::Missing))?,
            };
            if object.size_bytes != pack.data_bytes {
                return Err(BlobError::Bad(BlobFault::Length { found: object.size_bytes, expected: pack.data_bytes }));
            }
            let is_sequential = number + 1 == packs.len() && missing.is_sorted_by_key(|extent| extent.start);
            self.receive(object, &draft.blob, missing, is_sequential.then_some(progress)).await?;
        }
        progress.send_modify(|arrival| arrival.bytes = located.size_bytes);
        Ok((draft, scanned))
    }

    async fn open_object(&self, hash: ContentHash) -> Result<(Located, Object), BlobError> {
        for _ in 0..MAX_ATTEMPTS {
            let Some(located) = self.objects.locate(hash).await.map_err(unavailable)? else { break };
            if let Some(object) = self.objects.bucket.get(&located.key).await? {
                return Ok((located, object));
            }
        }
        Err(BlobError::Bad(BlobFault::Missing))
    }

    /// Starts a blob with the chunks of the first of `relatives` that is cached. Performs blocking I/O.
    fn draft(&self, manifest: &Manifest, stored: &Layout, relatives: &[ContentHash]) -> Result<Draft, BlobError> {
        let failed = BlobError::io("write a blob");
        let open = |content: &ContentHash| {
            let blob = self.blobs.open_blob(*content).ok()?;
            let manifest = manifests::read(self.blobs.dir(), None, *content, blob.size_bytes()).ok()?;
            Some((blob, manifest))
        };
        let base = relatives.iter().filter(|content| **content != manifest.content()).find_map(open);
        let matches = base.as_ref().map_or_default(|(_, base)| Matches::between(manifest, base));
        let (file, path) = NamedTempFile::new_in(&self.blobs.temp_dir).map_err(failed)?.into_parts();
        file.set_len(manifest.size_bytes()).map_err(failed)?;
        let blob = match &base {
            Some((base, _)) => sharing::layer(file, base, &matches),
            None => Blob::plain(file),
        };
        let blob = blob.map_err(failed)?;
        self.space.admit(blob.layout().packs().first().map_or(0, |own| own.data_bytes))?;
        if let Some((base, _)) = &base {
            sharing::copies(&blob, &matches)
                .try_for_each(|it| sharing::copy(base, it, blob.own_file()))
                .map_err(failed)?;
        }
        let mut missing = vec![Vec::new(); stored.packs().len()];
        for extent in matches.gaps(0..manifest.size_bytes()).into_iter().flat_map(|gap| stored.extents_in(gap)) {
            missing.get_mut(extent.pack).into_iter().for_each(|extents| extents.push(extent));
        }
        for extents in &mut missing {
            extents.sort_by_key(|extent: &Extent| extent.offset);
        }
        Ok(Draft { blob, path, suppliers: base.map_or_default(|_| relatives.to_vec()), missing })
    }

    /// Writes the `missing` parts of a pack to their places in `blob`.
    async fn receive(
        &self,
        mut object: Object,
        blob: &Blob,
        missing: &[Extent],
        progress: Option<&watch::Sender<Arrival>>,
    ) -> Result<(), BlobError> {
        let mut unfinished = missing;
        let mut offset = 0;
        while !unfinished.is_empty() {
            let mut buffer = Vec::new();
            while buffer.len() < WRITE_BYTES
                && let Some(piece) = object.body.try_next().await?
            {
                buffer.extend_from_slice(&piece);
            }
            if buffer.is_empty() {
                return Err(BlobError::Bad(BlobFault::Length { found: offset, expected: object.size_bytes }));
            }
            let end = offset + buffer.len() as u64;
            let begun: Vec<_> = unfinished.iter().copied().take_while(|extent| extent.offset < end).collect();
            let space = Arc::clone(&self.space);
            let blob = blob.clone();
            blocking(move || {
                space.check(buffer.len() as u64)?;
                let written = begun.iter().try_for_each(|extent| {
                    let first = extent.offset.max(offset);
                    let index = |at: u64| usize::try_from(at.saturating_sub(offset)).unwrap_or(usize::MAX);
                    let bytes =
                        buffer.get(index(first)..index(end.min(extent.offset + extent.len))).unwrap_or_default();
                    blob.own_file().write_all_at(bytes, extent.start + (first - extent.offset))
                });
                written.map_err(BlobError::io("write a blob"))
            })
            .await?;
            offset = end;
            let finished = unfinished.iter().take_while(|extent| extent.offset + extent.len <= end).count();
            unfinished = unfinished.get(finished..).unwrap_or_default();
            if let Some((progress, next)) = progress.zip(unfinished.first()) {
                progress.send_modify(|arrival| arrival.bytes = next.start + end.saturating_sub(next.offset));
            }
        }
        Ok(())
    }

    /// Verifies a downloaded blob and gives it its name. Performs blocking I/O.
    fn install(
        &self,
        Draft { blob, path, suppliers, .. }: Draft,
        hash: ContentHash,
        manifest: &Scanned,
    ) -> Result<(), BlobError> {
        let unreadable = BlobError::io("read a blob");
        if digest::hash(&blob, &[]).map_err(unreadable)? != Some(hash) {
            // The damage may be in the cache. The next download shows whether it is in the bucket.
            if !suppliers.is_empty() {
                for supplier in suppliers {
                    self.discard(supplier);
                }
                return Err(BlobError::Interrupted);
            }
            return Err(BlobError::Bad(BlobFault::Bytes { read: Inode::of(&blob.metadata().map_err(unreadable)?) }));
        }
        manifests::save(self.blobs.dir(), hash, blob.size_bytes(), manifest)
            .map_err(BlobError::io("save a manifest"))?;
        let installed = Temporary::complete(&blob, path, |_file| Ok(()))
            .and_then(|temporary| directory::install(temporary.path(), self.blobs.dir(), hash, blob.size_bytes()));
        installed.map_err(BlobError::io("rename a blob into place"))
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BlobError> + Send + 'static,
) -> Result<T, BlobError> {
    spawn_blocking(work).await.map_err(|_panicked| BlobError::Interrupted)?
}
