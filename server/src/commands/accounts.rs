//! `grapevine user` and `grapevine token`: manage API accounts.

mod backend;

use std::io::Write as _;
use std::path::{Path, absolute};

use grapevine_base::hint::{Hint, quote};
use grapevine_net::pki;
use grapevine_storage::accounts::tokens::{TokenTerms, token_id};
use grapevine_storage::installation::link;
use shared::format::printable;
use shared::wire::accounts::{Grant, Right, UserOut};
use shared::wire::identity::ScopedTokenOut;

use crate::args::accounts::{AddUser, GrantFlags, Token, User};
use crate::args::cluster::DATA_DIR;
use crate::commands::accounts::backend::Backend;
use crate::config::packaged;
use crate::output::Output;

const PUBLISHERS_POWER: &str =
    "A publisher can run code on the machines that deploy these artifacts, and read the secrets of their services.";

pub(super) fn run_user(command: &User) -> anyhow::Result<()> {
    let open = || Backend::open(command.place(), false);
    let mut out = Output::default();
    match command {
        User::Add(flags) => add(flags, &mut out)?,
        User::Change(flags) => {
            open()?.change_role(&flags.name, flags.role)?;
            writeln!(out, "Changed the role of user {} to {}.", flags.name, flags.role)?;
        }
        User::Grant(GrantFlags { name, right, pattern, .. }) => {
            open()?.grant(name, &Grant { right: *right, pattern: pattern.clone() })?;
            writeln!(out, "Granted {name} the right to {right} {}.", printable(pattern))?;
            if *right == Right::Publish {
                writeln!(out, "{PUBLISHERS_POWER}")?;
            }
        }
        User::Revoke(GrantFlags { name, right, pattern, .. }) => {
            let user = open()?.revoke_grant(name, &Grant { right: *right, pattern: pattern.clone() })?;
            writeln!(out, "Revoked the right of {name} to {right} {}.", printable(pattern))?;
            if !user.grants.is_empty() {
                writeln!(out, "Remaining grants: {}", describe_grants(&user))?;
            }
        }
        User::Remove(flags) => {
            open()?.remove_user(&flags.name)?;
            writeln!(out, "Removed user {}.", flags.name)?;
        }
        User::RemoveAll(place) => {
            open()?.remove_all()?;
            writeln!(out, "Removed all users and tokens. The API now trusts X-User-Id from its own machine.")?;
            if place.directory.data_dir.join(link::FILE).exists() {
                writeln!(out, "Stop each other host of the database, and run this command there too.")?;
            }
        }
        User::List(_) => {
            for user in open()?.users()? {
                let line = format!("{}  {}  {}", printable(&user.name), user.role, describe_grants(&user));
                writeln!(out, "{}", line.trim_end())?;
            }
        }
    }
    Ok(())
}

fn add(AddUser { name, role, reuse_name, place }: &AddUser, out: &mut Output) -> anyhow::Result<()> {
    let dir = place.local_dir();
    // Only the default path depends on nothing but the working directory.
    let may_create = dir.is_some_and(|dir| dir.strip_prefix(".").unwrap_or(dir) != Path::new(DATA_DIR));
    let is_new = dir.is_some_and(|dir| !dir.exists());
    let is_first = Backend::open(place, may_create)?.add_user(name, *role, *reuse_name)?;
    writeln!(out, "Added user {name} with role {role}.")?;

    let Some(dir) = dir else {
        return Ok(writeln!(out, "Create a token: {}", Hint::client("token create").operand(name.as_str()))?);
    };
    let create = packaged::command_line(&format!("token create {}", quote(name.as_str())), dir);
    writeln!(out, "Create a token: {create}")?;
    if is_first {
        writeln!(out, "{}", describe_first_user(dir, is_new)?)?;
    }
    Ok(())
}

fn describe_grants(user: &UserOut) -> String {
    printable(&user.grants.iter().map(Grant::to_string).collect::<Vec<_>>().join("; "))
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
    let backend = Backend::open(command.place(), false)?;
    let mut out = Output::default();
    match command {
        Token::Create(flags) => {
            let terms = TokenTerms {
                reads_only: flags.read_only,
                lifetime: flags.expires,
                patterns: flags.scope,
                description: flags.description,
            };
            writeln!(out, "{}", printable(&backend.create_token(&flags.name, terms)?))?;
        }
        Token::Revoke(flags) => {
            let id = &token_id(&flags.id);
            backend.revoke_token(id)?;
            writeln!(out, "Revoked token {id}.")?;
        }
        Token::List(_) => {
            for token in backend.tokens()? {
                writeln!(out, "{}", printable(&describe_token(token)))?;
            }
        }
    }
    Ok(())
}

fn describe_token(token: ScopedTokenOut) -> String {
    let ScopedTokenOut { id, user, reads_only, expires_at, used_at, names, description, .. } = token;
    let access = if reads_only { "reads" } else { "writes" };
    let until = expires_at.as_deref().unwrap_or("revoked");
    let used = used_at.as_deref().unwrap_or("never");
    let names = names.map_or_default(|patterns| format!("  names {}", patterns.join(" ")));
    let description = description.map_or_default(|text| format!("  ({text})"));
    format!("{id}  {user}  {access}  until {until}  last used {used}{names}{description}")
}
