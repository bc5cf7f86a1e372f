//! Connects the origin peer to the server's store, in both directions.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use grapevine_blob::arrival::Arrival;
use grapevine_blob::damage::Inode;
use grapevine_blob::error::BlobError;
use grapevine_p2p::host::HostStore;
use grapevine_p2p::peer::PeerError;
use grapevine_p2p::peer::event_publisher::EventPublisher;
use grapevine_p2p::peer::observer::{Observer, PeerEndpoint, Restriction};
use grapevine_p2p::transfer::events::ContentEvent;
use grapevine_storage::store::Store;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::NodeEvent;
use shared::gossip::signatures::Verifier;
use shared::gossip::stats::Stats;
use shared::ids::{ContentHash, FileId};
use shared::wire::event::PeerState;
use shared::wire::seal::{Opening, Seal};
use shared::wire::signed::Signature;
use shared::wire::update::FileUpdate;
use tokio::sync::watch;

/// The store, as the origin peer and the scrub use it.
#[derive(Debug)]
pub struct StoreFeed(pub Store);

impl HostStore for StoreFeed {
    fn is_cache(&self) -> bool {
        self.0.is_shared()
    }

    fn cache_blob(&self, content: ContentHash, size_bytes: u64) -> BoxFuture<'_, Result<(), BlobError>> {
        Box::pin(self.0.cache_blob(content, size_bytes))
    }

    fn follow_blob(&self, content: ContentHash, size_bytes: u64) -> Option<watch::Receiver<Arrival>> {
        self.0.follow_blob(content, size_bytes)
    }

    fn keep_cached(&self, content: ContentHash) {
        self.0.keep_cached(content);
    }

    fn opening(&self, file: FileId) -> BoxFuture<'_, Option<Opening>> {
        // The store reports its outages.
        Box::pin(async { self.0.opening(file).await.ok()? })
    }

    fn report_corrupt(
        &self,
        content: ContentHash,
        read: Inode,
    ) -> BoxFuture<'_, Result<(), Box<dyn Error + Send + Sync>>> {
        Box::pin(async move { Ok(self.0.report_corrupt(content, read).await?) })
    }
}

/// Observer for the origin peer. Publishes link events only, since its catalogue is the server's. Reports received
/// updates and corrupt blobs to the store.
#[derive(Debug)]
pub(crate) struct OriginObserver {
    pub(crate) events: Arc<EventPublisher>,
    pub(crate) store: Store,
}

impl Observer for OriginObserver {
    fn started(&self, at: PeerEndpoint, _catalogue: &Catalogue) {
        self.events.origin_started(at);
    }

    fn observe(&self, at: PeerEndpoint, event: &NodeEvent) {
        match event {
            NodeEvent::Applied { update, .. } => self.store.heard(update),
            NodeEvent::Received { .. } => {}
            event => self.events.observe(at, event),
        }
    }

    fn stopped(&self, at: PeerEndpoint, state: PeerState, counters: &Stats) {
        self.events.stopped(at, state, counters);
    }

    fn state_was_damaged(&self, quarantined: &Path, cause: &PeerError) {
        self.events.state_was_damaged(quarantined, cause);
    }

    fn trust_changed(&self, _verifier: &Arc<dyn Verifier>) {
        self.store.note_signatures_required();
    }

    fn confidential(&self, update: &Arc<FileUpdate>, restriction: Option<&Restriction>) {
        if let Some(seal) = restriction.map(|it| it.seal.clone()).or_else(|| Seal::of_deletion(update)) {
            self.store.heard_seal(update, &seal, None);
        }
    }

    fn opened(&self, update: &Arc<FileUpdate>, (seal, opening): (&Seal, Opening), _signature: Option<&Signature>) {
        self.store.heard_seal(update, seal, Some(opening));
    }

    fn content(&self, _at: PeerEndpoint, event: &ContentEvent) {
        if let ContentEvent::Damaged { updates, read } = event {
            for update in updates {
                self.store.report_damage(update, *read);
            }
        }
    }
}
