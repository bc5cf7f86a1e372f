//! Finds the content that a rollback has withdrawn from a name.

use std::collections::{BTreeMap, BTreeSet};

use grapevine_control::rollout::withdrawal::Trail;
use grapevine_control::wire::releases::Origin;
use grapevine_sqlite::DbError;
use shared::ids::{ContentHash, Version};

use crate::sql::{Sql, params};
use crate::store::error::StoreError;
use crate::store::metadata::FileRecord;
use crate::store::operations::{self, Topic};
use crate::store::{Store, notes};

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

    let next = Version(last + 1);
    let is_rollback = matches!(notes::of_version(sql, &latest.id, next)?.origin, Some(Origin::Rollback { .. }));
    Ok((is_rollback && trail.stands(next.0)).then_some(next))
}
