//! Writes or updates a backup while the server runs.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use grapevine_base::clock;
use grapevine_base::error_chain::explain;
use grapevine_base::identity::{IDENTITY_FILE, Key};
use grapevine_blob::directory;
use grapevine_blob::listing::inspect;
use grapevine_net::pki;
use grapevine_sqlite::DbError;
use grapevine_sqlite::snapshot::Source;
use grapevine_storage::accounts;
use grapevine_storage::blobs::BlobStore;
use grapevine_storage::store::metadata;
use grapevine_storage::store::startup::CATALOGUE_FILE;
use rusqlite::Connection;
use shared::ids::ContentHash;
use shared::wire::backup::{BackupManifest, Checksum, FORMAT, History, LAYERED_FORMAT};

use crate::backup::copy::{Location, Writer, in_parallel};
use crate::backup::directory::{BLOBS_DIR, BackupDir, check_separate};
use crate::backup::error::{BackupError, Damage};
use crate::backup::layers::LayeredCopier;
use crate::backup::recovery::MARKER_FILE;
use crate::backup::{earlier, history, state};

type CopiedBlob = (ContentHash, Result<Checksum, Damage>);

#[derive(Debug)]
pub struct Created {
    pub manifest: BackupManifest,
    /// Number of blobs that the directory did not have yet.
    pub copied: u64,
    pub earlier_states: u64,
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
    let results = run.copy_blobs(&referenced, previous.as_ref())?;
    drop(postponed);

    let copied = results.iter().filter(|(_, result)| result.is_ok()).count() as u64;
    let damage: BTreeMap<_, _> = results.into_iter().filter_map(|(hash, result)| Some((hash, result.err()?))).collect();
    let blobs = referenced.iter().copied().filter(|(hash, _)| !damage.contains_key(hash)).collect();
    let omitted = damage.keys().copied().collect();
    let format =
        if referenced.iter().any(|(hash, _)| run.backup.blob(*hash).is_layered()) { LAYERED_FORMAT } else { FORMAT };
    let manifest = BackupManifest { format, server, created_ms, generation, history, state, blobs, omitted };

    run.writer.finish()?;
    run.backup.commit(&manifest, previous.as_ref())?;
    let earlier_states = earlier::prune(&run.backup, &manifest)?;
    all_damage.extend(damage.into_values());
    Ok(Created { manifest, copied, earlier_states, damage: all_damage })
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
        if !files.contains_key(accounts::FILE) {
            if previous.is_some_and(|old| old.state.contains_key(accounts::FILE)) {
                return behind("the accounts");
            }
            if accounts::is_marked(data_dir) {
                return Err(BackupError::AccountsMissing(data_dir.join(accounts::FILE)));
            }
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

    /// Copies the blobs that the backup lacks, and returns the result for each of them.
    fn copy_blobs(
        &self,
        referenced: &[(ContentHash, u64)],
        previous: Option<&BackupManifest>,
    ) -> Result<Vec<CopiedBlob>, BackupError> {
        let source = |hash| self.source.join(BLOBS_DIR).blob(hash);
        let target_dir = self.backup.root.join(BLOBS_DIR);
        let plain = in_parallel(referenced, |&(blake3, size_bytes)| {
            let checksum = Checksum { size_bytes, blake3 };
            if self.has_blob(checksum, previous)? {
                return Ok(None);
            }
            if source(blake3).is_layered() {
                return Ok(Some((checksum, None)));
            }
            let layered = |dir: &Path| directory::remove(&directory::layered_path(dir, blake3));
            target_dir.access(layered).map_err(BackupError::write(&target_dir.path))?;
            let copied = self.writer.copy(&source(blake3), &target_dir.join(blake3.to_string()), Some(checksum))?;
            // An upload may have replaced the blob with a layered copy.
            Ok(Some((checksum, Some(copied).filter(|copied| copied.is_ok() || !source(blake3).is_layered()))))
        })?;
        let mut results = Vec::new();
        let mut layered = None;
        for (checksum, copied) in plain {
            let copied = match copied {
                Some(copied) => copied,
                None => layered
                    .get_or_insert_with(|| LayeredCopier::new(target_dir.clone(), &self.writer))
                    .copy(&source(checksum.blake3), checksum)?,
            };
            results.push((checksum.blake3, copied));
        }
        Ok(results)
    }

    /// Blobs of the `previous` manifest are trusted by their size. Others are verified, because those of an interrupted
    /// run may be incomplete.
    fn has_blob(&self, checksum: Checksum, previous: Option<&BackupManifest>) -> Result<bool, BackupError> {
        let found = self
            .backup
            .root
            .join(BLOBS_DIR)
            .access(|dir| inspect(dir, checksum.blake3, None).map_err(io::Error::other));
        if !found.is_ok_and(|found| found.size_bytes == checksum.size_bytes) {
            return Ok(false);
        }
        if previous.is_some_and(|previous| previous.blobs.contains_key(&checksum.blake3)) {
            return Ok(true);
        }
        let target = self.backup.blob(checksum.blake3);
        if target.verify(checksum).is_ok() { self.writer.sync(&target).map(|()| true) } else { Ok(false) }
    }
}

fn unreadable(Damage { path, problem }: Damage) -> BackupError {
    BackupError::Read(path, io::Error::other(problem))
}
