//! The export directory, laid out as `OWNER/NAME`. File names and symlinks cannot escape it. Locally modified files are
//! preserved as `NAME.mine`.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cap_std::ambient_authority;
use cap_std::fs::{Dir, MetadataExt as _, OpenOptions};
use grapevine_storage::blobs::{BlobStore, DAMAGED_DIR};
use grapevine_storage::sqlite::quarantine::{is_usable, quarantine};
use grapevine_storage::sqlite::{Db, DbError};
use rusqlite::Connection;
use rustix::fs::{Mode, fchmod};
use shared::ids::{FileId, Version};
use shared::wire::update::FileUpdate;
use tokio::sync::Semaphore;
use tokio::task;
use tracing::warn;

use crate::export::atomic_replace::{
    self, MINE, TEMP_NAME, clean_up_displaced, has_any_hash, has_hash, hash_of, replace,
};
use crate::export::state::{self, ExportRecord, NO_VERSION};
use crate::export::{ExportError, names};

/// The optional export directory and its state database.
#[derive(Debug, Clone)]
pub(super) struct ExportDir {
    root: Option<Arc<Dir>>,
    /// Prevents other processes from exporting to the same directory.
    _lock: Option<Arc<File>>,
    /// Path of the directory, used to build the paths passed to hooks.
    path: PathBuf,
    db: Db,
    /// Serialises exports, because a file's name depends on the files already exported.
    write_lock: Arc<Semaphore>,
}

impl ExportDir {
    /// Opens the directory `path` and the database `state`. `task` identifies the export configuration; if it has
    /// changed, all files are exported again. Blocking.
    ///
    /// # Errors
    /// Fails if either cannot be opened, or another process has locked the directory.
    pub(super) fn open(path: Option<&Path>, state: &Path, task: &str) -> Result<Self, ExportError> {
        let unusable = |path: &Path| {
            let path = path.to_owned();
            move |source| ExportError::Folder { path, source }
        };
        let root = path.map(|path| {
            std::fs::create_dir_all(path)?;
            Ok((Arc::new(Dir::open_ambient_dir(path, ambient_authority())?), Arc::new(lock(path)?)))
        });
        let path = path.map_or_else(PathBuf::new, Path::to_owned);
        let (root, lock) = root.transpose().map_err(unusable(&path))?.unzip();
        let db = open_state(state, task)?;
        Ok(Self { root, _lock: lock, path, db, write_lock: Arc::new(Semaphore::new(1)) })
    }

    pub(super) async fn close(&self, limit: Duration) {
        self.db.close(limit).await;
    }

    pub(super) async fn exported(&self, file: &FileId) -> Result<Option<ExportRecord>, ExportError> {
        let file = file.clone();
        Ok(self.db.read(move |connection| state::find(connection, &file)).await?)
    }

    /// Exports a version from the blob directory `blob_dir`. Returns the exported path, or the blob's path if there is
    /// no export directory.
    pub(super) async fn put(&self, update: Arc<FileUpdate>, blob_dir: Arc<Path>) -> Result<PathBuf, ExportError> {
        let _permit = self.write_lock.acquire().await;
        let owner = update.owner.as_ref().map_or_else(|| "_".to_owned(), |owner| names::component(owner.as_str()));
        let plain = names::component(&update.name);
        let (file, key, of) = (update.file.clone(), names::key(&plain), owner.clone());
        let collisions = move |connection: &Connection| {
            Ok::<_, DbError>((state::find(connection, &file)?, state::name_collisions(connection, &of, &key, &file)?))
        };
        let (previous, collisions) = self.db.read(collisions).await?;
        let previous = previous.filter(ExportRecord::is_present);
        // The oldest file gets the unsuffixed name. IDs are time-ordered, so all machines agree.
        let is_first = collisions.first().is_none_or(|(file, _)| *file > update.file);
        if is_first {
            for (file, exported) in
                collisions.into_iter().filter(|(_, exported)| names::key(&exported.name) == names::key(&plain))
            {
                self.add_id_suffix(file, exported, &blob_dir).await?;
            }
        }
        let mut name = if is_first { plain.clone() } else { names::with_id(&plain, &update.file) };
        if self.is_taken(&owner, &name, &update.file).await? {
            name = names::with_id(&name, &update.file);
        }
        let content = update.content.map(|content| content.to_string()).unwrap_or_default();
        let exported = ExportRecord { version: update.version, is_done: false, content, owner, name };
        let (file, current) = (update.file.clone(), exported.clone());
        let mut previous: Vec<_> = previous.into_iter().collect();
        previous.extend(self.db.write(move |connection| state::record_attempt(connection, &file, &current)).await?);
        let place = self.path.join(&exported.owner).join(&exported.name);
        let place = if self.root.is_some() { place } else { blob_dir.join(&exported.content) };
        let (export_dir, current) = (self.clone(), exported.clone());
        run_blocking(move || export_dir.write(&blob_dir, &current, &previous)).await?;
        let (file, key) = (update.file.clone(), names::key(&plain));
        self.db.write(move |connection| state::save(connection, &file, &exported, &key)).await?;
        Ok(place)
    }

    /// Restores an exported file if it was deleted from the export directory.
    pub(super) async fn restore(&self, update: Arc<FileUpdate>, blob_dir: Arc<Path>) -> Result<(), ExportError> {
        let Some(known) = self.exported(&update.file).await?.filter(ExportRecord::is_present) else { return Ok(()) };
        let export_dir = self.clone();
        if run_blocking(move || export_dir.is_missing(&known)).await? {
            let (file, version) = (update.file.clone(), update.version);
            self.put(update, blob_dir).await?;
            self.mark_done(file, version).await?;
        }
        Ok(())
    }

    /// Removes earlier exports of a file whose latest version is deleted or not stored locally.
    pub(super) async fn remove(&self, update: &FileUpdate) -> Result<(), ExportError> {
        let _permit = self.write_lock.acquire().await;
        let file = update.file.clone();
        let known = move |connection: &Connection| {
            Ok::<_, DbError>((state::find(connection, &file)?, state::attempts(connection, &file)?))
        };
        let (previous, attempts) = self.db.read(known).await?;
        let previous: Vec<_> = previous.into_iter().chain(attempts).collect();
        if previous.is_empty() {
            return Ok(());
        }
        let export_dir = self.clone();
        run_blocking(move || export_dir.remove_exports(&previous)).await?;
        // Record the version, so that an older one cannot be exported later.
        let (file, version) = (update.file.clone(), update.version);
        let none =
            ExportRecord { version, is_done: false, content: String::new(), owner: String::new(), name: String::new() };
        Ok(self.db.write(move |connection| state::save(connection, &file, &none, "")).await?)
    }

    pub(super) async fn mark_done(&self, file: FileId, version: Version) -> Result<(), ExportError> {
        Ok(self.db.write(move |connection| state::mark_done(connection, &file, version)).await?)
    }

    /// Whether another exported file uses `name`, either as its own name or through a collision suffix.
    async fn is_taken(&self, owner: &str, name: &str, except: &FileId) -> Result<bool, ExportError> {
        let (owner, name, except) = (owner.to_owned(), name.to_owned(), except.clone());
        Ok(self.db.read(move |connection| state::is_taken(connection, &owner, &name, &except)).await?)
    }

    /// Adds an ID suffix to an exported file, to free its name for an older file.
    async fn add_id_suffix(
        &self,
        file: FileId,
        exported: ExportRecord,
        blob_dir: &Arc<Path>,
    ) -> Result<(), ExportError> {
        let name = names::with_id(&exported.name, &file);
        let (export_dir, previous, current) =
            (self.clone(), exported.clone(), ExportRecord { name: name.clone(), ..exported });
        let blob_dir = Arc::clone(blob_dir);
        run_blocking(move || export_dir.rename(&blob_dir, &previous, &current)).await?;
        Ok(self.db.write(move |connection| state::rename(connection, &file, &name)).await?)
    }

    // Blocking file system operations.

    /// Copies a blob into the export directory and removes the file's previous exports and interrupted attempts, listed
    /// in `previous`.
    fn write(&self, blob_dir: &Path, current: &ExportRecord, previous: &[ExportRecord]) -> io::Result<()> {
        let Some(root) = &self.root else {
            return verify_blob(blob_dir, &current.content);
        };
        let dir = make_dir(root, &current.owner)?;
        let ours = hashes_at(current, previous);
        clean_up_displaced(&dir, &current.name, &ours)?;
        if !has_hash(&dir, &current.name, &current.content)? {
            copy(&blob_dir.join(&current.content), &dir, &current.name)?;
            // The blob may have been corrupted since it was downloaded.
            if !has_hash(&dir, TEMP_NAME, &current.content)? {
                verify_blob(blob_dir, &current.content)?;
                return Err(io::Error::other(format!("the exported copy of {} failed verification", current.name)));
            }
            replace(&dir, &current.name, &ours)?;
            sync(&dir)?;
        }
        let elsewhere: Vec<_> = previous.iter().filter(|previous| !previous.same_path(current)).cloned().collect();
        self.remove_exports(&elsewhere)
    }

    /// Renames an exported file. If it was modified locally, leaves it and exports a fresh copy under the new name.
    fn rename(&self, blob_dir: &Path, previous: &ExportRecord, current: &ExportRecord) -> io::Result<()> {
        match self.dir_of(previous)? {
            Some(dir) if has_hash(&dir, &previous.name, &previous.content)? => {
                dir.rename(&previous.name, &dir, TEMP_NAME)?;
                replace(&dir, &current.name, &[])
            }
            Some(_) | None => match self.write(blob_dir, current, &[]) {
                // The blob is in another peer's directory and will be exported at the next start.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                written => written,
            },
        }
    }

    /// Removes the listed exports, preserving local modifications.
    fn remove_exports(&self, previous: &[ExportRecord]) -> io::Result<()> {
        for place in previous.iter().filter(|previous| previous.is_present()) {
            let Some(dir) = self.dir_of(place)? else { continue };
            let ours = hashes_at(place, previous);
            // An interrupted attempt may not have written anything, and another file may own the name by now.
            if place.version > NO_VERSION || has_any_hash(&dir, &place.name, &ours)? {
                atomic_replace::remove_or_preserve(&dir, &place.name, &ours)?;
            }
            // Fails harmlessly if the directory is not empty.
            if let Some(root) = &self.root {
                drop(root.remove_dir(&place.owner));
            }
        }
        Ok(())
    }

    /// Whether an exported file or its parent directory was deleted.
    fn is_missing(&self, exported: &ExportRecord) -> io::Result<bool> {
        let is_gone = |dir: &Dir| dir.symlink_metadata(&exported.name).is_err();
        Ok(self.root.is_some() && self.dir_of(exported)?.as_ref().is_none_or(is_gone))
    }

    fn dir_of(&self, exported: &ExportRecord) -> io::Result<Option<Dir>> {
        match self.root.as_ref().map(|root| root.open_dir(&exported.owner)) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Some(Ok(dir)) => Ok(Some(dir)),
            Some(Err(_)) | None => Ok(None),
        }
    }
}

/// Returns the content hashes that may have been exported to the same path as `here`.
fn hashes_at(here: &ExportRecord, all: &[ExportRecord]) -> Vec<String> {
    all.iter().filter(|other| other.same_path(here)).map(|other| other.content.clone()).collect()
}

/// Opens the state database. A corrupt one is quarantined, which causes all files to be exported again.
fn open_state(path: &Path, task: &str) -> Result<Db, ExportError> {
    let move_corrupt = || {
        let quarantined = quarantine(path).map_err(|source| ExportError::Folder { path: path.to_owned(), source })?;
        warn!(
            "[Export] {} is corrupt and was moved to {}; exporting all files again",
            path.display(),
            quarantined.display()
        );
        Ok::<_, ExportError>(())
    };
    if !is_usable(path) {
        move_corrupt()?;
    }
    let open = || Db::open(path, || (), |connection| state::init(connection, task));
    let opened = match open() {
        Err(error) if error.is_damaged() => {
            move_corrupt()?;
            open()
        }
        opened => opened,
    };
    Ok(opened?.0)
}

/// Locks the export directory. Two exporters would mistake each other's files for local modifications.
fn lock(export_dir: &Path) -> io::Result<File> {
    let export_dir = File::open(export_dir)?;
    match export_dir.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::other("another grapevine process is exporting to this directory"))
        }
        // Some file systems cannot lock directories.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(export_dir),
    }
}

/// Opens or creates a subdirectory. A non-directory of that name is preserved as `NAME.mine`.
fn make_dir(root: &Dir, name: &str) -> io::Result<Dir> {
    let is_other = root.symlink_metadata(name).is_ok_and(|found| !found.is_dir());
    if is_other && !root.metadata(name).is_ok_and(|found| found.is_dir()) {
        atomic_replace::remove_or_preserve(root, name, &[])?;
        warn!("[Export] {name} is not a directory; renamed it to {name}{MINE}");
    }
    if !root.exists(name) {
        root.create_dir_all(name)?;
        sync(root)?;
    }
    root.open_dir(name)
}

fn sync(dir: &Dir) -> io::Result<()> {
    dir.open(".")?.sync_all()
}

/// Copies `from` to the temporary file [`TEMP_NAME`], with the permissions of the existing file `name`.
fn copy(from: &Path, dir: &Dir, name: &str) -> io::Result<()> {
    let mut from = File::open(from)?;
    let mut to = dir.open_with(TEMP_NAME, OpenOptions::new().write(true).create(true).truncate(true))?.into_std();
    io::copy(&mut from, &mut to)?;
    if let Ok(found) = dir.symlink_metadata(name)
        && found.is_file()
    {
        fchmod(&to, Mode::from_raw_mode(found.mode()) & (Mode::RWXU | Mode::RWXG | Mode::RWXO))?;
    }
    to.sync_all()
}

/// Verifies a blob's hash. A corrupt blob is quarantined, which makes the peer download it again.
fn verify_blob(blob_dir: &Path, content: &str) -> io::Result<()> {
    let path = blob_dir.join(content);
    if hash_of(File::open(&path)?)? == content {
        return Ok(());
    }
    if let Ok(hash) = content.parse() {
        BlobStore::at(blob_dir.to_owned()).set_aside(hash, DAMAGED_DIR);
    }
    Err(io::Error::other(format!("{} is corrupt and will be downloaded again", path.display())))
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ExportError> {
    task::spawn_blocking(work).await.map_err(io::Error::other).flatten().map_err(ExportError::Write)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    use shared::hybrid_clock::Stamp;
    use shared::ids::{ContentHash, PeerId, Version};
    use tempfile::TempDir;

    use super::*;

    fn hash(bytes: &str) -> ContentHash {
        ContentHash(*blake3::hash(bytes.as_bytes()).as_bytes())
    }

    /// An export directory inside a temporary blob directory.
    struct Fixture {
        dir: TempDir,
        export_dir: ExportDir,
    }

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let export_dir = ExportDir::open(Some(&dir.path().join("out")), &dir.path().join("state"), "").unwrap();
            Self { dir, export_dir }
        }

        /// Stores `bytes` as a blob and returns an update for a file named `a`.
        fn version(&self, file: &str, version: u64, bytes: &str) -> Arc<FileUpdate> {
            let update = FileUpdate::injected(file.parse().unwrap(), Version(version), Stamp(version), PeerId([1; 32]));
            std::fs::write(self.dir.path().join(hash(bytes).to_string()), bytes).unwrap();
            Arc::new(FileUpdate { content: Some(hash(bytes)), name: "a".to_owned(), ..update })
        }

        async fn put(&self, file: &str, version: u64, bytes: &str) {
            let update = self.version(file, version, bytes);
            self.export_dir.put(update, self.dir.path().into()).await.unwrap();
        }

        fn path(&self, name: &str) -> PathBuf {
            self.dir.path().join("out/_").join(name)
        }

        /// Returns the name and content of each exported file, sorted by name.
        fn all(&self) -> Vec<(String, String)> {
            let entries = std::fs::read_dir(self.path("")).unwrap().map(|entry| entry.unwrap());
            let read = |entry: std::fs::DirEntry| {
                (entry.file_name().into_string().unwrap(), std::fs::read_to_string(entry.path()).unwrap())
            };
            let mut all: Vec<_> = entries.map(read).collect();
            all.sort();
            all
        }
    }

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(name, bytes)| ((*name).to_owned(), (*bytes).to_owned())).collect()
    }

    #[tokio::test]
    async fn interrupted_export_is_not_mistaken_for_local_edit() {
        let fixture = Fixture::new();
        fixture.put("f", 1, "one").await;
        // Simulate a crash after version 2 was swapped in, before version 1 was cleaned up.
        let attempt = |content: &str, name: &str| {
            let (owner, name) = ("_".to_owned(), name.to_owned());
            ExportRecord { version: Version(2), is_done: false, content: hash(content).to_string(), owner, name }
        };
        let (two, elsewhere) = (attempt("two", "a"), attempt("two", "b"));
        std::fs::write(fixture.path("b"), "two").unwrap();
        let record = move |connection: &Connection| {
            state::record_attempt(connection, &"f".parse().unwrap(), &elsewhere)?;
            state::record_attempt(connection, &"f".parse().unwrap(), &two)
        };
        fixture.export_dir.db.write(record).await.unwrap();
        std::fs::rename(fixture.path("a"), fixture.path(".grapevine-former a")).unwrap();
        std::fs::write(fixture.path("a"), "two").unwrap();
        // The user keeps a copy.
        std::fs::write(fixture.path("a.mine"), "one").unwrap();
        fixture.put("f", 3, "three").await;
        assert_eq!(fixture.all(), pairs(&[("a", "three"), ("a.mine", "one")]));
        // Deleting the file also removes its interrupted exports.
        let four = attempt("four", "c");
        std::fs::write(fixture.path("c"), "four").unwrap();
        let record = move |connection: &Connection| state::record_attempt(connection, &"f".parse().unwrap(), &four);
        fixture.export_dir.db.write(record).await.unwrap();
        fixture.export_dir.remove(&fixture.version("f", 4, "")).await.unwrap();
        assert_eq!(fixture.all(), pairs(&[("a.mine", "one")]));
    }

    #[tokio::test]
    async fn local_edits_survive_interrupted_export() {
        let fixture = Fixture::new();
        fixture.put("f", 1, "one").await;
        std::fs::write(fixture.path(".grapevine-former a"), "local edit").unwrap();
        fixture.put("f", 2, "two").await;
        std::fs::write(fixture.path("a"), "another").unwrap();
        fixture.put("f", 3, "three").await;
        assert_eq!(fixture.all(), pairs(&[("a", "three"), ("a.mine", "local edit"), ("a.mine.1", "another")]));
    }

    #[tokio::test]
    async fn name_collision_keeps_both_files_and_local_edits() {
        for is_changed in [false, true] {
            let fixture = Fixture::new();
            // The older file arrives second.
            fixture.put("f2", 1, "younger").await;
            if is_changed {
                std::fs::write(fixture.path("a"), "local edit").unwrap();
            }
            fixture.put("f1", 1, "older").await;
            let mine = is_changed.then_some(("a.mine", "local edit"));
            let both = [("a", "older"), ("a (f2)", "younger")].into_iter().chain(mine);
            assert_eq!(fixture.all(), pairs(&both.collect::<Vec<_>>()));
        }
    }

    #[tokio::test]
    async fn older_file_gets_plain_name_in_any_order() {
        for order in [["f1", "f2"], ["f2", "f1"]] {
            let fixture = Fixture::new();
            for file in order {
                let name = if file == "f1" { "n" } else { "N" };
                let update = FileUpdate { name: name.to_owned(), ..FileUpdate::clone(&fixture.version(file, 1, file)) };
                fixture.export_dir.put(Arc::new(update), fixture.dir.path().into()).await.unwrap();
            }
            assert_eq!(fixture.all(), pairs(&[("N (f2)", "f2"), ("n", "f1")]), "{order:?}");
        }
    }

    #[tokio::test]
    async fn deleted_export_is_restored_and_updates_keep_permissions() {
        let fixture = Fixture::new();
        fixture.put("f", 1, "one").await;
        std::fs::set_permissions(fixture.path("a"), Permissions::from_mode(0o750)).unwrap();
        fixture.put("f", 2, "two").await;
        assert_eq!(std::fs::metadata(fixture.path("a")).unwrap().permissions().mode() & 0o777, 0o750);
        let restore = async || {
            let update = fixture.version("f", 2, "two");
            fixture.export_dir.restore(update, fixture.dir.path().into()).await.unwrap();
            fixture.all()
        };
        std::fs::remove_dir_all(fixture.path("")).unwrap();
        assert_eq!(restore().await, pairs(&[("a", "two")]));
        // An existing file is left alone.
        std::fs::write(fixture.path("a"), "local edit").unwrap();
        assert_eq!(restore().await, pairs(&[("a", "local edit")]));
    }

    #[tokio::test]
    async fn corrupt_state_triggers_full_export() {
        let fixture = Fixture::new();
        fixture.put("f", 1, "one").await;
        let Fixture { dir, export_dir } = fixture;
        export_dir.close(Duration::from_secs(10)).await;
        drop(export_dir);
        std::fs::write(dir.path().join("state"), vec![7; 20_000]).unwrap();
        let export_dir = ExportDir::open(Some(&dir.path().join("out")), &dir.path().join("state"), "").unwrap();
        let fixture = Fixture { dir, export_dir };
        assert!(fixture.export_dir.exported(&"f".parse().unwrap()).await.unwrap().is_none());
        fixture.put("f", 1, "one").await;
        assert_eq!(fixture.all(), pairs(&[("a", "one")]));
    }
}
