//! Translates the control records of confidential names for the rest of a peer.
//!
//! The protocol core stores and forwards a record like any update. Observers see the version that it stands for, at
//! first without content. If the machine is a reader and wants the name, the content follows once the record is opened.

use std::collections::BTreeMap;
use std::fs;
use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::private_file;
use grapevine_base::shutdown::Tasks;
use grapevine_base::transfer_policy::Follow;
use grapevine_net::pki::Cluster;
use shared::gossip::catalogue::Catalogue;
use shared::ids::{FileId, PeerId};
use shared::wire::labels::Labels;
use shared::wire::seal::{Opening, Seal, public_view};
use shared::wire::signed::SignedUpdate;
use shared::wire::update::FileUpdate;
use tokio::sync::{mpsc, watch};
use tracing::warn;

use crate::host::HostStore;
use crate::peer::PeerConfig;
use crate::peer::observer::{Observer as _, Observers, PeerEndpoint, Restriction};
use crate::transfer::Transfer;
use crate::transfer::access::close_to_others;
use crate::transfer::unsealer::{Opened, Unsealer};

/// Lets a reader use and serve its blobs after a restart without a server. Each entry is a digest and its opening.
const OPENINGS_FILE: &str = "openings";
const ENTRY_BYTES: usize = 128;
const OPENED_QUEUE: usize = 256;
const ON_A_SERVER: &str = "not a reader: a server's own peers never read confidential names";

#[derive(Debug)]
pub(super) struct Confidential {
    files: BTreeMap<FileId, Entry>,
    /// `None` outside a cluster.
    labels: Option<watch::Receiver<Labels>>,
    is_on_server: bool,
    follow: Follow,
    observers: Observers,
    transfer: Option<Transfer>,
    /// The peer's own blob directory, until it has been closed to other users.
    open_blob_dir: Option<PathBuf>,
    pub(super) unsealer: Arc<Unsealer>,
    opened: Option<mpsc::Receiver<Opened>>,
    /// The path and the content of [`OPENINGS_FILE`]. A server has its catalogue instead.
    saved: Option<(PathBuf, watch::Sender<Vec<u8>>)>,
}

#[derive(Debug)]
struct Entry {
    record: Arc<FileUpdate>,
    /// The version without its content.
    public: Arc<FileUpdate>,
    restriction: Restriction,
    /// The latest signature of the record.
    signed: Option<SignedUpdate>,
    opening: Option<Opening>,
}

#[derive(Debug)]
pub(super) enum Change {
    Opened(Opened),
    Labels,
}

impl Entry {
    fn opened(&self) -> Option<Arc<FileUpdate>> {
        Some(Arc::new(self.restriction.seal.version(&self.record, Some(self.opening.as_ref()?))))
    }
}

impl Confidential {
    /// Tells `observers` what a peer has loaded. Reads the saved openings, which blocks briefly.
    pub(super) fn load(
        at: PeerEndpoint,
        config: &PeerConfig,
        is_on_server: bool,
        (catalogue, signatures): (&Catalogue, &[SignedUpdate]),
        observers: &Observers,
    ) -> Self {
        let path = config.data_dir.as_ref().filter(|_| !is_on_server).map(|dir| dir.join(OPENINGS_FILE));
        let mut this = Self {
            files: BTreeMap::new(),
            labels: config.cluster.labels(),
            is_on_server,
            follow: config.transfer.as_ref().map_or(Follow::Nothing, |transfer| transfer.rules.follow.clone()),
            observers: observers.clone(),
            transfer: None,
            open_blob_dir: config.transfer.as_ref().filter(|_| !is_on_server).map(|transfer| transfer.dir.clone()),
            unsealer: Arc::default(),
            opened: None,
            saved: None,
        };
        let sealed: Vec<_> = catalogue.iter().filter_map(|record| this.apply(record)).collect();
        if sealed.is_empty() {
            observers.started(at, catalogue);
        } else {
            observers.started(at, &catalogue.iter().map(|record| this.public(record)).collect());
        }
        for signed in signatures {
            this.signed(signed);
        }
        // Without the file, the openings are requested again.
        let bytes = path.as_ref().filter(|_| !sealed.is_empty()).and_then(|path| fs::read(path).ok());
        let entries = bytes.iter().flat_map(|bytes| bytes.as_chunks::<ENTRY_BYTES>().0);
        let saved: BTreeMap<_, _> = entries.filter_map(|entry| entry.split_first_chunk::<32>()).collect();
        let find = |Entry { record, restriction: Restriction { seal, .. }, .. }: &Entry| {
            let opening = Opening::decode(saved.get(&seal.digest.0)?)?;
            seal.is_opened_by(record, &opening).then(|| (Arc::clone(record), opening))
        };
        for opened in this.files.values().filter_map(find).collect::<Vec<_>>() {
            this.handle(Change::Opened(opened));
        }
        this.saved = path.map(|path| (path, watch::Sender::default()));
        this
    }

    /// Returns a catalogue entry as the transfer task is to see it.
    pub(super) fn for_transfer(&self, update: &Arc<FileUpdate>) -> Arc<FileUpdate> {
        self.files.get(&update.file).and_then(Entry::opened).unwrap_or_else(|| self.public(update))
    }

    /// Returns a catalogue entry as every member may see it.
    pub(super) fn public(&self, update: &Arc<FileUpdate>) -> Arc<FileUpdate> {
        let entry = self.files.get(&update.file).filter(|entry| entry.record == *update);
        entry.map_or_else(|| public_view(update), |entry| Arc::clone(&entry.public))
    }

    /// Starts opening records. Must directly follow the start of `transfer`, before that learns of any other peer.
    pub(super) fn start(
        &mut self,
        me: PeerId,
        cluster: &Cluster,
        transfer: &Transfer,
        store: Option<Arc<dyn HostStore>>,
        tasks: &Tasks,
    ) {
        self.transfer = Some(transfer.clone());
        for (file, Entry { restriction: Restriction { seal, .. }, opening, .. }) in &self.files {
            transfer.news().restrict(file, Some(seal.readers.clone()));
            transfer.access.set_opening(seal, *opening);
        }
        if self.labels.is_none() {
            return;
        }
        let (sender, opened) = mpsc::channel(OPENED_QUEUE);
        self.opened = Some(opened);
        let search = Arc::clone(&self.unsealer).run(me, cluster.clone(), store, sender);
        tasks.spawn(tasks.token().clone().run_until_cancelled_owned(Box::pin(search)));
        if let Some((path, bytes)) = &self.saved {
            // Ends when `self` is dropped, after a last write.
            tasks.spawn(save(path.clone(), bytes.subscribe()));
        }
    }

    /// Takes note of a new catalogue entry. Returns the version that it stands for, if it has a seal.
    pub(super) fn apply(&mut self, record: &Arc<FileUpdate>) -> Option<Arc<FileUpdate>> {
        if let Some(known) = self.files.get(&record.file).filter(|known| known.record == *record) {
            return Some(Arc::clone(&known.public));
        }
        let was_sealed = self.remove(&record.file);
        let Some(seal) = Seal::of(record) else {
            let deletion = Seal::of_deletion(record).map(|_| public_view(record));
            if was_sealed || deletion.is_some() {
                self.end(record);
            }
            return deletion;
        };
        let public = Arc::new(seal.version(record, None));
        let restriction = Restriction { seal, exclusion: None };
        let entry =
            Entry { record: Arc::clone(record), public: Arc::clone(&public), restriction, signed: None, opening: None };
        self.files.insert(record.file.clone(), entry);
        self.assess(&record.file);
        Some(public)
    }

    /// Passes the signature of a catalogue entry to the observers.
    pub(super) fn signed(&mut self, signed: &SignedUpdate) {
        let entry = self.files.get_mut(&signed.update.file).filter(|entry| entry.record == signed.update);
        let Some(entry) = entry else {
            return self.observers.signed(&SignedUpdate { update: public_view(&signed.update), ..signed.clone() });
        };
        let public = SignedUpdate { update: Arc::clone(&entry.public), signature: signed.signature.clone() };
        self.observers.signed(entry.signed.insert(public));
        self.reveal(&signed.update.file);
    }

    /// Cancel safe.
    pub(super) async fn next_change(&mut self) -> Change {
        let Some((opened, labels)) = self.opened.as_mut().zip(self.labels.as_mut()) else { return pending().await };
        tokio::select! {
            Some(opened) = opened.recv() => Change::Opened(opened),
            Ok(()) = labels.changed() => Change::Labels,
            else => pending().await,
        }
    }

    pub(super) fn handle(&mut self, change: Change) {
        let Change::Opened((record, opening)) = change else {
            return self.files.keys().cloned().collect::<Vec<_>>().iter().for_each(|file| self.assess(file));
        };
        if self.files.get(&record.file).is_some_and(|entry| entry.record == record && self.wants(entry)) {
            self.open_blob_dir.take().iter().for_each(|dir| close_to_others(dir));
            self.unsealer.forget(&record.file);
            self.set_opening(&record.file, Some(opening));
            self.reveal(&record.file);
        }
    }

    /// Adopts a download filter that may differ for `files`.
    pub(super) fn select<'a>(&mut self, follow: Follow, files: impl Iterator<Item = &'a FileId>) {
        self.follow = follow;
        files.for_each(|file| self.assess(file));
    }

    /// Decides whether the machine reads a file, and starts or ends its use.
    fn assess(&mut self, file: &FileId) {
        let labels = self.labels.as_ref().map_or_default(|labels| labels.borrow().clone());
        let Some(Entry { restriction, .. }) = self.files.get_mut(file) else { return };
        restriction.exclusion =
            if self.is_on_server { Some(ON_A_SERVER.to_owned()) } else { labels.exclusion(&restriction.seal.readers) };
        let Some(entry @ Entry { record, public, restriction, opening, .. }) = self.files.get(file) else { return };
        self.observers.confidential(public, Some(restriction));
        self.transfer.iter().for_each(|it| it.news().restrict(file, Some(restriction.seal.readers.clone())));
        if !self.wants(entry) {
            self.transfer.iter().for_each(|transfer| transfer.news().changed(public));
            self.unsealer.forget(file);
            self.set_opening(file, None);
        } else if opening.is_none() {
            // The transfer task keeps the previous version meanwhile, because that supplies most chunks.
            self.unsealer.want(record, &restriction.seal);
        }
    }

    fn wants(&self, Entry { public, restriction, .. }: &Entry) -> bool {
        self.follow == Follow::Origin || (restriction.exclusion.is_none() && self.follow.wants(public))
    }

    /// Tells the observers and the transfer task about a file's content, if its record is opened.
    fn reveal(&self, file: &FileId) {
        let Some(entry) = self.files.get(file) else { return };
        let Some((version, opening)) = entry.opened().zip(entry.opening) else { return };
        let signature = entry.signed.as_ref().map(|signed| &signed.signature);
        self.observers.opened(&version, (&entry.restriction.seal, opening), signature);
        self.transfer.iter().for_each(|transfer| transfer.news().changed(&version));
    }

    fn remove(&mut self, file: &FileId) -> bool {
        self.set_opening(file, None);
        self.files.remove(file).inspect(|_| self.unsealer.forget(file)).is_some()
    }

    /// Handles a deletion or any other update that replaces a control record, such as a record of an unknown format.
    fn end(&self, update: &Arc<FileUpdate>) {
        self.observers.confidential(update, None);
        if let Some(transfer) = &self.transfer {
            transfer.news().changed(&public_view(update));
            transfer.news().restrict(&update.file, None);
        }
    }

    fn set_opening(&mut self, file: &FileId, opening: Option<Opening>) {
        let Some(entry) = self.files.get_mut(file).filter(|entry| entry.opening != opening) else { return };
        entry.opening = opening;
        self.transfer.iter().for_each(|transfer| transfer.access.set_opening(&entry.restriction.seal, opening));
        if let Some((_, bytes)) = &self.saved {
            let encode = |it: &Entry| Some([it.restriction.seal.digest.0.to_vec(), it.opening?.encode()].concat());
            bytes.send_replace(self.files.values().filter_map(encode).flatten().collect());
        }
    }
}

async fn save(path: PathBuf, mut bytes: watch::Receiver<Vec<u8>>) {
    while bytes.changed().await.is_ok() {
        let latest = bytes.borrow_and_update().clone();
        let file = path.clone();
        if let Ok(Err(error)) = spawn_blocking(move || private_file::write(&file, &latest)).await {
            warn!(%error, "failed to write {}; after a restart, confidential names are downloaded again", path.display());
        }
    }
}
