//! Gives the fetcher its space budget, and frees space for downloads that do not fit.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use grapevine_base::free_space::{Claim, device};
use grapevine_blob::placed::Placed;
use shared::content::io::Input;
use shared::content::manifest::Manifest;
use shared::content::sharing::MIN_SHARED_BYTES;
use shared::ids::ManifestHash;
use shared::wire::content::ContentMessage;
use tokio::time::Instant;

use crate::transfer::actor::Actor;
use crate::transfer::blob_record::{Inherited, List, Purpose, Stall};
use crate::transfer::delta::inherited_bytes;
use crate::transfer::events::{Cause, NO_SPACE, Stalled};
use crate::transfer::kept_releases::borrowable_bytes;
use crate::transfer::space_budget::SpaceBudget;

/// The disk space that each partial file occupies.
type PartialSizes = BTreeMap<ManifestHash, u64>;

/// The latest measurement of the space that downloads may use.
#[derive(Debug, Default)]
pub(super) struct Space {
    pub(super) budget: SpaceBudget,
    pub(super) checked_at: Option<Instant>,
    claim: Claim,
    claimed_bytes: u64,
}

impl Actor {
    /// Tells the owner of the disk what the running downloads need, and pauses those whose space it has given away.
    pub(super) fn follow_reservations(&mut self, now: Instant) {
        if self.space.claim.is_displaced() && !self.fetcher.is_idle() {
            self.update_space_budget(now);
        }

        let needed_bytes = self.fetcher.active().filter_map(|name| self.fetcher.space_needed(name)).sum();
        if std::mem::replace(&mut self.space.claimed_bytes, needed_bytes) != needed_bytes {
            self.space.claim.set(&self.inventory.blob_dir.dir(), needed_bytes);
        }
    }

    /// Measures the partial files and the space left, and passes both to the fetcher.
    pub(super) fn update_space_budget(&mut self, now: Instant) -> PartialSizes {
        self.space.checked_at = Some(now);
        let mut partials = self.inventory.blob_dir.partial_sizes();
        let mut inherited = BTreeMap::new();
        // Block counts miss compressed data and files that a commit has just renamed.
        for blob in self.inventory.all_partial() {
            let name = blob.manifest.name();
            let shared_bytes = blob.on_disk().map_or(0, |it| it.inherited(0..u64::MAX).map(|extent| extent.len).sum());
            let stored_bytes = if blob.is_stored() {
                blob.manifest.size_bytes()
            } else {
                blob.runs().into_iter().map(|run| blob.len_bytes(run)).sum()
            };
            let size = partials.entry(name).or_default();
            *size = stored_bytes.saturating_sub(shared_bytes).max(*size);
            inherited.insert(name, shared_bytes);
        }
        let used_bytes = partials.values().copied().fold(self.inventory.size_bytes(), u64::saturating_add);
        self.space.budget = SpaceBudget::measure(&self.inventory.blob_dir.dir(), &self.policy, used_bytes);
        for name in self.blobs.list(List::Downloading).collect::<Vec<_>>() {
            if !inherited.contains_key(&name) {
                inherited.extend(self.expect_inheritance(name).map(|bytes| (name, bytes)));
            }
        }
        let mut allocated = inherited;
        for (name, bytes) in &partials {
            *allocated.entry(*name).or_default() += bytes;
        }
        for name in self.blobs.list(List::Downloading) {
            if let Some(bytes) = self.bytes_elsewhere(name, used_bytes) {
                let allocated = allocated.entry(name).or_default();
                *allocated = bytes.max(*allocated);
            }
        }
        for (name, bytes) in allocated {
            self.fetcher.set_allocated(name, bytes);
        }
        self.feed(Input::Room { bytes: self.space.budget.available_bytes() });
        if self.are_copies_in_the_way() {
            self.prune_copiers(now);
            return partials;
        }
        for name in self.blobs.list(List::NoSpace) {
            // A kept release is worth more than the blob of the previous version.
            let freed_bytes: u64 = self.unused_previous(name).filter_map(|old| self.freed_bytes(old)).sum();
            let gained_bytes = freed_bytes.saturating_sub(self.blobs.activity(name).inherited.map_or(0, |it| it.bytes));
            let is_elsewhere = self.placement(name).is_some_and(|placement| placement.is_elsewhere);
            let needed_bytes = self.fetcher.space_needed(name).unwrap_or_default();
            let bytes = needed_bytes.saturating_sub(if is_elsewhere { 0 } else { gained_bytes });
            self.request_room(name, bytes, self.full_device(name));
        }
        partials
    }

    /// Returns the disk whose space a download waits for, unless it waits for the quota.
    fn full_device(&self, name: ManifestHash) -> Option<u64> {
        let size_bytes = self.size_bytes(name)?;
        match self.placement(name).filter(|placement| placement.is_elsewhere && placement.room_bytes() < size_bytes) {
            Some(placement) => device(placement.destination.dir()),
            None if matches!(self.space.budget, SpaceBudget::Disk(_)) => device(&self.inventory.blob_dir.dir()),
            None => None,
        }
    }

    /// Returns the bytes of a download that go to placed files on another disk. Until its headers are known, that is all of
    /// it, for as long as the blob directory has any room. A quota counts them all the same.
    fn bytes_elsewhere(&self, name: ManifestHash, used_bytes: u64) -> Option<u64> {
        let placement = self.placement(name).filter(|placement| placement.is_elsewhere)?;
        let size_bytes = self.size_bytes(name)?;
        let is_hopeful = self.space.budget.balance() > 0;
        match self.inventory.partial(name) {
            _ if self.policy.quota_bytes.is_some_and(|quota| used_bytes.saturating_add(size_bytes) > quota) => None,
            Some(blob) => blob.placed_bytes(is_hopeful),
            None => Some(if is_hopeful && placement.room_bytes() >= size_bytes { size_bytes } else { 0 }),
        }
    }

    fn unused_previous(&self, name: ManifestHash) -> impl Iterator<Item = ManifestHash> + Clone {
        self.blobs.activity(name).previous.iter().flatten().copied().filter(|old| !self.blobs.is_needed(*old))
    }

    /// Returns the space that deleting a complete blob frees. A release keeps the placed files that it links to.
    fn freed_bytes(&self, name: ManifestHash) -> Option<u64> {
        let size_bytes = self.inventory.complete(name)?.size_bytes;
        let (Some(blob), SpaceBudget::Disk(_)) = (self.inventory.find(name), &self.space.budget) else {
            return Some(size_bytes);
        };
        let blob = blob.on_disk()?;
        let device = blob.metadata().ok()?.dev();
        let stays = |it: &&Arc<Placed>| it.path().metadata().is_ok_and(|it| it.nlink() > 1 || it.dev() != device);
        Some(size_bytes.saturating_sub(blob.placed().iter().filter(stays).map(|it| it.record().size_bytes).sum()))
    }

    /// Lets a download that does not fit as a whole fetch its manifest, if it has a previous version or a release to build
    /// on.
    fn expect_inheritance(&mut self, name: ManifestHash) -> Option<u64> {
        let activity = self.blobs.activity(name);
        if let Some(inherited) = activity.inherited {
            return Some(inherited.bytes);
        }
        if self.fetcher.space_needed(name)? <= self.space.budget.available_bytes() {
            return None;
        }
        let base = activity.previous.iter().flatten().rev().find_map(|old| self.inventory.complete(*old));
        let has_release = self.placement(name).is_some_and(|it| it.destination.has_linkable());
        let bytes = if has_release { self.size_bytes(name) } else { base.map(|base| base.size_bytes) };
        let bytes = bytes.filter(|bytes| *bytes >= MIN_SHARED_BYTES)?;
        self.blobs.update(name, |activity| activity.inherited = Some(Inherited { bytes, is_exact: false }));
        Some(bytes)
    }

    /// Replaces the estimate of [`Self::expect_inheritance`] before anything is written. Returns whether the download
    /// still fits.
    pub(super) fn confirm_inheritance(&mut self, manifest: &Manifest, previous: &[ManifestHash]) -> bool {
        let name = manifest.name();
        if self.blobs.activity(name).inherited.is_none_or(|inherited| inherited.is_exact) {
            return true;
        }
        let previous: Vec<_> = previous.iter().filter_map(|old| self.inventory.find(*old)).collect();
        let placement = self.placement(name);
        let borrowed_bytes = placement.as_ref().map_or(0, |it| borrowable_bytes(manifest, &it.destination));
        let bytes = inherited_bytes(manifest, &previous, placement.is_some()).max(borrowed_bytes);
        self.blobs.update(name, |activity| activity.inherited = Some(Inherited { bytes, is_exact: true }));
        self.update_space_budget(Instant::now());
        self.fetcher.active().any(|active| active == name)
    }

    /// Returns the reason for a stall, with the current figures if that is lack of space.
    pub(super) fn explain_stall(&self, name: ManifestHash, stall: Stall) -> Stalled {
        let cause = if stall == Stall::NoSpace { Cause::Disk } else { Cause::NoSource };
        let reason = match (stall, self.fetcher.space_needed(name)) {
            (Stall::NoSpace, Some(needed_bytes)) => {
                self.space.budget.explain(&self.inventory.blob_dir.dir(), needed_bytes)
            }
            (Stall::NoSpace, None) => NO_SPACE.to_owned(),
            (Stall::NoSource(reason), _) => self.reachability.fault().map_or_else(|| reason.to_string(), str::to_owned),
        };
        Stalled { cause, reason }
    }

    /// Lets the deployments of a download delete an old release. A prefetch may never be published, and gets no room.
    pub(super) fn request_room(&self, name: ManifestHash, bytes: u64, full_device: Option<u64>) {
        for update in self.blobs.purposes(name).iter().filter_map(Purpose::reported) {
            (self.listeners.request_room)(&update, bytes, full_device);
        }
    }

    /// Deletes the least valuable kind of data that lets a waiting download continue.
    pub(super) fn reclaim_space(&mut self, partials: &PartialSizes) {
        if self.blobs.has_any(List::NoSpace) && !self.evict_abandoned(partials) && !self.evict_paused(partials) {
            self.evict_previous(partials);
        }
        for name in self.blobs.list(List::Offered).collect::<Vec<_>>() {
            self.blobs.update(name, |activity| activity.is_offered = false);
        }
    }

    /// Deletes partial files that belong to no download. Returns whether there were any.
    fn evict_abandoned(&mut self, partials: &PartialSizes) -> bool {
        let is_abandoned = |name: &&ManifestHash| {
            self.blobs.activity(**name).previous.is_none() && self.inventory.partial(**name).is_none()
        };
        let abandoned: Vec<_> = partials.keys().filter(is_abandoned).collect();
        for name in &abandoned {
            self.delete_files(**name, None);
        }
        !abandoned.is_empty()
    }

    /// Resolves a deadlock between paused downloads: discards others so that the one closest to completion fits.
    /// Returns whether it did.
    fn evict_paused(&mut self, partials: &PartialSizes) -> bool {
        let mut paused: Vec<_> = partials
            .iter()
            .filter_map(|(name, bytes)| Some((self.fetcher.space_needed(*name)?, *name, *bytes)))
            .filter(|(needed, _, bytes)| *needed > self.space.budget.available_bytes() && *bytes > 0)
            .collect();
        paused.sort_unstable();
        let Some(((needed, ..), others)) = paused.split_first() else { return false };
        let mut shortfall = i128::from(*needed) - self.space.budget.balance();
        let first_evicted = others.iter().rposition(|(.., bytes)| {
            shortfall -= i128::from(*bytes);
            shortfall <= 0
        });
        let Some(first_evicted) = first_evicted else { return false };
        for (_, name, _) in others.iter().skip(first_evicted) {
            self.feed(Input::Forget { manifest: *name });
            self.withdraw(*name);
            self.delete_files(*name, None);
            self.restart_download(*name);
        }
        true
    }

    /// Deletes previous versions early if they and the new version do not both fit. Incomplete ones go at once. For the
    /// others, queries all connected peers first, and deletes only once one offers part of the new version.
    fn evict_previous(&mut self, partials: &PartialSizes) {
        let mut balance = self.space.budget.balance();
        let mut to_query = Vec::new();
        let mut to_evict = Vec::new();
        for name in self.blobs.list(List::Downloading) {
            let activity = self.blobs.activity(name);
            let needed = i128::from(self.fetcher.space_needed(name).unwrap_or_default());
            if needed <= balance.max(0) {
                balance -= needed;
                continue;
            }
            // A running download reads its previous versions.
            if self.inventory.partial(name).is_some() && activity.stall.is_none() {
                continue;
            }
            let unused = self.unused_previous(name);
            let is_partial = |old: &ManifestHash| partials.contains_key(old) && self.inventory.complete(*old).is_none();
            if unused.clone().any(|old| is_partial(&old)) {
                to_evict.extend(unused.filter(is_partial).map(|old| (name, old)));
                continue;
            }
            // Without its previous version, the download inherits nothing.
            let mut rest = balance - needed - activity.inherited.map_or(0, |inherited| i128::from(inherited.bytes));
            let mut evicted = Vec::new();
            for (old, bytes) in unused.filter_map(|old| Some((old, self.freed_bytes(old)?))) {
                if rest < 0 {
                    rest += i128::from(bytes);
                    evicted.push((name, old));
                }
            }
            if rest >= 0 && activity.is_offered {
                balance = rest;
                to_evict.extend(evicted);
            } else if rest >= 0 {
                to_query.extend(self.links.keys().map(|source| (*source, name)));
            }
        }
        for (source, manifest) in to_query {
            self.send(source, ContentMessage::Interest { manifest });
        }
        for (name, old) in to_evict {
            if let Some(blob) = self.inventory.partial(name) {
                blob.close_old_version();
            }
            self.blobs.update(name, |activity| {
                activity.previous.get_or_insert_default().retain(|other| *other != old);
                activity.inherited = None;
            });
            self.fetcher.set_allocated(name, 0);
            self.release_blob(old);
        }
    }
}
