//! Writes or updates a backup while the server runs.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use grapevine_base::clock;
use grapevine_base::error_chain::explain;
use grapevine_base::identity::{IDENTITY_FILE, Key};
use grapevine_net::pki;
use grapevine_storage::accounts;
use grapevine_storage::blobs::BlobStore;
use grapevine_storage::sqlite::DbError;
use grapevine_storage::sqlite::snapshot::Source;
use grapevine_storage::store::metadata;
use grapevine_storage::store::startup::CATALOGUE_FILE;
use rusqlite::Connection;
use shared::ids::ContentHash;
use shared::wire::backup::{BackupManifest, Checksum, FORMAT, History};

use crate::backup::copy::{Location, Writer, in_parallel};
use crate::backup::directory::{BLOBS_DIR, BackupDir, blob_name, check_separate};
use crate::backup::error::{BackupError, Damage};
use crate::backup::recovery::MARKER_FILE;
use crate::backup::{history, state};

#[derive(Debug)]
pub struct Created {
    pub manifest: BackupManifest,
    /// Number of blobs that the directory did not have yet.
    pub copied: u64,
    /// The server's missing and corrupt files, which the backup omits.
    pub damage: Vec<Damage>,
}

/// Backs up the server in `data_dir` to `dir`. Blocks.
///
/// # Errors
/// Fails if either directory is unsuitable, or on an I/O error. An earlier backup in `dir` then stays valid.
pub fn run(data_dir: &Path, dir: &Path) -> Result<Created, BackupError> {
    if !state::exists(&data_dir.join(CATALOGUE_FILE)).map_err(BackupError::read(data_dir))? {
        return Err(BackupError::NotAServer(data_dir.to_owned()));
    }
    if data_dir.join(MARKER_FILE).exists() {
        return Err(BackupError::Recovering(data_dir.to_owned()));
    }
    let server = Key::read(&data_dir.join(IDENTITY_FILE))?.peer();
    check_separate(dir, data_dir)?;
    let backup = BackupDir::create(dir)?;
    let previous = backup.manifest()?;
    if let Some(other) = previous.as_ref().filter(|previous| previous.server != server) {
        return Err(BackupError::OtherServer(dir.to_owned(), other.server));
    }
    let generation = backup.begin(previous.as_ref())?;
    let run = Run { source: Location::in_data_dir(data_dir), writer: Writer::new(&backup.root)?, backup, generation };

    // From here on, every blob that the catalogue's snapshot references stays on disk.
    let blob_dir = data_dir.join(BLOBS_DIR);
    let postponed = BlobStore::at(blob_dir.clone()).postpone_deletions().map_err(BackupError::read(&blob_dir))?;
    let created_ms = clock::now_ms();
    let State { files: state, history, referenced, damage: mut all_damage } = run.copy_state(previous.as_ref())?;
    let trusted = previous.map(|previous| previous.blobs).unwrap_or_default();
    let results = in_parallel(&referenced, |&(blake3, size_bytes)| {
        Ok(run.copy_blob(Checksum { size_bytes, blake3 }, &trusted)?.map(|result| (blake3, result)))
    })?;
    drop(postponed);

    let copied = results.iter().filter(|(_, result)| result.is_ok()).count() as u64;
    let damage: BTreeMap<_, _> = results.into_iter().filter_map(|(hash, result)| Some((hash, result.err()?))).collect();
    let blobs = referenced.into_iter().filter(|(hash, _)| !damage.contains_key(hash)).collect();
    let omitted = damage.keys().copied().collect();
    let manifest = BackupManifest { format: FORMAT, server, created_ms, generation, history, state, blobs, omitted };
    run.writer.finish()?;
    run.backup.commit(&manifest)?;
    all_damage.extend(damage.into_values());
    Ok(Created { manifest, copied, damage: all_damage })
}

struct Run {
    source: Location,
    backup: BackupDir,
    generation: u64,
    writer: Writer,
}

/// The copied databases, keys and accounts.
struct State {
    files: BTreeMap<String, Checksum>,
    history: History,
    /// The blobs that the catalogue references, with their sizes.
    referenced: Vec<(ContentHash, u64)>,
    damage: Vec<Damage>,
}

impl Run {
    /// Copies everything but blobs. Fails if the server has lost data since the `previous` backup.
    fn copy_state(&self, previous: Option<&BackupManifest>) -> Result<State, BackupError> {
        let (data_dir, failed) = (&self.source.path, BackupError::read(&self.source.path));
        let behind = |what| Err(BackupError::Behind(self.backup.root.path.clone(), what));
        let (mut files, mut damage) = (BTreeMap::new(), Vec::new());
        for name in state::AUXILIARY_DATABASES {
            if state::exists(&data_dir.join(name)).map_err(&failed)? {
                match self.copy_database(name, |_copy| Ok(())) {
                    Err(BackupError::Database(path, error)) if error.is_damaged() => {
                        damage.push(Damage { path, problem: explain(&error) });
                    }
                    copied => drop(files.insert(name.to_owned(), copied?.0)),
                }
            }
        }
        let (checksum, (is_continued, history, referenced)) = self.copy_database(CATALOGUE_FILE, |copy| {
            let is_continued = previous.map_or(Ok(true), |previous| history::continues(copy, &previous.history))?;
            Ok((is_continued, history::of(copy)?, metadata::contents_after(copy, "", u32::MAX)?))
        })?;
        if !is_continued {
            return behind("file versions");
        }
        files.insert(CATALOGUE_FILE.to_owned(), checksum);
        let _frozen = pki::freeze(data_dir).map_err(&failed)?;
        for name in state::plain_files(data_dir).map_err(&failed)? {
            let target = self.backup.state(self.generation).join(&name);
            let copied = self.writer.copy(&self.source.join(&name), &target, None)?;
            files.insert(name, copied.map_err(unreadable)?);
        }
        if previous.is_some_and(|old| old.state.contains_key(accounts::FILE)) && !files.contains_key(accounts::FILE) {
            return behind("the accounts");
        }
        Ok(State { files, history, referenced, damage })
    }

    /// Takes a snapshot of a database, and runs `query` on it.
    fn copy_database<T>(
        &self,
        name: &str,
        query: impl FnOnce(&Connection) -> Result<T, DbError>,
    ) -> Result<(Checksum, T), BackupError> {
        let (path, target) = (self.source.path.join(name), self.backup.state(self.generation).join(name));
        let failed = |error| BackupError::Database(path.clone(), error);
        let source = Source::open(&path).map_err(failed)?;
        target.create()?;
        let copied = target.access(|target| Ok(source.copy_to(target).and_then(|copy| query(&copy))));
        let result = copied.map_err(BackupError::write(&target.path))?.map_err(failed)?;
        self.writer.sync(&target)?;
        Ok((target.checksum().map_err(unreadable)?, result))
    }

    /// Copies a blob, or returns `None` if the backup has it. Blobs of the previous manifest are `trusted` by their
    /// size. Those of an interrupted run may be incomplete, so they are verified.
    fn copy_blob(
        &self,
        checksum: Checksum,
        trusted: &BTreeMap<ContentHash, u64>,
    ) -> Result<Option<Result<Checksum, Damage>>, BackupError> {
        let target = self.backup.blob(checksum.blake3);
        if target
            .access(|path| fs::symlink_metadata(path))
            .is_ok_and(|found| found.is_file() && found.len() == checksum.size_bytes)
        {
            if trusted.contains_key(&checksum.blake3) {
                return Ok(None);
            }
            if target.verify(checksum).is_ok() {
                return self.writer.sync(&target).map(|()| None);
            }
        }
        self.writer.copy(&self.source.join(blob_name(checksum.blake3)), &target, Some(checksum)).map(Some)
    }
}

fn unreadable(Damage { path, problem }: Damage) -> BackupError {
    BackupError::Read(path, std::io::Error::other(problem))
}
