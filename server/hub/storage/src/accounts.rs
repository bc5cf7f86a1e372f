//! API users and tokens, stored in a file in the data directory or in the database that several hosts share.
//!
//! CLI commands edit the file while the server runs. The server checks it for changes on every request, so revocation
//! takes effect immediately.

pub mod grants;
pub(crate) mod in_database;
pub mod scope;
pub mod sessions;
pub mod tokens;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use grapevine_base::blocking::spawn_blocking;
use grapevine_base::hint::Hint;
use grapevine_base::private_file::{self, FileStamp};
use grapevine_base::secret::{self, TOKEN_PREFIX};
use grapevine_base::{clock, text};
use grapevine_sqlite::DbError;
use parking_lot::Mutex;
use shared::ids::UserId;
use shared::wire::accounts::{Accounts, Token, UserOut, UserRole};
use tokio::sync::Semaphore;
use tracing::warn;

use crate::accounts::grants::GrantError;
use crate::accounts::in_database::SharedAccounts;
use crate::accounts::scope::Scope;
use crate::accounts::tokens::TokenError;
use crate::database::SharedDb;

pub const FILE: &str = "users.json";
pub const LOCK: &str = "users.lock";
/// An empty file, which records that the server has had accounts. Their loss then does not open the API.
pub const MARKER: &str = "accounts-required";
const SECRET_BYTES: usize = 32;
/// Minimum interval between updates of a token's last-used time.
const LAST_USED_INTERVAL: Duration = Duration::from_mins(1);

/// Limits the threads that record the use of tokens. With a shared database, each waits for another blocking thread.
static RECORDERS: Semaphore = Semaphore::const_new(8);

#[derive(Debug, thiserror::Error)]
pub enum AccountsError {
    #[error("failed to access {0}")]
    File(PathBuf, #[source] io::Error),
    #[error("accounts file {0} is corrupt")]
    Damaged(PathBuf, #[source] serde_json::Error),
    /// The accounts file is accessible to other local users, who could add an account for themselves.
    #[error("{0} is accessible to other users; run `chmod 600 {0}`")]
    Exposed(PathBuf),
    #[error(
        "this server has had accounts, but they are missing, so it refuses every request; restore {FILE} or the database, \
         start again with `grapevine user add NAME --role admin`, or stop the server and run `grapevine user remove-all`"
    )]
    Missing,
    #[error(
        "a removed user had the name {0}, and a new one would get their files, shares and deployments; choose another \
         name, or pass --reuse-name (`reuse_name` in the API)"
    )]
    Removed(UserId),
    #[error("user {0} does not exist")]
    NoUser(UserId),
    #[error(
        "user {0} already exists; use {change} to change the role",
        change = Hint::for_accounts("user change").operand(.0.as_str()).options("--role ROLE")
    )]
    Taken(UserId),
    #[error("the first user must be an admin; pass --role admin")]
    FirstAdmin,
    #[error("token {0} does not exist; list the IDs with {list}", list = Hint::for_accounts("token list"))]
    NoToken(String),
    #[error(
        "{0} is the last admin; first promote another user with {change}",
        change = Hint::for_accounts("user change NAME --role admin")
    )]
    LastAdmin(UserId),
    #[error(transparent)]
    Grant(#[from] GrantError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("failed to generate random bytes for the token")]
    Random(#[from] getrandom::Error),
    #[error("failed to access the accounts in the shared database")]
    Database(#[source] Arc<DbError>),
}

impl From<DbError> for AccountsError {
    fn from(error: DbError) -> Self {
        Self::Database(Arc::new(error))
    }
}

/// Where accounts are stored: the path of a data directory, or an [`AccountRegistry`].
pub trait Location {
    /// Reads, modifies and writes the accounts, excluding other writers. Performs blocking I/O.
    fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Accounts) -> Result<T, AccountsError> + Send + 'static,
    ) -> Result<T, AccountsError>;
}

impl<P: AsRef<Path> + ?Sized> Location for P {
    fn change<T>(&self, change: impl FnOnce(&mut Accounts) -> Result<T, AccountsError>) -> Result<T, AccountsError> {
        change_file(self.as_ref(), change)
    }
}

impl Location for AccountRegistry {
    fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Accounts) -> Result<T, AccountsError> + Send + 'static,
    ) -> Result<T, AccountsError> {
        match (&self.0.shared, &self.0.dir) {
            (Some(shared), _) => shared.change_accounts(change),
            (None, Some(dir)) => change_file(dir, change),
            (None, None) => Err(AccountsError::File(FILE.into(), io::ErrorKind::NotFound.into())),
        }
    }
}

/// The authenticated identity behind a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedIn {
    pub user: UserId,
    pub role: UserRole,
    pub reads_only: bool,
    /// The token's public ID, or `None` if a trusted proxy authenticated the user.
    pub token: Option<String>,
}

/// Cached view of the accounts file, reloaded when the file changes. Clones share state.
#[derive(Debug, Clone)]
pub struct AccountRegistry(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The data directory, or `None` if accounts are disabled.
    dir: Option<PathBuf>,
    /// Replaces the file in `dir`.
    shared: Option<SharedAccounts>,
    /// The cached accounts. Locked only to check the file for changes and reload it.
    cache: Mutex<Cache>,
}

#[derive(Debug, Default)]
struct Cache {
    file: Option<FileStamp>,
    accounts: Option<Arc<Accounts>>,
    /// Whether there have been accounts, as far as this process has seen.
    is_required: bool,
    /// Last recorded use of each token, in Unix milliseconds.
    last_used_ms: BTreeMap<String, u64>,
}

impl AccountRegistry {
    /// Uses the accounts file in the data directory `dir`.
    pub fn at(dir: &Path) -> Self {
        Self(Arc::new(Inner { dir: Some(dir.to_owned()), shared: None, cache: Mutex::default() }))
    }

    /// Uses the accounts in a shared database. If it has none, it takes over those in the data directory `dir`.
    pub async fn shared(dir: &Path, db: SharedDb) -> Result<Self, AccountsError> {
        let shared = Some(SharedAccounts::open(dir, db).await?);
        Ok(Self(Arc::new(Inner { dir: Some(dir.to_owned()), shared, cache: Mutex::default() })))
    }

    /// Loads the changes that were made to shared accounts and sessions before this call.
    ///
    /// # Errors
    /// Fails if the database is unavailable. The caller must then deny access.
    pub async fn refresh(&self) -> Result<(), AccountsError> {
        match &self.0.shared {
            Some(shared) => Box::pin(shared.refresh()).await,
            None => Ok(()),
        }
    }

    /// Creates a registry with accounts disabled, which grants every client full access.
    pub fn none() -> Self {
        Self(Arc::new(Inner { dir: None, shared: None, cache: Mutex::default() }))
    }

    /// Returns the current accounts, or `None` if authentication is off.
    ///
    /// # Errors
    /// Fails if the accounts are unreadable or have vanished. The caller must then deny access.
    pub fn now(&self) -> Result<Option<Arc<Accounts>>, AccountsError> {
        let Some(dir) = &self.0.dir else { return Ok(None) };
        let accounts = match &self.0.shared {
            Some(shared) => shared.accounts()?,
            None => self.read_file(dir)?,
        };

        let mut cache = self.0.cache.lock();
        if accounts.is_none() {
            return if cache.is_required || is_marked(dir) { Err(AccountsError::Missing) } else { Ok(None) };
        }
        // A full disk must not stop the server, and the next start tries again.
        if !std::mem::replace(&mut cache.is_required, true)
            && let Err(error) = mark(dir)
        {
            warn!(error = &error as &dyn std::error::Error, "failed to record that the server has accounts");
        }
        Ok(accounts)
    }

    /// Deletes all accounts and sessions, which turns authentication off. No server may be running. Blocking.
    pub fn remove_all(&self) -> Result<(), AccountsError> {
        if let Some(shared) = &self.0.shared {
            shared.delete()?;
        }
        // The marker goes last, so that an interruption leaves the API closed.
        for path in self.0.dir.iter().flat_map(|dir| [sessions::FILE, FILE, MARKER].map(|name| dir.join(name))) {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(AccountsError::File(path, error)),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    fn read_file(&self, dir: &Path) -> Result<Option<Arc<Accounts>>, AccountsError> {
        let path = dir.join(FILE);
        let mut cache = self.0.cache.lock();
        let file = match FileStamp::of(&path) {
            Ok(stamp) => Some(stamp),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(AccountsError::File(path, error)),
        };
        if file != cache.file || cache.accounts.is_none() {
            cache.accounts = Some(Arc::new(read(&path)?.unwrap_or_default()));
            cache.file = file;
        }
        Ok(cache.accounts.clone())
    }

    /// Authenticates `token`. Returns `None` if it is unknown, revoked or expired.
    pub fn signed_in(&self, token: &str) -> Result<Option<SignedIn>, AccountsError> {
        let Some(accounts) = self.now()? else { return Ok(None) };
        let Some((id, found)) = verify_token(&accounts, token) else { return Ok(None) };
        Ok(self.use_token(&accounts, id, found))
    }

    /// Records the use of a valid token and returns its identity.
    fn use_token(&self, accounts: &Accounts, id: &str, token: &Token) -> Option<SignedIn> {
        let role = *accounts.users.get(&token.user)?;
        self.record_use(id);
        let reads_only = token.reads_only || (role == UserRole::Viewer && scope::is_scoped(token));
        Some(SignedIn {
            user: token.user.clone(),
            role: scope::role(token, role),
            reads_only,
            token: Some(id.to_owned()),
        })
    }

    /// Returns the names that an identity's token is limited to, if any.
    ///
    /// # Errors
    /// Fails if the accounts are unreadable, or the token has just been revoked.
    pub fn scope(&self, identity: &SignedIn) -> Result<Option<Scope>, AccountsError> {
        let Some(id) = &identity.token else { return Ok(None) };
        let scope = self.now()?.and_then(|accounts| accounts.tokens.get(id).map(Scope::of));
        scope.ok_or_else(|| AccountsError::NoToken(id.clone()))
    }

    /// Looks up the role of a user authenticated by a trusted proxy. On a server without accounts, the role is `user`.
    ///
    /// # Errors
    /// Fails if accounts exist and `user` has none, or the accounts file is unreadable.
    pub fn vouched_for(&self, user: UserId) -> Result<SignedIn, AccountsError> {
        let role = match self.now()? {
            None => UserRole::User,
            Some(accounts) => *accounts.users.get(&user).ok_or_else(|| AccountsError::NoUser(user.clone()))?,
        };
        Ok(SignedIn { user, role, reads_only: false, token: None })
    }

    /// Returns whether a connected client is still authorised. Pass `None` for a client that connected while the server
    /// had no accounts.
    pub fn lets_stay(&self, identity: Option<&SignedIn>) -> bool {
        if let Some(SignedIn { user, role, token: None, .. }) = identity {
            return self.vouched_for(user.clone()).is_ok_and(|now| now.role == *role);
        }
        let Ok(accounts) = self.now() else { return false };
        match (accounts, identity) {
            (None, None) => true,
            (Some(accounts), Some(SignedIn { role, token: Some(token), .. })) => {
                accounts.tokens.get(token).is_some_and(|token| {
                    is_valid(token)
                        && accounts.users.get(&token.user).map(|now| scope::role(token, *now)) == Some(*role)
                })
            }
            _ => false,
        }
    }

    /// Returns the data directory, or `None` if accounts are disabled.
    pub fn dir(&self) -> Option<&Path> {
        self.0.dir.as_deref()
    }

    fn record_use(&self, id: &str) {
        let now_ms = clock::now_ms();
        let mut cache = self.0.cache.lock();
        let every_ms = u64::try_from(LAST_USED_INTERVAL.as_millis()).unwrap_or(u64::MAX);
        if cache.last_used_ms.get(id).is_some_and(|used_ms| used_ms + every_ms > now_ms) {
            return;
        }
        // Otherwise the token's next request tries again.
        let Ok(permit) = RECORDERS.try_acquire() else { return };
        cache.last_used_ms.insert(id.to_owned(), now_ms);
        let (registry, id) = (self.clone(), id.to_owned());
        drop(spawn_blocking(move || {
            let _permit = permit;
            if let Err(error) = registry.save_use(id, now_ms) {
                warn!(error = &error as &dyn std::error::Error, "failed to record the token's last-used time");
            }
        }));
    }

    /// Writes nothing for a token that is gone, or a deleted file would return without its accounts. Blocking.
    fn save_use(&self, id: String, now_ms: u64) -> Result<(), AccountsError> {
        let result = self.change(move |accounts| {
            let token = accounts.tokens.get_mut(&id).ok_or_else(|| AccountsError::NoToken(id.clone()))?;
            token.used_ms = Some(now_ms);
            Ok(())
        });
        if matches!(result, Err(AccountsError::NoToken(_))) { Ok(()) } else { result }
    }
}

/// Returns whether the server in `dir` has had accounts.
pub fn is_marked(dir: &Path) -> bool {
    dir.join(MARKER).exists()
}

fn mark(dir: &Path) -> Result<(), AccountsError> {
    let path = dir.join(MARKER);
    if is_marked(dir) {
        Ok(())
    } else {
        private_file::write(&path, b"").map_err(|error| AccountsError::File(path, error))
    }
}

/// Verifies the token `text` and returns its ID and record.
fn verify_token<'a>(accounts: &'a Accounts, text: &str) -> Option<(&'a str, &'a Token)> {
    let text = secret::extract(text, TOKEN_PREFIX)?;
    let (id, secret) = text.split_once('_')?;
    let (id, token) = accounts.tokens.get_key_value(id)?;
    let expected = scope::secret_hash(token)?;
    // `blake3::Hash` compares in constant time.
    (blake3::hash(secret.as_bytes()) == expected && is_valid(token)).then_some((id, token))
}

fn is_valid(token: &Token) -> bool {
    token.expires_ms.is_none_or(|expires_ms| clock::now_ms() < expires_ms)
}

/// Reads the accounts file in `dir`, if it exists. Performs blocking I/O.
///
/// # Errors
/// Fails if the file is unreadable, corrupt or accessible to other users.
pub fn load(dir: &Path) -> Result<Option<Accounts>, AccountsError> {
    read(&dir.join(FILE))
}

fn read(path: &Path) -> Result<Option<Accounts>, AccountsError> {
    let failed = |error| AccountsError::File(path.to_owned(), error);
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(failed)?,
    };
    if private_file::is_exposed(path).map_err(failed)? {
        return Err(AccountsError::Exposed(path.to_owned()));
    }
    text::parse_json(&bytes).map(Some).map_err(|error| AccountsError::Damaged(path.to_owned(), error))
}

/// Adds a user and returns whether it is the first. Performs blocking I/O.
///
/// # Errors
/// Fails if the name is taken, or was and `may_reuse` is not set, if the first user is not an admin, or if the file cannot
/// be updated.
pub fn add_user(
    at: &(impl Location + ?Sized),
    user: &UserId,
    role: UserRole,
    may_reuse: bool,
) -> Result<bool, AccountsError> {
    let user = user.clone();
    at.change(move |accounts| {
        let is_first = accounts.users.is_empty();
        if accounts.users.contains_key(&user) {
            return Err(AccountsError::Taken(user.clone()));
        }
        if accounts.removed.remove(&user) && !may_reuse {
            return Err(AccountsError::Removed(user.clone()));
        }
        if is_first && role != UserRole::Admin {
            return Err(AccountsError::FirstAdmin);
        }
        accounts.users.insert(user.clone(), role);
        Ok(is_first)
    })
}

/// Changes a user's role. Performs blocking I/O.
///
/// # Errors
/// Fails if the user does not exist, no admin would remain, or the file cannot be updated.
pub fn change_role(at: &(impl Location + ?Sized), user: &UserId, role: UserRole) -> Result<UserOut, AccountsError> {
    let user = user.clone();
    at.change(move |accounts| {
        *accounts.users.get_mut(&user).ok_or_else(|| AccountsError::NoUser(user.clone()))? = role;
        ensure_admin_remains(accounts, &user)?;
        Ok(describe_user(accounts, &user, role))
    })
}

pub fn list_users(accounts: &Accounts) -> Vec<UserOut> {
    accounts.users.iter().map(|(user, role)| describe_user(accounts, user, *role)).collect()
}

fn describe_user(accounts: &Accounts, user: &UserId, role: UserRole) -> UserOut {
    UserOut { name: user.to_string(), role, grants: accounts.grants.get(user).cloned().unwrap_or_default() }
}

fn ensure_admin_remains(accounts: &Accounts, user: &UserId) -> Result<(), AccountsError> {
    let has_admin = accounts.users.values().any(|role| *role == UserRole::Admin);
    if has_admin { Ok(()) } else { Err(AccountsError::LastAdmin(user.clone())) }
}

/// Removes a user with their tokens and grants, but keeps their files. Performs blocking I/O.
///
/// # Errors
/// Fails if the user does not exist, no admin would remain, or the file cannot be updated.
pub fn remove_user(at: &(impl Location + ?Sized), user: &UserId) -> Result<(), AccountsError> {
    let user = user.clone();
    at.change(move |accounts| {
        accounts.users.remove(&user).ok_or_else(|| AccountsError::NoUser(user.clone()))?;
        ensure_admin_remains(accounts, &user)?;
        accounts.tokens.retain(|_, token| token.user != user);
        accounts.grants.remove(&user);
        accounts.removed.insert(user);
        Ok(())
    })
}

/// Reads, modifies and writes the accounts file under an exclusive lock.
fn change_file<T>(
    dir: &Path,
    change: impl FnOnce(&mut Accounts) -> Result<T, AccountsError>,
) -> Result<T, AccountsError> {
    let (path, lock) = (dir.join(FILE), dir.join(LOCK));
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |error| AccountsError::File(path, error)
    };
    private_file::create_dir(dir).map_err(failed(dir))?;
    let _lock = private_file::lock(&lock).map_err(failed(&lock))?;
    let mut accounts = read(&path)?.unwrap_or_default();
    let changed = change(&mut accounts)?;
    let text = serde_json::to_vec_pretty(&accounts).map_err(|error| AccountsError::Damaged(path.clone(), error))?;
    private_file::write(&path, &text).map_err(failed(&path))?;
    mark(dir)?;
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use super::tokens::{TokenTerms, create_token, revoke_token};
    use super::*;

    fn user(name: &str) -> UserId {
        name.parse().unwrap()
    }

    #[tokio::test]
    async fn token_is_valid_until_revocation_expiry_or_user_removal() {
        let dir = tempfile::tempdir().unwrap();
        let registry = AccountRegistry::at(dir.path());
        assert!(registry.now().unwrap().is_none(), "a new data directory must have no accounts");
        assert!(add_user(dir.path(), &user("ann"), UserRole::Admin, false).unwrap());
        assert!(!add_user(dir.path(), &user("bob"), UserRole::User, false).unwrap());
        let create = |name, lifetime| {
            create_token(dir.path(), &user(name), TokenTerms { lifetime, ..TokenTerms::default() }).unwrap()
        };
        let (anns, bobs) = (create("ann", None), create("bob", Some(Duration::from_hours(1))));
        let name = |token: &str| registry.signed_in(token).unwrap().map(|signed_in| signed_in.user.to_string());
        assert_eq!([name(&anns), name(&bobs)], [Some("ann".to_owned()), Some("bob".to_owned())]);
        let swapped = format!("{}{}", &anns[..17], &bobs[17..]);
        for wrong in
            ["", "gvt", "gvt_", "gvt__", &anns[..anns.len() - 1], &swapped, &create("bob", Some(Duration::ZERO))]
        {
            assert_eq!(name(wrong), None, "{wrong}");
        }
        let text = fs::read_to_string(dir.path().join(FILE)).unwrap();
        assert!(!text.contains(&anns[17..]), "the secret must not be stored");

        revoke_token(dir.path(), &anns[4..16]).unwrap();
        assert_eq!(name(&anns), None);
        remove_user(dir.path(), &user("bob")).unwrap();
        assert_eq!(name(&bobs), None);
        assert!(matches!(remove_user(dir.path(), &user("ann")), Err(AccountsError::LastAdmin(_))));
        assert!(matches!(change_role(dir.path(), &user("ann"), UserRole::User), Err(AccountsError::LastAdmin(_))));
        add_user(dir.path(), &user("eve"), UserRole::Viewer, false).unwrap();
        change_role(dir.path(), &user("eve"), UserRole::Admin).unwrap();
        change_role(dir.path(), &user("ann"), UserRole::User).unwrap();
        assert_eq!(registry.vouched_for(user("ann")).unwrap().role, UserRole::User);

        // The uses above may still be being saved.
        let lock = private_file::lock(&dir.path().join(LOCK)).unwrap();
        fs::remove_file(dir.path().join(FILE)).unwrap();
        drop(lock);
        registry.save_use(anns[4..16].to_owned(), 1).unwrap();
        assert!(registry.now().is_err(), "deleting the file must not disable authentication");
    }
}
