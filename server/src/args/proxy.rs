//! The `--proxy` flag of the client commands, whose value becomes part of the server's [`Endpoint`].

use std::ffi::OsString;

use clap::{Arg, ArgMatches, value_parser};
use grapevine_client::endpoint::Endpoint;
use grapevine_client::proxy::Proxy;

use crate::args::machines::Machines;
use crate::args::names::{Diff, History, List, Promote, Pull, Remove, Rollback};
use crate::args::push::Push;
use crate::args::republish::Republish;
use crate::args::restart::Restart;
use crate::args::rollout::{PolicyFlags, Rollout, RolloutFlags};
use crate::args::status::Status;
use crate::args::trace::Trace;
use crate::args::watch::Watch;
use crate::args::{CONNECTION, ClientFlags, Command};

const ID: &str = "proxy";

pub(super) fn flag() -> Arg {
    let flag = Arg::new(ID).long(ID).value_name("URL").env("GRAPEVINE_PROXY").hide_env_values(true);
    flag.value_parser(value_parser!(Proxy)).help_heading(CONNECTION).help(
        "HTTP proxy to connect through, such as `http://proxy.example:3128`. Without it, an https server that cannot \
         be reached directly is tried through `HTTPS_PROXY`, unless `NO_PROXY` lists it",
    )
}

/// Gives a client command's URL its proxy, from the innermost `matches` or the environment. Fails if the URL's password
/// cannot be sent.
pub(crate) fn apply(
    command: &mut Command,
    matches: &ArgMatches,
    variable: &dyn Fn(&str) -> Option<OsString>,
) -> Result<(), String> {
    let Some((url, client)) = connection(command) else { return Ok(()) };
    if url.has_password() && client.token.is_some() {
        return Err("a password in the server URL and a token both need the Authorization header; omit one".to_owned());
    }
    url.choose_proxy(matches.get_one(ID).cloned(), variable);
    Ok(())
}

fn connection(command: &mut Command) -> Option<(&mut Endpoint, &ClientFlags)> {
    match command {
        Command::Push(Push { common, .. })
        | Command::Pull(Pull { common, .. })
        | Command::Ls(List { common, .. })
        | Command::History(History { common, .. })
        | Command::Diff(Diff { common, .. })
        | Command::Rm(Remove { common, .. })
        | Command::Policy(PolicyFlags { common, .. })
        | Command::Rollout(
            Rollout::Pause(RolloutFlags { common, .. })
            | Rollout::Resume(RolloutFlags { common, .. })
            | Rollout::Abort { flags: RolloutFlags { common, .. }, .. },
        )
        | Command::Promote(Promote { common, .. })
        | Command::Rollback(Rollback { common, .. }) => Some((&mut common.server.url, &common.server.client)),
        Command::Restart(Restart { server, .. })
        | Command::Status(Status { server, .. })
        | Command::Machines(Machines { server, .. }) => Some((&mut server.url, &server.client)),
        Command::Watch(Watch { url, calling, .. })
        | Command::Trace(Trace { url, calling, .. })
        | Command::Republish(Republish { url, calling, .. }) => Some((url, calling)),
        Command::Serve(_)
        | Command::Peer(_)
        | Command::Bridge(_)
        | Command::Cluster(_)
        | Command::User(_)
        | Command::Token(_)
        | Command::Backup(_)
        | Command::Restore(_)
        | Command::Fsck(_)
        | Command::Migrate(_)
        | Command::Config(_)
        | Command::Completions(_)
        | Command::Man(_)
        | Command::Concurrency(_)
        | Command::Simulate(_)
        | Command::Bench(_) => None,
    }
}
