//! Stores policies, and recovers those that a restored catalogue lacks from the records that machines keep.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use grapevine_base::identity::{Key, peer_id_of, verify_bound};
use grapevine_base::names::QualifiedName;
use grapevine_control::wire::operation::{OperationKind, Subject};
use grapevine_control::wire::policy::Policy;
use grapevine_control::wire::record::{Asker, Record};
use grapevine_control::wire::turn::PolicyRecord;
use grapevine_sqlite::DbError;
use shared::format::printable;
use shared::ids::{FileId, PeerId, UserId};
use tracing::warn;

use crate::sql::{Sql, encoding_error, params};
use crate::store::error::StoreError;
use crate::store::metadata::{self, FileRecord};
use crate::store::precondition::Precondition;
use crate::store::{Store, StoreInner, lock_if_owner, names, search};

impl Store {
    /// The caller checks access to the file.
    pub async fn policy(&self, file: FileId) -> Result<Option<Policy>, StoreError> {
        Ok(self.db.read(move |sql| load(sql, &file)).await?)
    }

    /// Sets or clears the policy for later uploads, and returns the file.
    ///
    /// # Errors
    /// Fails if `user` is not the owner, or on a database error.
    pub async fn set_policy(
        &self,
        file: FileId,
        user: UserId,
        policy: Option<Policy>,
        asker: Asker,
    ) -> Result<FileRecord, StoreError> {
        let inner = Arc::clone(&self.inner);
        let set = move |sql: &dyn Sql| {
            let latest = lock_if_owner(sql, &file, &user, &Precondition::ANY)?;
            change(sql, &inner.key, file, policy.as_ref())?;
            inner.record_policy(sql, &latest.owner, &latest.name, policy, asker)?;
            Ok(latest)
        };
        self.db.write(set).await
    }

    /// Returns the policy of the file that has `name`, or else the one that awaits the name's first version.
    pub async fn named_policy(&self, name: QualifiedName) -> Result<Option<Policy>, StoreError> {
        let read = move |sql: &dyn Sql| match search::named(sql, &name, 1)?.pop() {
            Some(file) => load(sql, &file.id),
            None => load_pending(sql, &name),
        };
        Ok(self.db.read(read).await?)
    }

    /// Sets or clears the policy of a name, which need not have a version yet.
    pub async fn set_named_policy(
        &self,
        name: QualifiedName,
        policy: Option<Policy>,
        asker: Asker,
    ) -> Result<(), StoreError> {
        let inner = Arc::clone(&self.inner);
        let set = move |sql: &dyn Sql| {
            let file = names::lock_named(sql, &name)?;
            sql.submit("DELETE FROM meta WHERE key = ?1", params![pending_key(&name)])?;
            match (file, &policy) {
                (Some(file), policy) => change(sql, &inner.key, file.id, policy.as_ref()),
                (None, Some(policy)) => {
                    let json = serde_json::to_string(&policy).map_err(encoding_error)?;
                    sql.submit("INSERT INTO meta (key, value) VALUES (?1, ?2)", params![pending_key(&name), json])
                }
                (None, None) => Ok(()),
            }?;
            inner.record_policy(sql, &name.owner, name.name.as_str(), policy, asker)
        };
        Ok(self.db.write(set).await?)
    }

    /// Adopts those of `records` that this installation has signed, and that are newer than the catalogue. Returns
    /// whether there were any.
    pub async fn recover_policies(&self, records: BTreeSet<PolicyRecord>) -> Result<bool, StoreError> {
        if records.is_empty() {
            return Ok(false);
        }
        let mut has_changed = false;
        let origins = self.origins().await?;
        for record in records {
            let file = record.file.clone();
            if self.db.read(move |sql| metadata::latest(sql, &file)).await?.is_none()
                || !is_authentic(&record, &origins)
            {
                continue;
            }
            let Ok(policy) = serde_json::from_str::<Option<Policy>>(&record.policy) else { continue };
            let adopt = move |sql: &dyn Sql| {
                metadata::lock_file(sql, &record.file)?;
                let Some(latest) = metadata::latest(sql, &record.file)? else { return Ok(None) };
                if changed_ms(sql, &record.file)? >= record.at_ms {
                    return Ok(None);
                }
                save(sql, &record, policy.as_ref()).map(|()| Some(latest.name))
            };
            if let Some(name) = self.db.write(adopt).await? {
                warn!("[Rollout] recovered the latest change to the policy of {} from a machine", printable(&name));
                has_changed = true;
            }
        }
        Ok(has_changed)
    }
}

impl StoreInner {
    fn record_policy(
        &self,
        sql: &dyn Sql,
        owner: &UserId,
        name: &str,
        policy: Option<Policy>,
        asker: Asker,
    ) -> Result<(), DbError> {
        // No machine can deploy such a user's names, and their `OWNER/NAME` would be taken for another user's.
        if owner.as_str().contains('/') {
            return Ok(());
        }
        let mut record = Record::new(OperationKind::Policy, asker);
        record.operation.subject = Some(Subject { name: format!("{owner}/{name}"), ..Subject::default() });
        record.operation.policy = policy;
        self.begin_operation(sql, record).map(drop)
    }
}

pub(super) fn load(sql: &dyn Sql, file: &FileId) -> Result<Option<Policy>, DbError> {
    sql.optional("SELECT policy FROM policies WHERE file = ?1", params![file.as_str()], |row| row.json(0))
}

/// Gives a file that has just received its name the policy that was set for that name. Needs no round trip.
pub(super) fn adopt_pending(sql: &dyn Sql, file: &FileRecord) -> Result<(), DbError> {
    let Ok(name) = file.name.parse() else { return Ok(()) };
    let key = pending_key(&QualifiedName { owner: file.owner.clone(), name });
    let copy = "INSERT INTO policies (file, policy) SELECT CAST(?1 AS text), value FROM meta WHERE key = ?2
                ON CONFLICT (file) DO UPDATE SET policy = excluded.policy";
    sql.submit(copy, params![file.id.as_str(), key])?;
    sql.submit("DELETE FROM meta WHERE key = ?1", params![key])
}

/// Signs a file's policy, so that machines can return it after a restore.
pub(super) fn renew_record(sql: &dyn Sql, key: &Key, file: &FileId) -> Result<(), DbError> {
    load(sql, file)?.map_or(Ok(()), |policy| change(sql, key, file.clone(), Some(&policy)))
}

/// A user's name may contain a slash, so the key has the length of the owner.
fn pending_key(name: &QualifiedName) -> String {
    format!("pending-policy:{}:{name}", name.owner.as_str().len())
}

fn load_pending(sql: &dyn Sql, name: &QualifiedName) -> Result<Option<Policy>, DbError> {
    sql.optional("SELECT value FROM meta WHERE key = ?1", params![pending_key(name)], |row| row.json(0))
}

fn change(sql: &dyn Sql, key: &Key, file: FileId, policy: Option<&Policy>) -> Result<(), DbError> {
    let at_ms = sql.now_ms()?.max(changed_ms(sql, &file)? + 1);
    save(sql, &sign(key, file, at_ms, policy)?, policy)
}

pub(super) fn records(sql: &dyn Sql) -> Result<BTreeMap<FileId, PolicyRecord>, DbError> {
    let all: Vec<PolicyRecord> = sql.all("SELECT value FROM meta WHERE key LIKE 'policy:%'", &[], |row| row.json(0))?;
    Ok(all.into_iter().map(|record| (record.file.clone(), record)).collect())
}

pub(super) fn remove(sql: &dyn Sql, file: &FileId) -> Result<(), DbError> {
    sql.submit("DELETE FROM policies WHERE file = ?1", params![file.as_str()])?;
    sql.submit("DELETE FROM meta WHERE key = ?1", params![key(file)])
}

/// The record is in `meta`, where it outlives a cleared policy.
fn key(file: &FileId) -> String {
    format!("policy:{file}")
}

fn changed_ms(sql: &dyn Sql, file: &FileId) -> Result<u64, DbError> {
    let record = sql.optional("SELECT value FROM meta WHERE key = ?1", params![key(file)], |row| row.json(0))?;
    Ok(record.map_or(0, |record: PolicyRecord| record.at_ms))
}

fn save(sql: &dyn Sql, record: &PolicyRecord, policy: Option<&Policy>) -> Result<(), DbError> {
    let file = &record.file;
    remove(sql, file)?;
    let json = serde_json::to_string(record).map_err(encoding_error)?;
    sql.submit("INSERT INTO meta (key, value) VALUES (?1, ?2)", params![key(file), json])?;
    let Some(policy) = policy else { return Ok(()) };
    let json = serde_json::to_string(policy).map_err(encoding_error)?;
    sql.submit("INSERT INTO policies (file, policy) VALUES (?1, ?2)", params![file.as_str(), json])
}

fn binding(file: &FileId, at_ms: u64) -> String {
    format!("grapevine policy {file} {at_ms} ")
}

fn sign(key: &Key, file: FileId, at_ms: u64, policy: Option<&Policy>) -> Result<PolicyRecord, DbError> {
    let policy = serde_json::to_string(&policy).map_err(encoding_error)?;
    let signature = key.sign_bound(binding(&file, at_ms).as_bytes(), policy.as_bytes());
    let signature = signature.map_err(|error| DbError::Rejected(format!("failed to sign a policy: {error}")))?;
    let proof = BASE64_STANDARD.encode([&key.public()[..], &signature].concat());
    Ok(PolicyRecord { file, at_ms, policy, proof })
}

fn is_authentic(record: &PolicyRecord, origins: &[PeerId]) -> bool {
    let proof = BASE64_STANDARD.decode(&record.proof).unwrap_or_default();
    let Some((public, signature)) = proof.split_first_chunk() else { return false };
    origins.contains(&peer_id_of(public))
        && verify_bound(public, binding(&record.file, record.at_ms).as_bytes(), record.policy.as_bytes(), signature)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unchanged_record_of_this_installation_is_authentic() {
        let key = Key::generate().unwrap();
        let record = sign(&key, "f".parse().unwrap(), 5, Some(&Policy::default())).unwrap();
        assert!(is_authentic(&record, &[key.peer()]));
        assert!(!is_authentic(&record, &[PeerId([1; 32])]));
        for forged in [
            PolicyRecord { file: "g".parse().unwrap(), ..record.clone() },
            PolicyRecord { at_ms: 6, ..record.clone() },
            PolicyRecord { policy: "null".to_owned(), ..record },
        ] {
            assert!(!is_authentic(&forged, &[key.peer()]), "{forged:?}");
        }
    }
}
