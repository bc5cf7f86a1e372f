//! Verifies a blob's chunks while the server's store is still receiving it, so that the origin peer can serve them.

use std::ops::Range;
use std::sync::Arc;

use grapevine_base::blocking::spawn_blocking;
use grapevine_blob::arrival::Arrival;
use shared::content::bitset::BitSet;
use shared::content::manifest::Manifest;
use shared::ids::{ManifestHash, PeerId};
use shared::wire::content::Run;
use tokio::sync::{mpsc, watch};

use crate::host::Uploads;
use crate::transfer::blob_file::BlobFile;
use crate::transfer::local_blob::LocalBlob;
use crate::transfer::mailbox::Mailbox;
use crate::transfer::session::Event;

/// Chunks verified between announcements when the verification is behind.
const MAX_BATCH_CHUNKS: u32 = 64;

/// Posts each change of a server's own uploads.
pub(super) async fn forward_uploads(server: PeerId, mut uploads: watch::Receiver<Uploads>, mailbox: Arc<Mailbox>) {
    uploads.mark_changed();
    while uploads.changed().await.is_ok() {
        let current = uploads.borrow_and_update().clone();
        mailbox.uploads(server, current.into_iter().map(|(upload, arrival)| (upload, Some(arrival))).collect());
    }
}

/// Sends [`Event::Arrived`] until the blob has stopped growing.
pub(super) async fn follow(name: ManifestHash, mut arrival: watch::Receiver<Arrival>, events: mpsc::Sender<Event>) {
    let first = arrival.wait_for(|arrival| arrival.opened.is_some()).await.map(|arrival| arrival.clone());
    let Ok(Arrival { opened: Some((file, manifest)), skipped, .. }) = first else { return };
    if manifest.name() != name {
        return;
    }
    let file = Arc::new(BlobFile::partial(file, BitSet::default()));
    let blob = Arc::new(LocalBlob::partial(Manifest::clone(&manifest), file, BitSet::default(), None));
    let mut next = 0;
    while next < manifest.chunks() {
        let complete = |arrival: &Arrival| manifest.chunk_at(arrival.bytes);
        let progress = |now: &Arrival| (complete(now), now.verified);
        let waited = arrival.wait_for(|arrival| complete(arrival) > next).await.map(|now| progress(&now));
        let Ok((end, verified)) = waited else { return };
        let batch = next..end.min(next + MAX_BATCH_CHUNKS);
        next = batch.end;
        let checked = Arc::clone(&blob);
        let skipped = Arc::clone(&skipped);
        let Ok(runs) = spawn_blocking(move || verify(&checked, batch, verified, &skipped)).await else { return };
        if !runs.is_empty() && events.send(Event::Arrived { blob: Arc::clone(&blob), runs }).await.is_err() {
            return;
        }
    }
}

/// Makes the intact ones of `chunks` servable, and returns them. Those below `verified` need no reading. Blocking.
fn verify(blob: &LocalBlob, chunks: Range<u32>, verified: u32, skipped: &BitSet) -> Vec<Run> {
    let mut intact = BitSet::default();
    for chunk in chunks.filter(|chunk| !skipped.contains(*chunk)) {
        if chunk < verified || blob.file().is_some_and(|file| file.verify_chunk(&blob.manifest, chunk).unwrap_or(false))
        {
            blob.add(chunk);
            intact.insert(chunk);
        }
    }
    intact.runs().collect()
}
