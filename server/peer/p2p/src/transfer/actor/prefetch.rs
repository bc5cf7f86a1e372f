//! Downloads, or at the origin peer serves, the content of uploads that are not committed yet.
//!
//! A client only claims such content's hash. It therefore stays a partial download that no event reports, until a
//! version or candidate has the same manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use grapevine_base::transfer_policy::Follow;
use grapevine_blob::arrival::Arrival;
use grapevine_control::wire::prefetch::Upload;
use shared::content::io::Input;
use shared::format::printable;
use shared::ids::{ManifestHash, PeerId};
use shared::wire::content::Run;
use shared::wire::update::FileUpdate;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;

use crate::transfer::actor::Actor;
use crate::transfer::blob_record::{Activity, List, Prefetch, Purpose, STALL_REPORT_DELAY};
use crate::transfer::local_blob::LocalBlob;
use crate::transfer::mailbox::Uploads;
use crate::transfer::{access, arrivals};

/// The numbers in each server's latest list. None of these uploads is started again.
pub(super) type AnnouncedUploads = BTreeMap<PeerId, BTreeSet<u64>>;

impl Actor {
    pub(super) fn set_uploads(&mut self, server: PeerId, uploads: Uploads) {
        let numbers: BTreeSet<_> = uploads.iter().map(|(upload, _)| upload.number).collect();
        let has_ended = |prefetch: &Prefetch| prefetch.server == server && !numbers.contains(&prefetch.upload.number);
        let running = self.blobs.list(List::Prefetched);
        let ended: BTreeSet<_> = running.filter(|name| self.blobs.prefetch(*name).is_some_and(has_ended)).collect();
        for name in &ended {
            self.cancel_prefetch(*name);
        }
        let before = self.uploads.remove(&server).unwrap_or_default();
        self.uploads.extend((!numbers.is_empty()).then_some((server, numbers)));
        // A retry can begin before the server has given up on the previous attempt.
        let is_retry = |upload: &Upload| upload.update.manifest.is_some_and(|name| ended.contains(&name));
        for (upload, arrival) in uploads.into_iter().filter(|(it, _)| !before.contains(&it.number) || is_retry(it)) {
            self.start_prefetch(server, upload, arrival);
        }
    }

    fn start_prefetch(&mut self, server: PeerId, upload: Upload, arrival: Option<watch::Receiver<Arrival>>) {
        let FileUpdate { manifest: Some(name), content: Some(content), size_bytes, .. } = upload.update else { return };
        let is_known = !self.is_absent(name) || self.inventory.blob_dir.find(content, size_bytes).is_some();
        if is_known || (arrival.is_none() && !self.policy.follow.wants(&upload.update)) {
            return;
        }
        let token = self.tasks.token().child_token();
        let prefetch = Arc::new(Prefetch { server, upload, _follower: token.clone().drop_guard() });
        if self.blobs.apply(&Purpose::Prefetch(Arc::clone(&prefetch))).added.is_none() {
            return;
        }
        if let Some(arrival) = arrival {
            let follow = arrivals::follow(name, arrival, self.context.events.clone());
            self.tasks.spawn(token.run_until_cancelled_owned(follow));
            return;
        }
        let Upload { update, readers, .. } = &prefetch.upload;
        info!(size_bytes, "[P2P] prefetching {} during its upload", printable(&update.name));
        if readers.is_some() {
            access::close_to_others(&self.inventory.blob_dir.dir());
        }
        let previous = Vec::from_iter(self.blobs.blob_of(&update.file));
        self.blobs.update(name, |activity| activity.previous = Some(previous));
        self.progress.begin(name, Instant::now());
        self.update_space_budget(Instant::now());
        self.feed(Input::Want { manifest: name, content, size_bytes, is_near: false });
    }

    /// Turns the prefetch of a blob, if there is one, into an ordinary download. Must precede the blob's new `purpose`.
    pub(super) fn adopt_prefetch(&mut self, purpose: &Purpose) {
        let update = purpose.update();
        let Some((name, content)) = purpose.blob().zip(update.content) else { return };
        if self.blobs.prefetch(name).is_none() {
            return;
        }
        let is_needed =
            || self.policy.follow.wants(update) && self.inventory.blob_dir.find(content, update.size_bytes).is_none();
        if self.policy.follow != Follow::Origin && !is_needed() {
            return self.cancel_prefetch(name);
        }
        self.blobs.end_prefetch(name);
        let is_complete = self.blobs.update(name, |activity| {
            activity.report_at = activity.stall.map(|_| Instant::now() + STALL_REPORT_DELAY);
            activity.leave_prefetch()
        });
        if is_complete {
            self.verify(name);
        }
    }

    /// Deletes what was prefetched. Does nothing if `name` is no prefetch.
    pub(super) fn cancel_prefetch(&mut self, name: ManifestHash) {
        if self.blobs.end_prefetch(name) {
            self.blobs.update(name, Activity::leave_prefetch);
            self.release_blob(name);
        }
    }

    pub(super) fn cancel_prefetches(&mut self) {
        for name in self.blobs.list(List::Prefetched).collect::<Vec<_>>() {
            self.cancel_prefetch(name);
        }
    }

    /// Cancels every prefetch while any download lacks space, so that none displaces the data of a version. Returns whether
    /// it did.
    pub(super) fn yield_prefetched_space(&mut self) -> bool {
        let must_yield =
            self.blobs.has_any(List::Prefetched) && self.blobs.has_any(List::NoSpace) && !self.are_copies_in_the_way();
        if must_yield {
            self.cancel_prefetches();
        }
        must_yield
    }

    /// Offers the verified chunks of a blob that the store is receiving.
    pub(super) fn on_arrived(&mut self, blob: Arc<LocalBlob>, runs: Vec<Run>) {
        let name = blob.manifest.name();
        let activity = self.blobs.activity(name);
        if (activity.missing.is_some() && activity.is_caching) || self.blobs.prefetch(name).is_some() {
            self.inventory.insert_partial(blob);
            for run in runs {
                self.announcer.add_chunks(name, run, Instant::now());
            }
        }
    }
}
