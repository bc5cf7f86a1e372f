//! `grapevine user` and `grapevine token`: manage API accounts.

use std::io::Write as _;
use std::path::{Path, absolute};

use grapevine_base::clock;
use grapevine_base::hint::quote;
use grapevine_base::identity::IDENTITY_FILE;
use grapevine_storage::accounts::scope::Scope;
use grapevine_storage::accounts::{
    AccountRegistry, AccountsError, add_user, change_role, create_token, remove_user, revoke_token, token_id,
};
use grapevine_storage::store::startup::CATALOGUE_FILE;
use shared::format::printable;
use tokio::runtime::{Builder, Runtime};

use crate::args::accounts::{Token, User};
use crate::commands::{BadInput, shared_storage};
use crate::config::packaged;
use crate::output::Output;

pub(super) fn run_user(command: User) -> anyhow::Result<()> {
    let (mut out, (_runtime, at)) = (Output::default(), open(command.data_dir())?);
    match command {
        User::Add(flags) => {
            let dir = &flags.directory.data_dir;
            let is_first = add_user(&at, &flags.name, flags.role).map_err(classify)?;
            if ![CATALOGUE_FILE, IDENTITY_FILE].iter().any(|file| dir.join(file).exists())
                && !packaged::is_service_dir(dir)
            {
                writeln!(
                    out,
                    "No server has run in {} yet. Check that --data-dir is correct.",
                    absolute(dir)?.display()
                )?;
            }
            writeln!(out, "Added user {} with role {}.", flags.name, flags.role)?;
            writeln!(
                out,
                "Create a token: {}",
                packaged::command_line(&format!("token create {}", quote(flags.name.as_str())), dir)
            )?;
            if is_first {
                writeln!(out, "This is the first user, so the server's API now requires authentication.")?;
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
        User::List(_) => {
            for (user, role) in &at.now().map_err(classify)?.unwrap_or_default().users {
                writeln!(out, "{user}  {role}")?;
            }
        }
    }
    Ok(())
}

pub(super) fn run_token(command: Token) -> anyhow::Result<()> {
    let (mut out, (_runtime, at)) = (Output::default(), open(command.data_dir())?);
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
fn open(data_dir: &Path) -> anyhow::Result<(Runtime, AccountRegistry)> {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let accounts = runtime.block_on(shared_storage::accounts(data_dir))?;
    Ok((runtime, accounts))
}

fn classify(error: AccountsError) -> anyhow::Error {
    if matches!(error, AccountsError::Database(_)) { error.into() } else { BadInput::from(error).into() }
}
