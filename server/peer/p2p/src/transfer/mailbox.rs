//! Passes changes from the gossip actor to the transfer actor without blocking. Only the latest change per file and
//! peer is kept, which bounds memory use.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use grapevine_base::transfer_policy::Follow;
use grapevine_blob::arrival::Arrival;
use grapevine_control::wire::prefetch::Upload;
use grapevine_net::connection::bulk::Detached;
use parking_lot::Mutex;
use shared::ids::{FileId, PeerId};
use shared::wire::advert::Advert;
use shared::wire::labels::Labels;
use shared::wire::update::FileUpdate;
use tokio::sync::{Notify, watch};

/// Maximum queued connections; further ones are closed. Matches the listener's handshake limit.
const MAX_QUEUED_CONNECTIONS: usize = 64;

/// All uploads that a server is receiving. Only its own origin peer can follow their arrival.
pub(crate) type Uploads = Vec<(Upload, Option<watch::Receiver<Arrival>>)>;

/// Coalesces changes until the transfer actor collects them.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    pending: Mutex<PendingChanges>,
    notify: Notify,
}

/// The changes accumulated since the mailbox was last read.
#[derive(Debug, Default)]
pub(super) struct PendingChanges {
    /// The download filter, if it has changed.
    pub(super) follow: Option<Follow>,
    /// The latest version of each changed file.
    pub(super) files: BTreeMap<FileId, Arc<FileUpdate>>,
    /// All wanted candidates, if they have changed.
    pub(super) candidates: Option<Vec<Arc<FileUpdate>>>,
    /// The selectors of confidential files. `None` marks a file that has none any more.
    pub(super) readers: BTreeMap<FileId, Option<Labels>>,
    /// Addresses of neighbours that serve blobs. `None` marks a removal.
    pub(super) neighbours: BTreeMap<PeerId, Option<SocketAddr>>,
    /// Addresses and adverts of peers from the census. `None` marks a removal.
    pub(super) others: BTreeMap<PeerId, Option<(SocketAddr, Option<Advert>)>>,
    /// Addresses through which status connections have reached servers. `None` marks a removal.
    pub(super) routes: BTreeMap<PeerId, Option<SocketAddr>>,
    pub(super) uploads: BTreeMap<PeerId, Uploads>,
    pub(super) connections: Vec<Detached>,
}

impl Mailbox {
    /// Posts a new version of a file. The transfer actor may not notice it before [`Self::end_batch`].
    pub(crate) fn changed(&self, update: &Arc<FileUpdate>) {
        self.pending.lock().files.insert(update.file.clone(), Arc::clone(update));
    }

    /// The gossip actor calls this before it waits for anything.
    pub(crate) fn end_batch(&self) {
        if !self.pending.lock().files.is_empty() {
            self.notify.notify_one();
        }
    }

    /// Posts a new download filter together with the versions that it concerns.
    pub(crate) fn select<'a>(&self, follow: Follow, updates: impl Iterator<Item = &'a Arc<FileUpdate>>) {
        self.put(|pending| {
            pending.follow = Some(follow);
            pending.files.extend(updates.map(|update| (update.file.clone(), Arc::clone(update))));
        });
    }

    pub(super) fn candidates(&self, candidates: Vec<Arc<FileUpdate>>) {
        self.put(|pending| pending.candidates = Some(candidates));
    }

    /// Posts who may read a file. Must precede its first version with content.
    pub(crate) fn restrict(&self, file: &FileId, readers: Option<Labels>) {
        self.put(|pending| drop(pending.readers.insert(file.clone(), readers)));
    }

    /// Posts the address of a neighbour that serves blobs, or `None` if it disconnected.
    pub(crate) fn neighbour(&self, peer: PeerId, addr: Option<SocketAddr>) {
        self.put(|pending| {
            pending.neighbours.insert(peer, addr);
        });
    }

    /// Posts the address and advert of a peer from the census, or `None` if it left.
    pub(crate) fn recorded(&self, peer: PeerId, record: Option<(SocketAddr, Option<Advert>)>) {
        self.put(|pending| {
            pending.others.insert(peer, record);
        });
    }

    pub(crate) fn route(&self, peer: PeerId, addr: Option<SocketAddr>) {
        self.put(|pending| {
            pending.routes.insert(peer, addr);
        });
    }

    pub(crate) fn uploads(&self, server: PeerId, uploads: Uploads) {
        self.put(|pending| drop(pending.uploads.insert(server, uploads)));
    }

    /// Queues an incoming connection, or closes it if the queue is full.
    pub(super) fn connected(&self, connection: Detached) {
        self.put(|pending| {
            if pending.connections.len() < MAX_QUEUED_CONNECTIONS {
                pending.connections.push(connection);
            }
        });
    }

    /// Waits for changes and takes all of them. Cancel safe.
    pub(super) async fn next(&self) -> PendingChanges {
        self.notify.notified().await;
        std::mem::take(&mut *self.pending.lock())
    }

    fn put(&self, put: impl FnOnce(&mut PendingChanges)) {
        put(&mut self.pending.lock());
        self.notify.notify_one();
    }
}
