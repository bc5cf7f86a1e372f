//! `grapevine fsck`: checks and optionally repairs an offline data directory.
//!
//! Every blob is streamed and verified against its hash. Repairs quarantine data that may still be useful instead of
//! deleting it.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rusqlite::Connection;
use shared::ids::ContentHash;
use shared::words::counted;

use crate::contents::error::ContentsError;
use crate::contents::fault::{Fault, Inode};
use crate::contents::{Contents, DAMAGED, LOST, TEMPORARY, clear_way, hashes_in, open_file};
use crate::db::DbError;
use crate::db::access::open_to_read;
use crate::store::error::StoreError;
use crate::store::opening::{CATALOGUE, TABLES, is_older};
use crate::store::{metadata, schema};

mod peers;

/// Number of blob hashes fetched per catalogue query.
const BATCH: u32 = 500;

/// The check found problems or could not finish.
#[derive(Debug, thiserror::Error)]
pub enum FsckError {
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
    Contents(#[from] ContentsError),
    /// The catalogue was written by a newer release.
    #[error(transparent)]
    Newer(StoreError),
    #[error("failed to read the catalogue")]
    Db(#[from] DbError),
}

/// Returns whether `dir` looks like a server's or peer's data directory.
pub fn is_data(dir: &Path) -> bool {
    [CATALOGUE, "contents", "peers"].iter().any(|name| dir.join(name).exists()) || peers::is_one(dir)
}

/// Checks the data directory `dir`, writing one line per finding to `out`. With `repair`, fixes problems where
/// possible. Blocks; the caller must hold the directory lock.
///
/// # Errors
///
/// Returns [`FsckError::Faults`] if problems remain, or another variant if the check could not finish.
pub fn run(dir: &Path, repair: bool, out: &mut impl Write) -> Result<(), FsckError> {
    let contents = Contents::at(dir.join("contents"));
    let mut check = Check { dir, contents, repair, out, faults: 0, mended: 0, mendable: false, looked_at: 0 };
    check.folders()?;
    match check.catalogue()? {
        Some(catalogue) => {
            check.files(&catalogue)?;
            check.unused(&catalogue)?;
            check.lost(&catalogue)?;
        }
        // A standalone peer's blobs are checked below, together with its state.
        None if peers::is_one(dir) => {}
        None => check.unexplained()?,
    }
    check.temporary()?;
    check.kept_damage()?;
    check.peers()?;
    let Check { faults: count, mended, mendable, looked_at, .. } = check;
    let (looked_at, faults) = (counted(looked_at, "blob"), counted(count + mended, "problem"));
    writeln!(out, "{looked_at} checked; {faults} found, {mended} repaired")?;
    if count == 0 { Ok(()) } else { Err(FsckError::Faults { count, mendable }) }
}

struct Check<'a, W> {
    dir: &'a Path,
    contents: Contents,
    repair: bool,
    out: &'a mut W,
    /// Number of unrepaired problems.
    faults: u64,
    /// Number of repaired problems.
    mended: u64,
    /// Whether a repair was skipped because `--repair` is not set.
    mendable: bool,
    looked_at: u64,
}

impl<W: Write> Check<'_, W> {
    fn note(&mut self, what: &str) -> Result<(), FsckError> {
        Ok(writeln!(self.out, "{what}")?)
    }

    fn fault(&mut self, what: &str) -> Result<(), FsckError> {
        self.faults += 1;
        self.note(what)
    }

    /// Reports a repairable problem. In repair mode, first calls `mend`, which returns whether it succeeded.
    fn repairable(&mut self, what: &str, done: &str, mend: impl FnOnce() -> bool) -> Result<(), FsckError> {
        if self.repair && mend() {
            self.mended += 1;
            self.note(&format!("{what}; {done}"))
        } else {
            self.mendable |= !self.repair;
            self.fault(what)
        }
    }

    /// Reports an unreadable blob but leaves it in place, since it may be intact.
    fn unreadable(&mut self, path: &Path, error: &ContentsError) -> Result<(), FsckError> {
        self.fault(&format!("{}: failed to read: {}", path.display(), innermost(error)))
    }

    /// Checks for files at paths that must be directories.
    fn folders(&mut self) -> Result<(), FsckError> {
        let contents = self.dir.join("contents");
        for folder in [contents.join(TEMPORARY), contents.join(LOST), contents.join(DAMAGED), self.dir.join("peers")] {
            if fs::metadata(&folder).is_ok_and(|found| !found.is_dir()) {
                let what = format!("{}: not a directory", folder.display());
                self.repairable(&what, "renamed to free the path", || clear_way(&folder).is_ok())?;
            }
        }
        Ok(())
    }

    /// Opens and checks the catalogue. Returns `None` if it is missing or corrupt.
    fn catalogue(&mut self) -> Result<Option<Connection>, FsckError> {
        let path = self.dir.join(CATALOGUE);
        if !path.exists() {
            if self.contents.has_any()? && !peers::is_one(self.dir) {
                self.fault(&format!(
                    "{}: the catalogue is missing, but the data directory contains blobs",
                    path.display()
                ))?;
            }
            return Ok(None);
        }
        let name = path.display();
        let opened = open_to_read(&path);
        let read = opened.and_then(|catalogue| Ok((schema::version(&catalogue)?, wrong_in(&catalogue)?, catalogue)));
        let wrong = match read {
            Ok((found, ..)) if found > schema::VERSION => {
                return Err(FsckError::Newer(StoreError::NewerCatalogue { path, found, known: schema::VERSION }));
            }
            Ok((_, wrong, catalogue)) if wrong.is_empty() => return Ok(Some(catalogue)),
            Ok((_, wrong, _)) => wrong,
            Err(error) => vec![innermost(&error)],
        };
        for what in wrong {
            self.fault(&format!("{name}: {what}"))?;
        }
        self.note(&format!(
            "{name}: restore the catalogue from a backup; until then, blobs can only be checked against \
             their hashes"
        ))?;
        Ok(None)
    }

    /// Verifies every blob that a file version references.
    fn files(&mut self, catalogue: &Connection) -> Result<(), FsckError> {
        let mut after = String::new();
        loop {
            let batch = metadata::contents_after(catalogue, &after, BATCH)?;
            let Some((last, _)) = batch.last() else { return Ok(()) };
            after = last.to_string();
            for (hash, size_bytes) in batch {
                self.looked_at += 1;
                let path = self.contents.path(hash);
                match fault_of(&path, hash, Some(size_bytes)) {
                    Ok(None) => {}
                    Ok(Some(fault)) => self.bad_content(catalogue, hash, fault)?,
                    Err(error) => self.unreadable(&path, &error)?,
                }
            }
        }
    }

    fn bad_content(&mut self, catalogue: &Connection, hash: ContentHash, fault: Fault) -> Result<(), FsckError> {
        let files = metadata::files_with(catalogue, hash)?.join(", ");
        let (path, lost) =
            (self.contents.path(hash), self.contents.path(hash).with_file_name(LOST).join(hash.to_string()));
        let is_there = fault != Fault::Missing;
        let contents = self.contents.clone();
        if matches!(fault_of(&lost, hash, None), Ok(None)) {
            let put_back = || (!is_there || contents.set_aside(hash, DAMAGED)) && renamed(&lost, &path);
            let what = format!(
                "{}: {fault}, but an intact copy exists at {} (used by {files})",
                path.display(),
                lost.display()
            );
            return self.repairable(&what, "restored", put_back);
        }
        let what = format!(
            "{}: {fault} (used by {files}); to repair it, start the server so it can fetch a copy from a \
             peer, or upload the same content again",
            path.display()
        );
        if self.repair && is_there && contents.set_aside(hash, DAMAGED) {
            // Quarantining does not make the file readable, so the problem remains.
            return self.fault(&format!("{what}; moved the damaged blob to contents/{DAMAGED}"));
        }
        self.fault(&what)
    }

    /// Finds blobs that no file version references.
    fn unused(&mut self, catalogue: &Connection) -> Result<(), FsckError> {
        let forgotten = forgotten(catalogue)?;
        for hash in hashes_in(&self.dir.join("contents"))? {
            let hash = hash?;
            if metadata::is_used(catalogue, hash)? {
                continue;
            }
            let path = self.contents.path(hash);
            if let Some((_, at_ms)) = forgotten.iter().find(|(content, _)| *content == hash) {
                let is_older = is_older(&self.contents, hash, *at_ms);
                let next = if is_older {
                    "remove the blob"
                } else {
                    "move the blob to contents/lost, as it may have been uploaded again"
                };
                self.note(&format!(
                    "{}: belongs to a deleted file; on its next start the server will {next}",
                    path.display()
                ))?;
                continue;
            }
            let contents = self.contents.clone();
            let what = format!("{}: not referenced by any file", path.display());
            self.repairable(&what, &format!("moved to contents/{LOST}"), || contents.set_aside(hash, LOST))?;
        }
        Ok(())
    }

    /// Checks the unreferenced blobs quarantined in `contents/lost`.
    fn lost(&mut self, catalogue: &Connection) -> Result<(), FsckError> {
        for path in files_in(&self.dir.join("contents").join(LOST))? {
            self.looked_at += 1;
            let Some(hash) = hash_of(&path) else {
                self.note(&format!("{}: not a blob", path.display()))?;
                continue;
            };
            let state = match fault_of(&path, hash, None) {
                Ok(fault) => fault.map_or_else(|| "intact".to_owned(), |fault| fault.to_string()),
                Err(error) => innermost(&error),
            };
            let in_place = self.contents.path(hash);
            if metadata::is_used(catalogue, hash)? {
                // If the primary copy is bad, the check of referenced blobs has already reported it.
                if matches!(fault_of(&in_place, hash, None), Ok(None)) && state == "intact" {
                    let what = format!("{}: duplicate of an intact blob", path.display());
                    self.repairable(&what, "removed", || fs::remove_file(&path).is_ok())?;
                }
                continue;
            }
            let bytes = fs::metadata(&path).map_or(0, |found| found.len());
            self.fault(&format!(
                "{}: not referenced by any file ({bytes} bytes, {state}); delete it if it is not needed",
                path.display()
            ))?;
        }
        Ok(())
    }

    /// Verifies each blob against the hash in its file name. Used when there is no usable catalogue.
    fn unexplained(&mut self) -> Result<(), FsckError> {
        for hash in hashes_in(&self.dir.join("contents"))? {
            let hash = hash?;
            self.looked_at += 1;
            let path = self.contents.path(hash);
            match fault_of(&path, hash, None) {
                Ok(None) => {}
                Ok(Some(fault)) => self.fault(&format!("{}: {fault}", path.display()))?,
                Err(error) => self.unreadable(&path, &error)?,
            }
        }
        Ok(())
    }

    /// Finds temporary files left by interrupted uploads.
    fn temporary(&mut self) -> Result<(), FsckError> {
        for path in files_in(&self.dir.join("contents").join(TEMPORARY))? {
            if path.is_dir() {
                self.fault(&format!("{}: unexpected directory among temporary files; remove it", path.display()))?;
                continue;
            }
            let done = if self.repair && fs::remove_file(&path).is_ok() {
                "removed"
            } else {
                "will be removed on the next start"
            };
            self.note(&format!("{}: left by an interrupted upload; {done}", path.display()))?;
        }
        Ok(())
    }

    /// Lists the blobs quarantined as damaged.
    fn kept_damage(&mut self) -> Result<(), FsckError> {
        for path in files_in(&self.dir.join("contents").join(DAMAGED))? {
            self.note(&format!("{}: damaged blob in quarantine", path.display()))?;
        }
        Ok(())
    }
}

/// Returns the blobs of deleted files with their deletion times. Early schema versions lack this table.
fn forgotten(catalogue: &Connection) -> Result<Vec<(ContentHash, u64)>, DbError> {
    if !metadata::tables(catalogue)?.iter().any(|table| table == "forgotten") {
        return Ok(Vec::new());
    }
    metadata::forgotten(catalogue)
}

/// Checks for missing tables, corruption and foreign key violations. Returns one message per problem.
fn wrong_in(catalogue: &Connection) -> Result<Vec<String>, DbError> {
    let tables = metadata::tables(catalogue)?;
    let missing = TABLES.iter().filter(|table| !tables.iter().any(|name| name == *table));
    let mut wrong: Vec<String> = missing.map(|table| format!("missing table {table}")).collect();
    let mut check = catalogue.prepare("PRAGMA integrity_check(10)")?;
    for said in check.query_map([], |row| row.get::<_, String>(0))? {
        wrong.push(said?.replace('\n', " "));
    }
    wrong.retain(|said| said != "ok");
    let mut orphans = catalogue.prepare("SELECT DISTINCT \"table\", parent FROM pragma_foreign_key_check")?;
    let orphans = orphans.query_map([], |row| Ok((row.get::<_, String>(0)?, row.get::<_, String>(1)?)))?;
    for orphan in orphans {
        let (table, parent) = orphan?;
        wrong.push(format!("rows in {table} reference missing rows in {parent}"));
    }
    Ok(wrong)
}

/// Verifies the size and hash of the blob at `path`. Returns `None` if it is intact.
fn fault_of(path: &Path, hash: ContentHash, size_bytes: Option<u64>) -> Result<Option<Fault>, ContentsError> {
    let (file, found) = match open_file(path) {
        Err(ContentsError::Bad(fault)) => return Ok(Some(fault)),
        opened => opened?,
    };
    if let Some(expected) = size_bytes.filter(|expected| *expected != found.len()) {
        return Ok(Some(Fault::Length { found: found.len(), expected }));
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(file).map_err(ContentsError::io("read a blob"))?;
    Ok((hasher.finalize().as_bytes() != &hash.0).then_some(Fault::Bytes { read: Inode::of(&found) }))
}

/// Parses the hash from a quarantined blob's file name, ignoring any numeric suffix.
fn hash_of(path: &Path) -> Option<ContentHash> {
    let name = path.file_name()?.to_str()?;
    name.split('.').next()?.parse().ok()
}

/// Returns the sorted entries of `dir`, or an empty list if it is not a directory.
fn files_in(dir: &Path) -> Result<Vec<PathBuf>, ContentsError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(vec![]);
        }
        read => read.map_err(ContentsError::io("read a directory"))?,
    };
    let paths: Result<Vec<PathBuf>, io::Error> = entries.map(|entry| entry.map(|entry| entry.path())).collect();
    let mut paths = paths.map_err(ContentsError::io("read a directory"))?;
    paths.sort();
    Ok(paths)
}

fn renamed(from: &Path, to: &Path) -> bool {
    fs::rename(from, to).is_ok()
}

/// Returns the message of the error's root cause.
fn innermost(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}
