//! Rebuilds a bad blob from its own intact chunks, those of its file's other versions, and any that the caller fetches.
//!
//! Packs stay immutable, because exports and snapshots may link to them. The new copy gets a pack for the repaired chunks.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use grapevine_base::blocking::spawn_blocking;
use grapevine_blob::damage::{BlobFault, Inode};
use grapevine_blob::error::BlobError;
use grapevine_blob::listing::DAMAGED_DIR;
use grapevine_blob::{Blob, directory};
use grapevine_control::wire::trial::CANDIDATE_PREFIX;
use shared::content::bitset::BitSet;
use shared::content::manifest::{ChunkLocation, Manifest};
use shared::content::sharing::chunks;
use shared::ids::{ChunkHash, ContentHash};
use shared::wire::directory::is_directory;

use crate::sql::{Sql, params};
use crate::store::Store;
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord, select_versions};

/// Number of versions that are searched for a chunk, newest first. Each keeps up to 8 files open.
const MAX_DONORS: u32 = 32;

/// The chunks of a bad blob that this server still has.
#[derive(Debug)]
pub struct Salvage {
    store: Store,
    manifest: Arc<Manifest>,
    /// The damaged copy, with the numbers of its intact chunks.
    own: Option<(Blob, BitSet)>,
    /// The other chunks, each with an intact blob and its offset there.
    donated: BTreeMap<ChunkHash, (Blob, u64)>,
}

impl Store {
    /// Returns the manifest of a bad blob, if the server has it.
    pub async fn manifest_of_bad(&self, content: ContentHash) -> Result<Option<Manifest>, StoreError> {
        let select = select_versions!("WHERE v.content = ?1 LIMIT 1");
        let read = move |sql: &dyn Sql| sql.optional(select, params![content.to_string()], metadata::record);
        let Some(version) = self.db.read(read).await? else { return Ok(None) };
        self.manifest(&version).await
    }

    /// Reads the blob to find its bad chunks, and looks for them in the other versions. Those that share the damage are
    /// reported as bad too.
    pub async fn salvage(&self, manifest: Manifest) -> Result<Salvage, StoreError> {
        let manifest = Arc::new(manifest);
        let content = manifest.content();
        let dir = self.contents_dir().to_owned();
        let damaged = match &self.inner.host {
            Some(host) => Box::pin(host.cache.download_unverified(content)).await.ok(),
            // `fsck --repair` may have quarantined it.
            None => {
                blocking(move || {
                    [&dir, &dir.join(DAMAGED_DIR)]
                        .into_iter()
                        .find_map(|dir| directory::open_damaged(dir, content).ok())
                })
                .await?
            }
        };
        let all = Arc::clone(&manifest);
        let examine = move |blob: Blob| {
            let mut intact = BitSet::default();
            for (number, _) in (0..).zip(chunks(&all)).filter(|(_, chunk)| read(&blob, chunk).is_some()) {
                intact.insert(number);
            }
            (blob, intact)
        };
        let own = blocking(move || damaged.map(examine)).await?;
        let mut salvage = Salvage { store: self.clone(), manifest, own, donated: BTreeMap::new() };
        let bad = salvage.missing();
        let bad = (0..).zip(chunks(&salvage.manifest)).filter(|(number, _)| bad.contains(*number));
        let bad: BTreeSet<_> = bad.map(|(_, chunk)| chunk.hash).collect();
        for version in self.db.read(move |sql| relatives(sql, content)).await? {
            salvage.search(&version, &bad).await?;
        }
        Ok(salvage)
    }
}

impl Salvage {
    /// Returns the chunks that must come from a peer.
    pub fn missing(&self) -> BitSet {
        let mut missing = BitSet::default();
        for (number, chunk) in (0..).zip(chunks(&self.manifest)) {
            if self.own_with(number).is_none() && !self.donated.contains_key(&chunk.hash) {
                missing.insert(number);
            }
        }
        missing
    }

    fn own_with(&self, chunk: u32) -> Option<&Blob> {
        self.own.as_ref().filter(|(_, intact)| intact.contains(chunk)).map(|(blob, _)| blob)
    }

    async fn search(&mut self, version: &FileRecord, bad: &BTreeSet<ChunkHash>) -> Result<(), StoreError> {
        let Some(manifest) = self.store.manifest(version).await? else { return Ok(()) };
        // Other versions can share the damage of a copy, but not its absence.
        let is_wanted = |hash| bad.contains(&hash) && (self.own.is_some() || !self.donated.contains_key(&hash));
        let wanted: Vec<_> = chunks(&manifest).filter(|chunk| is_wanted(chunk.hash)).collect();
        if wanted.is_empty() {
            return Ok(());
        }
        let Ok(blob) = self.store.open_blob(version).await else { return Ok(()) };
        let donor = blob.clone();
        let examine = move || wanted.into_iter().partition::<Vec<_>, _>(|chunk| read(&donor, chunk).is_some());
        let (intact, damaged) = blocking(examine).await?;
        if !damaged.is_empty() {
            let read = Inode::of(&blob.metadata().map_err(BlobError::io("read a blob"))?);
            self.store.report_content(version, &BlobError::Bad(BlobFault::Bytes { read }));
        }
        for chunk in intact {
            self.donated.entry(chunk.hash).or_insert_with(|| (blob.clone(), chunk.offset));
        }
        Ok(())
    }

    /// Replaces the bad blob. `fetched` yields the [missing](Self::missing) chunks in order.
    pub async fn complete<E: From<StoreError>>(&self, fetched: impl Stream<Item = Result<Bytes, E>>) -> Result<(), E> {
        let mut fetched = pin!(fetched);
        let mut writer = self.store.receive(self.manifest.size_bytes()).await?;
        for (number, chunk) in (0..).zip(chunks(&self.manifest)) {
            let own = self.own_with(number);
            // The first chunk shows the kind of content. A download from a bucket has no name to link to.
            if let Some(own) = own
                && number > 0
                && !self.store.is_shared()
            {
                let range = chunk.offset..chunk.offset + u64::from(chunk.len_bytes);
                writer.repeat(own, &self.manifest, range).await.map_err(StoreError::from)?;
                continue;
            }
            let source = own.map(|own| (own.clone(), chunk.offset)).or_else(|| self.donated.get(&chunk.hash).cloned());
            let bytes = match source {
                Some((blob, offset)) => blocking(move || read(&blob, &ChunkLocation { offset, ..chunk })).await?,
                None => fetched.next().await.transpose()?,
            };
            let bytes = bytes.ok_or(StoreError::Interrupted)?;
            if number == 0 {
                let is_directory = is_directory(&mut Cursor::new(&bytes)).unwrap_or_default();
                self.store.set_recovered_kind(self.manifest.content(), is_directory).await?;
            }
            writer.write(bytes).await.map_err(StoreError::from)?;
        }
        let blob = writer.finish().await.map_err(StoreError::from)?;
        // A peer's manifest may list chunks that add up to other content.
        if blob.hash != self.manifest.content() {
            return Err(StoreError::Interrupted.into());
        }
        Ok(self.store.bring_back(blob).await?)
    }
}

/// Returns the other versions and candidates of the files that have `content`.
fn relatives(sql: &dyn Sql, content: ContentHash) -> Result<Vec<FileRecord>, StoreError> {
    let select = select_versions!(
        "WHERE v.content <> ?1 AND f.id IN (SELECT replace(file, ?2, '') FROM versions WHERE content = ?1
                                            UNION SELECT ?2 || file FROM versions WHERE content = ?1)
         ORDER BY v.stored_ms DESC LIMIT ?3"
    );
    Ok(sql.all(select, params![content.to_string(), CANDIDATE_PREFIX, i64::from(MAX_DONORS)], metadata::record)?)
}

/// Returns a chunk if it is intact. Blocking.
fn read(blob: &Blob, chunk: &ChunkLocation) -> Option<Bytes> {
    let mut bytes = vec![0; chunk.len_bytes as usize];
    blob.read_exact_at(&mut bytes, chunk.offset).ok()?;
    (blake3::hash(&bytes) == chunk.hash.0).then(|| bytes.into())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, StoreError> {
    spawn_blocking(work).await.map_err(|_panicked| StoreError::Interrupted)
}
