//! Accounts and sessions in the database that several hosts share. Each host caches them and checks the cache before
//! every request, so revocation takes effect everywhere at once, and no request is authenticated during an outage.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use grapevine_base::blocking::spawn_blocking;
use grapevine_sqlite::DbError;
use parking_lot::Mutex;
use shared::wire::accounts::{Accounts, SessionRecord};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tracing::info;

use crate::accounts::{AccountsError, load};
use crate::database::SharedDb;
use crate::database::documents::{self, ACCOUNTS, Document, SESSIONS};
use crate::sql::{column_error, encoding_error};

/// Sessions by the hex-encoded BLAKE3 hash of their ID.
pub(super) type Records = BTreeMap<String, SessionRecord>;

#[derive(Debug)]
pub(super) struct SharedAccounts {
    db: SharedDb,
    runtime: Handle,
    /// Held during a refresh. Requests that arrive meanwhile share the next one.
    refreshed: tokio::sync::Mutex<Refreshed>,
    cached: Mutex<Cached>,
    pub(super) sessions: Arc<Mutex<Records>>,
}

#[derive(Debug, Default)]
struct Refreshed {
    began: Option<Instant>,
    revisions: Vec<String>,
}

#[derive(Debug, Default)]
struct Cached {
    accounts: Option<Arc<Accounts>>,
    /// The error of the last refresh.
    failure: Option<Arc<DbError>>,
}

impl SharedAccounts {
    pub(super) async fn open(dir: &Path, db: SharedDb) -> Result<Self, AccountsError> {
        let (refreshed, cached, sessions) = Default::default();
        let shared = Self { db, runtime: Handle::current(), refreshed, cached, sessions };
        shared.refresh().await?;
        if shared.accounts()?.is_none() {
            let dir = dir.to_owned();
            let local = spawn_blocking(move || load(&dir)).await.map_err(|_panicked| DbError::Closed)??;
            if let Some(json) = local.as_ref().map(encode_accounts).transpose()? {
                if shared.db.write(move |sql| documents::create(sql, ACCOUNTS, &json)).await? {
                    info!("copied this host's accounts to the shared database");
                }
                shared.refresh().await?;
            }
        }
        Ok(shared)
    }

    /// Returns the cached accounts. Fails if there are any and the last refresh failed.
    pub(super) fn accounts(&self) -> Result<Option<Arc<Accounts>>, AccountsError> {
        match &*self.cached.lock() {
            Cached { accounts: Some(_), failure: Some(error) } => Err(AccountsError::Database(Arc::clone(error))),
            cached => Ok(cached.accounts.clone()),
        }
    }

    pub(super) async fn refresh(&self) -> Result<(), AccountsError> {
        let arrived = Instant::now();
        let mut refreshed = self.refreshed.lock().await;
        if refreshed.began.is_none_or(|began| began <= arrived) {
            let began = Instant::now();
            let documents = self.db.documents(&[ACCOUNTS, SESSIONS], &refreshed.revisions).await;
            let applied = documents.and_then(|documents| self.apply(documents));
            self.cached.lock().failure = applied.map(|revisions| refreshed.revisions = revisions).err().map(Arc::new);
            refreshed.began = Some(began);
        }
        self.cached.lock().failure.clone().map_or(Ok(()), |error| Err(AccountsError::Database(error)))
    }

    /// Caches the changed documents and returns all revisions.
    fn apply(&self, documents: Vec<Document>) -> Result<Vec<String>, DbError> {
        let has = |name| documents.iter().any(|document| document.name == name);
        // Once accounts have been loaded, their loss must not disable authentication.
        if !has(ACCOUNTS) && self.cached.lock().accounts.is_some() {
            return Err(DbError::Damaged("the accounts have disappeared".to_owned()));
        }
        if !has(SESSIONS) {
            self.sessions.lock().clear();
        }
        for Document { name, body, .. } in &documents {
            match body {
                Some(json) if name == ACCOUNTS => self.cached.lock().accounts = Some(Arc::new(decode(json)?)),
                Some(json) => *self.sessions.lock() = decode(json)?,
                None => {}
            }
        }
        Ok(documents.into_iter().map(|document| document.revision).collect())
    }

    /// Blocks until the accounts are changed.
    pub(super) fn change_accounts<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Accounts) -> Result<T, AccountsError> + Send + 'static,
    ) -> Result<T, AccountsError> {
        self.edit(ACCOUNTS, move |json| {
            let mut accounts = json.as_deref().map(decode).transpose()?.unwrap_or_default();
            Ok((change(&mut accounts)?, encode_accounts(&accounts)?))
        })
    }

    /// Blocks until the accounts and sessions are gone.
    pub(super) fn delete(&self) -> Result<(), DbError> {
        self.runtime.block_on(self.db.delete_documents(vec![ACCOUNTS.to_owned(), SESSIONS.to_owned()]))
    }

    /// Blocks until the sessions are changed.
    pub(super) fn change_sessions(
        &self,
        change: impl FnOnce(&mut Records) + Send + 'static,
    ) -> Result<(), AccountsError> {
        self.edit(SESSIONS, move |json| {
            let mut records = json.as_deref().map(decode).transpose()?.unwrap_or_default();
            change(&mut records);
            Ok(((), serde_json::to_string(&records).map_err(encoding_error)?))
        })
    }

    fn edit<T: Send + 'static>(
        &self,
        name: &'static str,
        edit: impl FnOnce(Option<String>) -> Result<(T, String), AccountsError> + Send + 'static,
    ) -> Result<T, AccountsError> {
        self.runtime.block_on(async {
            let value = self.db.edit_named_document(name.to_owned(), edit).await?;
            // The change is committed, and a failed refresh denies access until one succeeds.
            drop(self.refresh().await);
            Ok(value)
        })
    }
}

pub(crate) fn encode_accounts(accounts: &Accounts) -> Result<String, DbError> {
    serde_json::to_string(accounts).map_err(encoding_error)
}

fn decode<T: serde::de::DeserializeOwned>(json: &str) -> Result<T, DbError> {
    serde_json::from_str(json).map_err(|error| column_error(0, error))
}
