//! Copies the catalogue's tables from SQLite to PostgreSQL, and compares the copies.

use grapevine_base::unicode::fold;
use grapevine_sqlite::DbError;
use rusqlite::types::ValueRef;

use crate::sql::{Param, Row, Sql};

pub(super) struct Table {
    pub(super) name: &'static str,
    /// The columns that both schemas have.
    columns: &'static str,
    /// Selects the rows, in both databases.
    filter: &'static str,
}

/// In the order of their foreign keys.
pub(super) const TABLES: [Table; 20] = [
    Table {
        name: "meta",
        columns: "key, value",
        filter:
            "WHERE key IN ('inherited_until_ms', 'signed_under') OR key LIKE 'queue:%' OR key LIKE 'pending-policy:%'
                 OR key LIKE 'order:%' OR key LIKE 'lock:%' OR key LIKE 'configuration:%'",
    },
    Table { name: "files", columns: "id, owner, version, deleted, created_ms", filter: "" },
    Table {
        name: "versions",
        columns: "name, file, version, stamp, content_type, size_bytes, content, sha256, stored_ms, manifest",
        filter: "",
    },
    Table { name: "shares", columns: "id, file, target, created_ms", filter: "" },
    Table { name: "idempotency", columns: r#""user", key, fingerprint, file, created_ms"#, filter: "" },
    Table {
        name: "idempotency_outcomes",
        columns: r#""user", key, effect, version, name, content_type, size_bytes, content, sha256, stored_ms, manifest, rollout"#,
        filter: "",
    },
    Table { name: "outbox", columns: "message_id, event, created_ms, dead_reason", filter: "" },
    Table { name: "live_versions", columns: "file, version, machine", filter: "" },
    Table { name: "outcomes", columns: "file, version, live, failed, offline", filter: "" },
    Table { name: "failures", columns: "file, version, machines", filter: "" },
    Table { name: "relapses", columns: "file, version, machines", filter: "" },
    Table { name: "operations", columns: "id, kind, is_watched, record", filter: "" },
    Table { name: "operation_subjects", columns: "subject, id", filter: "" },
    Table { name: "turns", columns: "file, turns", filter: "" },
    Table { name: "holds", columns: "machine, hold", filter: "" },
    Table { name: "policies", columns: "file, policy", filter: "" },
    Table { name: "rollouts", columns: "file, state, is_active, due_ms, rollout", filter: "" },
    Table { name: "version_notes", columns: "file, version, note", filter: "" },
    Table { name: "rollout_notes", columns: "file, started_ms, base, content, size_bytes, note, reason", filter: "" },
    Table { name: "readers", columns: "file, owner, name, labels, version, salt", filter: "" },
];

impl Table {
    /// Copies the table, and returns whether reading it back gives the same rows.
    pub(super) fn copy(&self, source: &dyn Sql, target: &dyn Sql, origin: &str) -> Result<bool, DbError> {
        let Self { name, columns, filter } = self;
        // A catalogue that only earlier releases have opened lacks the added tables.
        if source.sqlite().is_some_and(|source| source.table_exists(None, *name) == Ok(false)) {
            return Ok(true);
        }
        let count = columns.split(',').count();
        let is_versions = *name == "versions";
        let added = if is_versions { ", origin, folded" } else { "" };
        let values: Vec<_> = (1..=count + added.matches(',').count()).map(|index| format!("?{index}")).collect();
        let insert = format!("INSERT INTO {name} ({columns}{added}) VALUES ({})", values.join(", "));
        let select = format!("SELECT {columns} FROM {name} {filter}");
        let mut expected = 0_u128;
        let mut found = 0_u128;
        source.for_each(&select, &[], &mut |row| {
            expected = expected.wrapping_add(fingerprint(row, count)?);
            let mut values = (0..count).map(|index| row.value(index)).collect::<Result<Vec<_>, _>>()?;
            let folded = if is_versions { Some(fold(&row.get::<String>(0)?)) } else { None };
            if let Some(folded) = &folded {
                values.extend([origin.value(), folded.value()]);
            }
            target.submit(&insert, &values.iter().map(|value| value as &dyn Param).collect::<Vec<_>>())
        })?;
        target
            .for_each(&select, &[], &mut |row| fingerprint(row, count).map(|hash| found = found.wrapping_add(hash)))?;
        Ok(found == expected)
    }
}

/// Hashes a row. The sum over a table does not depend on the order of its rows.
fn fingerprint(row: &dyn Row, columns: usize) -> Result<u128, DbError> {
    let mut hasher = blake3::Hasher::new();
    for index in 0..columns {
        match row.value(index)? {
            ValueRef::Null => hasher.update(b"n"),
            ValueRef::Integer(number) => hasher.update(b"i").update(&number.to_le_bytes()),
            ValueRef::Real(number) => hasher.update(b"r").update(&number.to_le_bytes()),
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
                hasher.update(b"b").update(&bytes.len().to_le_bytes()).update(bytes)
            }
        };
    }
    let mut hash = [0; 16];
    hasher.finalize_xof().fill(&mut hash);
    Ok(u128::from_le_bytes(hash))
}
