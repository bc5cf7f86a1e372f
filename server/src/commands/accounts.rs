//! `grapevine user` and `grapevine token`: manage API accounts.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, absolute};

use grapevine_base::clock;
use grapevine_base::hint::quote;
use grapevine_net::pki;
use grapevine_storage::accounts::scope::Scope;
use grapevine_storage::accounts::{
    self, AccountRegistry, AccountsError, add_user, change_role, create_token, remove_user, revoke_token, token_id,
};
use grapevine_storage::installation::link;
use grapevine_storage::store::startup::CATALOGUE_FILE;
use shared::format::printable;
use shared::wire::enrolment::Role;
use tokio::runtime::{Builder, Runtime};

use crate::args::accounts::{Token, User};
use crate::args::cluster::DATA_DIR;
use crate::commands::data_dir::lock;
use crate::commands::{BadInput, shared_storage};
use crate::config::packaged;
use crate::output::Output;

pub(super) fn run_user(command: User) -> anyhow::Result<()> {
    let dir = command.data_dir().to_owned();
    // Only the default path depends on nothing but the working directory.
    let may_create = matches!(command, User::Add(_)) && dir.strip_prefix(".").unwrap_or(&dir) != Path::new(DATA_DIR);
    let is_new = !dir.exists();
    let (_runtime, at) = open(&dir, may_create)?;
    let mut out = Output::default();
    match command {
        User::Add(flags) => {
            let is_first = add_user(&at, &flags.name, flags.role, flags.reuse_name).map_err(classify)?;
            writeln!(out, "Added user {} with role {}.", flags.name, flags.role)?;
            writeln!(
                out,
                "Create a token: {}",
                packaged::command_line(&format!("token create {}", quote(flags.name.as_str())), &dir)
            )?;
            if is_first {
                writeln!(out, "{}", describe_first_user(&dir, is_new)?)?;
            }
        }
        User::Change(flags) => {
            change_role(&at, &flags.name, flags.role).map_err(classify)?;
            writeln!(out, "Changed the role of user {} to {}.", flags.name, flags.role)?;
        }
        User::Remove(flags) => {
            remove_user(&at, &flags.name).map_err(classify)?;
            writeln!(out, "Removed user {}.", flags.name)?;
        }
        User::RemoveAll(_) => {
            let _lock = lock(&dir)?;
            at.remove_all().map_err(classify)?;
            writeln!(out, "Removed all users and tokens. The API now trusts X-User-Id from its own machine.")?;
            if dir.join(link::FILE).exists() {
                writeln!(out, "Stop each other host of the database, and run this command there too.")?;
            }
        }
        User::List(_) => {
            for (user, role) in &at.now().map_err(classify)?.unwrap_or_default().users {
                writeln!(out, "{user}  {role}")?;
            }
        }
    }
    Ok(())
}

fn describe_first_user(dir: &Path, is_new: bool) -> anyhow::Result<String> {
    let path = absolute(dir)?;
    let path = path.display();
    Ok(if is_new {
        format!(
            "Created the data directory {path}. No running server has changed; one that starts there requires tokens."
        )
    } else if pki::admission(dir)?.is_some() {
        format!("This is the first user, so a server in {path} requires tokens.")
    } else {
        format!("This is the first user, so a server in {path} requires tokens, and separate peers need a cluster.")
    })
}

pub(super) fn run_token(command: Token) -> anyhow::Result<()> {
    let (_runtime, at) = open(command.data_dir(), false)?;
    let mut out = Output::default();
    match command {
        Token::Create(flags) => {
            let token =
                create_token(&at, &flags.name, flags.read_only, flags.expires, flags.scope).map_err(classify)?;
            writeln!(out, "{token}")?;
        }
        Token::Revoke(flags) => {
            let id = &token_id(&flags.id);
            revoke_token(&at, id).map_err(classify)?;
            writeln!(out, "Revoked token {id}.")?;
        }
        Token::List(_) => {
            for (id, token) in &at.now().map_err(classify)?.unwrap_or_default().tokens {
                let scope = if token.reads_only { "reads" } else { "writes" };
                let time = |ms: Option<u64>, without: &str| ms.map_or_else(|| without.to_owned(), clock::rfc3339);
                let (until, used) = (time(token.expires_ms, "revoked"), time(token.used_ms, "never"));
                let names = Scope::of(token).map(|scope| format!("  names {}", printable(&scope.patterns.join(" "))));
                let names = names.unwrap_or_default();
                writeln!(out, "{id}  {}  {scope}  until {until}  last used {used}{names}", token.user)?;
            }
        }
    }
    Ok(())
}

/// Opens the accounts, with the runtime that a shared database's connection needs.
fn open(data_dir: &Path, may_create: bool) -> anyhow::Result<(Runtime, AccountRegistry)> {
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
    if !is_usable {
        return Err(BadInput::NoServer(absolute(data_dir)?).into());
    }

    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let accounts = runtime.block_on(shared_storage::accounts(data_dir))?;
    Ok((runtime, accounts))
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
