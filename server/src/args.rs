//! The command line: commands, flags, defaults, environment variables and validation.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::{Arg, Args, Parser, Subcommand, value_parser};
use grapevine_base::flag_values::path;
use grapevine_base::secret;
use grapevine_bench::args::Bench;
use grapevine_client::endpoint::{Endpoint, Proxy, Token};
use grapevine_client::wait::quorum::Quorum;
use shared::ids::{ClusterName, UserId};

use crate::args::accounts::{Token as TokenCommand, User};
use crate::args::backup::{Backup, Restore};
use crate::args::bridge::Bridge;
use crate::args::cluster::Cluster;
use crate::args::concurrency::Concurrency;
use crate::args::fsck::Fsck;
use crate::args::machines::{MachineAction, Machines};
use crate::args::names::{Diff, History, List, OperationFlags, Promote, Pull, Remove, Rollback};
use crate::args::peer::Peer;
use crate::args::push::Push;
use crate::args::republish::Republish;
use crate::args::restart::Restart;
use crate::args::rollout::{Lock, PolicyFlags, Rollout, Unlock};
use crate::args::serve::Serve;
use crate::args::setup::{Completions, Config, Man};
use crate::args::shared_storage::Migrate;
use crate::args::simulate::Simulate;
use crate::args::status::Status;
use crate::args::trace::Trace;
use crate::args::watch::Watch;
use crate::logging::{LogFormat, LogOutput};

pub mod accounts;
pub mod backup;
pub mod bridge;
pub mod cluster;
pub mod concurrency;
mod content_selection;
pub mod contents;
pub(crate) mod deploy;
pub(crate) mod fsck;
pub mod help;
pub mod limits;
pub mod machines;
pub mod names;
pub mod peer;
pub mod push;
pub mod republish;
pub mod restart;
pub mod rollout;
pub mod serve;
pub mod setup;
pub(crate) mod shared_storage;
pub mod simulate;
pub mod status;
mod system_users;
pub(crate) mod trace;
pub(crate) mod values;
pub mod watch;

const GLOBAL_OPTIONS: &str = "Global options";
const CONNECTION: &str = "Connection";
pub(crate) const DEFAULT_URL: &str = "http://127.0.0.1:8000";
/// Argument ID of `--url` in commands that also take the URL as a positional argument.
pub(crate) const URL_FLAG: &str = "url_flag";

/// Deliver a file or directory to every machine, and deploy it in health-gated stages.
#[derive(Parser)]
#[command(
    name = "grapevine",
    version,
    max_term_width = 100,
    subcommand_required = true,
    arg_required_else_help = true,
    after_help = "Set `RUST_LOG` to filter logs, e.g. `debug` or `info,server::peer=trace` (default: `info`).\n\n\
        SIGINT (Ctrl+C) and SIGTERM trigger a graceful shutdown. On SIGHUP, `peer` reads its deployments again; `serve` \
        and `bridge` ignore it.\n\n\
        Examples:\n  \
        grapevine serve\n  \
        grapevine push ./site --user alice\n  \
        grapevine serve --config grapevine.toml --log-format json"
)]
pub struct Cli {
    /// TOML file with flag values. Use one table per command, such as `[serve]` or `[bench.gossip]`, and put global
    /// options before the first table. Flags override environment variables, which override the file. Empty variables
    /// are ignored, unless they restrict a push, a promotion, a token or a user. Without this option and `--data-dir`, administrative commands read /etc/grapevine/grapevine.toml if
    /// it exists.
    #[arg(long, global = true, value_name = "FILE", value_parser = path(), env = "GRAPEVINE_CONFIG", help_heading = GLOBAL_OPTIONS, display_order = 1000)]
    pub config: Option<PathBuf>,
    /// Log output format.
    #[arg(long, global = true, value_enum, ignore_case = true, default_value = "human", env = "GRAPEVINE_LOG_FORMAT",
        help_heading = GLOBAL_OPTIONS, display_order = 1001)]
    pub log_format: LogFormat,
    #[command(subcommand)]
    pub command: Command,
}

impl fmt::Debug for Cli {
    /// Omits the secrets that are plain strings, such as the broker's password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { config, log_format, command } = self;
        f.write_str(&secret::redact(&format!("Cli({config:?}, {log_format:?}, {command:?})")))
    }
}

/// Top-level `grapevine` commands, in the order of the help. `help::HEADINGS` groups them.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Publish a file or directory under a name.
    #[command(
        after_help = "If machines deploy the name, waits for the outcome. Other uploads wait only with `--wait` or `--min`.\n\n\
        Exit status:\n\n\
        - 0: published or unchanged and, after a wait, every expected machine (or `--min`) is done\n\
        - 1: a machine or a request failed, a rollout was aborted, or the name seems mistyped\n\
        - 2: invalid arguments, an unusable source or refused content; nothing was published\n\
        - 3: the rollout is paused, five minutes passed without progress, or `--wait` ran out\n\
        - 4: a newer version superseded the incomplete one\n\n\
        Examples:\n  \
        grapevine push app.conf --user alice\n  \
        grapevine push ./nginx --name web/nginx --exclude '*.log'\n  \
        grapevine push ./nginx --name web/nginx --detach\n  \
        grapevine push ./nginx --name web/nginx --dry-run\n  \
        grapevine push - --name reports/daily --wait --min 95% --json"
    )]
    Push(Push),
    /// Download an artifact.
    #[command(after_help = "Examples:\n  grapevine pull web/nginx\n  grapevine pull web/nginx old --version 7")]
    Pull(Pull),
    /// List your artifacts with their latest versions.
    #[command(after_help = "Examples:\n  grapevine ls\n  grapevine ls web/ --json")]
    Ls(List),
    /// List the versions and operations of an artifact or a service.
    #[command(after_help = "Shows their publishers, messages and outcomes.\n\n\
        Examples:\n  grapevine history web/nginx")]
    History(History),
    /// Show what differs between two versions of an artifact.
    #[command(
        after_help = "Lists up to 1,000 changed paths and modes, with the lines of text files of up to 128 KiB.\n\n\
        Examples:\n  grapevine diff web/nginx\n  grapevine diff web/nginx 4 7"
    )]
    Diff(Diff),
    /// Delete an artifact and all its versions.
    #[command(after_help = "Exits with status 2 if machines deploy it, even offline ones.\n\n\
        Examples:\n  grapevine rm web/nginx")]
    Rm(Remove),
    /// Show a service's health, or which machines have an artifact.
    #[command(after_help = "Exit status:\n\n\
        - 0: at least one machine is expected, and all are done and healthy; with `--operation`, it succeeded\n\
        - 1: a machine is unhealthy or not done, a rollout was aborted, there are no files, or a request failed\n\
        - 2: invalid arguments, or an unknown or ambiguous file or operation\n\
        - 3: the wait timed out and no machine has failed\n\
        - 4: a newer version or operation superseded the incomplete one\n\n\
        Examples:\n  \
        grapevine status\n  \
        grapevine status --service shop\n  \
        grapevine status app.conf --wait 2m\n  \
        grapevine status --operation op-mxkq3z7c --wait\n  \
        grapevine status alice/app.conf --version 8 --json --url https://files.example.com")]
    Status(Status),
    /// Show, set or clear the policy that stages an artifact's rollouts.
    #[command(
        after_help = "Without flags, shows the policy. Flags change only what they name. Outside a service, a new policy starts from \
        `--stages 1,100% --max-parallel 1 --max-failures 0 --soak 10s`.\n\n\
        Examples:\n  \
        grapevine policy web/nginx --stages 1,25%,100% --max-parallel 3 --soak 2m\n  \
        grapevine policy web/nginx --clear"
    )]
    Policy(PolicyFlags),
    /// Pause, resume or abort an artifact's rollout.
    #[command(
        subcommand,
        after_help = "`grapevine status NAME` shows the rollout.\n\nExamples:\n  grapevine rollout resume web/nginx"
    )]
    Rollout(Rollout),
    /// Publish a version under another name, without an upload.
    #[command(after_help = "Obeys the target's policy. Exit statuses are those of `push`.\n\n\
        Examples:\n  grapevine promote staging/app prod/app\n  \
        grapevine promote staging/app prod/app --version 7 --dry-run\n  \
        grapevine promote staging/app prod/app --with prod/worker=staging/worker")]
    Promote(Promote),
    /// Publish the content of an earlier version as a new version.
    #[command(
        after_help = "It is safe to repeat: that joins an open rollback, and changes nothing after a finished one. Under a policy, machines change within `max-parallel`, without stages, and the first soaks for up to 10 seconds. Exit statuses are those of `push`.\n\n\
        Examples:\n  grapevine rollback web/nginx\n  grapevine rollback web/nginx --from op-mxkq3z7c --now\n  grapevine rollback web/nginx --to 7"
    )]
    Rollback(Rollback),
    /// Refuse new releases of an artifact or a service.
    #[command(
        after_help = "Pushes and promotions of other content then exit with status 2. Rollbacks, restarts and an open \
        rollout continue.\n\nExamples:\n  grapevine lock shop -m incident-142"
    )]
    Lock(Lock),
    /// Allow releases of a locked artifact or service again.
    #[command(after_help = "Examples:\n  grapevine unlock shop")]
    Unlock(Unlock),
    /// Restart a service's machines, a few at a time.
    #[command(after_help = "The first failure blocks the other machines. Exit statuses are those of `push`.\n\n\
        Examples:\n  grapevine restart shop")]
    Restart(Restart),
    /// List a server's machines, or hold, drain or forget one.
    #[command(after_help = "Examples:\n  \
        grapevine machines\n  \
        grapevine machines --json --url https://files.example.com")]
    Machines(Machines),
    /// Print a server's live event stream.
    #[command(after_help = "Examples:\n  \
        grapevine watch\n  \
        grapevine watch https://files.example.com --json")]
    #[command(arg = url_flag())]
    Watch(Watch),
    /// Chart how a file's latest version spread to the peers.
    #[command(after_help = "Examples:\n  grapevine trace report.pdf --user alice")]
    #[command(visible_alias = "way")]
    #[command(arg = url_flag())]
    Trace(Trace),
    /// Run the server.
    #[command(after_help = "It has the REST API, dashboard, broker, bridge, local peers and concurrency lab.\n\n\
        Examples:\n  \
        grapevine serve\n  \
        grapevine serve --data-dir /var/lib/grapevine --port 8080 --peers 1\n  \
        grapevine serve --amqp-url amqp://guest:guest@127.0.0.1:5672/%2f")]
    Serve(Box<Serve>),
    /// Run a gossip peer, which downloads, exports and deploys.
    #[command(after_help = "Examples:\n  \
        grapevine peer --port 9101 --peer 127.0.0.1:9001\n  \
        grapevine peer --port 9101 --peer 127.0.0.1:9001 --data-dir data --export out\n  \
        grapevine peer --port 0 --peer 127.0.0.1:9001 --data-dir data --deploy ci/site=/srv/site --once")]
    Peer(Peer),
    /// Run a bridge that forwards updates from RabbitMQ to the peers.
    #[command(after_help = "Examples:\n  grapevine bridge --peer 127.0.0.1:9001 --peer 127.0.0.1:9002")]
    Bridge(Bridge),
    /// Manage cluster membership.
    #[command(subcommand)]
    #[command(after_help = "Membership authenticates and encrypts peer connections.\n\n\
        Examples:\n  \
        grapevine cluster init office\n  \
        grapevine cluster invite")]
    Cluster(Cluster),
    /// Manage API users and their grants.
    #[command(subcommand)]
    #[command(
        after_help = "With a server's URL and no `--data-dir`, these commands use the API, which takes an admin's token.\n\n\
        Examples:\n  grapevine user add alice --role admin\n  grapevine user grant bob operate 'ci/prod/*'"
    )]
    User(User),
    /// Manage API tokens.
    #[command(subcommand)]
    #[command(
        after_help = "With a server's URL and no `--data-dir`, these commands use the API, which takes an admin's token.\n\n\
        Examples:\n  grapevine token create alice"
    )]
    Token(TokenCommand),
    /// Back up a running server's data directory, or verify a backup.
    #[command(after_help = "An update keeps the state that it replaces for seven days.\n\n\
        Exit status:\n\n\
        - 0: the backup is complete and intact\n\
        - 1: files are damaged or missing, or an I/O error occurred\n\
        - 2: a directory is unsuitable, or has no valid manifest\n\n\
        Examples:\n  \
        grapevine backup /var/backups/grapevine\n  \
        grapevine backup --verify /var/backups/grapevine")]
    Backup(Backup),
    /// Create a server's data directory from a backup.
    #[command(after_help = "Never overwrites files.\n\n\
        Exits with status 2 if a directory is unsuitable or the backup is damaged.\n\n\
        Examples:\n  grapevine restore /var/backups/grapevine --data-dir /var/lib/grapevine")]
    Restore(Restore),
    /// Check a data directory for missing or corrupt data.
    #[command(after_help = "Exits with status 1 if problems remain.\n\n\
        Examples:\n  \
        grapevine fsck\n  \
        grapevine fsck --data-dir /var/lib/grapevine --repair")]
    Fsck(Fsck),
    /// Copy a stopped server's data to PostgreSQL and S3.
    #[command(after_help = "Copies files and accounts. Resumable; the source is not changed.\n\n\
        Exit status:\n\n\
        - 0: the copy is complete and verified\n\
        - 1: the copy failed; run the command again to resume\n\
        - 2: the source, database or bucket is unsuitable\n\n\
        Examples:\n  \
        grapevine migrate --database-url postgres://grapevine@db.example.com/grapevine --blob-url s3://bucket/grapevine")]
    Migrate(Migrate),
    /// Send the latest version of each file through the broker again.
    #[command(after_help = "Use it after the broker has lost messages. Safe to repeat.\n\n\
        Examples:\n  grapevine republish --since 12h")]
    #[command(arg = url_flag())]
    Republish(Republish),
    /// Check a configuration file.
    #[command(subcommand)]
    #[command(after_help = "Examples:\n  grapevine config check grapevine.toml")]
    Config(Config),
    /// Print a shell completion script.
    #[command(after_help = "Examples:\n  grapevine completions bash")]
    Completions(Completions),
    /// Write the manual pages.
    #[command(hide = true)]
    Man(Man),
    /// Run the concurrency lab.
    #[command(after_help = "Demonstrates producers, consumers, a semaphore, a lock and a race condition.\n\n\
        Examples:\n  grapevine concurrency --producers 4 --consumers 2 --permits 2")]
    Concurrency(Concurrency),
    /// Simulate an overlay with message loss, partitions or crashes.
    #[command(after_help = "The simulation runs in virtual time.\n\n\
        Examples:\n  grapevine simulate --scenario partition --peers 200 --seed 7")]
    Simulate(Simulate),
    /// Benchmark gossip and file transfer on this machine.
    #[command(subcommand)]
    #[command(after_help = "Examples:\n  \
        grapevine bench gossip\n  \
        grapevine bench content")]
    Bench(Bench),
}

/// CA options for outgoing TLS connections.
#[derive(Debug, Clone, Args)]
pub struct CaFlags {
    /// PEM file of CA certificates to trust for amqps, https and wss URLs, instead of the system trust store.
    #[arg(long, value_name = "FILE", value_parser = path(), env = "GRAPEVINE_CA_FILE")]
    pub ca_file: Option<PathBuf>,
}

/// Options shared by commands that connect to a server's API.
#[derive(Debug, Clone, Args)]
pub struct ClientFlags {
    /// API token, for servers with accounts. Prefer `GRAPEVINE_TOKEN`: other local users can see command-line
    /// arguments.
    #[arg(long, value_name = "TOKEN", env = "GRAPEVINE_TOKEN", help_heading = CONNECTION, hide_env_values = true)]
    pub token: Option<Token>,
    #[command(flatten, next_help_heading = CONNECTION)]
    pub authorities: CaFlags,
    /// HTTP proxy to connect through, such as `http://proxy.example:3128`. Without it, an https server is reached through
    /// `HTTPS_PROXY`, unless `NO_PROXY` lists it.
    #[arg(long, value_name = "URL", env = "GRAPEVINE_PROXY", help_heading = CONNECTION, hide_env_values = true)]
    pub proxy: Option<Proxy>,
    /// Send the token to another machine without TLS. Meant for a VPN.
    #[arg(long, env = "GRAPEVINE_ALLOW_PLAIN_HTTP", help_heading = CONNECTION)]
    pub allow_plain_http: bool,
}

/// The server to connect to, and the user to act as.
#[derive(Debug, Clone, Args)]
pub struct ServerFlags {
    /// Server URL.
    #[arg(long, value_name = "URL", default_value = DEFAULT_URL, env = "GRAPEVINE_URL", help_heading = CONNECTION, hide_env_values = true)]
    pub url: Endpoint,
    /// User name to send as `X-User-Id`. A server without accounts needs it to know whose artifact you mean, unless you
    /// write an existing name as `OWNER/NAME`.
    #[arg(long, value_name = "NAME", env = "GRAPEVINE_USER", help_heading = CONNECTION)]
    pub user: Option<UserId>,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Defines `--url` as an alternative to a positional URL. `config::load` copies its value to the command's `url` field.
fn url_flag() -> Arg {
    let flag = Arg::new(URL_FLAG).long("url").value_name("URL").env("GRAPEVINE_URL").hide_env_values(true);
    flag.value_parser(value_parser!(Endpoint))
        .help_heading(CONNECTION)
        .help("Server URL, instead of the positional argument")
}

impl Command {
    /// Returns the options of a command that begins an operation, and its `--min` if it has one.
    pub(crate) fn waiting(&mut self) -> Option<(&mut OperationFlags, Option<&mut Option<Quorum>>)> {
        match self {
            Self::Push(Push { waiting, .. })
            | Self::Promote(Promote { waiting, .. })
            | Self::Rollback(Rollback { waiting, .. }) => Some((&mut waiting.operation, Some(&mut waiting.min))),
            Self::Restart(Restart { waiting, min, .. }) => Some((waiting, Some(min))),
            Self::Machines(Machines {
                action: Some(MachineAction::Drain(flags) | MachineAction::Undrain(flags)),
                ..
            }) => Some((&mut flags.waiting, None)),
            _ => None,
        }
    }

    /// Returns an error message if the combination of flags is invalid.
    pub(crate) fn contradiction(&self) -> Option<String> {
        match self {
            Self::Serve(serve) => serve.validation_error(),
            Self::Bridge(bridge) => bridge.validation_error(),
            Self::Peer(peer) => peer.validation_error(),
            Self::Status(status) => status.validation_error(),
            Self::Push(flags) => flags.validation_error(),
            Self::Restart(flags) => flags.validation_error(),
            Self::Machines(flags) => flags.validation_error(),
            Self::Promote(Promote { waiting, .. }) | Self::Rollback(Rollback { waiting, .. }) => {
                waiting.validation_error()
            }
            Self::Policy(policy) => policy.validation_error(),
            Self::Migrate(migrate) => migrate.urls.validation_error(),
            Self::Pull(pull) => pull.validation_error(),
            Self::Concurrency(_)
            | Self::Ls(_)
            | Self::Rm(_)
            | Self::History(_)
            | Self::Watch(_)
            | Self::Trace(_)
            | Self::Diff(_)
            | Self::Rollout(_)
            | Self::Lock(_)
            | Self::Unlock(_)
            | Self::Simulate(_)
            | Self::Bench(_)
            | Self::Fsck(_)
            | Self::Backup(_)
            | Self::Restore(_)
            | Self::Config(_)
            | Self::Completions(_)
            | Self::Man(_)
            | Self::Cluster(_)
            | Self::User(_)
            | Self::Token(_)
            | Self::Republish(_) => None,
        }
    }

    /// Describes the values that are valid, but probably mistakes.
    pub(crate) fn warnings(&self) -> Vec<String> {
        match self {
            Self::Serve(serve) => serve.contents.content.warnings(),
            Self::Peer(peer) => peer.contents.content.warnings(),
            Self::Token(TokenCommand::Create(create)) => create.warnings(),
            _ => Vec::new(),
        }
    }

    /// A benchmark's child processes use their standard streams for control messages.
    pub fn log_output(&self) -> LogOutput {
        if matches!(self, Self::Bench(Bench::Child(_))) { LogOutput::Nowhere } else { LogOutput::Terminal }
    }

    /// Returns the data directory that an administrative command works in.
    pub(crate) fn administered_dir(&self) -> Option<&Path> {
        match self {
            Self::Fsck(Fsck { data_dir, .. })
            | Self::Backup(Backup { data_dir, verify: false, .. })
            | Self::Migrate(Migrate { data_dir, .. })
            | Self::Restore(Restore { data_dir, .. }) => Some(data_dir),
            Self::Cluster(command) => Some(command.data_dir()),
            Self::User(command) => command.place().local_dir(),
            Self::Token(command) => command.place().local_dir(),
            _ => None,
        }
    }
}

/// Monitoring options shared by `serve`, `peer` and `bridge`.
#[derive(Debug, Clone, Args)]
pub struct OpsFlags {
    /// Serve `/metrics`, `/health` and `/ready` at this address, without authentication or TLS. The responses contain
    /// no file names, user names or addresses.
    #[arg(long, value_name = "IP:PORT", value_parser = values::socket_address, env = "GRAPEVINE_OPS_LISTEN", help_heading = "Monitoring")]
    pub ops_listen: Option<SocketAddr>,
}

/// Overlay options shared by `serve` and `peer`.
#[derive(Debug, Clone, Args)]
pub struct OverlayFlags {
    /// Cluster name. Peers with a different name are rejected. A cluster member uses its cluster's name automatically.
    #[arg(long, default_value_t, value_name = "NAME", env = "GRAPEVINE_CLUSTER")]
    pub cluster: ClusterName,
    /// Let anyone use the ports that have no authentication: an API without accounts, peer ports without a cluster, and a
    /// peer's dashboard. They can read all files and, on API and peer ports, change or delete them. Never disables
    /// configured authentication.
    #[arg(long, env = "GRAPEVINE_ALLOW_UNAUTHENTICATED")]
    pub allow_unauthenticated: bool,
    /// Reject peers and bridges that use the legacy JSON-lines protocol, which supports neither cluster names nor
    /// authentication.
    #[arg(long, env = "GRAPEVINE_NO_JSON_LINES")]
    pub no_json_lines: bool,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }

    /// Replaces the placeholder in the `cluster join` example.
    const INVITATION: &str =
        "gv1.DjEyNy4wLjAuMTo5MTAxBGhvbWXJrhVjA9lg22eVSaTMwA6Qc5IAoYPr90ew3VL-sbliF_BeDVr6snMjJevQdVTeSHY";

    fn check_examples(command: &clap::Command, path: &str) {
        let help = command.get_after_help().map_or_default(ToString::to_string);
        let (_, examples) = help.split_once("Examples:\n").unwrap_or_default();
        assert!(!examples.is_empty(), "`{path}` has no example");
        for example in examples.lines().map(str::trim) {
            assert!(example.starts_with(path), "`{example}` is not an example of `{path}`");
            let line = example.replace("INVITATION", INVITATION);
            let cli = Cli::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{example}: {error}"));
            assert_eq!(cli.command.contradiction(), None, "{example}");
        }
        for child in command.get_subcommands().filter(|child| !child.is_hide_set()) {
            check_examples(child, &format!("{path} {}", child.get_name()));
        }
    }

    #[test]
    fn every_command_has_examples_that_parse() {
        check_examples(&Cli::command(), "grapevine");
    }

    fn check_headings(command: &clap::Command) {
        let ungrouped = command.get_arguments().filter(|arg| !arg.is_positional() && arg.get_help_heading().is_none());
        assert!(ungrouped.count() <= 9, "group the flags of `{}` under headings", command.get_name());
        command.get_subcommands().filter(|child| !child.is_hide_set()).for_each(check_headings);
    }

    #[test]
    fn long_lists_of_flags_are_grouped() {
        check_headings(&Cli::command());
    }

    #[test]
    fn serve_and_peer_flags_have_headings() {
        let root = Cli::command();
        for name in ["serve", "peer"] {
            for arg in root.find_subcommand(name).unwrap().get_arguments() {
                assert!(arg.get_help_heading().is_some(), "{name}: {} has no heading", arg.get_id());
            }
        }
    }
}
