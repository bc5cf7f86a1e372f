//! The steps of which changes consist. Those that take a connection run on the database writer, inside a transaction.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use grapevine_base::clock;
use rusqlite::Connection;
use shared::gossip::config::VERSION_STEP;
use shared::hybrid_clock::Stamp;
use shared::ids::{ContentHash, FileId, UserId};
use shared::wire::queue::ChangeKind;
use uuid::Uuid;

use crate::blobs::damage::BlobFault;
use crate::blobs::writer::StagedBlob;
use crate::store::bad_blobs::BadBlob;
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord, ShareRecord, describe};
use crate::store::outbox::{self, Change};
use crate::store::{Created, NewContent, StoreInner, idempotency, new_file_id};

impl StoreInner {
    /// Records that a read found the blob of `file` missing or damaged.
    pub(super) fn mark_bad(&self, file: &FileRecord, hash: ContentHash, fault: BlobFault) {
        let found = BadBlob { content: hash, fault, files: describe(&file.id, file.version, &file.name) };
        // Check again: the blob may have been repaired since the reader opened it.
        self.bad_blobs.found(vec![found], |found| self.blobs.still_has(found.fault, hash, file.size_bytes));
    }

    pub(super) fn create_idempotent(
        &self,
        connection: &Connection,
        owner: UserId,
        new: NewContent,
        key: Option<&str>,
    ) -> Result<Created, StoreError> {
        let Some(key) = key else {
            return Ok(Created { file: self.create(connection, owner, new)?, is_repeated: false });
        };
        if let Some(file) = idempotency::lookup(connection, &owner, key, &new)? {
            if metadata::is_used(connection, new.received.hash)? {
                // Prefer the freshly hashed copy; the stored one may have been damaged since.
                self.persist_blob(connection, new.received)?;
            }
            return Ok(Created { file, is_repeated: true });
        }
        let fingerprint = new.fingerprint();
        let file = self.create(connection, owner, new)?;
        idempotency::record(connection, key, fingerprint, &file)?;
        Ok(Created { file, is_repeated: false })
    }

    pub(super) fn create(
        &self,
        connection: &Connection,
        owner: UserId,
        new: NewContent,
    ) -> Result<FileRecord, StoreError> {
        let file = new.first_version(new_file_id()?, owner, clock::now_ms());
        self.persist_blob(connection, new.received)?;
        metadata::insert_file(connection, &file)?;
        self.add_version(connection, &file, ChangeKind::Uploaded)?;
        Ok(file)
    }

    /// Adds a version. Returns it together with the blobs of any pruned versions.
    pub(super) fn replace(
        &self,
        connection: &Connection,
        previous: FileRecord,
        new: NewContent,
    ) -> Result<(FileRecord, Vec<ContentHash>), StoreError> {
        let file = FileRecord {
            name: new.name,
            content_type: new.content_type,
            size_bytes: new.received.size_bytes,
            content: Some(new.received.hash),
            sha256: Some(new.received.sha256),
            manifest: Some(new.received.manifest.name),
            ..self.next_version(connection, previous, false)?
        };
        self.persist_blob(connection, new.received)?;
        self.add_version(connection, &file, ChangeKind::Updated)?;
        let pruned = self.prune_versions(connection, &file.id)?;
        Ok((file, pruned))
    }

    pub(super) fn delete(
        &self,
        connection: &Connection,
        previous: FileRecord,
    ) -> Result<(FileRecord, Vec<ContentHash>), StoreError> {
        let file = FileRecord {
            size_bytes: 0,
            content: None,
            sha256: None,
            manifest: None,
            ..self.next_version(connection, previous, true)?
        };
        let blobs = self.release_blobs(connection, &file.id)?;
        self.add_version(connection, &file, ChangeKind::Deleted)?;
        Ok((file, blobs))
    }

    /// Drops the blob references of versions beyond the retention limit. Returns the blobs, which other versions may
    /// still reference.
    pub(super) fn prune_versions(
        &self,
        connection: &Connection,
        file: &FileId,
    ) -> Result<Vec<ContentHash>, StoreError> {
        let pruned = match self.keep_versions {
            0 => Vec::new(),
            kept => metadata::prune_versions(connection, file, kept, self.exempt_until_ms(connection)?)?,
        };
        self.schedule_deletion(connection, pruned)
    }

    /// Drops a deleted file's shares and blob references. Returns the blobs, which other files may still reference.
    pub(super) fn release_blobs(&self, connection: &Connection, file: &FileId) -> Result<Vec<ContentHash>, StoreError> {
        self.schedule_deletion(connection, metadata::release_blobs(connection, file)?)
    }

    /// Schedules `blobs` for deletion after the commit, and returns them. Unlike markers, the rows survive power loss.
    pub(super) fn schedule_deletion(
        &self,
        connection: &Connection,
        blobs: Vec<ContentHash>,
    ) -> Result<Vec<ContentHash>, StoreError> {
        metadata::insert_pending_deletions(connection, &blobs, clock::now_ms())?;
        blobs.iter().try_for_each(|hash| self.in_flight.mark(connection, &self.blobs, *hash))?;
        Ok(blobs)
    }

    /// Creates or finds a share. The file is returned only if the share is new.
    pub(super) fn share(
        &self,
        connection: &Connection,
        file: FileRecord,
        target: UserId,
    ) -> Result<(ShareRecord, Option<FileRecord>), StoreError> {
        if target == file.owner {
            return Err(StoreError::SharedWithOwner);
        }
        if let Some(share) = metadata::share(connection, &file.id, &target)? {
            return Ok((share, None));
        }
        let share = ShareRecord { id: Uuid::now_v7().to_string(), target: target.clone() };
        metadata::insert_share(connection, &file.id, &share, clock::now_ms())?;
        let (kind, stamp, origin) = (ChangeKind::Shared, self.tick(), self.key.peer());
        outbox::add(connection, Change { kind, file: &file, stamp, origin, target: Some(target) })?;
        Ok((share, Some(file)))
    }

    pub(super) fn persist_blob(&self, connection: &Connection, received: StagedBlob) -> Result<(), StoreError> {
        let hash = received.hash;
        self.in_flight.mark(connection, &self.blobs, hash)?;
        self.blobs.rename_into_place(received)?;
        self.has_unsynced_blobs.store(true, Ordering::Relaxed);
        self.bad_blobs.gone(hash);
        Ok(())
    }

    /// Advances the file to its next version number. Skips past versions that peers already have, since they would
    /// ignore a lower one, unless the number would be too high for a new peer to accept.
    pub(super) fn next_version(
        &self,
        connection: &Connection,
        previous: FileRecord,
        deleted: bool,
    ) -> Result<FileRecord, StoreError> {
        let known = self.divergence().peer_version(&previous.id).filter(|known| known.0 < VERSION_STEP);
        let latest = known.map_or(previous.version, |known| known.max(previous.version));
        let version = latest.next().ok_or(StoreError::NoMoreVersions)?;
        if !metadata::advance(connection, &previous.id, previous.version, version, deleted)? {
            return Err(StoreError::VersionMismatch { current: previous.version });
        }
        Ok(FileRecord { version, stored_ms: clock::now_ms(), ..previous })
    }

    pub(super) fn add_version(
        &self,
        connection: &Connection,
        file: &FileRecord,
        kind: ChangeKind,
    ) -> Result<(), StoreError> {
        let stamp = self.tick();
        metadata::insert_version(connection, file, stamp)?;
        outbox::add(connection, Change { kind, file, stamp, origin: self.key.peer(), target: None })?;
        Ok(())
    }

    pub(super) fn tick(&self) -> Stamp {
        self.clock.lock().unwrap_or_else(PoisonError::into_inner).tick(clock::now_ms())
    }
}
