//! Stores the locks on artifacts, which every commit consults.

use std::sync::Arc;

use grapevine_base::clock;
use grapevine_base::names::QualifiedName;
use grapevine_base::unicode::nfc;
use grapevine_control::wire::lock::{Lock, LockOut};
use grapevine_control::wire::operation::{OperationKind, Subject};
use grapevine_control::wire::record::{Asker, Record};
use grapevine_sqlite::DbError;
use shared::ids::UserId;

use crate::sql::{Sql, encoding_error, params};
use crate::store::error::StoreError;
use crate::store::{Store, names};

impl Store {
    pub async fn lock_on(&self, name: QualifiedName) -> Result<Option<Lock>, StoreError> {
        Ok(self.db.read(move |sql| load(sql, &name.owner, name.name.as_str())).await?)
    }

    /// Locks or unlocks an artifact, which need not have a version. An earlier lock keeps its user and its message.
    pub async fn set_lock(&self, name: QualifiedName, is_locked: bool, asker: Asker) -> Result<LockOut, StoreError> {
        let inner = Arc::clone(&self.inner);
        let set = move |sql: &dyn Sql| {
            // A commit that is under way ends first, and a later one finds the lock.
            names::lock_named(sql, &name)?;
            let earlier = load(sql, &name.owner, name.name.as_str())?;
            if earlier.is_some() == is_locked {
                return Ok(LockOut { name: name.to_string(), lock: earlier, operation: None });
            }

            let key = key(&name.owner, name.name.as_str());
            let (kind, lock) = if is_locked {
                let since = clock::rfc3339(sql.now_ms()?);
                let lock =
                    Lock { name: name.to_string(), user: asker.user.clone(), message: asker.message.clone(), since };
                let json = serde_json::to_string(&lock).map_err(encoding_error)?;
                sql.submit("INSERT INTO meta (key, value) VALUES (?1, ?2)", params![key, json])?;
                (OperationKind::Lock, Some(lock))
            } else {
                sql.submit("DELETE FROM meta WHERE key = ?1", params![key])?;
                (OperationKind::Unlock, None)
            };

            let mut record = Record::new(kind, asker);
            record.operation.subject = Some(Subject { name: name.to_string(), ..Subject::default() });
            let operation = Some(inner.begin_operation(sql, record)?);
            Ok::<_, DbError>(LockOut { name: name.to_string(), lock, operation })
        };
        Ok(self.db.write(set).await?)
    }
}

pub(super) fn load(sql: &dyn Sql, owner: &UserId, name: &str) -> Result<Option<Lock>, DbError> {
    sql.optional("SELECT value FROM meta WHERE key = ?1", params![key(owner, name)], |row| row.json(0))
}

/// A user's name may contain a slash, so the key has the length of the owner.
fn key(owner: &UserId, name: &str) -> String {
    format!("lock:{}:{owner}/{}", owner.as_str().len(), nfc(name))
}
