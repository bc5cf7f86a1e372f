//! Copies a data directory's catalogue, blobs and accounts to an installation, without changing the directory.
//!
//! Each blob is read back and committed on its own, so a later run skips it. The rows follow in one transaction, which
//! compares them with the source before it commits. Hosts refuse the installation until then.

mod rows;

use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::hint::Hint;
use grapevine_base::identity::{IDENTITY_FILE, Key, KeyError};
use grapevine_blob::error::BlobError;
use grapevine_blob::manifests;
use grapevine_blob::{Blob, directory};
use grapevine_sqlite::DbError;
use grapevine_sqlite::connections::{is_empty, open_read_only, quick_check};
use parking_lot::Mutex;
use rusqlite::Connection;
use shared::content::sharing::MIN_SHARED_BYTES;
use shared::ids::{ContentHash, PeerId};
use shared::wire::accounts::Accounts;
use shared::wire::layout::Extent;

use crate::accounts::{self, AccountsError, in_database};
use crate::blobs::error::unavailable;
use crate::blobs::objects::Objects;
use crate::database::documents;
use crate::installation::{Contents, Installation, MIGRATING, SetupError, link, set_meta};
use crate::sql::{Sql, encoding_error, params, to_column};
use crate::store::error::StoreError;
use crate::store::startup::CATALOGUE_FILE;
use crate::store::{inherited, metadata, schema};

/// The oldest catalogue schema that has the current tables.
const MIN_SCHEMA: u32 = 2;
/// Key in `meta` for the [`fingerprint`] of the data directory that was migrated.
const MIGRATED: &str = "migrated_from";
const BATCH_SIZE: u32 = 1000;
const CONCURRENT_BLOBS: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error("{} is not the data directory of a server with its own catalogue", .0.display())]
    NoSource(PathBuf),
    #[error("failed to read the catalogue in {}", .0.display())]
    Source(PathBuf, #[source] DbError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Accounts(#[from] AccountsError),
    #[error(
        "the catalogue was written by another release; run this release's `grapevine serve` on it until it has built \
         all manifests, then stop it and migrate"
    )]
    OtherRelease,
    #[error("the database is already in use or holds another migration; migrate to an empty database and a new prefix")]
    NotEmpty,
    #[error(
        "failed to copy the content of {files}; if it is damaged, run {}, and repair or delete the file",
        Hint::local("fsck")
    )]
    Blob {
        files: String,
        #[source]
        source: BlobError,
    },
    #[error("failed to copy the catalogue; run the command again to resume")]
    Copy(#[from] DbError),
    #[error("the copy of the table {0} differs from the source, so no rows were migrated")]
    Mismatch(&'static str),
}

impl MigrationError {
    /// Returns whether the source or the target is unsuitable, as opposed to a failure while copying.
    pub fn is_refusal(&self) -> bool {
        !matches!(self, Self::Blob { .. } | Self::Copy(_) | Self::Mismatch(_))
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Migrated {
    /// Files that are not deleted.
    pub files: u64,
    /// Referenced blobs, and how many of them this run uploaded.
    pub blobs: u64,
    pub uploaded: u64,
    pub users: usize,
}

/// A stopped server's data.
struct Source {
    dir: PathBuf,
    origin: PeerId,
    catalogue: Mutex<Connection>,
    fingerprint: String,
    accounts: Option<String>,
    totals: Migrated,
}

/// Migrates the data directory `dir`, which the caller must have locked. Calls `progress` after each batch of blobs.
/// Repeating a complete migration changes nothing.
///
/// # Errors
/// Fails if either side is unsuitable, a blob is damaged, or a request fails.
pub async fn run(
    dir: &Path,
    installation: &Installation,
    mut progress: impl FnMut(Migrated),
) -> Result<Migrated, MigrationError> {
    let dir = dir.to_owned();
    let source = Arc::new(blocking(move || Source::open(dir)).await??);
    if installation.inspect().await?.meta.get(MIGRATED) == Some(&source.fingerprint) {
        return Ok(source.totals);
    }
    installation.prepare().await?;
    let (db, origin) = (&installation.db, source.origin.to_string());
    let run = db.run();
    db.write(move |sql| begin(sql, &origin, &run)).await?;
    let objects = Objects::new(db.clone(), Arc::clone(&installation.bucket), Duration::ZERO);
    let uploaded = copy_blobs(&source, &objects, installation, &mut progress).await?;
    let (copied, run) = (Arc::clone(&source), db.run());
    db.write(move |sql| copied.finish(sql, &run)).await?;
    Ok(Migrated { uploaded, ..source.totals })
}

/// Refuses a data directory whose own catalogue has files that `installation` lacks, or has changed since its migration.
/// Performs blocking I/O.
pub(super) fn check_migrated(dir: &Path, installation: &Contents) -> Result<(), StoreError> {
    let path = dir.join(CATALOGUE_FILE);
    if is_empty(&path) {
        return Ok(());
    }
    let (catalogue, origin) = (open_read_only(&path)?, Key::read(&dir.join(IDENTITY_FILE)).map(|key| key.peer()).ok());
    let migrated =
        origin.zip(installation.meta.get(MIGRATED)).filter(|(origin, from)| from.starts_with(&origin.to_string()));
    let is_covered = match migrated {
        // An unreadable accounts file differs too.
        Some((origin, from)) => *from == fingerprint(origin, &catalogue, accounts::load(dir).ok().flatten().as_ref())?,
        None => metadata::last_stamp(&catalogue)?.0 == 0,
    };
    if is_covered { Ok(()) } else { Err(SetupError::NotMigrated(path).into()) }
}

/// Identifies a server and the state of its versions, shares, users and tokens.
fn fingerprint(origin: PeerId, catalogue: &dyn Sql, accounts: Option<&Accounts>) -> Result<String, DbError> {
    let shares = catalogue.all("SELECT id FROM shares ORDER BY id", &[], |row| row.get::<String>(0))?;
    let access = accounts.map(|accounts| (&accounts.users, accounts.tokens.keys().collect::<Vec<_>>()));
    let json = serde_json::to_vec(&(metadata::last_stamp(catalogue)?.0, shares, access)).map_err(encoding_error)?;
    Ok(format!("{origin} {}", blake3::hash(&json)))
}

/// Reserves the installation for the migration of `origin`, unless a host or another migration has used it.
fn begin(sql: &dyn Sql, origin: &str, run: &str) -> Result<(), MigrationError> {
    sql.lock(format_args!("schema"))?;
    let is_used = "SELECT EXISTS (SELECT FROM meta WHERE key LIKE 'origin:%' OR (key = ?1 AND value <> ?2))";
    if sql.scalar(is_used, params![MIGRATING, origin])? {
        return Err(MigrationError::NotEmpty);
    }
    set_meta(sql, MIGRATING, origin)?;
    // This lease needs no heartbeat, because no host runs that could end it.
    Ok(sql.submit("INSERT INTO hosts (run, schema_version) VALUES (?1, 2)", params![run])?)
}

async fn copy_blobs(
    source: &Arc<Source>,
    objects: &Arc<Objects>,
    installation: &Installation,
    progress: &mut impl FnMut(Migrated),
) -> Result<u64, MigrationError> {
    let copy = async |content, base| {
        copy_blob(&source.dir, objects, installation, content, base).await.map_err(|error| {
            let files = source.read(|catalogue| metadata::files_with(catalogue, content));
            MigrationError::Blob {
                files: files.map_or_else(|_| content.to_string(), |files| files.join(", ")),
                source: error,
            }
        })
    };
    let mut done = Migrated { blobs: 0, ..source.totals };
    // The versions of a large file go first and in order, so that each shares the objects of its predecessor.
    let reader = Arc::clone(source);
    let large = blocking(move || reader.read(large_versions)).await??;
    for versions in large.chunk_by(|a, b| a.0 == b.0).filter(|versions| versions.len() > 1) {
        let mut base = None;
        for (_, content) in versions {
            done.uploaded += u64::from(copy(*content, base).await?);
            base = Some(*content);
        }
    }
    let mut after = String::new();
    loop {
        let reader = Arc::clone(source);
        let batch = blocking(move || reader.read(|catalogue| metadata::contents_after(catalogue, &after, BATCH_SIZE)))
            .await??;
        let Some((last, _)) = batch.last() else { return Ok(done.uploaded) };
        after = last.to_string();
        done.blobs += batch.len() as u64;
        let copies = stream::iter(batch).map(|(content, _size)| copy(content, None));
        let copies: Vec<bool> = copies.buffer_unordered(CONCURRENT_BLOBS).try_collect().await?;
        done.uploaded += copies.into_iter().map(u64::from).sum::<u64>();
        progress(done);
    }
}

fn large_versions(catalogue: &Connection) -> Result<Vec<(String, ContentHash)>, DbError> {
    let select =
        "SELECT file, content FROM versions WHERE content IS NOT NULL AND size_bytes >= ?1 ORDER BY file, version";
    let sql: &dyn Sql = catalogue;
    sql.all(select, params![to_column(MIN_SHARED_BYTES)], |row| Ok((row.get(0)?, row.parsed(1)?)))
}

fn hash_of_pack(blob: &Blob, extents: &[Extent]) -> io::Result<blake3::Hash> {
    let mut hasher = blake3::Hasher::new();
    let mut reader = blob.reader();
    for extent in extents {
        reader.seek(SeekFrom::Start(extent.start))?;
        hasher.update_reader((&mut reader).take(extent.len))?;
    }
    Ok(hasher.finalize())
}

/// Uploads a blob unless an earlier run has, and returns whether it did.
async fn copy_blob(
    dir: &Path,
    objects: &Arc<Objects>,
    installation: &Installation,
    content: ContentHash,
    base: Option<ContentHash>,
) -> Result<bool, BlobError> {
    if objects.locate(content).await.map_err(unavailable)?.is_some() {
        return Ok(false);
    }
    let dir = dir.join("contents");
    let open = move || Ok::<_, BlobError>((manifests::chunk_blob(&dir, content)?, directory::open(&dir, content)?));
    let ((manifest, scanned), blob) = blocking(open).await.map_err(unavailable)??;
    let size_bytes = manifest.size_bytes();
    let (key, layers) = objects.upload(blob.clone(), (content, &scanned.bytes), base).await?;
    let key = Arc::new(key);
    let expected = match &layers {
        Some(layers) => {
            let own = layers.own_extents();
            blocking(move || hash_of_pack(&blob, &own))
                .await
                .map_err(unavailable)?
                .map_err(BlobError::io("read a blob"))?
        }
        None => content.0.into(),
    };
    let mut hasher = Box::new(blake3::Hasher::new());
    if let Some(mut copy) = installation.bucket.get(&key.key).await? {
        while let Some(piece) = copy.body.try_next().await? {
            hasher.update(&piece);
        }
        if hasher.finalize() == expected {
            let attached = Arc::clone(&key);
            let attach = move |sql: &dyn Sql| {
                layers.iter().try_for_each(|layers| layers.record(sql, &attached, content))?;
                attached.attach(sql, content, (size_bytes, &scanned.bytes), None)
            };
            installation.db.write(attach).await.map_err(unavailable)?;
            key.confirm();
            return Ok(true);
        }
    }
    Err(BlobError::Unavailable("the bucket did not return the uploaded data".to_owned()))
}

impl Source {
    fn open(dir: PathBuf) -> Result<Self, MigrationError> {
        let path = dir.join(CATALOGUE_FILE);
        if is_empty(&path) || link::read(&dir)?.is_some() {
            return Err(MigrationError::NoSource(dir));
        }
        let unreadable = |error| MigrationError::Source(dir.clone(), error);
        let catalogue = open_read_only(&path).map_err(unreadable)?;
        let inspect = || {
            quick_check(&catalogue)?;
            if !(MIN_SCHEMA..=schema::VERSION).contains(&schema::version(&catalogue)?)
                || inherited::has_former_origin(&catalogue)?
                || metadata::next_unchunked(&catalogue, "")?.is_some()
            {
                return Ok(None);
            }
            let files = metadata::count(&catalogue, "SELECT count(*) FROM files WHERE deleted = 0")?;
            let blobs = metadata::count(&catalogue, "SELECT count(DISTINCT content) FROM versions")?;
            Ok(Some((files, blobs)))
        };
        let (files, blobs) = inspect().map_err(unreadable)?.ok_or(MigrationError::OtherRelease)?;
        let accounts = accounts::load(&dir)?;
        let totals =
            Migrated { files, blobs, uploaded: 0, users: accounts.as_ref().map_or(0, |accounts| accounts.users.len()) };
        let origin = Key::read(&dir.join(IDENTITY_FILE))?.peer();
        let fingerprint = fingerprint(origin, &catalogue, accounts.as_ref()).map_err(unreadable)?;
        let accounts = accounts.as_ref().map(in_database::encode_accounts).transpose()?;
        Ok(Self { dir, origin, catalogue: Mutex::new(catalogue), fingerprint, accounts, totals })
    }

    fn read<T>(&self, read: impl FnOnce(&Connection) -> Result<T, DbError>) -> Result<T, MigrationError> {
        let catalogue = self.catalogue.lock();
        read(&catalogue).map_err(|error| MigrationError::Source(self.dir.clone(), error))
    }

    /// Copies and verifies the rows, and opens the installation to hosts.
    fn finish(&self, sql: &dyn Sql, run: &str) -> Result<(), MigrationError> {
        // Verification reads each table with one statement.
        sql.submit("SET LOCAL statement_timeout = 0", &[])?;
        let origin = self.origin.to_string();
        let catalogue = self.catalogue.lock();
        for table in &rows::TABLES {
            if !table.copy(&*catalogue, sql, &origin)? {
                return Err(MigrationError::Mismatch(table.name));
            }
        }
        if let Some(accounts) = &self.accounts {
            documents::create(sql, documents::ACCOUNTS, accounts)?;
        }
        set_meta(sql, &format!("origin:{origin}"), &origin)?;
        set_meta(sql, MIGRATED, &self.fingerprint)?;
        sql.submit("DELETE FROM meta WHERE key = ?1", params![MIGRATING])?;
        sql.submit("DELETE FROM hosts WHERE run = ?1", params![run])?;
        Ok(sql.script("ANALYZE files, versions, shares, objects")?)
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, DbError> {
    spawn_blocking(work).await.map_err(|_panicked| DbError::Closed)
}
