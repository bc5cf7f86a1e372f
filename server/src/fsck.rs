//! `grapevine fsck`: checks and optionally repairs an offline data directory.
//!
//! Every blob is streamed and verified against its hash. Repairs quarantine data that may still be useful instead of
//! deleting it.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use grapevine_base::error_chain::{explain, root_cause};
use grapevine_blob::damage::{BlobFault, Inode};
use grapevine_blob::error::BlobError;
use grapevine_blob::listing::{DAMAGED_DIR, hashes_in, move_non_directory, set_aside, size_at};
use grapevine_blob::{digest, directory};
use grapevine_sqlite::DbError;
use grapevine_sqlite::connections::open_read_only;
use grapevine_storage::blobs::{BlobStore, LOST_DIR, TEMP_DIR};
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::in_flight;
use grapevine_storage::store::startup::{CATALOGUE_FILE, TABLES, evidence_of_catalogue, leftover_blobs};
use grapevine_storage::store::{metadata, schema};
use rusqlite::Connection;
use shared::format::counted;
use shared::ids::ContentHash;

mod peers;

/// Number of blob hashes fetched per catalogue query.
const BATCH_SIZE: u32 = 500;

/// The check found problems or could not finish.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FsckError {
    /// The check finished, but problems remain.
    #[error("found {}{hint}", counted(*count, "problem"), hint = if *mendable { "; try --repair" } else { "" })]
    Faults {
        count: u64,
        /// Whether `--repair` could fix at least one problem.
        mendable: bool,
    },
    #[error("failed to write to standard output")]
    Write(#[from] io::Error),
    #[error("failed to scan the data directory")]
    Contents(#[from] BlobError),
    /// The catalogue was written by a newer release.
    #[error(transparent)]
    Newer(StoreError),
    #[error("failed to read the catalogue")]
    Db(#[from] DbError),
}

/// Returns whether `dir` looks like a server's or peer's data directory.
pub(crate) fn is_data_dir(dir: &Path) -> bool {
    [CATALOGUE_FILE, "contents", "peers"].iter().any(|name| dir.join(name).exists()) || peers::is_peer_dir(dir)
}

/// Checks the data directory `dir`, writing one line per finding to `out`. With `repair`, fixes problems where
/// possible. Blocks; the caller must hold the directory lock.
///
/// # Errors
/// Returns [`FsckError::Faults`] if problems remain, or another variant if the check could not finish.
pub(crate) fn run(dir: &Path, repair: bool, out: &mut impl Write) -> Result<(), FsckError> {
    let contents = BlobStore::at(dir.join("contents"));
    let mut check = Check { dir, contents, repair, out, faults: 0, repaired: 0, mendable: false, checked: 0 };
    check.check_directories()?;
    match check.catalogue()? {
        Some(catalogue) => {
            check.check_referenced_blobs(&catalogue)?;
            check.check_unreferenced_blobs(&catalogue)?;
            check.check_lost_blobs(&catalogue)?;
        }
        // A standalone peer's blobs are checked below, together with its state.
        None if peers::is_peer_dir(dir) => {}
        None => check.check_without_catalogue()?,
    }
    check.check_temp_files()?;
    check.list_damaged_blobs()?;
    check.check_peers()?;
    check.check_roster()?;
    let Check { faults: count, repaired, mendable, checked, .. } = check;
    let (checked, faults) = (counted(checked, "blob"), counted(count + repaired, "problem"));
    writeln!(out, "{checked} checked; {faults} found, {repaired} repaired")?;
    if count == 0 { Ok(()) } else { Err(FsckError::Faults { count, mendable }) }
}

struct Check<'a, W> {
    dir: &'a Path,
    contents: BlobStore,
    repair: bool,
    out: &'a mut W,
    /// Number of unrepaired problems.
    faults: u64,
    repaired: u64,
    /// Whether a repair was skipped because `--repair` is not set.
    mendable: bool,
    checked: u64,
}

impl<W: Write> Check<'_, W> {
    fn note(&mut self, message: &str) -> Result<(), FsckError> {
        Ok(writeln!(self.out, "{message}")?)
    }

    fn fault(&mut self, message: &str) -> Result<(), FsckError> {
        self.faults += 1;
        self.note(message)
    }

    /// Reports a repairable problem. In repair mode, first calls `repair`, which returns whether it succeeded.
    fn repairable(&mut self, message: &str, action: &str, repair: impl FnOnce() -> bool) -> Result<(), FsckError> {
        if self.repair && repair() {
            self.repaired += 1;
            self.note(&format!("{message}; {action}"))
        } else {
            self.mendable |= !self.repair;
            self.fault(message)
        }
    }

    /// Reports an unreadable blob but leaves it in place, since it may be intact.
    fn unreadable(&mut self, path: &Path, error: &BlobError) -> Result<(), FsckError> {
        self.fault(&format!("{}: failed to read: {}", path.display(), root_cause(error)))
    }

    /// Checks for files at paths that must be directories.
    fn check_directories(&mut self) -> Result<(), FsckError> {
        let contents = self.dir.join("contents");
        for path in
            [contents.join(TEMP_DIR), contents.join(LOST_DIR), contents.join(DAMAGED_DIR), self.dir.join("peers")]
        {
            if fs::metadata(&path).is_ok_and(|found| !found.is_dir()) {
                let message = format!("{}: not a directory", path.display());
                self.repairable(&message, "renamed to free the path", || move_non_directory(&path).is_ok())?;
            }
        }
        Ok(())
    }

    /// Opens and checks the catalogue. Returns `None` if it is missing or corrupt.
    fn catalogue(&mut self) -> Result<Option<Connection>, FsckError> {
        let path = self.dir.join(CATALOGUE_FILE);
        let evidence = evidence_of_catalogue(self.dir, &self.contents)?;
        if !path.exists() {
            if let Some(evidence) = evidence.filter(|_| !peers::is_peer_dir(self.dir)) {
                self.fault(&format!(
                    "{}: the catalogue is missing, but the data directory contains {evidence}",
                    path.display()
                ))?;
            }
            return Ok(None);
        }
        let name = path.display();
        let opened = open_read_only(&path);
        let read =
            opened.and_then(|catalogue| Ok((schema::version(&catalogue)?, catalogue_problems(&catalogue)?, catalogue)));
        let problems = match read {
            Ok((found, ..)) if found > schema::VERSION => {
                return Err(FsckError::Newer(StoreError::NewerCatalogue { path, found, known: schema::VERSION }));
            }
            Ok((_, problems, catalogue)) if problems.is_empty() => return Ok(Some(catalogue)),
            // The first start was interrupted before it created the tables.
            Ok((.., catalogue)) if evidence.is_none() && metadata::tables(&catalogue)?.is_empty() => return Ok(None),
            Ok((_, problems, _)) => problems,
            Err(error) => vec![root_cause(&error)],
        };
        for message in problems {
            self.fault(&format!("{name}: {message}"))?;
        }
        self.note(&format!(
            "{name}: restore the catalogue from a backup; until then, blobs can only be checked against \
             their hashes"
        ))?;
        Ok(None)
    }

    /// Verifies every blob that a file version references.
    fn check_referenced_blobs(&mut self, catalogue: &Connection) -> Result<(), FsckError> {
        let mut after = String::new();
        loop {
            let batch = metadata::contents_after(catalogue, &after, BATCH_SIZE)?;
            let Some((last, _)) = batch.last() else { return Ok(()) };
            after = last.to_string();
            for (hash, size_bytes) in batch {
                self.checked += 1;
                let path = self.contents.path(hash);
                match verify_blob(&path, hash, Some(size_bytes)) {
                    Ok(None) => {}
                    Ok(Some(fault)) => self.report_bad_blob(catalogue, hash, fault)?,
                    Err(error) => self.unreadable(&path, &error)?,
                }
            }
        }
    }

    fn report_bad_blob(
        &mut self,
        catalogue: &Connection,
        hash: ContentHash,
        fault: BlobFault,
    ) -> Result<(), FsckError> {
        let files = metadata::files_with(catalogue, hash)?.join(", ");
        let path = self.contents.path(hash);
        let lost = directory::path(&self.contents.dir().join(LOST_DIR), hash);
        let exists = fault != BlobFault::Missing;
        let contents = self.contents.clone();
        if matches!(verify_blob(&lost, hash, None), Ok(None)) {
            let restore = || (!exists || set_aside(contents.dir(), hash, DAMAGED_DIR)) && contents.find_again(hash);
            let message = format!(
                "{}: {fault}, but an intact copy exists at {} (used by {files})",
                path.display(),
                lost.display()
            );
            return self.repairable(&message, "restored", restore);
        }
        let message = format!(
            "{}: {fault} (used by {files}); to repair it, start the server so it can fetch a copy from a \
             peer, or upload the same content again",
            path.display()
        );
        if self.repair && exists && set_aside(contents.dir(), hash, DAMAGED_DIR) {
            // Quarantining does not make the file readable, so the problem remains.
            return self.fault(&format!("{message}; moved the damaged blob to contents/{DAMAGED_DIR}"));
        }
        self.fault(&message)
    }

    /// Finds blobs that no file version references.
    fn check_unreferenced_blobs(&mut self, catalogue: &Connection) -> Result<(), FsckError> {
        let leftovers = leftover_blobs(catalogue, &self.contents)?;
        for hash in hashes_in(&self.dir.join("contents"))? {
            let hash = hash?;
            if metadata::is_used(catalogue, hash)? {
                continue;
            }
            let path = self.contents.path(hash);
            if leftovers.contains(&hash) {
                self.note(&format!(
                    "{}: left by an interrupted upload or deletion; will be removed on the next start",
                    path.display()
                ))?;
                continue;
            }
            let contents = self.contents.clone();
            let message = format!("{}: not referenced by any file", path.display());
            self.repairable(&message, &format!("moved to contents/{LOST_DIR}"), || {
                set_aside(contents.dir(), hash, LOST_DIR)
            })?;
        }
        Ok(())
    }

    /// Checks the unreferenced blobs quarantined in `contents/lost`.
    fn check_lost_blobs(&mut self, catalogue: &Connection) -> Result<(), FsckError> {
        for path in files_in(&self.dir.join("contents").join(LOST_DIR))? {
            self.checked += 1;
            let Some(hash) = hash_from_name(&path) else {
                self.note(&format!("{}: not a blob", path.display()))?;
                continue;
            };
            let state = match verify_blob(&path, hash, None) {
                Ok(fault) => fault.map_or_else(|| "intact".to_owned(), |fault| fault.to_string()),
                Err(error) => root_cause(&error),
            };
            let in_place = self.contents.path(hash);
            if metadata::is_used(catalogue, hash)? {
                // If the primary copy is bad, the check of referenced blobs has already reported it.
                if matches!(verify_blob(&in_place, hash, None), Ok(None)) && state == "intact" {
                    let message = format!("{}: duplicate of an intact blob", path.display());
                    self.repairable(&message, "removed", || directory::remove(&path).is_ok())?;
                }
                continue;
            }
            let bytes = size_at(&path);
            self.fault(&format!(
                "{}: not referenced by any file ({bytes} bytes, {state}); delete it if it is not needed",
                path.display()
            ))?;
        }
        Ok(())
    }

    /// Verifies each blob against the hash in its file name. Used when there is no usable catalogue.
    fn check_without_catalogue(&mut self) -> Result<(), FsckError> {
        for hash in hashes_in(&self.dir.join("contents"))? {
            let hash = hash?;
            self.checked += 1;
            let path = self.contents.path(hash);
            match verify_blob(&path, hash, None) {
                Ok(None) => {}
                Ok(Some(fault)) => self.fault(&format!("{}: {fault}", path.display()))?,
                Err(error) => self.unreadable(&path, &error)?,
            }
        }
        Ok(())
    }

    /// Finds temporary files left by interrupted uploads.
    fn check_temp_files(&mut self) -> Result<(), FsckError> {
        for path in files_in(&self.dir.join("contents").join(TEMP_DIR))? {
            if path.is_dir() && !directory::is_layered(&path) {
                self.fault(&format!("{}: unexpected directory among temporary files; remove it", path.display()))?;
                continue;
            }
            if in_flight::is_marker(&path) {
                continue;
            }
            let action = if self.repair && directory::remove(&path).is_ok() {
                "removed"
            } else {
                "will be removed on the next start"
            };
            self.note(&format!("{}: left by an interrupted upload; {action}", path.display()))?;
        }
        Ok(())
    }

    fn list_damaged_blobs(&mut self) -> Result<(), FsckError> {
        for path in files_in(&self.dir.join("contents").join(DAMAGED_DIR))? {
            self.note(&format!("{}: damaged blob in quarantine", path.display()))?;
        }
        Ok(())
    }
}

/// Checks for missing tables, corruption and foreign key violations. Returns one message per problem.
fn catalogue_problems(catalogue: &Connection) -> Result<Vec<String>, DbError> {
    let tables = metadata::tables(catalogue)?;
    let missing = TABLES.iter().filter(|table| !tables.iter().any(|name| name == *table));
    let mut problems: Vec<String> = missing.map(|table| format!("missing table {table}")).collect();
    let mut check = catalogue.prepare("PRAGMA integrity_check(10)")?;
    for line in check.query_map([], |row| row.get::<_, String>(0))? {
        problems.push(line?.replace('\n', " "));
    }
    problems.retain(|line| line != "ok");
    if problems.is_empty() {
        problems.extend(schema::dry_run(catalogue).err().map(|error| explain(&error)));
    }
    let mut orphans = catalogue.prepare("SELECT DISTINCT \"table\", parent FROM pragma_foreign_key_check")?;
    let orphans = orphans.query_map([], |row| Ok((row.get::<_, String>(0)?, row.get::<_, String>(1)?)))?;
    for orphan in orphans {
        let (table, parent) = orphan?;
        problems.push(format!("rows in {table} reference missing rows in {parent}"));
    }
    Ok(problems)
}

/// Verifies the size and hash of the blob at `path`. Returns `None` if it is intact.
fn verify_blob(path: &Path, hash: ContentHash, size_bytes: Option<u64>) -> Result<Option<BlobFault>, BlobError> {
    let blob = match directory::open_path(path).map_err(BlobError::from) {
        Err(BlobError::Bad(fault)) => return Ok(Some(fault)),
        opened => opened?,
    };
    if let Some(expected) = size_bytes.filter(|expected| *expected != blob.size_bytes()) {
        return Ok(Some(BlobFault::Length { found: blob.size_bytes(), expected }));
    }
    let unreadable = BlobError::io("read a blob");
    let read = Inode::of(&blob.metadata().map_err(unreadable)?);
    Ok((digest::hash(&blob, &[]).map_err(unreadable)? != Some(hash)).then_some(BlobFault::Bytes { read }))
}

/// Parses the hash from the file name of a quarantined blob, ignoring any suffix.
fn hash_from_name(path: &Path) -> Option<ContentHash> {
    let name = path.file_name()?.to_str()?;
    name.split('.').next()?.parse().ok()
}

/// Returns the sorted entries of `dir`, or an empty list if it is not a directory.
fn files_in(dir: &Path) -> Result<Vec<PathBuf>, BlobError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(vec![]);
        }
        read => read.map_err(BlobError::io("read a directory"))?,
    };
    let paths: Result<Vec<PathBuf>, io::Error> = entries.map(|entry| entry.map(|entry| entry.path())).collect();
    let mut paths = paths.map_err(BlobError::io("read a directory"))?;
    paths.sort();
    Ok(paths)
}
