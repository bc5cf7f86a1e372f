//! SQL queries that list files and look them up by name.

use std::collections::BTreeSet;

use grapevine_base::names::QualifiedName;
use grapevine_base::unicode::{fold, nfc, nfd};
use grapevine_sqlite::DbError;
use shared::hybrid_clock::Stamp;
use shared::ids::{FileId, UserId, Version};
use shared::wire::rest::FileOrder;

use crate::sql::{Sql, params};
use crate::store::metadata::{FileRecord, record, select_versions};

/// Sorts after every hexadecimal digit, and so after every ID.
const AFTER_ALL_IDS: &str = "~";

/// Lists files owned by or shared with `user` that are older than `after`, newest first. IDs are `UUIDv7`, so they sort
/// by creation time.
pub(super) fn list(
    sql: &dyn Sql,
    user: &UserId,
    after: Option<&FileId>,
    limit: u32,
) -> Result<Vec<FileRecord>, DbError> {
    let sqlite = select_versions!(
        "AND v.version = f.version WHERE f.id IN (
            SELECT * FROM (SELECT id FROM files WHERE owner = ?1 AND deleted = 0 AND id < ?2 ORDER BY id DESC LIMIT ?3)
            UNION
            SELECT * FROM (SELECT file FROM shares WHERE target = ?1 AND file < ?2 ORDER BY file DESC LIMIT ?3)
         ) ORDER BY f.id DESC LIMIT ?3"
    );
    // An array makes every plan look the IDs up, whatever the limit.
    let postgres = select_versions!(
        "AND v.version = f.version WHERE f.id = ANY (
            ARRAY (SELECT id FROM files WHERE owner = ?1 AND deleted = 0 AND id < ?2 ORDER BY id DESC LIMIT ?3)
            || ARRAY (SELECT file FROM shares WHERE target = ?1 AND file < ?2 ORDER BY file DESC LIMIT ?3)
         ) ORDER BY f.id DESC LIMIT ?3"
    );
    sql.all(
        sql.pick(sqlite, postgres),
        params![user.as_str(), after.map_or(AFTER_ALL_IDS, FileId::as_str), limit],
        record,
    )
}

/// Returns up to `limit` files with `name`, oldest first.
pub(super) fn named(sql: &dyn Sql, name: &QualifiedName, limit: u32) -> Result<Vec<FileRecord>, DbError> {
    // The empty suffixes keep the planner from scanning the owner's files instead of using the name index.
    let select = select_versions!(
        "AND v.version = f.version WHERE v.name IN (?1, ?2) AND f.owner || '' = ?3 AND f.deleted = 0
         ORDER BY f.id || '' LIMIT ?4"
    );
    sql.all(select, params![name.name.as_str(), name.name.decomposed(), name.owner.as_str(), limit], record)
}

/// Returns the highest version number that has ever had `name`.
pub(super) fn last_version_named(sql: &dyn Sql, name: &QualifiedName) -> Result<Option<Version>, DbError> {
    let select = "SELECT max(v.version) FROM versions v CROSS JOIN files f
                  WHERE f.id = v.file AND v.name IN (?1, ?2) AND f.owner = ?3";
    let last: Option<i64> =
        sql.scalar(select, params![name.name.as_str(), name.name.decomposed(), name.owner.as_str()])?;
    Ok(last.map(|last| Version(last.cast_unsigned())))
}

/// Returns the stamp of the last version, or deletion, that has had `name`.
pub(super) fn last_stamp_named(sql: &dyn Sql, name: &QualifiedName) -> Result<Option<Stamp>, DbError> {
    let select = "SELECT max(v.stamp) FROM versions v CROSS JOIN files f
                  WHERE f.id = v.file AND v.name IN (?1, ?2) AND f.owner = ?3";
    let last: Option<i64> =
        sql.scalar(select, params![name.name.as_str(), name.name.decomposed(), name.owner.as_str()])?;
    Ok(last.map(|last| Stamp(last.cast_unsigned())))
}

/// Returns the oldest file of up to `limit` names that begin with `prefix`, in its composed or decomposed form, and sort
/// after `after`, sorted by name.
pub(super) fn names(
    sql: &dyn Sql,
    owner: &UserId,
    prefix: &str,
    after: &str,
    limit: u32,
) -> Result<Vec<FileRecord>, DbError> {
    // With `min`, SQLite takes the other columns from the same row.
    let sqlite = "SELECT min(f.id), f.owner, v.version, v.name, v.content_type, v.size_bytes, v.content, v.sha256,
                         f.created_ms, v.stored_ms, v.manifest
                  FROM versions v CROSS JOIN files f ON f.id = v.file AND f.version = v.version
                  WHERE v.name >= ?2 AND v.name <> ?3 AND v.name < ?4 AND f.owner = ?1 AND f.deleted = 0
                  GROUP BY v.name ORDER BY v.name LIMIT ?5";
    // The offset keeps the lookup of each file inside the loop over the name index, whose order avoids a sort.
    let postgres = "SELECT DISTINCT ON (v.name) f.id, f.owner, v.version, v.name, v.content_type, v.size_bytes, v.content,
                           v.sha256, f.created_ms, v.stored_ms, v.manifest
                    FROM versions v, LATERAL (
                        SELECT * FROM files WHERE id = v.file AND version = v.version AND owner = ?1 AND deleted = 0 OFFSET 0
                    ) f
                    WHERE v.name >= ?2 AND v.name <> ?3 AND v.name < ?4 ORDER BY v.name, v.file LIMIT ?5";

    // `POST /files` stores a name as it is spelled.
    let mut files = Vec::new();
    for prefix in BTreeSet::from([nfc(prefix).into_owned(), nfd(prefix)]) {
        let first = after.max(prefix.as_str());
        let end = format!("{prefix}{}", char::MAX);
        files.extend(sql.all(sql.pick(sqlite, postgres), params![owner.as_str(), first, after, end, limit], record)?);
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    files.truncate(limit as usize);
    Ok(files)
}

/// Lists the files of all owners, or those visible to `user`, in the order of [`list`]. `name` must match in one of the
/// forms by which [`named`] resolves it, or as it is spelled.
pub(super) fn list_matching(
    sql: &dyn Sql,
    user: Option<&UserId>,
    name: Option<&str>,
    after: Option<&FileId>,
    limit: u32,
) -> Result<Vec<FileRecord>, DbError> {
    let visible = select_versions!(
        "AND v.version = f.version WHERE f.deleted = 0
           AND (CAST(?1 AS text) IS NULL OR f.owner = ?1 OR f.id IN (SELECT file FROM shares WHERE target = ?1))"
    );
    let user = user.map(UserId::as_str);
    let after = after.map_or(AFTER_ALL_IDS, FileId::as_str);
    let Some(name) = name else {
        let select = format!("{visible} AND f.id < ?2 AND v.file < ?2 ORDER BY f.id DESC LIMIT ?3");
        return sql.all(&select, params![user, after, limit], record);
    };

    // The empty suffixes keep the planner from scanning the files in order instead of using the name index.
    let select = format!("{visible} AND f.id || '' < ?2 AND v.name IN (?4, ?5, ?6) ORDER BY f.id || '' DESC LIMIT ?3");
    sql.all(&select, params![user, after, limit, name, nfc(name), nfd(name)], record)
}

/// Searches the files visible to `user` for names containing `name`. Results start after the cursor file `after`, which
/// keeps its sort position even if it has been deleted.
pub(super) fn find(
    sql: &dyn Sql,
    user: &UserId,
    name: &str,
    order: FileOrder,
    after: Option<&FileId>,
    limit: u32,
) -> Result<Vec<FileRecord>, DbError> {
    let name_key =
        sql.pick("sort_key(v.name)", r"regexp_replace(normalize(v.folded, NFD), '[\u0300-\u036f]', '', 'g')");
    let (key, follows, direction) = match order {
        FileOrder::Newest => ("f.id", "<", "DESC"),
        FileOrder::Updated => ("v.stamp", "<", "DESC"),
        FileOrder::Name => (name_key, ">", "ASC"),
        FileOrder::Largest => ("v.size_bytes", "<", "DESC"),
    };
    // Breaking ties by `v.file`, not by the equal `f.id`, lets SQLite read the latest updates from the index of stamps.
    let select = format!(
        "{} AND v.version = f.version
         WHERE f.deleted = 0 AND (f.owner = ?1 OR f.id IN (SELECT file FROM shares WHERE target = ?1))
           AND (?2 = '' OR {}, ?2) > 0)
           AND (CAST(?3 AS text) IS NULL OR ({key}, f.id) {follows} (
                SELECT {key}, f.id FROM files f JOIN versions v ON v.file = f.id AND v.version = (
                    SELECT max(version) FROM versions WHERE file = f.id AND version <= f.version - f.deleted)
                WHERE f.id = ?3))
         ORDER BY {key} {direction}, v.file {direction} LIMIT ?4",
        select_versions!(""),
        sql.pick("instr(fold(v.name)", "strpos(v.folded")
    );
    sql.all(&select, params![user.as_str(), fold(name), after.map(FileId::as_str), limit], record)
}
