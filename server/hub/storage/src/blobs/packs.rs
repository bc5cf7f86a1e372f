//! Uploads only the bytes of a blob that the bucket lacks.

use std::io;
use std::sync::Arc;

use grapevine_base::blocking::spawn_blocking;
use grapevine_blob::Blob;
use grapevine_blob::error::BlobError;
use grapevine_blob::manifests::parse_valid;
use grapevine_sqlite::DbError;
use shared::content::sharing::{Matches, Packing, plan};
use shared::ids::ContentHash;
use shared::wire::layout::{Extent, Layout};

use crate::blobs::error::unavailable;
use crate::blobs::objects::{LeasedKey, Objects};
use crate::blobs::upload::Upload;
use crate::sql::{Sql, json_list, params};

/// How an uploaded object is completed by the packs of its base.
#[derive(Debug)]
pub(crate) struct Layers {
    layout: Layout,
    base: ContentHash,
    /// The key that the base had when the layout was planned.
    base_key: String,
}

impl Objects {
    /// Uploads `blob`, which has the hash `content` and the encoded `manifest`, sharing what it can with `base`.
    pub(crate) async fn upload(
        self: &Arc<Self>,
        blob: Blob,
        (content, manifest): (ContentHash, &[u8]),
        base: Option<ContentHash>,
    ) -> Result<(LeasedKey, Option<Layers>), BlobError> {
        // Reused parts may come from the cache, which is not durable.
        let blob = blob.verifying(Arc::new(parse_valid(manifest, content).ok_or(BlobError::Interrupted)?));
        let mut layers = match base {
            Some(base) => self.plan(content, manifest.to_vec(), base).await?,
            None => None,
        };
        let whole = || Layout::whole(String::new(), blob.size_bytes()).extents().to_vec();
        let own = layers.as_ref().map_or_else(whole, Layers::own_extents);
        let len = own.iter().map(|extent| extent.len).sum();
        let read = move |buffer: &mut [u8], offset| read_pack(&blob, &own, buffer, offset);
        let key = Upload::new(Arc::clone(self), read, len).finish(len).await?;
        if let Some(layers) = &mut layers {
            layers.layout.name_own_pack(key.key.clone());
        }
        Ok((key, layers))
    }

    async fn plan(
        &self,
        content: ContentHash,
        manifest: Vec<u8>,
        base: ContentHash,
    ) -> Result<Option<Layers>, BlobError> {
        let Some(located) = self.locate(base).await.map_err(unavailable)? else { return Ok(None) };
        if !self.has_packs(&located.layout).await? {
            return Ok(None);
        }
        let plan = move || {
            let manifest = parse_valid(&manifest, content)?;
            let matches = Matches::between(&manifest, &parse_valid(&located.manifest, base)?);
            let layout = plan(manifest.size_bytes(), &matches, &located.layout, Packing::Dense);
            layout.is_layered().then_some(Layers { layout, base, base_key: located.key })
        };
        spawn_blocking(plan).await.map_err(|_panicked| BlobError::Interrupted)
    }
}

/// Reads from the concatenation of the extents `own`.
fn read_pack(blob: &Blob, own: &[Extent], mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
    for extent in own.iter().skip(own.partition_point(|extent| extent.offset + extent.len <= offset)) {
        let skipped = offset - extent.offset;
        let len = buffer.len().min(usize::try_from(extent.len - skipped).unwrap_or(usize::MAX));
        blob.read_exact_at(buffer.split_off_mut(..len).unwrap_or_default(), extent.start + skipped)?;
        offset += len as u64;
        if buffer.is_empty() {
            break;
        }
    }
    Ok(())
}

impl Layers {
    /// Returns the parts of the blob that its object holds.
    pub(crate) fn own_extents(&self) -> Vec<Extent> {
        self.layout.extents().iter().copied().filter(|extent| extent.pack == 0).collect()
    }

    /// Records the layout of the leased `key`, before it is attached to `content` in the same transaction. Keeps the
    /// base, and thus its packs, from being released until that ends.
    pub(crate) fn record(&self, sql: &dyn Sql, key: &LeasedKey, content: ContentHash) -> Result<(), DbError> {
        // In the order in which garbage collection takes these locks.
        for locked in [content.min(self.base), content.max(self.base)] {
            sql.lock(format_args!("content {locked}"))?;
        }
        let update = "UPDATE objects SET layout = ?2, packs = ARRAY (SELECT json_array_elements_text(?3::text::json))
                      WHERE key = ?1 AND EXISTS (SELECT FROM objects WHERE key = ?4 AND content IS NOT NULL)";
        let packs = json_list(self.layout.packs().iter().skip(1).map(|pack| &pack.name));
        match sql.execute(update, params![key.key, self.layout.encode(&[]), packs, self.base_key])? {
            0 => Err(DbError::Unavailable("the previous version was replaced during the upload".to_owned())),
            _ => Ok(()),
        }
    }
}
