//! State that the peers of one process share, so that they act as one source towards other machines.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use shared::content::sent_chunks::SentChunks;
use shared::ids::{ManifestHash, PeerId};
use shared::time::Instant;
use shared::wire::content::Run;

#[derive(Debug, Default)]
pub(super) struct Uplink(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    peers: BTreeSet<PeerId>,
    /// The peer that serves the server's store.
    origin: Option<PeerId>,
    started_at: Option<std::time::Instant>,
    sent_to_remote: SentChunks,
    sent_to_local: SentChunks,
}

impl Uplink {
    pub(super) fn register(&self, peer: PeerId, is_origin: bool) {
        let mut inner = self.0.lock();
        inner.peers.insert(peer);
        if is_origin {
            inner.origin = Some(peer);
        }
    }

    pub(super) fn unregister(&self, peer: PeerId) {
        self.0.lock().peers.remove(&peer);
    }

    pub(super) fn has_store(&self) -> bool {
        self.0.lock().origin.is_some()
    }

    pub(super) fn is_local(&self, peer: PeerId) -> bool {
        self.0.lock().peers.contains(&peer)
    }

    /// Whether the peer `me` presents itself to `other` as a store. Within the process, only the origin does.
    pub(super) fn is_store_for(&self, me: PeerId, other: PeerId) -> bool {
        let inner = self.0.lock();
        inner.origin.is_some_and(|origin| origin == me || !inner.peers.contains(&other))
    }

    /// Records that `peer` is sent `chunks`. A process without a store does so only for a peer that `is_nearby`,
    /// whose gateway it may be.
    ///
    /// # Errors
    /// With `is_unsent_only`, returns the blob's sent chunks if they include any of `chunks`.
    pub(super) fn send(
        &self,
        (peer, is_nearby): (PeerId, bool),
        manifest: ManifestHash,
        chunks: Run,
        is_unsent_only: bool,
    ) -> Result<(), Vec<Run>> {
        let inner = &mut *self.0.lock();
        if inner.origin.is_none() && !is_nearby {
            return Ok(());
        }
        let since = *inner.started_at.get_or_insert_with(std::time::Instant::now);
        let sent = if inner.peers.contains(&peer) { &mut inner.sent_to_local } else { &mut inner.sent_to_remote };
        let now = Instant::START + since.elapsed();
        if is_unsent_only {
            return sent.claim(manifest, chunks, now);
        }
        sent.record(manifest, chunks, now);
        Ok(())
    }
}
