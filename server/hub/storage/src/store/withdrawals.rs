//! Finds the content that a rollback has withdrawn from a name.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_control::rollout::withdrawal::Trail;
use grapevine_control::wire::releases::{Note, Origin};
use grapevine_sqlite::DbError;
use shared::ids::{ContentHash, Version};

use crate::sql::{Row, Sql, params, to_column};
use crate::store::Store;
use crate::store::error::StoreError;
use crate::store::metadata::FileRecord;
use crate::store::operations::{self, Topic};

impl Store {
    /// Returns those `contents` of a file that are withdrawn, each with the version of its rollback.
    pub async fn withdrawals(
        &self,
        latest: FileRecord,
        contents: BTreeSet<ContentHash>,
    ) -> Result<BTreeMap<ContentHash, Version>, StoreError> {
        let read = move |sql: &dyn Sql| {
            let find = |hash| withdrawn_by(sql, &latest, hash, true).map(|by| Some((hash, by?))).transpose();
            contents.into_iter().filter_map(find).collect::<Result<_, DbError>>()
        };
        Ok(self.db.read(read).await?)
    }
}

/// Returns the rollback that follows the last version with `content`, unless that has failed.
///
/// A pruned version has no hash. For a name that `is_deployed`, the operations remember it.
pub(super) fn withdrawn_by(
    sql: &dyn Sql,
    latest: &FileRecord,
    content: ContentHash,
    is_deployed: bool,
) -> Result<Option<Version>, DbError> {
    let file = latest.id.as_str();
    let hash = content.to_string();
    let records = if is_deployed {
        operations::with_content(sql, &Topic::named(&latest.owner, &latest.name), &hash)?
    } else {
        Vec::new()
    };
    let operations: Vec<_> = records.into_iter().map(|it| it.operation).collect();
    let trail = Trail { operations: &operations, file, hash: &hash };

    let select = "SELECT max(version) FROM versions WHERE content = ?1 AND file || '' = ?2";
    let retained = sql.scalar::<Option<i64>>(select, params![hash, file])?.map(i64::cast_unsigned);
    let Some(last) = trail.last_version(retained) else { return Ok(None) };

    let select = "SELECT version, note FROM version_notes WHERE file = ?1 AND version > ?2 ORDER BY version LIMIT 1";
    let read = |row: &dyn Row| Ok((row.unsigned(0)?, row.json(1)?));
    let Some((rollback, Note { origin: Some(Origin::Rollback { .. }), .. })) =
        sql.optional(select, params![file, to_column(last)], read)?
    else {
        return Ok(None);
    };

    Ok(trail.stands(rollback).then_some(Version(rollback)))
}
