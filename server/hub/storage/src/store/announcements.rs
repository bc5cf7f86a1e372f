//! Stores what has been announced about each name, and the messages that have yet to be delivered, so that neither a restart
//! nor another host repeats or loses one.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use grapevine_control::wire::notification::{Announced, Backlogs, Notification};
use grapevine_control::wire::operation::Operation;
use grapevine_control::wire::releases::Note;
use grapevine_control::wire::rollout::Rollout;
use grapevine_sqlite::DbError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shared::ids::{FileId, Version};

use crate::sql::{Sql, encoding_error, params};
use crate::store::error::StoreError;
use crate::store::{Store, StoreInner, metadata, notes};

/// Key in `meta` for the [`Backlogs`].
const BACKLOGS: &str = "notifications";

/// Supplies the notifications that are committed together with a change. Its methods must not use the store.
pub trait Announcer: Send + Sync {
    fn of_rollout(&self, rollout: &Rollout, note: Note) -> Option<Notification>;

    fn of_operation(&self, operation: &Operation) -> Notification;

    fn receiver_count(&self) -> usize;

    /// Runs after a transaction that has stored a message.
    fn committed(&self);
}

impl Store {
    /// Announces this host's changes for as long as the caller keeps `announcer`. The reference is weak, because an
    /// announcer holds the store.
    pub fn announce_with<A: Announcer + 'static>(&self, announcer: &Arc<A>) {
        let announcer: Weak<A> = Arc::downgrade(announcer);
        *self.inner.announcer.lock() = Some(announcer);
    }

    pub async fn announced(&self, file: FileId) -> Result<Announced, StoreError> {
        Ok(self.db.read(move |sql| load(sql, &key(&file))).await?)
    }

    /// Replaces the record and lets `queue` add its messages, unless another host has changed it since it was `before`.
    /// Returns whether it did.
    pub async fn announce(
        &self,
        file: FileId,
        [before, after]: [Announced; 2],
        queue: impl FnOnce(&mut Backlogs) + Send + 'static,
    ) -> Result<bool, StoreError> {
        let replace = move |sql: &dyn Sql| {
            metadata::lock_file(sql, &file)?;
            if load::<Announced>(sql, &key(&file))? != before || metadata::latest(sql, &file)?.is_none() {
                return Ok(false);
            }
            save(sql, &key(&file), &after)?;
            change_backlogs(sql, |backlogs, _now_ms| queue(backlogs)).map(|()| true)
        };
        Ok(self.db.write(replace).await?)
    }

    pub async fn backlogs(&self) -> Result<Backlogs, StoreError> {
        Ok(self.db.read(|sql| load(sql, BACKLOGS)).await?)
    }

    /// `change` also gets the database's time.
    pub async fn change_backlogs<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Backlogs, u64) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        Ok(self.db.write(move |sql: &dyn Sql| change_backlogs(sql, change)).await?)
    }

    pub async fn note_of(&self, file: FileId, version: Version) -> Result<Note, StoreError> {
        Ok(self.db.read(move |sql| notes::of_version(sql, &file, version)).await?)
    }
}

impl StoreInner {
    fn announcer(&self) -> Option<Arc<dyn Announcer>> {
        self.announcer.lock().as_ref().and_then(Weak::upgrade)
    }

    /// Awaits a transaction, and then wakes the announcer if it has stored a message. Any wake ends the pause after a refusal.
    pub(super) async fn announcing<T>(&self, transaction: impl Future<Output = T>) -> T {
        let before = self.stored_messages.load(Ordering::Relaxed);
        let result = transaction.await;
        if self.stored_messages.load(Ordering::Relaxed) != before
            && let Some(announcer) = self.announcer()
        {
            announcer.committed();
        }
        result
    }

    /// Other transactions lock their files and operations before the backlogs, too.
    pub(super) fn store_messages(
        &self,
        sql: &dyn Sql,
        write: impl FnOnce(&dyn Announcer) -> Vec<Notification>,
    ) -> Result<(), DbError> {
        let Some(announcer) = self.announcer() else { return Ok(()) };
        let messages = write(&*announcer);
        if messages.is_empty() {
            return Ok(());
        }

        self.stored_messages.fetch_add(1, Ordering::Relaxed);
        change_backlogs(sql, |backlogs, _now_ms| {
            for message in &messages {
                backlogs.push(announcer.receiver_count(), message);
            }
        })
    }
}

pub(super) fn remove(sql: &dyn Sql, file: &FileId) -> Result<(), DbError> {
    sql.submit("DELETE FROM meta WHERE key = ?1", params![key(file)])
}

pub(super) fn change_backlogs<T>(sql: &dyn Sql, change: impl FnOnce(&mut Backlogs, u64) -> T) -> Result<T, DbError> {
    sql.lock(format_args!("{BACKLOGS}"))?;
    let before: Backlogs = load(sql, BACKLOGS)?;
    let mut after = before.clone();
    let result = change(&mut after, sql.now_ms()?);
    if after != before {
        save(sql, BACKLOGS, &after)?;
    }
    Ok(result)
}

fn load<T: DeserializeOwned + Default>(sql: &dyn Sql, key: &str) -> Result<T, DbError> {
    Ok(sql.optional("SELECT value FROM meta WHERE key = ?1", params![key], |row| row.json(0))?.unwrap_or_default())
}

fn save(sql: &dyn Sql, key: &str, value: &impl Serialize) -> Result<(), DbError> {
    let upsert = "INSERT INTO meta (key, value) VALUES (?1, ?2) ON CONFLICT (key) DO UPDATE SET value = ?2";
    sql.submit(upsert, params![key, serde_json::to_string(value).map_err(encoding_error)?])
}

fn key(file: &FileId) -> String {
    format!("announced:{file}")
}
