//! Stores which machines may read each confidential file, and seals its events as they leave the outbox.

use std::collections::BTreeMap;
use std::sync::Arc;

use grapevine_base::names::QualifiedName;
use grapevine_base::unicode::nfc;
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::trial::CANDIDATE_PREFIX;
use grapevine_sqlite::DbError;
use shared::ids::{ContentHash, FileId, Version};
use shared::wire::labels::Labels;
use shared::wire::seal::{Opening, Salt, Seal};
use shared::wire::update::FileUpdate;

use crate::sql::{Row, Sql, column_error, json_list, params, to_column};
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord};
use crate::store::{OutboxRow, Store, StoreInner, search};

/// Selects the row of the file `?1`, or else the newest one with the owner `?2` and the name `?3`.
macro_rules! applicable {
    () => {
        " FROM readers WHERE file = ?1 OR (owner = ?2 AND name = ?3) ORDER BY file = ?1 DESC, file DESC LIMIT 1"
    };
}

/// What a publication asks of its name's readers. Any selector makes a new name confidential.
#[derive(Debug, Clone, Default)]
pub enum Readers {
    #[default]
    Inherit,
    /// Replaces the name's selector.
    Set(Labels),
    /// Must be the name's selector.
    Exactly(Labels),
    /// The name must have no reader that this selector excludes.
    Within(Labels),
}

#[derive(Debug, thiserror::Error)]
pub enum ReadersError {
    #[error(
        "the name has been public, so any machine may have a copy; publish the confidential content under a new name"
    )]
    WasPublic,
    #[error("the name and its readers are too long for a confidential name; shorten the name")]
    TooLong,
    #[error("only the owner or an admin, with a token that is not limited, can change the readers, which are {0}")]
    Fixed(Labels),
    #[error(
        "the target's readers ({target}) include machines that may not read the source ({source_readers}); to allow \
         that, pull the content and push it"
    )]
    Wider { source_readers: Labels, target: Labels },
    #[error(
        "the name has a policy, so one push cannot change both its content and its readers; first push the current \
         content with the new --readers, or add --now"
    )]
    Staged,
    #[error("{0} had this content before its readers were narrowed, so only its owner or an admin may publish it")]
    Exposed(String),
    #[error("a file cannot be renamed to or from a confidential name; keep its name, or use `grapevine promote`")]
    Renamed,
}

/// The control records that the origin peer has, of which a restored catalogue may know nothing.
#[derive(Debug, Default)]
pub(super) struct PeerSeals(BTreeMap<FileId, PeerSeal>);

#[derive(Debug, Clone)]
struct PeerSeal {
    version: Version,
    is_deleted: bool,
    seal: Seal,
    opening: Option<Opening>,
}

impl PeerSeals {
    pub(super) fn newest_named(&self, name: &QualifiedName) -> Option<(Version, Labels)> {
        let named = self.0.values().filter(|it| it.seal.owner == name.owner && it.seal.name == name.name.as_str());
        // A deletion counts only until a newer file has the name.
        let current = named.rev().enumerate().filter(|(newer, known)| *newer == 0 || !known.is_deleted);
        current.map(|(_, known)| (known.version, known.seal.readers.clone())).max_by_key(|(version, _)| *version)
    }

    /// Adds the content to a confidential version, if the origin peer has opened it.
    pub(super) fn reveal(&self, update: &FileUpdate) -> Option<FileUpdate> {
        let known = self.0.get(&update.file).filter(|known| known.version == update.version && !update.deleted)?;
        Some(known.seal.version(update, Some(known.opening.as_ref()?)))
    }
}

impl Store {
    /// Returns whether a version's content is from before a narrowing of the readers, and has since been replaced.
    pub async fn is_exposed(&self, latest: FileRecord, version: Version) -> Result<bool, StoreError> {
        let read = move |sql: &dyn Sql| {
            let content = metadata::version(sql, &latest.id, version)?.and_then(|it| it.content);
            content.map_or(Ok(false), |content| is_exposed(sql, &latest, content))
        };
        Ok(self.db.read(read).await?)
    }

    /// Records a control record or sealed deletion of the origin peer. Must precede [`Store::heard`].
    pub fn heard_seal(&self, update: &FileUpdate, seal: &Seal, opening: Option<Opening>) {
        let mut seals = self.inner.peer_seals.lock();
        let opening = opening.or_else(|| seals.0.get(&update.file).filter(|known| known.seal == *seal)?.opening);
        let known = PeerSeal { version: update.version, is_deleted: update.deleted, seal: seal.clone(), opening };
        seals.0.insert(update.file.clone(), known);
    }

    /// Returns this server's confidential versions among `entries` whose hashes no reader has supplied yet.
    pub fn unopened(&self, entries: &[Arc<FileUpdate>]) -> Vec<Arc<FileUpdate>> {
        let seals = self.inner.peer_seals.lock();
        let own = entries.iter().filter(|update| update.origin == self.node() && !update.deleted);
        own.filter(|update| seals.0.contains_key(&update.file) && seals.reveal(update).is_none()).cloned().collect()
    }

    /// Returns the selector of a confidential file. The caller checks access to the file.
    pub async fn readers(&self, file: FileId) -> Result<Option<Labels>, StoreError> {
        Ok(self.db.read(move |sql| of_file(sql, &file)).await?)
    }

    /// Returns the selector that a publication would get if it were committed now. `latest` is the name's version.
    pub async fn expected_readers(
        &self,
        name: QualifiedName,
        latest: Option<FileRecord>,
        wanted: Readers,
    ) -> Result<Result<Option<Labels>, ReadersError>, StoreError> {
        let inner = Arc::clone(&self.inner);
        let read = move |sql: &dyn Sql| match inner.changed_readers(sql, &name, latest.as_ref(), &wanted)? {
            Ok(None) => Ok::<_, DbError>(Ok(stored(sql, &name, latest.as_ref())?.map(|(_, labels)| labels))),
            changed => Ok(changed),
        };
        Ok(self.db.read(read).await?)
    }

    /// Returns the selector of each file that has a version with `content`. That of a public file is empty.
    pub async fn readers_of_content(&self, content: ContentHash) -> Result<Vec<Labels>, StoreError> {
        // Also finds the file of a candidate's placeholder.
        let select = "SELECT DISTINCT r.labels FROM versions v LEFT JOIN readers r ON r.file = replace(v.file, ?2, '')
                      WHERE v.content = ?1";
        let labels = |row: &dyn Row| Ok(row.parsed_optional(0)?.unwrap_or_default());
        Ok(self.db.read(move |sql| sql.all(select, params![content.to_string(), CANDIDATE_PREFIX], labels)).await?)
    }

    /// Returns the opening of the control record of a file's latest version.
    pub async fn opening(&self, file: FileId) -> Result<Option<Opening>, StoreError> {
        let read = move |sql: &dyn Sql| {
            let salt =
                sql.optional("SELECT salt FROM readers WHERE file = ?1", params![file.as_str()], |row| salt(row, 0))?;
            let open = |(salt, latest): (Salt, FileRecord)| {
                Some(Opening { salt, content: latest.content?, manifest: latest.manifest? })
            };
            Ok::<_, DbError>(salt.zip(metadata::latest(sql, &file)?).and_then(open))
        };
        Ok(self.db.read(read).await?)
    }
}

impl StoreInner {
    /// Decides a publication's request. Returns the selector to store, if it is new or different.
    pub(super) fn changed_readers(
        &self,
        sql: &dyn Sql,
        name: &QualifiedName,
        latest: Option<&FileRecord>,
        wanted: &Readers,
    ) -> Result<Result<Option<Labels>, ReadersError>, DbError> {
        let on_peers = self.peer_seals.lock().newest_named(name);
        if matches!(wanted, Readers::Inherit) && on_peers.is_none() {
            return Ok(Ok(None));
        }
        let stored = stored(sql, name, latest)?;
        let current = on_peers.into_iter().chain(stored.clone()).max_by_key(|(version, _)| *version).map(|it| it.1);
        // A new version inherits only what the catalogue has.
        let keep = |current: Labels| Ok(stored.is_none_or(|(_, labels)| labels != current).then_some(current));
        let (Readers::Set(labels) | Readers::Exactly(labels) | Readers::Within(labels)) = wanted else {
            return Ok(current.map_or(Ok(None), keep));
        };
        Ok(match (wanted, current) {
            (_, Some(current)) if current == *labels => keep(current),
            (Readers::Within(_), Some(current)) if current.has_all(labels) => keep(current),
            (Readers::Within(_), Some(target)) => Err(ReadersError::Wider { source_readers: labels.clone(), target }),
            (Readers::Exactly(_), Some(current)) => Err(ReadersError::Fixed(current)),
            (_, None) if self.was_public(sql, name)? => Err(ReadersError::WasPublic),
            _ if !Seal::fits(&name.owner, name.name.as_str(), labels) => Err(ReadersError::TooLong),
            _ => Ok(Some(labels.clone())),
        })
    }

    /// For a name that is not confidential, returns whether it has ever had a version, here or on the peers.
    fn was_public(&self, sql: &dyn Sql, name: &QualifiedName) -> Result<bool, DbError> {
        let is_on_peers = !self.divergence.lock().peer_entries(|update| name.matches(update)).is_empty();
        Ok(is_on_peers || search::last_version_named(sql, name)?.is_some())
    }

    /// Stores the readers that the peers have for a newer version of `file` than the catalogue.
    pub(super) fn adopt_readers(&self, sql: &dyn Sql, file: &FileId) -> Result<(), DbError> {
        let Some(PeerSeal { version, seal, opening, .. }) = self.peer_seals.lock().0.get(file).cloned() else {
            return Ok(());
        };
        let salt = encode_salt(opening.map_or_else(new_salt, |opening| Ok(opening.salt))?);
        let upsert = "INSERT INTO readers (file, owner, name, labels, version, salt) VALUES (?1, ?2, ?3, ?4, ?5, ?6)
                      ON CONFLICT (file) DO UPDATE SET labels = ?4, version = ?5, salt = ?6 WHERE readers.version < ?5";
        let labels = seal.readers.to_string();
        sql.submit(
            upsert,
            params![file.as_str(), seal.owner.as_str(), nfc(&seal.name), labels, to_column(version.0), salt],
        )
    }

    /// Gives a new version the readers of its file or name, if there are any, and a salt that no former reader knows.
    pub(super) fn inherit_readers(&self, sql: &dyn Sql, file: &FileRecord) -> Result<(), DbError> {
        self.adopt_readers(sql, &file.id)?;
        let upsert = concat!(
            "INSERT INTO readers (file, owner, name, labels, version, salt)
             SELECT CAST(?1 AS text), owner, name, labels, CAST(?4 AS bigint), CAST(?5 AS text)",
            applicable!(),
            " ON CONFLICT (file) DO UPDATE SET version = excluded.version, salt = excluded.salt"
        );
        let salt = encode_salt(new_salt()?);
        sql.submit(
            upsert,
            params![file.id.as_str(), file.owner.as_str(), nfc(&file.name), to_column(file.version.0), salt],
        )
    }
}

/// Returns the selector that a new version of the name inherits, and the version that has it now.
fn stored(
    sql: &dyn Sql,
    name: &QualifiedName,
    latest: Option<&FileRecord>,
) -> Result<Option<(Version, Labels)>, DbError> {
    let key = params![latest.map_or("", |latest| latest.id.as_str()), name.owner.as_str(), name.name.as_str()];
    let select = concat!("SELECT version, labels", applicable!());
    sql.optional(select, key, |row| Ok((Version(row.unsigned(0)?), row.parsed(1)?)))
}

/// Sets the readers of a version that the transaction has added.
pub(super) fn set(sql: &dyn Sql, file: &FileRecord, labels: &Labels) -> Result<(), DbError> {
    let upsert = "INSERT INTO readers (file, owner, name, labels, version, salt) VALUES (?1, ?2, ?3, ?4, ?5, ?6)
                  ON CONFLICT (file) DO UPDATE SET labels = ?4";
    let version = to_column(file.version.0);
    let salt = encode_salt(new_salt()?);
    sql.submit(
        upsert,
        params![file.id.as_str(), file.owner.as_str(), nfc(&file.name), labels.to_string(), version, salt],
    )
}

/// Returns whether former readers have seen `content`, unless it is still that of the `latest` version. The owner has
/// probably replaced such a secret for good.
pub(super) fn is_exposed(sql: &dyn Sql, latest: &FileRecord, content: ContentHash) -> Result<bool, DbError> {
    if latest.content == Some(content) || of_file(sql, &latest.id)?.is_none() {
        return Ok(false);
    }

    let select = "SELECT min(version) FROM versions WHERE content = ?1 AND file || '' = ?2";
    let first: Option<i64> = sql.scalar(select, params![content.to_string(), latest.id.as_str()])?;
    let Some(first) = first else { return Ok(false) };
    let select = "SELECT note FROM version_notes WHERE file = ?1 AND version >= ?2";
    let notes: Vec<Note> = sql.all(select, params![latest.id.as_str(), first], |row| row.json(0))?;
    Ok(notes.iter().any(|note| note.exposed_until >= Some(first.cast_unsigned())))
}

/// If `labels` narrow the readers of `before`, returns the last version whose content the wider audience has seen.
pub(super) fn exposed_until(
    sql: &dyn Sql,
    before: Option<&FileRecord>,
    after: &FileRecord,
    labels: Option<&Labels>,
) -> Result<Option<u64>, DbError> {
    let Some((before, labels)) = before.zip(labels) else { return Ok(None) };
    let is_narrower = of_file(sql, &before.id)?.is_some_and(|former| !former.has_all(labels));
    Ok(is_narrower.then_some(if before.content == after.content { after.version.0 } else { before.version.0 }))
}

/// Returns whether `name` is another name for `file`, and one of the two is confidential.
pub(super) fn forbids_rename(sql: &dyn Sql, file: &FileRecord, name: &str) -> Result<bool, DbError> {
    let name = nfc(name);
    let key = params![file.id.as_str(), file.owner.as_str(), name];
    Ok(name != nfc(&file.name) && sql.optional(concat!("SELECT file", applicable!()), key, |_| Ok(()))?.is_some())
}

pub(super) fn of_file(sql: &dyn Sql, file: &FileId) -> Result<Option<Labels>, DbError> {
    sql.optional("SELECT labels FROM readers WHERE file = ?1", params![file.as_str()], |row| row.parsed(0))
}

/// Turns the events of confidential files into control records. Every event passes here on its way to the broker.
pub(super) fn seal(sql: &dyn Sql, rows: &mut [OutboxRow]) -> Result<(), DbError> {
    if rows.is_empty() {
        return Ok(());
    }
    let select = sql.pick(
        "SELECT file, labels, salt, version FROM readers WHERE file IN (SELECT value FROM json_each(?1))",
        "SELECT file, labels, salt, version FROM readers WHERE file = ANY (ARRAY (SELECT json_array_elements_text(?1::text::json)))",
    );
    let files = json_list(rows.iter().map(|row| &row.event.file_id));
    let read = |row: &dyn Row| Ok((row.parsed(0)?, row.parsed(1)?, salt(row, 2)?, Version(row.unsigned(3)?)));
    let sealed: Vec<(FileId, Labels, Salt, Version)> = sql.all(select, params![files], read)?;
    for (file, labels, salt, latest) in sealed {
        for row in rows.iter_mut().filter(|row| row.event.file_id == file) {
            // The readers of the latest version must not be able to test guesses of an earlier one.
            let salt = if row.event.version < latest { new_salt()? } else { salt };
            Seal::apply(&mut row.event, labels.clone(), salt);
        }
    }
    Ok(())
}

fn new_salt() -> Result<Salt, DbError> {
    let mut salt = Salt::default();
    getrandom::fill(&mut salt).map_err(|error| DbError::Rejected(format!("failed to get random bytes: {error}")))?;
    Ok(salt)
}

fn encode_salt(salt: Salt) -> String {
    blake3::Hash::from(salt).to_string()
}

fn salt(row: &dyn Row, index: usize) -> Result<Salt, DbError> {
    blake3::Hash::from_hex(row.get::<String>(index)?).map(Salt::from).map_err(|error| column_error(index, error))
}
