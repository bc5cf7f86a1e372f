//! Stores the roster in its own SQLite database, so that status writes never delay uploads. The database is created
//! when the first remote machine appears.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use grapevine_base::error_chain::explain;
use grapevine_control::wire::roster::{StoredMachine, Suffix};
use grapevine_sqlite::connections::uri;
use grapevine_sqlite::quarantine::quarantine;
use rusqlite::{Connection, ErrorCode, OpenFlags, params};
use shared::ids::{FileId, PeerId, Version};
use shared::wire::status::Revision;
use tracing::warn;

use crate::file_states::FileStates;
use crate::machine::Machine;
use crate::names::{plain_name, unique_names};
use crate::versions::{Slot, VersionIndex};

/// File name of the roster database in the data directory.
pub const ROSTER_FILE: &str = "fleet.sqlite";
const SCHEMA_VERSION: u32 = 1;
const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS versions (
        file TEXT NOT NULL, position INTEGER NOT NULL, version INTEGER NOT NULL, content BLOB NOT NULL,
        PRIMARY KEY (file, position)
    ) STRICT, WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS machines (id BLOB PRIMARY KEY, record TEXT NOT NULL, phases BLOB NOT NULL) STRICT;
    CREATE TABLE IF NOT EXISTS forgotten (id BLOB PRIMARY KEY, at_ms INTEGER NOT NULL) STRICT;
";

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("failed to access {ROSTER_FILE}")]
    Sqlite(#[from] rusqlite::Error),
    #[error("failed to access {ROSTER_FILE}")]
    Io(#[from] io::Error),
    #[error("{ROSTER_FILE} is damaged: {0}")]
    Damaged(String),
    #[error("{ROSTER_FILE} has schema {0}, from a newer Grapevine; upgrade, or delete it to rebuild the roster")]
    Newer(u32),
}

impl StoreError {
    fn damaged(cause: impl Display) -> Self {
        Self::Damaged(cause.to_string())
    }

    pub fn is_damage(&self) -> bool {
        match self {
            // Errors without a code are values of the wrong type.
            Self::Sqlite(error) => matches!(
                error.sqlite_error_code(),
                None | Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase | ErrorCode::Unknown)
            ),
            Self::Damaged(_) => true,
            Self::Io(_) | Self::Newer(_) => false,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Loaded {
    pub(crate) index: VersionIndex,
    pub(crate) machines: BTreeMap<PeerId, Machine>,
    pub(crate) forgotten: BTreeMap<PeerId, u64>,
}

/// Rows to replace in one transaction.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) files: HashMap<FileId, Vec<Slot>>,
    machines: BTreeMap<PeerId, Row>,
}

#[derive(Debug)]
enum Row {
    Machine(Box<StoredMachine>, Vec<u8>),
    Forgotten(u64),
    Absent,
}

impl Changes {
    pub(crate) fn set_machine(&mut self, id: PeerId, machine: Option<&Machine>, forgotten_ms: Option<u64>) {
        let row = machine.map(|machine| Row::Machine(Box::new(machine.stored()), machine.files.encode_phases()));
        self.machines.insert(id, row.or(forgotten_ms.map(Row::Forgotten)).unwrap_or(Row::Absent));
    }
}

/// The roster database. All methods block.
///
/// It uses a rollback journal: unlike a write-ahead log, that can be read when the disk is full.
#[derive(Debug)]
pub(crate) struct Store {
    path: PathBuf,
    /// Changes that have not been committed. They are kept after a failure.
    pub(crate) pending: Changes,
}

impl Store {
    /// Loads the roster from `data_dir`. A damaged database is quarantined.
    pub(crate) fn open(data_dir: &Path) -> Result<(Self, Loaded), StoreError> {
        let path = data_dir.join(ROSTER_FILE);
        let loaded = match load(&path) {
            Err(error) if error.is_damage() => {
                let (cause, moved) = (explain(&error), quarantine(&path)?);
                warn!("[Fleet] {cause}; moved it to {}. Machines are listed again when they report", moved.display());
                Loaded::default()
            }
            loaded => loaded?,
        };
        Ok((Self { path, pending: Changes::default() }, loaded))
    }

    pub(crate) fn commit(&mut self) -> Result<(), StoreError> {
        if self.pending.machines.is_empty() {
            return Ok(());
        }
        let mut connection = Connection::open(uri(&self.path))?;
        let transaction = connection.transaction()?;
        transaction.execute_batch(SCHEMA)?;
        transaction.pragma_update(None, "user_version", SCHEMA_VERSION)?;
        let execute = |sql, values: &[&dyn rusqlite::ToSql]| transaction.prepare_cached(sql)?.execute(values);
        for (file, slots) in &self.pending.files {
            execute("DELETE FROM versions WHERE file = ?", params![file.as_str()])?;
            for Slot { position, revision, key: _ } in slots {
                let values = params![file.as_str(), position, revision.version.0.cast_signed(), revision.content];
                execute("INSERT INTO versions VALUES (?, ?, ?, ?)", values)?;
            }
        }
        for (PeerId(id), row) in &self.pending.machines {
            execute("DELETE FROM machines WHERE id = ?", params![id])?;
            execute("DELETE FROM forgotten WHERE id = ?", params![id])?;
            match row {
                Row::Machine(record, phases) => {
                    let record = serde_json::to_string(record).map_err(io::Error::from)?;
                    execute("INSERT INTO machines VALUES (?, ?, ?)", params![id, record, phases])?;
                }
                Row::Forgotten(at_ms) => {
                    execute("INSERT INTO forgotten VALUES (?, ?)", params![id, at_ms.cast_signed()])?;
                }
                Row::Absent => {}
            }
        }
        transaction.commit()?;
        self.pending = Changes::default();
        Ok(())
    }
}

fn load(path: &Path) -> Result<Loaded, StoreError> {
    let mut loaded = Loaded::default();
    if !path.try_exists()? {
        return Ok(loaded);
    }
    let connection =
        Connection::open_with_flags(uri(path), OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_URI)?;
    match connection.pragma_query_value(None, "user_version", |row| row.get(0))? {
        0 if !connection.table_exists(None, "machines")? => return Ok(loaded),
        // `sqlite3 .dump` omits the version.
        0 | SCHEMA_VERSION => {}
        newer => return Err(StoreError::Newer(newer)),
    }
    for_each_row(&connection, "SELECT file, position, version, content FROM versions", |row| {
        let file = row.get::<_, String>(0)?.parse().map_err(StoreError::damaged)?;
        let version = Version::try_from(row.get::<_, i64>(2)?.cast_unsigned()).map_err(StoreError::damaged)?;
        loaded.index.insert(&file, Revision { version, content: row.get(3)? }, row.get(1)?);
        Ok(())
    })?;
    for_each_row(&connection, "SELECT id, record, phases FROM machines", |row| {
        let stored = serde_json::from_str(&row.get::<_, String>(1)?).map_err(StoreError::damaged)?;
        let mut files = FileStates::decode_phases(&row.get::<_, Vec<u8>>(2)?).map_err(StoreError::damaged)?;
        files.remove_from(loaded.index.next_position());
        loaded.machines.insert(PeerId(row.get(0)?), Machine::restore(stored, files));
        Ok(())
    })?;
    for_each_row(&connection, "SELECT id, at_ms FROM forgotten", |row| {
        loaded.forgotten.insert(PeerId(row.get(0)?), row.get::<_, i64>(1)?.cast_unsigned());
        Ok(())
    })?;
    Ok(loaded)
}

fn for_each_row(
    connection: &Connection,
    query: &str,
    read: impl FnMut(&rusqlite::Row<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    connection.prepare(query)?.query_and_then([], read)?.collect()
}

/// Forgets which versions the machines in a restored roster have, because they may have moved on since. Blocking.
///
/// # Errors
/// Fails if the database exists but cannot be changed.
pub fn forget_reports(data_dir: &Path) -> Result<(), StoreError> {
    let (mut store, loaded) = Store::open(data_dir)?;
    for (id, mut machine) in loaded.machines {
        machine.files = FileStates::default();
        machine.restore_records(Vec::new());
        store.pending.set_machine(id, Some(&machine), None);
    }
    store.commit()
}

/// Returns the display name and member ID of each cluster member in the stored roster. One whose namesakes have been
/// forgotten is also listed without its suffix. Blocking.
///
/// # Errors
/// Fails if the database exists but cannot be read.
pub fn member_names(data_dir: &Path) -> Result<Vec<(String, PeerId)>, StoreError> {
    let Loaded { machines, .. } = load(&data_dir.join(ROSTER_FILE))?;
    let names = unique_names(&machines).into_iter().map(|named| named.name);
    let mut members: Vec<_> = names.zip(machines.values().map(|machine| machine.member)).collect();

    let mut aliases = BTreeMap::new();
    for (id, machine) in &machines {
        let member = if machine.suffix == Suffix::None { None } else { machine.member };
        aliases.entry(plain_name(id, machine)).and_modify(|ambiguous| *ambiguous = None).or_insert(member);
    }
    members.extend(aliases);
    Ok(members.into_iter().filter_map(|(name, member)| Some((name, member?))).collect())
}
