//! Reads the changes that other hosts have committed.
//!
//! Sequence numbers become visible out of order, so a cursor would skip changes. The reader instead keeps the snapshot of
//! its previous query, and asks for the transactions that were invisible in it.

use grapevine_sqlite::DbError;
use shared::wire::installation::LoggedChange;

use crate::sql::{Params, Row, Sql, params, to_column};
use crate::store::host::deliveries::MAX_AWAITED;

/// A snapshot in PostgreSQL's text form, and changes in commit order per file.
pub(super) type Batch = (String, Vec<LoggedChange>);

pub(super) fn retained(sql: &dyn Sql) -> Result<Batch, DbError> {
    let select = "SELECT s.now::text, c.event FROM pg_current_snapshot() AS s (now)
                  LEFT JOIN (SELECT seq, event FROM changes ORDER BY seq DESC LIMIT ?1) c ON true ORDER BY c.seq";
    read(sql, select, params![to_column(MAX_AWAITED as u64)])
}

/// Returns the changes of processes other than `run` that committed after `snapshot`.
pub(super) fn since(sql: &dyn Sql, snapshot: &str, run: &str) -> Result<Batch, DbError> {
    // A restored dump has transaction IDs from another server, which the age excludes.
    let select = "SELECT pg_current_snapshot()::text, c.event FROM (VALUES (1)) AS always LEFT JOIN changes c
                  ON (c.xid >= pg_snapshot_xmax(?1::text::pg_snapshot) AND c.xid < pg_snapshot_xmax(pg_current_snapshot())
                      OR c.xid = ANY (ARRAY (SELECT pg_snapshot_xip(?1::text::pg_snapshot))))
                     AND c.run <> ?2 AND c.at > now() - interval '10 minutes'
                  ORDER BY c.seq";
    read(sql, select, params![snapshot, run])
}

/// Deletes a batch of the oldest entries. Recent ones stay, because they may still have to resolve a commit.
pub(super) fn prune(sql: &dyn Sql) -> Result<(), DbError> {
    let delete = "DELETE FROM changes WHERE seq = ANY (ARRAY (
                      SELECT seq FROM changes WHERE seq <= (SELECT max(seq) FROM changes) - ?1
                      ORDER BY seq LIMIT ?1 FOR UPDATE SKIP LOCKED))
                  AND at < now() - interval '1 minute'";
    sql.submit(delete, params![to_column(MAX_AWAITED as u64)])
}

fn read(sql: &dyn Sql, select: &str, params: Params<'_>) -> Result<Batch, DbError> {
    let (mut snapshot, mut changes) = (String::new(), Vec::new());
    sql.for_each(select, params, &mut |row: &dyn Row| {
        snapshot = row.get(0)?;
        // A newer release may log other kinds of events.
        changes
            .extend(row.get::<Option<String>>(1)?.and_then(|event| serde_json::from_str::<LoggedChange>(&event).ok()));
        Ok(())
    })?;
    Ok((snapshot, changes))
}
