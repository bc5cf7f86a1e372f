//! The flags of `grapevine user` and `grapevine token`.

use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use glob::Pattern;
use grapevine_base::flag_values::period;
use grapevine_base::name_filter::{FilterError, NameFilter, mistake};
use grapevine_client::endpoint::Endpoint;
use shared::ids::UserId;
use shared::wire::accounts::{Right, UserRole};

use crate::args::cluster::DataDirFlag;
use crate::args::values::one_of;
use crate::args::{CONNECTION, ClientFlags};

/// Subcommands of `grapevine user`.
#[derive(Debug, Clone, Subcommand)]
pub enum User {
    /// Add a user. Once the first user exists, the API requires authentication.
    #[command(after_help = "Examples:\n  \
        grapevine user add alice --role admin\n  \
        grapevine user add bob")]
    Add(AddUser),
    /// Change a user's role. Their tokens remain valid.
    #[command(after_help = "Examples:\n  grapevine user change bob --role viewer")]
    Change(ChangeUser),
    /// Give a user a right on other people's artifacts.
    #[command(after_help = "Examples:\n  grapevine user grant bob operate 'ci/prod/*'\n  \
        grapevine user grant bob publish ci/staging/shop")]
    Grant(GrantFlags),
    /// Take a grant from a user.
    #[command(after_help = "Examples:\n  grapevine user revoke bob operate 'ci/prod/*'")]
    Revoke(GrantFlags),
    /// Remove a user with their tokens and grants. Their files are kept.
    #[command(after_help = "Examples:\n  grapevine user remove bob")]
    Remove(RemoveUser),
    /// Remove all users and tokens from a stopped server, which switches authentication off. Their files are kept.
    #[command(after_help = "Examples:\n  grapevine user remove-all")]
    RemoveAll(Place),
    /// List users with their roles and grants.
    #[command(after_help = "Examples:\n  grapevine user list")]
    List(Place),
}

/// Subcommands of `grapevine token`.
#[derive(Debug, Clone, Subcommand)]
pub enum Token {
    /// Create an API token for a user. The token is printed once and cannot be retrieved later.
    #[command(after_help = "Examples:\n  grapevine token create alice --read-only --expires 90d\n  \
        grapevine token create ci --scope 'web/*' --description github-actions")]
    Create(CreateToken),
    /// Revoke an API token.
    #[command(after_help = "Examples:\n  grapevine token revoke 3f9a1c07b2e4")]
    Revoke(RevokeToken),
    /// List API tokens without their secrets.
    #[command(after_help = "Examples:\n  grapevine token list")]
    List(Place),
}

/// Where the accounts are: in a data directory, or behind a server's API.
#[derive(Debug, Clone, Args)]
pub struct Place {
    #[command(flatten)]
    pub directory: DataDirFlag,
    /// Server URL. The command then uses the API, unless it has `--data-dir`.
    #[arg(long, value_name = "URL", env = "GRAPEVINE_URL", help_heading = CONNECTION, hide_env_values = true)]
    pub url: Option<Endpoint>,
    #[command(flatten)]
    pub client: ClientFlags,
}

impl Place {
    pub(crate) fn local_dir(&self) -> Option<&Path> {
        self.url.is_none().then_some(&self.directory.data_dir)
    }
}

impl User {
    pub(crate) fn place(&self) -> &Place {
        match self {
            Self::Add(AddUser { place, .. })
            | Self::Change(ChangeUser { place, .. })
            | Self::Grant(GrantFlags { place, .. })
            | Self::Revoke(GrantFlags { place, .. })
            | Self::Remove(RemoveUser { place, .. })
            | Self::RemoveAll(place)
            | Self::List(place) => place,
        }
    }

    pub(crate) fn place_mut(&mut self) -> &mut Place {
        match self {
            Self::Add(AddUser { place, .. })
            | Self::Change(ChangeUser { place, .. })
            | Self::Grant(GrantFlags { place, .. })
            | Self::Revoke(GrantFlags { place, .. })
            | Self::Remove(RemoveUser { place, .. })
            | Self::RemoveAll(place)
            | Self::List(place) => place,
        }
    }
}

impl Token {
    pub(crate) fn place(&self) -> &Place {
        match self {
            Self::Create(CreateToken { place, .. }) | Self::Revoke(RevokeToken { place, .. }) | Self::List(place) => {
                place
            }
        }
    }

    pub(crate) fn place_mut(&mut self) -> &mut Place {
        match self {
            Self::Create(CreateToken { place, .. }) | Self::Revoke(RevokeToken { place, .. }) | Self::List(place) => {
                place
            }
        }
    }
}

/// Arguments of `grapevine user add`.
#[derive(Debug, Clone, Args)]
pub struct AddUser {
    /// Name of the new user.
    #[arg(env = "GRAPEVINE_USER_NAME")]
    pub name: UserId,
    /// User role: admin (full access), user (own artifacts, and those of any grants), viewer (observe server activity) or monitor
    /// (health checks only).
    #[arg(long, default_value_t = UserRole::User, value_parser = one_of(UserRole::ALL), env = "GRAPEVINE_USER_ROLE")]
    pub role: UserRole,
    /// Accept the name of a removed user, whose files, shares and deployments the new one gets.
    #[arg(long, env = "GRAPEVINE_USER_REUSE_NAME")]
    pub reuse_name: bool,
    #[command(flatten)]
    pub place: Place,
}

/// Arguments of `grapevine user change`.
#[derive(Debug, Clone, Args)]
pub struct ChangeUser {
    /// Name of the user to change.
    #[arg(env = "GRAPEVINE_USER_NAME")]
    pub name: UserId,
    /// New role. See `grapevine user add --help` for the roles.
    #[arg(long, value_parser = one_of(UserRole::ALL), env = "GRAPEVINE_USER_ROLE")]
    pub role: UserRole,
    #[command(flatten)]
    pub place: Place,
}

/// Arguments of `grapevine user grant` and `user revoke`.
#[derive(Debug, Clone, Args)]
pub struct GrantFlags {
    /// Name of a user with the role `user`.
    #[arg(env = "GRAPEVINE_USER_NAME")]
    pub name: UserId,
    /// operate (status, history, restart, rollback, rollout, lock and unlock) or publish (also pull, diff, push and promote).
    #[arg(value_parser = one_of(Right::GRANTABLE), env = "GRAPEVINE_USER_RIGHT")]
    pub right: Right,
    /// The artifacts, as `OWNER/NAME`. The name may have wildcards, such as 'ci/prod/*', which never match a fleet
    /// configuration.
    #[arg(env = "GRAPEVINE_USER_PATTERN")]
    pub pattern: String,
    #[command(flatten)]
    pub place: Place,
}

/// Arguments of `grapevine user remove`.
#[derive(Debug, Clone, Args)]
pub struct RemoveUser {
    /// Name of the user to remove.
    #[arg(env = "GRAPEVINE_USER_NAME")]
    pub name: UserId,
    #[command(flatten)]
    pub place: Place,
}

/// Arguments of `grapevine token create`.
#[derive(Debug, Clone, Args)]
pub struct CreateToken {
    /// User that the token authenticates.
    #[arg(env = "GRAPEVINE_TOKEN_NAME")]
    pub name: UserId,
    /// Restrict the token to read-only requests.
    #[arg(long, env = "GRAPEVINE_TOKEN_READ_ONLY")]
    pub read_only: bool,
    /// Token lifetime, e.g. 30m, 12h or 90d. By default, the token is valid until revoked.
    #[arg(long, value_name = "DURATION", value_parser = period, env = "GRAPEVINE_TOKEN_EXPIRES")]
    pub expires: Option<Duration>,
    /// Limit the token to the user's artifacts that match a pattern, such as 'web/*' (repeatable). It can then only
    /// publish, wait, pull, restart, roll back and lock.
    // The key and the variable for `name` already mean the user.
    #[arg(long, visible_alias = "name", value_name = "GLOB", value_parser = pattern, env = "GRAPEVINE_TOKEN_SCOPE")]
    pub scope: Vec<String>,
    /// What the token is for, such as "Bob's laptop". `token list` shows it.
    #[arg(long, value_name = "TEXT", env = "GRAPEVINE_TOKEN_DESCRIPTION")]
    pub description: Option<String>,
    #[command(flatten)]
    pub place: Place,
}

/// Arguments of `grapevine token revoke`.
#[derive(Debug, Clone, Args)]
pub struct RevokeToken {
    /// Token ID from `token list`, or the full token.
    #[arg(env = "GRAPEVINE_TOKEN_ID", hide_env_values = true)]
    pub id: String,
    #[command(flatten)]
    pub place: Place,
}

impl CreateToken {
    pub(super) fn warnings(&self) -> Vec<String> {
        let owner = format!("{}/", self.name);
        let warning = |pattern: &Pattern| {
            let text = pattern.as_str();
            let reason = match text.strip_prefix(&owner) {
                Some(rest) => format!("matches only names that start with {owner}; omit the owner, as in {rest:?}"),
                None => mistake(text)?.to_owned(),
            };
            Some(format!("--scope {text:?} {reason}"))
        };
        let filters: Vec<_> = self.scope.iter().filter_map(|text| NameFilter::parse(text).ok()).collect();
        filters.iter().flat_map(NameFilter::patterns).filter_map(warning).collect()
    }
}

fn pattern(text: &str) -> Result<String, FilterError> {
    NameFilter::parse(text).map(|_| text.to_owned())
}
