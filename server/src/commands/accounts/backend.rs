//! Changes a server's accounts, either in its data directory or through its API.

use std::fs;
use std::io::ErrorKind;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf, absolute};

use grapevine_client::client::Client;
use grapevine_client::error::ClientError;
use grapevine_net::pki;
use grapevine_storage::accounts::tokens::{self, TokenTerms};
use grapevine_storage::accounts::{self, AccountRegistry, AccountsError, grants};
use grapevine_storage::installation::link;
use grapevine_storage::store::startup::CATALOGUE_FILE;
use shared::ids::UserId;
use shared::wire::accounts::{Grant, UserIn, UserOut, UserRole};
use shared::wire::enrolment::Role;
use shared::wire::identity::{ScopedTokenIn, ScopedTokenOut};
use tokio::runtime::{Builder, Runtime};

use crate::args::ServerFlags;
use crate::args::accounts::Place;
use crate::commands::connection::{classify_order, client};
use crate::commands::data_dir::lock;
use crate::commands::{BadInput, bad_flag, shared_storage};

pub(super) struct Backend {
    access: Access,
    /// Runs the requests, or the connection to a shared database.
    runtime: Runtime,
}

enum Access {
    Directory(AccountRegistry, PathBuf),
    Api(Box<Client>),
}

impl Backend {
    pub(super) fn open(place: &Place, may_create: bool) -> anyhow::Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let dir = &place.directory.data_dir;
        let access = if let Some(url) = place.url.clone() {
            Access::Api(Box::new(client(ServerFlags { url, user: None, client: place.client.clone() })?))
        } else {
            check_directory(dir, may_create)?;
            Access::Directory(runtime.block_on(shared_storage::accounts(dir))?, dir.clone())
        };
        Ok(Self { access, runtime })
    }

    /// Runs whichever of the two forms of a change applies.
    fn run<T>(
        &self,
        locally: impl FnOnce(&AccountRegistry) -> Result<T, AccountsError>,
        remotely: impl AsyncFnOnce(&Client) -> Result<T, ClientError>,
    ) -> anyhow::Result<T> {
        match &self.access {
            Access::Directory(registry, _) => locally(registry).map_err(classify),
            Access::Api(client) => self.runtime.block_on(remotely(client)).map_err(|error| match error {
                error if error.is_not_found() => BadInput::Unresolved(error.to_string()).into(),
                error => classify_order(error),
            }),
        }
    }

    pub(super) fn users(&self) -> anyhow::Result<Vec<UserOut>> {
        self.run(|at| Ok(accounts::list_users(&at.now()?.unwrap_or_default())), async |api| api.users().await)
    }

    /// Returns whether the user is the first.
    pub(super) fn add_user(&self, user: &UserId, role: UserRole, reuse_name: bool) -> anyhow::Result<bool> {
        let body = UserIn { name: user.to_string(), role, reuse_name };
        self.run(
            |at| accounts::add_user(at, user, role, reuse_name),
            async |api| api.add_user(&body).await.map(|_| false),
        )
    }

    pub(super) fn change_role(&self, user: &UserId, role: UserRole) -> anyhow::Result<UserOut> {
        self.run(|at| accounts::change_role(at, user, role), async |api| api.change_role(user, role).await)
    }

    pub(super) fn grant(&self, user: &UserId, grant: &Grant) -> anyhow::Result<UserOut> {
        self.run(|at| grants::grant(at, user, grant.clone()), async |api| api.grant(user, grant).await)
    }

    pub(super) fn revoke_grant(&self, user: &UserId, grant: &Grant) -> anyhow::Result<UserOut> {
        self.run(|at| grants::revoke(at, user, grant.clone()), async |api| api.revoke_grant(user, grant).await)
    }

    pub(super) fn remove_user(&self, user: &UserId) -> anyhow::Result<()> {
        self.run(|at| accounts::remove_user(at, user), async |api| api.remove_user(user).await)
    }

    pub(super) fn remove_all(&self) -> anyhow::Result<()> {
        let Access::Directory(registry, dir) = &self.access else {
            return Err(bad_flag("this command needs a stopped server; run it on that machine, with --data-dir"));
        };
        let _lock = lock(dir)?;
        registry.remove_all().map_err(classify)
    }

    pub(super) fn tokens(&self) -> anyhow::Result<Vec<ScopedTokenOut>> {
        self.run(|at| Ok(tokens::list_tokens(&at.now()?.unwrap_or_default())), async |api| api.tokens().await)
    }

    pub(super) fn create_token(&self, user: &UserId, terms: TokenTerms) -> anyhow::Result<String> {
        let body = ScopedTokenIn {
            user: user.to_string(),
            reads_only: terms.reads_only,
            valid_s: terms.lifetime.map(|lifetime| NonZeroU64::new(lifetime.as_secs()).unwrap_or(NonZeroU64::MIN)),
            names: Some(terms.patterns.clone()).filter(|patterns| !patterns.is_empty()),
            description: terms.description.clone(),
        };
        self.run(|at| tokens::create_token(at, user, terms), async |api| Ok(api.create_token(&body).await?.token))
    }

    pub(super) fn revoke_token(&self, id: &str) -> anyhow::Result<()> {
        self.run(|at| tokens::revoke_token(at, id), async |api| api.revoke_token(id).await)
    }
}

fn check_directory(data_dir: &Path, may_create: bool) -> anyhow::Result<()> {
    let is_usable = match fs::read_dir(data_dir) {
        // An operator has prepared an empty directory or volume.
        Ok(mut entries) => {
            entries.all(|entry| entry.is_ok_and(|it| it.file_name() == "lost+found")) || is_servers(data_dir)
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            may_create || shared_storage::database_variable().is_some()
        }
        Err(error) => return Err(BadInput::Unreadable(data_dir.to_owned(), error).into()),
    };
    if is_usable { Ok(()) } else { Err(BadInput::NoServer(absolute(data_dir)?).into()) }
}

/// Returns whether a server has run in `dir`, or an earlier command has prepared it for one.
fn is_servers(dir: &Path) -> bool {
    let files = [CATALOGUE_FILE, link::FILE, accounts::FILE, accounts::LOCK, accounts::MARKER];
    files.iter().any(|file| dir.join(file).exists())
        || pki::admission(dir).is_ok_and(|member| member.is_some_and(|member| member.role == Role::Api))
}

fn classify(error: AccountsError) -> anyhow::Error {
    if matches!(error, AccountsError::Database(_)) { error.into() } else { BadInput::from(error).into() }
}
