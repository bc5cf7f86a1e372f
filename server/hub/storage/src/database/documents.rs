//! Small JSON documents that all hosts share and cache: the accounts, the sessions, the roster and the last
//! reports of offline machines.

use grapevine_sqlite::DbError;
use shared::ids::PeerId;
use uuid::Uuid;

use crate::database::SharedDb;
use crate::sql::{Sql, json_list, params};

pub(crate) const ACCOUNTS: &str = "accounts";
pub(crate) const SESSIONS: &str = "sessions";
pub const ROSTER: &str = "roster";

/// Returns the name of the document with a machine's last reports.
pub fn last_reports(machine: PeerId) -> String {
    format!("reports {machine}")
}

#[derive(Debug)]
pub struct Document {
    pub name: String,
    /// Changes with every write, and is never reused.
    pub revision: String,
    /// `None` if the caller already has this revision.
    pub body: Option<String>,
}

impl SharedDb {
    /// Returns those of the documents `names` that exist, omitting the bodies of the `known` revisions.
    pub async fn documents(&self, names: &[&str], known: &[String]) -> Result<Vec<Document>, DbError> {
        let select = "SELECT name, revision,
                             CASE WHEN revision NOT IN (SELECT json_array_elements_text(?2::text::json)) THEN body END
                      FROM documents WHERE name IN (SELECT json_array_elements_text(?1::text::json))";
        let (names, known) = (json_list(names), json_list(known));
        let query = move |sql: &dyn Sql| {
            sql.all(select, params![names, known], |row| {
                Ok(Document { name: row.get(0)?, revision: row.get(1)?, body: row.get(2)? })
            })
        };
        self.with_priority().query(query).await
    }

    /// Returns up to `limit` of the documents `names` whose revisions are not `known`.
    pub async fn changed_documents(
        &self,
        names: Vec<String>,
        known: &[String],
        limit: usize,
    ) -> Result<Vec<Document>, DbError> {
        let select = "SELECT name, revision, body FROM documents
                      WHERE name IN (SELECT json_array_elements_text(?1::text::json))
                        AND revision NOT IN (SELECT json_array_elements_text(?2::text::json)) LIMIT ?3";
        let names = json_list(&names);
        let known = json_list(known);
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        self.query(move |sql: &dyn Sql| {
            sql.all(select, params![names, known, limit], |row| {
                Ok(Document { name: row.get(0)?, revision: row.get(1)?, body: row.get(2)? })
            })
        })
        .await
    }

    pub async fn delete_documents(&self, names: Vec<String>) -> Result<(), DbError> {
        if names.is_empty() {
            return Ok(());
        }
        let delete = "DELETE FROM documents WHERE name IN (SELECT json_array_elements_text(?1::text::json))";
        self.change(move |sql: &dyn Sql| Ok((sql.submit(delete, params![json_list(&names)])?, Vec::new()))).await
    }

    /// Replaces a document with the text that `edit` returns, excluding other writers meanwhile.
    pub async fn edit_named_document<T, E>(
        &self,
        name: String,
        edit: impl FnOnce(Option<String>) -> Result<(T, String), E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<DbError> + Send + 'static,
    {
        let change = move |sql: &dyn Sql| {
            sql.lock(format_args!("document {name}"))?;
            let body = sql.optional("SELECT body FROM documents WHERE name = ?1", params![name], |row| row.get(0))?;
            let (value, body) = edit(body)?;
            let upsert = "INSERT INTO documents (name, revision, body) VALUES (?1, ?2, ?3)
                          ON CONFLICT (name) DO UPDATE SET revision = ?2, body = ?3";
            sql.submit(upsert, params![name, Uuid::now_v7().to_string(), body])?;
            Ok((value, Vec::new()))
        };
        self.change(change).await
    }
}

/// Creates a document unless it exists. Returns whether it did.
pub(crate) fn create(sql: &dyn Sql, name: &str, body: &str) -> Result<bool, DbError> {
    sql.lock(format_args!("document {name}"))?;
    let insert = "INSERT INTO documents (name, revision, body) VALUES (?1, ?2, ?3) ON CONFLICT DO NOTHING";
    Ok(sql.execute(insert, params![name, Uuid::now_v7().to_string(), body])? == 1)
}
