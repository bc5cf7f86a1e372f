//! Downloads, or at the origin peer serves, the content of uploads that are not committed yet.
//!
//! A client only claims such content's hash. It therefore stays a partial download that no event reports, until a
//! version refers to the same manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use grapevine_storage::blobs::reader::Arrival;
use shared::content::io::Input;
use shared::format::printable;
use shared::ids::{ManifestHash, PeerId};
use shared::wire::content::Run;
use shared::wire::prefetch::Upload;
use shared::wire::update::FileUpdate;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;
use tracing::info;

use crate::transfer::actor::Actor;
use crate::transfer::events::NO_SPACE;
use crate::transfer::local_blob::LocalBlob;
use crate::transfer::mailbox::Uploads;
use crate::transfer::{Follow, access, arrivals};

#[derive(Debug, Default)]
pub(super) struct Prefetches {
    running: BTreeMap<ManifestHash, Prefetch>,
    /// The numbers in each server's latest list. None of these uploads is started again.
    announced: BTreeMap<PeerId, BTreeSet<u64>>,
}

#[derive(Debug)]
struct Prefetch {
    server: PeerId,
    upload: Upload,
    /// Whether the fetcher has every chunk, and waits for their verification.
    is_complete: bool,
    /// Stops the origin peer from following the upload.
    _follower: Option<DropGuard>,
}

impl Prefetches {
    pub(super) fn upload(&self, name: ManifestHash) -> Option<&Upload> {
        self.running.get(&name).map(|prefetch| &prefetch.upload)
    }

    /// Returns whether `name` is a prefetch, whose verification then waits for its version.
    pub(super) fn defer_verification(&mut self, name: ManifestHash) -> bool {
        self.running.get_mut(&name).map(|prefetch| prefetch.is_complete = true).is_some()
    }
}

impl Actor {
    pub(super) fn set_uploads(&mut self, server: PeerId, uploads: Uploads) {
        let numbers: BTreeSet<_> = uploads.iter().map(|(upload, _)| upload.number).collect();
        let running = self.prefetches.running.iter();
        let ended = running.filter(|(_, it)| it.server == server && !numbers.contains(&it.upload.number));
        let ended: BTreeSet<_> = ended.map(|(name, _)| *name).collect();
        for name in &ended {
            self.cancel_prefetch(*name);
        }
        let before = self.prefetches.announced.remove(&server).unwrap_or_default();
        self.prefetches.announced.extend((!numbers.is_empty()).then_some((server, numbers)));
        // A retry can begin before the server has given up on the previous attempt.
        let is_retry = |upload: &Upload| upload.update.manifest.is_some_and(|name| ended.contains(&name));
        for (upload, arrival) in uploads.into_iter().filter(|(it, _)| !before.contains(&it.number) || is_retry(it)) {
            self.start_prefetch(server, upload, arrival);
        }
    }

    fn start_prefetch(&mut self, server: PeerId, upload: Upload, arrival: Option<watch::Receiver<Arrival>>) {
        let FileUpdate { manifest: Some(name), content: Some(content), size_bytes, .. } = upload.update else { return };
        let is_known = self.files.referring_to(name).next().is_some()
            || self.prefetches.running.contains_key(&name)
            || !self.is_absent(name)
            || self.inventory.blob_dir.find(content, size_bytes).is_some();
        if is_known || (arrival.is_none() && !self.policy.follow.wants(&upload.update)) {
            return;
        }
        self.context.access.restrict(name, upload.readers.clone().map(|readers| vec![readers]));
        let follower = arrival.map(|arrival| {
            let token = self.tasks.token().child_token();
            let follow = arrivals::follow(name, arrival, self.context.events.clone());
            self.tasks.spawn(token.clone().run_until_cancelled_owned(follow));
            token.drop_guard()
        });
        if follower.is_none() {
            info!(size_bytes, "[P2P] prefetching {} during its upload", printable(&upload.update.name));
            if upload.readers.is_some() {
                access::close_to_others(&self.inventory.blob_dir.dir());
            }
            self.previous.insert(name, Vec::from_iter(self.files.blob_of(&upload.update.file)));
            self.progress.begin(name, Instant::now());
            self.update_space_budget(Instant::now());
            self.feed(Input::Want { manifest: name, content, size_bytes, is_near: false });
        }
        self.prefetches.running.insert(name, Prefetch { server, upload, is_complete: false, _follower: follower });
    }

    /// Turns the prefetch of a new version's blob, if there is one, into an ordinary download. Must precede the version's
    /// reference to the blob.
    pub(super) fn adopt_prefetch(&mut self, update: &FileUpdate) {
        let Some((name, content)) = update.manifest.zip(update.content).filter(|_| !update.deleted) else { return };
        if !self.prefetches.running.contains_key(&name) {
            return;
        }
        let is_needed =
            || self.policy.follow.wants(update) && self.inventory.blob_dir.find(content, update.size_bytes).is_none();
        if self.policy.follow != Follow::Origin && !is_needed() {
            return self.cancel_prefetch(name);
        }
        self.previous.remove(&name);
        if let Some((since, _)) = self.stalled.get_mut(&name) {
            *since = Some(Instant::now());
        }
        if self.prefetches.running.remove(&name).is_some_and(|prefetch| prefetch.is_complete) {
            self.verify(name);
        }
    }

    /// Deletes what was prefetched. Does nothing if `name` is no prefetch.
    pub(super) fn cancel_prefetch(&mut self, name: ManifestHash) {
        if self.prefetches.running.remove(&name).is_some() {
            // Another download may still need the previous version.
            self.previous.remove(&name);
            self.release_blob(name);
        }
    }

    pub(super) fn cancel_prefetches(&mut self) {
        for name in self.prefetches.running.keys().copied().collect::<Vec<_>>() {
            self.cancel_prefetch(name);
        }
    }

    /// Cancels every prefetch while any download lacks space, so that none displaces the data of a version. Returns whether
    /// it did.
    pub(super) fn yield_prefetched_space(&mut self) -> bool {
        let must_yield =
            !self.prefetches.running.is_empty() && self.stalled.values().any(|(_, reason)| reason == NO_SPACE);
        if must_yield {
            self.cancel_prefetches();
        }
        must_yield
    }

    /// Offers the verified chunks of a blob that the store is receiving.
    pub(super) fn on_arrived(&mut self, blob: Arc<LocalBlob>, runs: Vec<Run>) {
        let name = blob.manifest.name();
        let is_caching = self.missing.contains_key(&name) && self.caching.get(&name) == Some(&None);
        if is_caching || self.prefetches.running.contains_key(&name) {
            self.inventory.insert_partial(blob);
            for run in runs {
                self.announcer.add_chunks(name, run, Instant::now());
            }
        }
    }
}
