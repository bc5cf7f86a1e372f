//! Browser sessions: random IDs that stand in for a token until sign-out, expiry or the token's revocation.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use grapevine_base::{clock, private_file};
use parking_lot::Mutex;
use shared::wire::accounts::SessionRecord;
use tracing::warn;

use super::in_database::Records;
use super::{AccountRegistry, AccountsError, SECRET_BYTES, SignedIn, is_valid, scope};

pub const FILE: &str = "sessions.json";
/// Distinguishes a session ID from a token.
pub const ID_PREFIX: &str = "gvs_";
/// Precedes the ID of a scoped token in a record, so that a release that knows no scopes finds no token for it.
const SCOPED_PREFIX: &str = "scoped:";
const LIFETIME_MS: u64 = 30 * 24 * 60 * 60 * 1000;
/// At either limit, a sign-in ends the oldest session. The limit per token keeps one user from signing out the others.
const MAX_SESSIONS: usize = 4096;
const MAX_SESSIONS_PER_TOKEN: usize = 64;

/// The sessions of one server, saved in its data directory or in the shared database. Clones share state.
#[derive(Debug, Clone)]
pub struct Sessions {
    accounts: AccountRegistry,
    records: Arc<Mutex<Records>>,
    /// Orders writes to the file without making requests wait for the disk.
    saving: Arc<Mutex<()>>,
}

/// A handle with which a long-lived connection can check that its session has not ended.
#[derive(Debug, Clone)]
pub struct Session {
    sessions: Sessions,
    key: String,
}

impl Sessions {
    /// Loads the saved sessions, or none if the file is unusable. Performs blocking I/O.
    pub fn load(accounts: AccountRegistry) -> Self {
        if let Some(records) = accounts.0.shared.as_ref().map(|shared| Arc::clone(&shared.sessions)) {
            return Self { accounts, records, saving: Arc::default() };
        }
        let records = accounts.dir().map(|dir| dir.join(FILE)).map(|path| {
            read(&path).unwrap_or_else(|error| {
                warn!(%error, "failed to load {}; browsers must sign in again", path.display());
                Records::new()
            })
        });
        Self { accounts, records: Arc::new(Mutex::new(records.unwrap_or_default())), saving: Arc::default() }
    }

    /// Starts a session for the verified token with the public ID `token`, and returns the session ID. Performs blocking
    /// I/O.
    ///
    /// # Errors
    /// Fails if the system provides no randomness, or the shared database is unavailable.
    pub fn start(&self, token: &str) -> Result<String, AccountsError> {
        let mut secret = [0; SECRET_BYTES];
        getrandom::fill(&mut secret)?;
        let id = format!("{ID_PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(secret));
        let key = key(&id);
        let accounts = self.accounts.now()?;
        let is_unlimited = accounts.is_none_or(|all| all.tokens.get(token).is_some_and(|it| !scope::is_scoped(it)));
        let token = if is_unlimited { token.to_owned() } else { format!("{SCOPED_PREFIX}{token}") };
        self.change(move |records| insert(records, key, &token, clock::now_ms()))?;
        Ok(id)
    }

    fn change(&self, change: impl FnOnce(&mut Records) + Send + 'static) -> Result<(), AccountsError> {
        if let Some(shared) = &self.accounts.0.shared {
            return shared.change_sessions(change);
        }
        change(&mut self.records.lock());
        self.save();
        Ok(())
    }

    /// Returns the session with this ID, unless it is unknown, expired or ended.
    pub fn find(&self, id: &str) -> Option<Session> {
        Some(Session { sessions: self.clone(), key: key(id) }).filter(Session::is_active)
    }

    /// Saves the sessions. A failure is not an error, because an operator must be able to sign in on a full disk.
    fn save(&self) {
        let Some(path) = self.accounts.dir().map(|dir| dir.join(FILE)) else { return };
        let _saving = self.saving.lock();
        let json = serde_json::to_vec(&*self.records.lock());
        let Err(error) = json.map_err(io::Error::from).and_then(|json| private_file::write(&path, &json)) else {
            return;
        };
        warn!(%error, "failed to save {}; browsers must sign in again after a restart", path.display());
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            warn!(%error, "failed to remove {}; delete it, or a restart restores ended sessions", path.display());
        }
    }
}

impl Session {
    /// Returns whether the session has neither ended nor expired. Does not check its token.
    pub fn is_active(&self) -> bool {
        self.token_id().is_some()
    }

    /// Returns the current identity of the session's token, or `None` if the session or token is no longer valid.
    pub fn identity(&self) -> Result<Option<SignedIn>, AccountsError> {
        let registry = &self.sessions.accounts;
        Ok(registry.now()?.zip(self.token_id()).and_then(|(accounts, id)| {
            let token = accounts.tokens.get(&id).filter(|token| is_valid(token))?;
            registry.use_token(&accounts, &id, token)
        }))
    }

    /// Ends the session. Performs blocking I/O.
    pub fn end(self) -> Result<(), AccountsError> {
        let Self { sessions, key } = self;
        sessions.change(move |records| drop(records.remove(&key)))
    }

    fn token_id(&self) -> Option<String> {
        let records = self.sessions.records.lock();
        let record = records.get(&self.key).filter(|record| clock::now_ms() < record.expires_ms)?;
        Some(record.token.trim_start_matches(SCOPED_PREFIX).to_owned())
    }
}

fn key(id: &str) -> String {
    blake3::hash(id.as_bytes()).to_string()
}

fn read(path: &Path) -> io::Result<Records> {
    match private_file::is_exposed(path) {
        Ok(false) => Ok(serde_json::from_slice(&fs::read(path)?)?),
        Ok(true) => Err(io::Error::other("the file is accessible to other users")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Records::new()),
        Err(error) => Err(error),
    }
}

fn insert(records: &mut Records, key: String, token: &str, now_ms: u64) {
    records.retain(|_, record| now_ms < record.expires_ms);
    let is_token_full = records.values().filter(|record| record.token == token).count() >= MAX_SESSIONS_PER_TOKEN;
    if is_token_full || records.len() >= MAX_SESSIONS {
        let candidates = records.iter().filter(|(_, record)| !is_token_full || record.token == token);
        if let Some(oldest) = candidates.min_by_key(|(_, record)| record.expires_ms).map(|(key, _)| key.clone()) {
            records.remove(&oldest);
        }
    }
    records.insert(key, SessionRecord { token: token.to_owned(), expires_ms: now_ms.saturating_add(LIFETIME_MS) });
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn limits_evict_the_oldest_session() {
        let mut records = Records::new();
        insert(&mut records, "first".to_owned(), "quiet", 0);
        for at in 1..=100 {
            insert(&mut records, at.to_string(), "busy", at);
        }
        assert_eq!(records.len(), 1 + MAX_SESSIONS_PER_TOKEN);
        assert_eq!(["first", "36", "37"].map(|key| records.contains_key(key)), [true, false, true]);

        let filler = records["100"].clone();
        records.extend((records.len()..MAX_SESSIONS).map(|n| (format!("filler {n}"), filler.clone())));
        insert(&mut records, "last".to_owned(), "new", 101);
        assert_eq!((records.len(), records.contains_key("first")), (MAX_SESSIONS, false));
    }

    #[test]
    fn expired_sessions_are_rejected_and_pruned() {
        let sessions = Sessions::load(AccountRegistry::none());
        insert(&mut sessions.records.lock(), key("old"), "token", clock::now_ms() - LIFETIME_MS);
        assert!(sessions.find("old").is_none());
        sessions.start("token").unwrap();
        assert_eq!(sessions.records.lock().len(), 1);
    }

    #[test]
    fn unusable_file_ends_sessions_but_allows_sign_in() {
        let faults: [fn(&Path) -> io::Result<()>; 3] = [
            |path| fs::write(path, "nonsense"),
            |path| fs::set_permissions(path, fs::Permissions::from_mode(0o666)),
            |path| fs::remove_file(path).and_then(|()| fs::create_dir(path)),
        ];
        for fault in faults {
            let dir = tempfile::tempdir().unwrap();
            let load = || Sessions::load(AccountRegistry::at(dir.path()));
            let id = load().start("token").unwrap();
            assert!(load().find(&id).is_some());
            fault(&dir.path().join(FILE)).unwrap();
            let sessions = load();
            assert!(sessions.find(&id).is_none());
            assert!(sessions.find(&sessions.start("token").unwrap()).is_some());
        }
    }
}
