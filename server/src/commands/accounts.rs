//! `grapevine user` and `grapevine token`: manage API accounts.

use std::io::Write as _;
use std::path::absolute;

use grapevine_base::clock;
use grapevine_storage::accounts::{add_user, change_role, create_token, load, remove_user, revoke_token, token_id};
use grapevine_storage::store::startup::CATALOGUE_FILE;
use shared::wire::accounts::Accounts;

use crate::cli::accounts::{Token, User};
use crate::cli::cluster::DataDirFlag;
use crate::commands::BadInput;
use crate::config::packaged;
use crate::output::Output;

pub(super) fn run_user(command: User) -> anyhow::Result<()> {
    let mut out = Output::default();
    match command {
        User::Add(flags) => {
            let dir = &flags.directory.data_dir;
            let is_first = add_user(dir, &flags.name, flags.role).map_err(BadInput::from)?;
            if !dir.join(CATALOGUE_FILE).exists() && !packaged::is_service_dir(dir) {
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
                packaged::command_line(&format!("token create '{}'", flags.name), dir)
            )?;
            if is_first {
                writeln!(out, "This is the first user, so the server's API now requires authentication.")?;
            }
        }
        User::Change(flags) => {
            change_role(&flags.directory.data_dir, &flags.name, flags.role).map_err(BadInput::from)?;
            writeln!(out, "Changed the role of user {} to {}.", flags.name, flags.role)?;
        }
        User::Remove(flags) => {
            remove_user(&flags.directory.data_dir, &flags.name).map_err(BadInput::from)?;
            writeln!(out, "Removed user {}.", flags.name)?;
        }
        User::List(directory) => {
            for (user, role) in accounts(&directory)?.users {
                writeln!(out, "{user}  {role}")?;
            }
        }
    }
    Ok(())
}

pub(super) fn run_token(command: Token) -> anyhow::Result<()> {
    let mut out = Output::default();
    match command {
        Token::Create(flags) => {
            let dir = &flags.directory.data_dir;
            let token = create_token(dir, &flags.name, flags.read_only, flags.expires).map_err(BadInput::from)?;
            writeln!(out, "{token}")?;
        }
        Token::Revoke(flags) => {
            let id = &token_id(&flags.id);
            revoke_token(&flags.directory.data_dir, id).map_err(BadInput::from)?;
            writeln!(out, "Revoked token {id}.")?;
        }
        Token::List(directory) => {
            for (id, token) in accounts(&directory)?.tokens {
                let scope = if token.reads_only { "reads" } else { "writes" };
                let time = |ms: Option<u64>, without: &str| ms.map_or_else(|| without.to_owned(), clock::rfc3339);
                let (until, used) = (time(token.expires_ms, "revoked"), time(token.used_ms, "never"));
                writeln!(out, "{id}  {}  {scope}  until {until}  last used {used}", token.user)?;
            }
        }
    }
    Ok(())
}

fn accounts(directory: &DataDirFlag) -> Result<Accounts, BadInput> {
    Ok(load(&directory.data_dir)?.unwrap_or_default())
}
