//! Persists a peer's key, catalogue and known addresses, using group commit.
//!
//! A corrupt database is quarantined and a damaged record is dropped, since neighbours can restore the catalogue.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::identity::Key;
use grapevine_base::paths::quarantine_path;
use grapevine_base::private_file;
use grapevine_base::shutdown::Tasks;
use grapevine_sqlite::connections::{open_read_only, quick_check};
use grapevine_sqlite::quarantine::{is_usable, quarantine};
use grapevine_sqlite::{Db, DbError};
use rusqlite::Connection;
use shared::gossip::catalogue::Catalogue;
use shared::gossip::io::JournalSeq;
use shared::wire::signed::SignedUpdate;
use tokio::sync::{mpsc, watch};
use tracing::{error, info, warn};

use crate::peer::PeerError;
use crate::peer::state::catalogue_table::Rows;
pub(crate) use crate::peer::state::record::Record;

mod catalogue_table;
mod record;

/// Batches queued for the disk. A full queue blocks the peer, because the network can outpace the disk.
const WRITE_QUEUE: usize = 64;
/// Delay before retrying a failed commit, for example on a full disk.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Timeout for closing the database. Must be shorter than the peer's shutdown timeout.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1500);
pub const FILE: &str = "peer.sqlite";

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS catalogue (file TEXT PRIMARY KEY, body TEXT NOT NULL) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS known (addr TEXT PRIMARY KEY) WITHOUT ROWID;
";

#[derive(Debug)]
pub struct PersistedState {
    pub key: Key,
    pub catalogue: Catalogue,
    /// The catalogue's entries that have a signature.
    pub signatures: Vec<SignedUpdate>,
    /// Addresses of other peers saved by the previous run.
    pub known: Vec<SocketAddr>,
    /// Channels for persisting changes, or `None` if the peer has no data directory.
    pub journal: Option<Journal>,
    /// Quarantine path and cause, if the previous state was corrupt.
    pub set_aside: Option<(PathBuf, PeerError)>,
}

/// Channels to the task that persists peer state.
#[derive(Debug)]
pub struct Journal {
    /// Changes to persist, in sequence order.
    pub changes: mpsc::Sender<Change>,
    /// Sequence number of the last persisted update.
    pub stored: watch::Receiver<JournalSeq>,
}

#[derive(Debug)]
pub enum Change {
    /// File updates to store in the catalogue.
    Records(Vec<(JournalSeq, Record)>),
    /// Replaces the list of known peer addresses.
    Known(Vec<SocketAddr>),
}

/// Selects the identity key of a starting peer.
#[derive(Debug, Clone)]
pub enum Identity {
    /// Uses the stored key, generating one on first start.
    Kept,
    /// Generates a new key, so that a copied data directory does not duplicate a peer ID.
    New,
    Given(Key),
}

/// Loads the state in `dir` and starts the journal task. The catalogue is empty if `dir` is `None` or the database is
/// corrupt.
///
/// # Errors
/// Fails if the directory, key or database is inaccessible.
pub async fn load(dir: Option<&Path>, identity: Identity, tasks: &Tasks) -> Result<PersistedState, PeerError> {
    let Some(dir) = dir else {
        let key = match identity {
            Identity::Given(key) => key,
            Identity::Kept | Identity::New => Key::generate()?,
        };
        let (catalogue, signatures, known) = (Catalogue::default(), Vec::new(), Vec::new());
        return Ok(PersistedState { key, catalogue, signatures, known, journal: None, set_aside: None });
    };
    let (dir, path) = (dir.to_owned(), dir.join(FILE));
    let opened = spawn_blocking(move || open(&dir, identity)).await;
    let (key, db, Tables { rows, catalogue, known }, set_aside) = opened.map_err(|_panicked| DbError::Closed)??;
    let signatures = rows.intact.iter().filter_map(Record::to_signed).collect();
    repair(&db, &path, rows).await;
    let (changes, queue) = mpsc::channel(WRITE_QUEUE);
    let (done, stored) = watch::channel(JournalSeq::default());
    tasks.spawn(write(db, queue, done));
    Ok(PersistedState { key, catalogue, signatures, known, journal: Some(Journal { changes, stored }), set_aside })
}

/// Removes damaged rows and adds missing checksums. A failure, such as a full disk, does not prevent startup.
async fn repair(db: &Db, path: &Path, rows: Rows) {
    if let Some(damage) = rows.damage() {
        warn!("[P2P] dropped {damage} from {}; fetching replacements from other peers", path.display());
    }
    if rows.needs_rewrite()
        && let Err(failure) = db.write(move |db| catalogue_table::rewrite(db, &rows.intact)).await
    {
        let error = &failure as &dyn std::error::Error;
        warn!(error, "[P2P] failed to rewrite the records in {}; retrying at the next start", path.display());
    }
}

struct Tables {
    rows: Rows,
    catalogue: Catalogue,
    known: Vec<SocketAddr>,
}

type Opened = (Key, Db, Tables, Option<(PathBuf, PeerError)>);

fn open(dir: &Path, identity: Identity) -> Result<Opened, PeerError> {
    let failed = |source| PeerError::Directory { path: dir.to_owned(), source };
    let mut cleared = quarantine_non_directory(dir).map_err(failed)?;
    private_file::create_dir(dir).map_err(failed)?;
    let key = match identity {
        Identity::Kept => Key::of(dir, false)?,
        Identity::New => Key::of(dir, true)?,
        Identity::Given(key) => key,
    };
    let path = dir.join(FILE);
    if !is_usable(&path) {
        cleared = Some(quarantine(&path).map_err(failed)?);
    }
    let cleared = cleared.map(|quarantined| {
        (quarantined, PeerError::Damaged("the database or its directory has the wrong file type".to_owned()))
    });
    // No disk-full callback: the store owns the disk reserve, and failed writes are retried.
    let open = || Db::open(&path, || (), read);
    match open() {
        Ok((db, read)) => Ok((key, db, read, cleared)),
        Err(error) if error.is_damage() => {
            let quarantined = quarantine(&path).map_err(failed)?;
            open().map(|(db, read)| (key, db, read, Some((quarantined, error))))
        }
        Err(error) => Err(error),
    }
}

/// Quarantines a non-directory found at `dir` or its parent and returns its new path. Blocking.
fn quarantine_non_directory(dir: &Path) -> std::io::Result<Option<PathBuf>> {
    let mut dirs = dir.parent().into_iter().chain([dir]);
    let Some(obstacle) = dirs.find(|path| path.symlink_metadata().is_ok() && !path.is_dir()) else {
        return Ok(None);
    };
    let quarantined = quarantine_path(obstacle);
    std::fs::rename(obstacle, &quarantined)?;
    Ok(Some(quarantined))
}

/// Checks a stopped peer's database without modifying it, and describes any damage that [`drop_damaged_records`] can
/// repair. Blocking.
///
/// # Errors
/// Fails if the database as a whole is corrupt or unreadable.
pub fn damaged_records(path: &Path) -> Result<Option<String>, PeerError> {
    if !is_usable(path) {
        return Err(PeerError::Damaged("not a regular file".to_owned()));
    }
    let db = open_read_only(path)?;
    quick_check(&db)?;
    read_known(&db)?;
    Ok(catalogue_table::read(&db)?.damage())
}

/// Removes the damaged records from a stopped peer's database. Blocking.
///
/// # Errors
/// Fails if the database cannot be read or written.
pub fn drop_damaged_records(path: &Path) -> Result<(), DbError> {
    Db::open(path, || (), |db| catalogue_table::rewrite(db, &catalogue_table::read(db)?.intact)).map(drop)
}

fn read(db: &Connection) -> Result<Tables, PeerError> {
    quick_check(db)?;
    db.execute_batch(SCHEMA).map_err(DbError::from)?;
    let rows = catalogue_table::read(db)?;
    let catalogue = rows.intact.iter().map(|record| record.update.clone()).collect();
    Ok(Tables { rows, catalogue, known: read_known(db)? })
}

fn read_known(db: &Connection) -> Result<Vec<SocketAddr>, PeerError> {
    let mut select = db.prepare("SELECT addr FROM known").map_err(DbError::from)?;
    let rows = select
        .query_map([], |row| Ok(row.get_ref(0)?.as_str().unwrap_or_default().to_owned()))
        .map_err(DbError::from)?;
    rows.map(|addr| {
        let addr = addr.map_err(DbError::from)?;
        addr.parse().map_err(|error| PeerError::Damaged(format!("{error}: {addr}")))
    })
    .collect()
}

/// Commits changes until the channel closes, then closes the database so that its file is safe to copy.
async fn write(db: Db, mut queue: mpsc::Receiver<Change>, done: watch::Sender<JournalSeq>) {
    let mut changes = Vec::new();
    while queue.recv_many(&mut changes, WRITE_QUEUE).await > 0 {
        let batch = Arc::new(Batch::of(std::mem::take(&mut changes)));
        if !commit_with_retry(&db, &batch, &done).await {
            break;
        }
        if let Some((seq, _)) = batch.records.last() {
            done.send_replace(*seq);
        }
    }
    db.close(CLOSE_TIMEOUT).await;
}

/// Retries a commit until it succeeds. Returns `false` if the peer stopped first.
async fn commit_with_retry(db: &Db, batch: &Arc<Batch>, done: &watch::Sender<JournalSeq>) -> bool {
    let mut failures = 0_u64;
    while let Err(failure) = commit(db, Arc::clone(batch)).await {
        if failures == 0 {
            error!(error = &failure as &dyn std::error::Error, "failed to write peer state; retrying");
        }
        failures += 1;
        tokio::select! {
            () = tokio::time::sleep(RETRY_AFTER) => {}
            () = done.closed() => return false,
        }
    }
    if failures > 0 {
        info!(failures, "peer state is writable again");
    }
    true
}

/// Changes written in one transaction.
#[derive(Debug, Default)]
struct Batch {
    records: Vec<(JournalSeq, Record)>,
    known: Option<Vec<SocketAddr>>,
}

impl Batch {
    fn of(changes: Vec<Change>) -> Self {
        let mut batch = Self::default();
        for change in changes {
            match change {
                Change::Records(records) => batch.records.extend(records),
                Change::Known(known) => batch.known = Some(known),
            }
        }
        batch
    }
}

async fn commit(db: &Db, batch: Arc<Batch>) -> Result<(), DbError> {
    let written = db.write(move |db| {
        catalogue_table::upsert(db, batch.records.iter().map(|(_, record)| record))?;
        if let Some(known) = &batch.known {
            db.execute("DELETE FROM known", [])?;
            let mut insert = db.prepare_cached("INSERT INTO known VALUES (?1)")?;
            known.iter().try_for_each(|addr| insert.execute([addr.to_string()]).map(drop))?;
        }
        Ok::<(), DbError>(())
    });
    written.await
}

#[cfg(test)]
mod tests {
    use shared::ids::PeerId;
    use shared::wire::update::FileUpdate;

    use super::*;

    type Corruption = fn(&Path);

    /// Creates a database, applies `corrupt` to its file and reloads it.
    async fn load_after(corrupt: impl FnOnce(&Path)) -> (PeerId, PersistedState) {
        let dir = tempfile::tempdir().unwrap();
        let tasks = Tasks::default();
        let first = load(Some(dir.path()), Identity::Kept, &tasks).await.unwrap();
        let (peer, mut journal) = (first.key.peer(), first.journal.unwrap());
        let update =
            FileUpdate::injected("a".parse().unwrap(), shared::ids::Version(1), shared::hybrid_clock::Stamp(1), peer);
        journal
            .changes
            .send(Change::Records(vec![(JournalSeq::default(), Record::unsigned(Arc::new(update)))]))
            .await
            .unwrap();
        drop(journal.changes);
        while journal.stored.changed().await.is_ok() {}
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2, "only the database and key remain after closing");
        corrupt(&dir.path().join(FILE));
        (peer, load(Some(dir.path()), Identity::Kept, &tasks).await.unwrap())
    }

    #[tokio::test]
    async fn intact_state_is_loaded() {
        let (peer, state) = load_after(|_file| {}).await;
        assert_eq!((state.key.peer(), state.catalogue.len()), (peer, 1));
        assert!(state.set_aside.is_none());
    }

    #[tokio::test]
    async fn corrupt_state_is_quarantined() {
        let damage: [(&str, Corruption); 3] = [
            ("garbage", |file| std::fs::write(file, vec![7; 20_000]).unwrap()),
            ("a zeroed page", |file| {
                let mut bytes = std::fs::read(file).unwrap();
                bytes[4096..8192].fill(0);
                std::fs::write(file, bytes).unwrap();
            }),
            ("an invalid address", |file| {
                let change = "INSERT INTO known VALUES (CAST(x'ff' AS TEXT))";
                Connection::open(file).unwrap().execute(change, []).unwrap();
            }),
        ];
        for (what, corrupt) in damage {
            let (peer, state) = load_after(corrupt).await;
            assert!(state.key.peer() == peer && state.catalogue.is_empty() && state.journal.is_some(), "{what}");
            let (quarantined, _cause) = state.set_aside.unwrap();
            assert!(quarantined.to_str().unwrap().ends_with("peer.sqlite.damaged-1"), "{what}");
        }
    }

    #[tokio::test]
    async fn wrong_file_types_are_quarantined() {
        let obstacles: [(&str, Corruption); 4] = [
            ("peers.damaged-1", |peers| std::fs::write(peers, "").unwrap()),
            ("peers/1.damaged-1", |peers| {
                std::fs::create_dir(peers).unwrap();
                std::fs::write(peers.join("1"), "").unwrap();
            }),
            ("peers/1/peer.sqlite.damaged-1", |peers| std::fs::create_dir_all(peers.join("1").join(FILE)).unwrap()),
            ("peers/1/peer.sqlite.damaged-1-wal", |peers| {
                std::fs::create_dir_all(peers.join("1/peer.sqlite-wal")).unwrap();
            }),
        ];
        for (quarantined, obstacle) in obstacles {
            let dir = tempfile::tempdir().unwrap();
            obstacle(&dir.path().join("peers"));
            let tasks = Tasks::default();
            let state = load(Some(&dir.path().join("peers/1")), Identity::Kept, &tasks).await.unwrap();
            assert!(state.journal.is_some() && state.set_aside.is_some(), "{quarantined}");
            assert!(dir.path().join(quarantined).exists(), "{quarantined}");
        }
    }
}
