//! The steps of which changes consist. Those that take a connection run inside a transaction.

use grapevine_base::clock;
use grapevine_blob::damage::BlobFault;
use grapevine_sqlite::DbError;
use shared::gossip::config::VERSION_STEP;
use shared::hybrid_clock::Stamp;
use shared::ids::{ContentHash, FileId, PeerId, UserId};
use shared::wire::queue::ChangeKind;
use uuid::Uuid;

use crate::blobs::staged::StagedBlob;
use crate::sql::Sql;
use crate::store::bad_blobs::BadBlob;
use crate::store::catalogue::Committed;
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord, ShareRecord, describe};
use crate::store::outbox::{self, Change};
use crate::store::{StoreInner, announcements, candidate_blob, notes, orders, parked, policies};

impl StoreInner {
    /// Records that a read found the blob of `file` missing or damaged.
    pub(super) fn mark_bad(&self, file: &FileRecord, hash: ContentHash, fault: BlobFault) {
        if self.discard_cached(hash, fault, file.size_bytes) {
            return;
        }
        let found = BadBlob { content: hash, fault, files: describe(&file.id, file.version, &file.name) };
        // Check again: the blob may have been repaired since the reader opened it.
        self.bad_blobs.found(vec![found], |found| self.blobs.still_has(found.fault, hash, file.size_bytes));
    }

    /// Deletes a damaged copy if it is only cached. Returns whether the store has a cache, whose next download of the
    /// blob shows whether the bucket's copy is damaged too.
    pub(super) fn discard_cached(&self, hash: ContentHash, fault: BlobFault, size_bytes: u64) -> bool {
        let Some(host) = &self.host else { return false };
        if self.blobs.still_has(fault, hash, size_bytes) {
            host.cache.discard(hash);
        }
        true
    }

    /// Checks that a blob is stored, without reading it.
    pub(super) fn fault(
        &self,
        connection: &dyn Sql,
        hash: ContentHash,
        size_bytes: u64,
    ) -> Result<Option<BlobFault>, DbError> {
        if self.in_flight.has_written(hash) {
            return Ok(None);
        }
        if self.host.is_none() {
            return Ok(self.blobs.fault(hash, size_bytes));
        }
        let exists: bool =
            connection.scalar("SELECT EXISTS (SELECT FROM objects WHERE content = ?1)", &[&hash.to_string()])?;
        Ok((!exists).then_some(BlobFault::Missing))
    }

    /// Adds the version after `previous`, with the name and the stored content of `content`, and prunes older ones.
    pub(super) fn append_version(
        &self,
        connection: &dyn Sql,
        previous: FileRecord,
        content: FileRecord,
    ) -> Result<Committed<FileRecord>, StoreError> {
        let FileRecord { id, version, created_ms, stored_ms, .. } = self.next_version(connection, previous, false)?;
        let file = FileRecord { id, version, created_ms, stored_ms, ..content };
        self.add_version(connection, &file, ChangeKind::Updated)?;
        let pruned = self.prune_versions(connection, &file.id)?;
        let shared_with = metadata::targets(connection, &file.id)?;
        Ok(Committed::changed(file.clone(), ChangeKind::Updated, &file, shared_with).releasing(pruned))
    }

    pub(super) fn delete(
        &self,
        connection: &dyn Sql,
        previous: FileRecord,
    ) -> Result<Committed<FileRecord>, StoreError> {
        let shared_with = metadata::targets(connection, &previous.id)?;
        let file = FileRecord {
            size_bytes: 0,
            content: None,
            sha256: None,
            manifest: None,
            ..self.next_version(connection, previous, true)?
        };
        let blobs = self.release_blobs(connection, &file.id)?;
        notes::delete(connection, &file.id)?;
        self.add_version(connection, &file, ChangeKind::Deleted)?;
        Ok(Committed::changed(file.clone(), ChangeKind::Deleted, &file, shared_with).releasing(blobs))
    }

    /// Drops the blob references of versions beyond the retention limit. Returns the blobs, which other versions may
    /// still reference.
    pub(super) fn prune_versions(&self, connection: &dyn Sql, file: &FileId) -> Result<Vec<ContentHash>, StoreError> {
        let mut pruned = self.prune_unfetched(connection, file)?;
        pruned.extend(match self.keep_versions {
            0 => Vec::new(),
            kept => metadata::prune_versions(connection, file, kept, self.exempt_until_ms(connection)?)?,
        });
        self.schedule_deletion(connection, pruned)
    }

    /// Drops a deleted file's shares and blob references. Returns the blobs, which other files may still reference.
    pub(super) fn release_blobs(&self, connection: &dyn Sql, file: &FileId) -> Result<Vec<ContentHash>, StoreError> {
        policies::remove(connection, file)?;
        announcements::remove(connection, file)?;
        orders::remove_ties(connection, file)?;
        let mut blobs = metadata::release_blobs(connection, file)?;
        blobs.extend(candidate_blob::release(connection, file)?);
        blobs.extend(parked::release(connection, file)?);
        self.schedule_deletion(connection, blobs)
    }

    /// Schedules `blobs` for deletion after the commit, and returns them. Unlike the marker, the rows survive power loss.
    pub(super) fn schedule_deletion(
        &self,
        connection: &dyn Sql,
        blobs: Vec<ContentHash>,
    ) -> Result<Vec<ContentHash>, StoreError> {
        metadata::insert_pending_deletions(connection, &blobs, clock::now_ms())?;
        if let Some(connection) = connection.sqlite() {
            self.in_flight.mark(connection, &self.blobs, &blobs)?;
        }
        Ok(blobs)
    }

    /// Creates or finds a share.
    pub(super) fn share(
        &self,
        connection: &dyn Sql,
        file: &FileRecord,
        target: UserId,
    ) -> Result<Committed<ShareRecord>, StoreError> {
        if target == file.owner {
            return Err(StoreError::SharedWithOwner);
        }
        if let Some(share) = metadata::share(connection, &file.id, &target)? {
            return Ok(Committed::unchanged(share));
        }
        let share = ShareRecord { id: Uuid::now_v7().to_string(), target: target.clone() };
        metadata::insert_share(connection, &file.id, &share, clock::now_ms())?;
        let (kind, stamp, origin) = (ChangeKind::Shared, self.tick(), self.key.peer());
        outbox::add(connection, Change { kind, file, stamp, origin, relay: origin, target: Some(target) })?;
        Ok(Committed::changed(share, ChangeKind::Shared, file, metadata::targets(connection, &file.id)?))
    }

    pub(super) fn persist_blob(&self, connection: &dyn Sql, received: StagedBlob) -> Result<(), StoreError> {
        let hash = received.hash;
        // The stored copy may have been repaired in the meantime.
        if received.is_unread && self.blobs.fault(hash, received.size_bytes).is_none() {
            return Ok(());
        }
        if let Some(host) = &self.host {
            host.cache.add(received);
        } else if let Some(connection) = connection.sqlite() {
            if received.in_memory().is_some() {
                self.space.check(received.size_bytes)?;
            }
            self.in_flight.mark(connection, &self.blobs, &[hash])?;
            let written = self.blobs.add(received)?;
            if written.is_none() {
                self.bad_blobs.gone(hash);
            }
            self.in_flight.sync_before_commit(written);
        }
        Ok(())
    }

    /// Advances the file to its next version number. Skips past versions that peers already have, since they would
    /// ignore a lower one, unless the number would be too high for a new peer to accept.
    fn next_version(
        &self,
        connection: &dyn Sql,
        previous: FileRecord,
        deleted: bool,
    ) -> Result<FileRecord, StoreError> {
        let known = self.divergence.lock().peer_version(&previous.id).filter(|known| known.0 < VERSION_STEP);
        let latest = known.map_or(previous.version, |known| known.max(previous.version));
        let version = latest.next().ok_or(StoreError::NoMoreVersions)?;
        if !metadata::advance(connection, &previous.id, previous.version, version, deleted)? {
            return Err(StoreError::VersionMismatch { current: previous.version });
        }
        Ok(FileRecord { version, stored_ms: clock::now_ms(), ..previous })
    }

    pub(super) fn add_version(
        &self,
        connection: &dyn Sql,
        file: &FileRecord,
        kind: ChangeKind,
    ) -> Result<(), StoreError> {
        let (stamp, origin) = (self.tick(), self.key.peer());
        metadata::insert_version(connection, file, stamp, origin)?;
        self.inherit_readers(connection, file)?;
        outbox::add(connection, Change { kind, file, stamp, origin, relay: origin, target: None })?;
        Ok(())
    }

    /// Returns the IDs of the servers that have used this catalogue.
    pub(super) fn origins(&self, connection: &dyn Sql) -> Result<Vec<PeerId>, DbError> {
        match self.host {
            Some(_) => connection.all("SELECT value FROM meta WHERE key LIKE 'origin:%'", &[], |row| row.parsed(0)),
            None => Ok(vec![self.key.peer()]),
        }
    }

    pub(super) fn tick(&self) -> Stamp {
        self.clock.lock().tick(clock::now_ms())
    }
}
