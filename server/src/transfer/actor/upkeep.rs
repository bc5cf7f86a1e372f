//! Periodic transfer maintenance: corrupt and missing blobs, checkpoints and free space.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use shared::content::io::Input;
use shared::ids::ManifestHash;
use shared::wire::content::ContentMessage;
use tokio::time::Instant;
use tracing::warn;

use crate::broker::explain;
use crate::contents::error::ContentsError;
use crate::contents::fault::Inode;
use crate::transfer::Follow;
use crate::transfer::actor::Actor;
use crate::transfer::actor::contents::Done;
use crate::transfer::holding::Holding;
use crate::transfer::news::ContentEvent;

/// Minimum blob size for checkpointing. Smaller blobs are cheaper to download again.
const NOTED_FROM_BYTES: u64 = 8 << 20;
/// Pause in manifest rebuilding after a failure, since each attempt reads a whole blob.
const CUT_AGAIN: Duration = Duration::from_mins(1);
/// Corruption reports are ignored while this many blobs are being rechecked or checkpointed.
const MOST_LOOKED_AT: usize = 64;
/// Number of stored blobs, and of missing blobs, checked per second. A batch takes a few milliseconds.
const LOOKED_FOR: usize = 1000;

impl Actor {
    /// Rechecks a chunk on disk after a peer reported it as corrupt.
    pub(super) fn look_at_damage(&mut self, name: ManifestHash, chunk: u32) {
        if self.noting.len() >= MOST_LOOKED_AT || !self.noting.insert(name) {
            return;
        }
        let holdings = Arc::clone(&self.holdings);
        self.run_aside(move |_shelf| {
            let holding = holdings.find(name).filter(|holding| holding.has(chunk));
            // An unreadable chunk counts as corrupt.
            let is_wrong =
                |holding: &Arc<Holding>| !holding.body.is_chunk_right(&holding.manifest, chunk).unwrap_or(false);
            Done::Inspected(name, chunk, holding.filter(is_wrong))
        });
    }

    /// Handles the result of rechecking a chunk. `damaged` is set if the chunk is corrupt.
    pub(super) fn inspected(&mut self, name: ManifestHash, chunk: u32, damaged: Option<&Holding>) {
        self.noting.remove(&name);
        let Some(holding) = damaged.filter(|_| self.holdings.whole(name).is_some()) else { return };
        warn!(manifest = %name, "a requested blob is corrupt on disk and is no longer served");
        self.isnt_here(name);
        if self.rules.follow == Follow::Origin {
            // Record the inode, since a good copy may have replaced the file by now.
            self.is_lacking(name, holding.body.inode());
        } else if let Err(error) = self.holdings.shelf.take_back(holding, chunk) {
            warn!(%error, manifest = %name, "failed to salvage the intact chunks of a corrupt blob");
        }
        self.begin(name, Vec::new());
    }

    /// Runs periodic work: retries, scans for missing blobs, the free space check and checkpoints.
    pub(super) fn look_around(&mut self, now: Instant) {
        let due: Vec<_> = self.again.iter().filter(|(_, at)| **at <= now).map(|(name, _)| *name).collect();
        for name in due {
            let former = self.former.remove(&name).unwrap_or_default();
            self.again.remove(&name);
            self.begin(name, former);
        }
        // The store may have added these blobs since the last scan.
        let behind = (Bound::Excluded(self.lacked), Bound::Unbounded);
        let some: Vec<_> = self.lacking.range(behind).take(LOOKED_FOR).map(|(name, _)| *name).collect();
        self.lacked = some.last().copied().unwrap_or(ManifestHash([0; 32]));
        for name in some {
            self.begin(name, Vec::new());
        }
        self.look_for_missing(now);
        self.report_kept();
        if self.fetcher.is_idle() {
            return self.close_idle(now);
        }
        self.look_for_room(now);
        for holding in self.holdings.all_coming() {
            let name = holding.manifest.name();
            if holding.manifest.size_bytes() >= NOTED_FROM_BYTES
                && holding.given().is_some()
                && self.noting.insert(name)
            {
                self.run_aside(move |shelf| Done::Noted(name, shelf.note(&holding)));
            }
        }
    }

    /// Gives the fetcher its space budget, based on free disk space and the quota.
    pub(super) fn look_for_room(&mut self, now: Instant) {
        self.room_at = Some(now);
        // If free space is unknown, rely on write errors.
        if let Ok(free) = self.holdings.shelf.room_bytes(self.rules.keep_free_bytes) {
            let used = || self.holdings.size_bytes().saturating_add(self.partial_bytes());
            let left = self.rules.quota_bytes.map_or(u64::MAX, |quota| quota.saturating_sub(used()));
            let bytes = free.min(left);
            self.make_way(bytes);
            self.feed(Input::Room { bytes });
        }
    }

    /// Deletes previous versions early if they and the new version do not both fit. Queries all connected peers first,
    /// and deletes only once one offers part of the new version.
    fn make_way(&mut self, mut room_bytes: u64) {
        let (offered, mut crowded) = (std::mem::take(&mut self.offered), Vec::new());
        for (name, former) in &self.former {
            let rest_bytes = self.fetcher.rest_bytes(*name).unwrap_or_default();
            // A started download keeps previous versions open, so deleting them would free nothing.
            let gives_way = rest_bytes > room_bytes && self.holdings.coming(*name).is_none();
            let former = former.iter().filter(|_| gives_way).filter_map(|name| self.holdings.whole(*name));
            let freed_bytes: u64 = former.map(|whole| whole.size_bytes).sum();
            let Some(rest) = room_bytes.saturating_add(freed_bytes).checked_sub(rest_bytes) else { continue };
            if freed_bytes > 0 && !offered.contains(name) {
                let interest = || ContentMessage::Interest { manifest: *name };
                self.links.keys().for_each(|source| self.say(*source, interest()));
                continue;
            }
            room_bytes = rest;
            crowded.extend((freed_bytes > 0).then_some(*name));
        }
        for name in crowded {
            for former in self.former.get_mut(&name).map(std::mem::take).unwrap_or_default() {
                self.drop_content(former);
            }
        }
    }

    /// Returns the bytes stored so far by downloads in progress.
    fn partial_bytes(&self) -> u64 {
        let here = |holding: Arc<Holding>| holding.runs().into_iter().map(|run| holding.len_bytes(run)).sum();
        self.holdings.all_coming().into_iter().map(here).fold(0, u64::saturating_add)
    }

    /// Checks the next batch of blobs for deleted or truncated files and missing manifests.
    fn look_for_missing(&mut self, now: Instant) {
        let some = self.holdings.whole_after(self.looked_for, LOOKED_FOR);
        self.looked_for = some.last().map_or(ManifestHash([0; 32]), |(name, _)| *name);
        for (name, whole) in some {
            if self.holdings.shelf.find(whole.content, whole.size_bytes).is_none() {
                // Expected at the origin: the store deletes blobs before the tombstone arrives.
                if self.rules.follow != Follow::Origin {
                    warn!(manifest = %name, "a stored blob is missing or has the wrong size; downloading it again");
                }
                self.isnt_here(name);
                self.begin(name, Vec::new());
            } else if self.cut_at.is_some_and(|at| at <= now) && self.holdings.shelf.lacks_manifest(name, whole) {
                self.cut_at = None;
                self.run_aside(move |shelf| Done::Cut(name, shelf.make_manifest(whole.content)));
            }
        }
    }

    /// Handles the result of rebuilding a missing manifest.
    pub(super) fn cut(&mut self, name: ManifestHash, cut: &Result<(), ContentsError>) {
        let now = Instant::now();
        self.cut_at = Some(if cut.is_ok() { now } else { now + CUT_AGAIN });
        let Err(error) = cut else { return };
        warn!(error = explain(error), manifest = %name, "failed to rebuild a blob's missing manifest");
        let damaged = self.holdings.whole(name).filter(|_| matches!(error, ContentsError::Bad(_)));
        let Some(whole) = damaged else { return };
        self.isnt_here(name);
        if self.rules.follow == Follow::Origin {
            self.is_lacking(name, self.holdings.shelf.find(whole.content, whole.size_bytes));
        } else {
            self.take_out(name, Some(whole.content));
        }
        self.begin(name, Vec::new());
    }

    /// Marks an origin blob as waiting for repair by the store. `read` identifies the corrupt file.
    fn is_lacking(&mut self, name: ManifestHash, read: Option<Inode>) {
        self.lacking.insert(name, read);
        if let Some(read) = read {
            self.report(ContentEvent::Damaged { updates: self.files.with(name).cloned().collect(), read });
        }
    }

    /// Removes a blob from the inventory and notifies subscribed peers.
    fn isnt_here(&mut self, name: ManifestHash) {
        self.holdings.remove(name);
        for source in self.telling.ended(name) {
            self.say(source, ContentMessage::Gone { manifest: name });
        }
    }
}
