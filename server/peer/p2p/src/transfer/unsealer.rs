//! Finds the openings of control records: in the server's store, at the origin, or else at any peer that has them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use grapevine_net::pki::Cluster;
use parking_lot::Mutex;
use shared::backoff::Backoff;
use shared::ids::{FileId, PeerId};
use shared::rng::Rng;
use shared::wire::seal::{Opening, Seal};
use shared::wire::update::FileUpdate;
use tokio::sync::{Notify, mpsc};
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::host::HostStore;
use crate::transfer::blob_client::{BlobClient, BlobClientError, ClientIdentity, client_identity};

/// Pause between rounds.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(20), longest: Duration::from_secs(5) };
/// Peers that one round asks besides the origins. Later rounds continue with the others.
const PEERS_PER_ROUND: usize = 32;
/// How long the origins have before others are asked. Their answer may wait for the record to reach them.
const HEAD_START: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Limit for connecting to one peer and getting its answers.
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_RECORDS_PER_REQUEST: usize = 256;

/// A control record with its verified opening.
pub(crate) type Opened = (Arc<FileUpdate>, Opening);
type Wanted = (Arc<FileUpdate>, Seal);

#[derive(Debug, Default)]
pub(crate) struct Unsealer {
    wanted: Mutex<BTreeMap<FileId, Wanted>>,
    /// Addresses from the census, of neighbours and of status connections. The later ones take precedence.
    census: Mutex<BTreeMap<PeerId, SocketAddr>>,
    neighbours: Mutex<BTreeMap<PeerId, SocketAddr>>,
    routes: Mutex<BTreeMap<PeerId, SocketAddr>>,
    has_more: Notify,
    is_finished: Notify,
}

impl Unsealer {
    pub(crate) fn want(&self, record: &Arc<FileUpdate>, seal: &Seal) {
        self.wanted.lock().insert(record.file.clone(), (Arc::clone(record), seal.clone()));
        self.has_more.notify_one();
    }

    pub(crate) fn forget(&self, file: &FileId) {
        self.wanted.lock().remove(file);
    }

    pub(crate) fn set_address(&self, peer: PeerId, addr: Option<SocketAddr>, is_neighbour: bool) {
        set(if is_neighbour { &self.neighbours } else { &self.census }, peer, addr);
    }

    pub(crate) fn set_route(&self, peer: PeerId, addr: Option<SocketAddr>) {
        set(&self.routes, peer, addr);
    }

    /// Sends each wanted record's opening to `opened`, once. Never returns.
    pub(crate) async fn run(
        self: Arc<Self>,
        me: PeerId,
        cluster: Cluster,
        store: Option<Arc<dyn HostStore>>,
        opened: mpsc::Sender<Opened>,
    ) {
        let mut rng = Rng::from_seed(getrandom::u64().unwrap_or_default());
        let mut unasked = Vec::new();
        let mut failures = 0;
        loop {
            if self.wanted.lock().is_empty() {
                self.has_more.notified().await;
                failures = 0;
            }
            if let Some(store) = store.as_deref() {
                self.read_store(store, &opened).await;
            }
            if self.wanted.lock().is_empty() {
                continue;
            }
            let peers = self.next_peers(me, &mut unasked, &mut rng);
            if let Ok(identity) = client_identity(&cluster) {
                let ask = |(peer, addr, is_origin)| self.ask_in_turn((peer, addr), is_origin, &identity, &opened);
                tokio::select! {
                    () = self.is_finished.notified() => {}
                    () = stream::iter(peers).for_each_concurrent(None, ask) => {}
                }
            }
            // The pauses grow only once every peer has been asked.
            failures += u32::from(unasked.is_empty());
            if !self.wanted.lock().is_empty() {
                drop(timeout(BACKOFF.delay(failures, &mut rng), self.has_more.notified()).await);
            }
        }
    }

    async fn read_store(&self, store: &dyn HostStore, opened: &mpsc::Sender<Opened>) {
        let wanted: Vec<_> = self.wanted.lock().values().cloned().collect();
        for record in wanted {
            if let Some(opening) = store.opening(record.0.file.clone()).await {
                self.offer(&record, opening, opened).await;
            }
        }
    }

    /// Returns the origins of the wanted records, marked as such, and the next of all peers in a random order.
    fn next_peers(&self, me: PeerId, unasked: &mut Vec<PeerId>, rng: &mut Rng) -> Vec<(PeerId, SocketAddr, bool)> {
        let mut addresses = self.census.lock().clone();
        addresses.extend(self.neighbours.lock().iter());
        addresses.extend(self.routes.lock().iter());
        addresses.remove(&me);
        if unasked.is_empty() {
            unasked.extend(addresses.keys());
            unasked.sort_by_cached_key(|_| rng.pick(0..u32::MAX));
        }
        let mut peers: BTreeMap<_, _> =
            unasked.drain(..unasked.len().min(PEERS_PER_ROUND)).map(|it| (it, false)).collect();
        peers.extend(self.wanted.lock().values().map(|(record, _)| (record.origin, true)));
        peers.into_iter().filter_map(|(peer, is_origin)| Some((peer, *addresses.get(&peer)?, is_origin))).collect()
    }

    async fn ask_in_turn(
        &self,
        (peer, addr): (PeerId, SocketAddr),
        is_origin: bool,
        identity: &ClientIdentity,
        opened: &mpsc::Sender<Opened>,
    ) {
        if !is_origin {
            sleep(HEAD_START).await;
        }
        let ask = async {
            let mut client = BlobClient::open(addr, peer, identity).await?;
            self.ask(&mut client, opened).await?;
            let mut waited = Duration::ZERO;
            while is_origin && waited < HEAD_START {
                let pause = waited.max(POLL_INTERVAL);
                sleep(pause).await;
                waited += pause;
                self.ask(&mut client, opened).await?;
            }
            Ok::<_, BlobClientError>(())
        };
        if let Ok(Err(error)) = timeout(TIMEOUT, ask).await {
            debug!(%peer, %error, "failed to ask a peer for the openings of confidential names");
        }
    }

    async fn ask(&self, client: &mut BlobClient, opened: &mpsc::Sender<Opened>) -> Result<(), BlobClientError> {
        let wanted: Vec<_> = self.wanted.lock().values().cloned().collect();
        for records in wanted.chunks(MAX_RECORDS_PER_REQUEST) {
            let digests: Vec<_> = records.iter().map(|(_, seal)| seal.digest).collect();
            for (position, opening) in client.openings(&digests).await? {
                if let Some(record) = records.get(position) {
                    self.offer(record, opening, opened).await;
                }
            }
        }
        if self.wanted.lock().is_empty() {
            self.is_finished.notify_waiters();
        }
        Ok(())
    }

    /// Cancel safe.
    async fn offer(&self, (record, seal): &Wanted, opening: Opening, opened: &mpsc::Sender<Opened>) {
        let Ok(permit) = opened.reserve().await else { return };
        let mut wanted = self.wanted.lock();
        if seal.is_opened_by(record, &opening) && wanted.get(&record.file).is_some_and(|(now, _)| now == record) {
            wanted.remove(&record.file);
            permit.send((Arc::clone(record), opening));
        }
    }
}

fn set(addresses: &Mutex<BTreeMap<PeerId, SocketAddr>>, peer: PeerId, addr: Option<SocketAddr>) {
    match addr {
        Some(addr) => addresses.lock().insert(peer, addr),
        None => addresses.lock().remove(&peer),
    };
}
