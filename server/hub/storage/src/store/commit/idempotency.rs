//! Remembers the outcome of each commit that has an idempotency key. The key is written in the commit's transaction,
//! so both are stored or neither is.

use std::collections::BTreeMap;

use grapevine_base::clock;
use grapevine_control::wire::rollout::{Rollout, State};
use grapevine_sqlite::DbError;
use shared::ids::{FileId, UserId, Version};

use crate::sql::{Row, Sql, encoding_error, params, to_column};
use crate::store::commit::{Content, Effect, Outcome, Request, Staging, Target};
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord};
use crate::store::readers::Readers;
use crate::store::{notes, rollouts};

/// How long a key is retained. 24 hours is customary; clients stop retrying after minutes.
const KEY_TTL_MS: u64 = 24 * 60 * 60 * 1000;
/// Maximum number of keys that SQLite retains across all users. The oldest are evicted first.
const KEYS_MAX: i64 = 100_000;

/// Hashes what must be equal in a retry. For a new file this is the hash that earlier releases stored.
pub(super) fn fingerprint(request: &Request, content: Option<&Content>) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    let mut add = |text: &str| {
        hasher.update(&u64::try_from(text.len()).unwrap_or(u64::MAX).to_le_bytes()).update(text.as_bytes());
    };
    match &request.target {
        Target::NewFile => {}
        Target::File(file) => add(&format!("file {file}")),
        Target::Name { name, .. } => add(&format!("name {name}")),
    }
    if request.staging == Staging::Bypass {
        add("bypass");
    }
    if let Readers::Set(labels) | Readers::Exactly(labels) = &request.readers {
        add(&format!("readers {labels}"));
    }
    match (&request.promotes, content) {
        (Some((file, version)), _) => add(&format!("promotion {file} {}", version.map_or(0, |version| version.0))),
        (None, Some(Content::Upload(new))) => {
            add(&new.name);
            add(&new.content_type);
            hasher.update(&new.received.hash.0);
        }
        (None, Some(Content::Version(version))) => add(&format!("version {version}")),
        (None, Some(Content::Kept(hash))) => add(&format!("kept {hash}")),
        (None, None) => {}
    }
    hasher.finalize().into()
}

/// Returns the outcome that `user` has stored under `key`, if any. Fails if it has another `fingerprint`, or if its file
/// has been deleted.
pub(super) fn replay(
    sql: &dyn Sql,
    user: &UserId,
    key: &str,
    fingerprint: Option<[u8; 32]>,
) -> Result<Option<Outcome>, StoreError> {
    let select = r#"SELECT fingerprint, file FROM idempotency WHERE "user" = ?1 AND key = ?2 AND created_ms >= ?3"#;
    let read = |row: &dyn Row| Ok((row.get::<[u8; 32]>(0)?, row.parsed::<FileId>(1)?));
    let Some((stored, id)) = sql.optional(select, params![user.as_str(), key, oldest_ms()], read)? else {
        return Ok(None);
    };
    if fingerprint.is_some_and(|fingerprint| fingerprint != stored) {
        return Err(StoreError::KeyReused);
    }
    let select = r#"SELECT f.id, f.owner, o.version, o.name, o.content_type, o.size_bytes, o.content, o.sha256,
                           f.created_ms, o.stored_ms, o.manifest, o.effect, o.rollout
                    FROM idempotency_outcomes o, files f
                    WHERE o."user" = ?1 AND o.key = ?2 AND f.id = ?3 AND f.deleted = 0"#;
    let (file, mut effect) = match sql.optional(select, params![user.as_str(), key, id.as_str()], outcome)? {
        Some(outcome) => outcome,
        // Releases up to 0.3.0 store no outcome, and use keys only to create files.
        None => (metadata::version(sql, &id, Version::FIRST)?.ok_or(StoreError::KeySpent)?, Effect::Created),
    };
    if let Effect::Staged(rollout) = &mut effect {
        catch_up(sql, rollout)?;
    }
    let outcome = Outcome { file, effect, is_replayed: true, operation: None };
    Ok(Some(Outcome { operation: super::operation::find(sql, &outcome)?, ..outcome }))
}

fn outcome(row: &dyn Row) -> Result<(FileRecord, Effect), DbError> {
    let effect = match row.get::<String>(11)?.as_str() {
        "created" => Effect::Created,
        "updated" => Effect::Updated,
        "unchanged" => Effect::Unchanged,
        _ => Effect::Staged(row.json(12)?),
    };
    Ok((metadata::record(row)?, effect))
}

/// Gives a stored rollout its present state, even if another has replaced it.
fn catch_up(sql: &dyn Sql, rollout: &mut Rollout) -> Result<(), DbError> {
    let update = &rollout.candidate.update;
    let latest = rollouts::load(sql, &update.file)?;
    if let Some(latest) = latest.filter(|latest| latest.candidate.rollout == rollout.candidate.rollout) {
        *rollout = latest;
        return Ok(());
    }
    // Old notes are pruned too, so the lack of one does not prove a promotion.
    let has_content = |next: FileRecord| next.content.is_none() || next.content == update.content;
    rollout.state = match notes::ending(sql, rollout)? {
        Some(state) => state,
        None if metadata::version(sql, &update.file, update.version)?.is_some_and(has_content) => {
            State::Promoted(update.version)
        }
        None => State::Superseded,
    };
    Ok(())
}

/// Stores an outcome under `key`. On SQLite, also evicts expired and excess keys.
pub(super) fn record(sql: &dyn Sql, key: &str, fingerprint: [u8; 32], outcome: &Outcome) -> Result<(), DbError> {
    let file = &outcome.file;
    let user = file.owner.as_str();
    let evict = sql.pick(
        r#"DELETE FROM idempotency WHERE ("user" = ?1 AND key = ?2) OR created_ms < ?3"#,
        r#"DELETE FROM idempotency WHERE "user" = ?1 AND key = ?2 AND created_ms < ?3"#,
    );
    sql.submit(evict, params![user, key, oldest_ms()])?;
    let insert = r#"INSERT INTO idempotency ("user", key, fingerprint, file, created_ms) VALUES (?1, ?2, ?3, ?4, ?5)"#;
    sql.submit(insert, params![user, key, fingerprint, file.id.as_str(), to_column(clock::now_ms())])?;
    if let Some(sqlite) = sql.sqlite() {
        sql.submit("DELETE FROM idempotency WHERE seq <= ?1", params![sqlite.last_insert_rowid() - KEYS_MAX])?;
    }
    let (effect, rollout) = match &outcome.effect {
        Effect::Created => ("created", None),
        Effect::Updated => ("updated", None),
        Effect::Unchanged => ("unchanged", None),
        // The trials grow with the fleet.
        Effect::Staged(rollout) => ("staged", Some(Rollout { trials: BTreeMap::new(), ..Rollout::clone(rollout) })),
    };
    let insert = r#"INSERT INTO idempotency_outcomes
                        ("user", key, effect, version, name, content_type, size_bytes, content, sha256, stored_ms, manifest, rollout)
                    VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12)"#;
    let values = params![
        user,
        key,
        effect,
        to_column(file.version.0),
        file.name,
        file.content_type,
        to_column(file.size_bytes),
        file.content.map(|hash| hash.to_string()),
        file.sha256,
        to_column(file.stored_ms),
        file.manifest.map(|name| name.to_string()),
        rollout.as_ref().map(serde_json::to_string).transpose().map_err(encoding_error)?,
    ];
    sql.submit(insert, values)
}

/// Evicts a batch of expired keys from PostgreSQL, where doing so in each commit would make commits wait for each other.
pub(in crate::store) fn evict_expired(sql: &dyn Sql) -> Result<(), DbError> {
    let delete = "DELETE FROM idempotency WHERE ctid = ANY (ARRAY (
                      SELECT ctid FROM idempotency WHERE created_ms < ?1 ORDER BY created_ms LIMIT ?2 FOR UPDATE SKIP LOCKED))";
    sql.submit(delete, params![oldest_ms(), KEYS_MAX])
}

fn oldest_ms() -> i64 {
    to_column(clock::now_ms().saturating_sub(KEY_TTL_MS))
}
