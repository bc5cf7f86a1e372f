//! Copies a file to the shared bucket while it is still being written. Parts are read back from the file, so a large
//! upload holds no data in memory while it waits.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use grapevine_base::blocking::spawn_blocking;
use grapevine_blob::error::BlobError;
use tokio::sync::{SemaphorePermit, watch};
use tokio::task::JoinSet;

use crate::blobs::error::unavailable;
use crate::blobs::objects::{BUFFER_KIB, LeasedKey, Objects};

const MIN_PART_BYTES: u64 = 8 << 20;
const MAX_PART_BYTES: u64 = 512 << 20;
/// S3's limit.
const MAX_PARTS: u64 = 10_000;
/// Data up to this size, which every request buffers anyway, does not wait for memory behind large parts.
const UNCOUNTED_KIB: u32 = 256;
const CONCURRENT_PARTS: usize = 3;
/// Parts by which the file may be ahead of the bucket. Bounds the wait after the client's last byte.
const MAX_LEAD_PARTS: u64 = 4;

/// An upload in progress. Dropping it cancels the upload.
#[derive(Debug)]
pub(crate) struct Upload {
    source: Arc<Source>,
    written: watch::Sender<Written>,
    /// Bytes in the bucket, once a multipart upload has begun. The channel closes when that ends.
    uploaded: Option<watch::Receiver<u64>>,
    multipart: JoinSet<Result<LeasedKey, BlobError>>,
    /// The whole content of a small file, which saves reading it back.
    pub(super) content: Option<Bytes>,
}

type ReadAt = dyn Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync;

struct Source {
    objects: Arc<Objects>,
    read_at: Arc<ReadAt>,
    part_bytes: u64,
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Source").field("part_bytes", &self.part_bytes).finish_non_exhaustive()
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Written {
    bytes: u64,
    is_complete: bool,
}

impl Upload {
    /// Prepares to upload at most `bytes_max` bytes, which `read_at` supplies on a blocking thread.
    pub(crate) fn new(
        objects: Arc<Objects>,
        read_at: impl Fn(&mut [u8], u64) -> io::Result<()> + Send + Sync + 'static,
        bytes_max: u64,
    ) -> Self {
        let part_bytes = bytes_max.div_ceil(MAX_PARTS).clamp(MIN_PART_BYTES, MAX_PART_BYTES);
        let source = Arc::new(Source { objects, read_at: Arc::new(read_at), part_bytes });
        Self { source, written: watch::Sender::default(), uploaded: None, multipart: JoinSet::new(), content: None }
    }

    /// Reports that the file has `bytes` bytes, and waits if the bucket is far behind.
    pub(super) async fn advance(&mut self, bytes: u64) -> Result<(), BlobError> {
        self.report(Written { bytes, is_complete: false });
        let needed = bytes.saturating_sub(MAX_LEAD_PARTS * self.source.part_bytes);
        let Some(uploaded) = &mut self.uploaded else { return Ok(()) };
        if uploaded.has_changed().is_ok() && uploaded.wait_for(|uploaded| *uploaded >= needed).await.is_ok() {
            return Ok(());
        }
        self.join().await.and(Err(BlobError::Interrupted))
    }

    /// Uploads the rest of the file, which has `bytes` bytes.
    pub(crate) async fn finish(mut self, bytes: u64) -> Result<LeasedKey, BlobError> {
        self.report(Written { bytes, is_complete: true });
        if self.uploaded.is_some() {
            return self.join().await;
        }
        let lease = self.source.objects.lease().await.map_err(unavailable)?;
        let (data, _permit) = match self.content {
            Some(content) => (content, None),
            None => self.source.read(0..bytes).await?,
        };
        self.source.objects.bucket.put(&lease.key, data).await?;
        Ok(lease)
    }

    fn report(&mut self, written: Written) {
        self.written.send_replace(written);
        if self.uploaded.is_none() && written.bytes > self.source.part_bytes {
            let (progress, uploaded) = watch::channel(0);
            self.uploaded = Some(uploaded);
            self.multipart.spawn(Arc::clone(&self.source).send_parts(self.written.subscribe(), progress));
        }
    }

    async fn join(&mut self) -> Result<LeasedKey, BlobError> {
        self.multipart.join_next().await.and_then(Result::ok).unwrap_or(Err(BlobError::Interrupted))
    }
}

impl Source {
    async fn send_parts(
        self: Arc<Self>,
        written: watch::Receiver<Written>,
        uploaded: watch::Sender<u64>,
    ) -> Result<LeasedKey, BlobError> {
        let (lease, bucket, part_bytes) =
            (self.objects.lease().await.map_err(unavailable)?, &self.objects.bucket, self.part_bytes);
        let upload = bucket.begin_upload(&lease.key).await?;
        if let Err(error) = lease.record_upload(upload.clone()).await {
            // No other host can know of this upload. If the abort fails too, it has no parts.
            drop(bucket.abort_upload(&lease.key, &upload).await);
            return Err(unavailable(error));
        }
        let ranges = stream::unfold((0, written), move |(start, mut written)| async move {
            let is_ready = |now: &Written| now.is_complete || now.bytes >= start + part_bytes;
            let end = written.wait_for(is_ready).await.ok()?.bytes.min(start + part_bytes);
            (end > start).then_some((start..end, (end, written)))
        });
        let parts = ranges.enumerate().map(|(index, range)| self.send_part(&lease.key, &upload, index, range));
        let parts = parts.buffered(CONCURRENT_PARTS).inspect_ok(|_| uploaded.send_modify(|bytes| *bytes += part_bytes));
        let tags = parts.try_collect().await?;
        bucket.complete_upload(&lease.key, &upload, tags).await?;
        Ok(lease)
    }

    async fn send_part(&self, key: &str, upload: &str, index: usize, range: Range<u64>) -> Result<String, BlobError> {
        let (data, _permit) = self.read(range).await?;
        let tag = self.objects.bucket.put_part(key, upload, index, data.clone()).await?;
        if data.len() as u64 == MIN_PART_BYTES {
            self.objects.idle_parts.lock().extend(data.try_into_mut().map(Vec::from));
        }
        Ok(tag)
    }

    /// Reads a range into memory, for which the caller holds the permit.
    async fn read(&self, range: Range<u64>) -> Result<(Bytes, Option<SemaphorePermit<'_>>), BlobError> {
        let len = range.end - range.start;
        let kib = u32::try_from(len.div_ceil(1024)).unwrap_or(u32::MAX).min(BUFFER_KIB);
        let permit = if kib > UNCOUNTED_KIB { Some(self.objects.buffers.acquire_many(kib).await) } else { None };
        let permit = permit.transpose().map_err(|_closed| BlobError::Interrupted)?;
        let idle = if len == MIN_PART_BYTES { self.objects.idle_parts.lock().pop() } else { None };
        let mut data = idle.unwrap_or_else(|| vec![0; usize::try_from(len).unwrap_or_default()]);
        let read_at = Arc::clone(&self.read_at);
        let read = move || read_at(&mut data, range.start).map(|()| data);
        let data = spawn_blocking(read).await.map_err(io::Error::other).flatten();
        Ok((data.map_err(BlobError::io("read a blob"))?.into(), permit))
    }
}
