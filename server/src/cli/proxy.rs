//! The `--proxy` flag of the client commands. The released flag types have no field for it, so the URL carries its value.

use std::ffi::OsString;

use clap::{ArgMatches, Args, FromArgMatches as _};
use grapevine_client::endpoint::Endpoint;
use grapevine_client::proxy::Proxy;

use crate::cli::machines::Machines;
use crate::cli::names::{History, List, Pull, Push, Remove, Rollback};
use crate::cli::republish::Republish;
use crate::cli::status::Status;
use crate::cli::trace::Trace;
use crate::cli::watch::Watch;
use crate::cli::{ClientFlags, Command};

#[derive(Args)]
pub(super) struct ProxyFlag {
    /// HTTP proxy to connect through, such as `http://proxy.example:3128`. Without it, an https server that cannot be
    /// reached directly is tried through `HTTPS_PROXY`, unless `NO_PROXY` lists it.
    #[arg(long, value_name = "URL", env = "GRAPEVINE_PROXY", hide_env_values = true)]
    proxy: Option<Proxy>,
}

/// Gives a client command's URL its proxy, from the innermost `matches` or the environment. Fails if the URL's password
/// cannot be sent.
pub(crate) fn apply(
    command: &mut Command,
    matches: &ArgMatches,
    variable: &dyn Fn(&str) -> Option<OsString>,
) -> Result<(), String> {
    let (url, client) = match command {
        Command::Push(Push { common, .. })
        | Command::Pull(Pull { common, .. })
        | Command::Ls(List { common, .. })
        | Command::Rm(Remove { common, .. })
        | Command::History(History { common, .. })
        | Command::Rollback(Rollback { common, .. }) => (&mut common.server.url, &common.server.client),
        Command::Status(Status { server, .. }) | Command::Machines(Machines { server, .. }) => {
            (&mut server.url, &server.client)
        }
        Command::Watch(Watch { url, calling, .. })
        | Command::Way(Trace { url, calling, .. })
        | Command::Republish(Republish { url, calling, .. }) => (url, &*calling),
        _ => return Ok(()),
    };
    choose(url, client, matches, variable)
}

pub(crate) fn choose(
    url: &mut Endpoint,
    client: &ClientFlags,
    matches: &ArgMatches,
    variable: &dyn Fn(&str) -> Option<OsString>,
) -> Result<(), String> {
    if url.has_password() && client.token.is_some() {
        return Err("a password in the server URL and a token both need the Authorization header; omit one".to_owned());
    }
    let ProxyFlag { proxy } = ProxyFlag::from_arg_matches(matches).map_err(|error| error.to_string())?;
    url.choose_proxy(proxy, variable);
    Ok(())
}
