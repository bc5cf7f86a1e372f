//! Command entry points. Each starts the components it needs and connects them with handles and channels.

use std::io::{ErrorKind, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use grapevine_api::public_url::BasePath;
use grapevine_base::hint::Hint;
use grapevine_base::shutdown::{StopSignals, Tasks};
use grapevine_base::throttle::Throttle;
use grapevine_base::transfer_policy::{Follow, TransferPolicy};
use grapevine_base::{os, rlimit};
use grapevine_bench::args::Bench;
use grapevine_client::publish::error::PublishError;
use grapevine_control::wire::lock::LockIn;
use grapevine_deploy::export::{self, ExportConfig, Exporter};
use grapevine_deploy::hook::Hook;
use grapevine_lab::concurrency;
use grapevine_lab::simulate::{self, SimulateError, SimulateOptions};
use grapevine_net::dial::HostPort;
use grapevine_net::pki::ClusterError;
use grapevine_net::tls::{Trust, TrustError};
use grapevine_p2p::host::HostStore;
use grapevine_p2p::transfer::scrub::{self, ScrubConfig};
use grapevine_p2p::transfer::shared_blobs::SharedBlobs;
use grapevine_pipeline::broker::BrokerError;
use grapevine_pipeline::broker::amqp::Amqp;
use grapevine_storage::accounts::AccountsError;
use grapevine_storage::installation::SetupError;
use grapevine_storage::store::Store;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::migration::MigrationError;
use grapevine_supervisor::store_feed::StoreFeed;
use shared::gossip::config::Config;
use shared::ids::ClusterName;
use shared::wire::enrolment::Role;
use shared::wire::lab::LabConfig;
use tokio::net::TcpListener;
use tracing::warn;

use crate::args::concurrency::Concurrency;
use crate::args::contents::{ContentFlags, ContentSelection};
use crate::args::fsck::Fsck;
use crate::args::peer::Peer;
use crate::args::serve::Serve;
use crate::args::setup::Config as ConfigCommand;
use crate::args::simulate::Simulate;
use crate::args::{CaFlags, Command, OverlayFlags};
use crate::backup::error::BackupError;
use crate::commands::data_dir::lock;
use crate::commands::runtime::{block_on, block_on_one_thread, with_transfer_threads};
use crate::config::ConfigError;
use crate::fsck::{self, FsckError};
use crate::output::Output;

mod access;
mod accounts;
mod backup;
mod bridge;
mod client;
mod cluster;
mod connection;
mod data_dir;
mod demo;
mod deployments;
mod export_dir;
mod https;
mod initial_sync;
mod membership;
mod names;
pub mod once;
mod operate;
mod peer;
mod publication;
mod rollback;
mod rollout;
mod runtime;
mod serve;
mod service;
mod setup;
mod shared_storage;
mod status;

/// Maximum number of files whose replicas the event bus tracks. At about 1 KiB per file, this uses up to 100 MiB.
const MAX_OVERVIEW_FILES: u32 = 100_000;
/// Time allowed for tasks to stop after the peers have left the overlay.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// A usage or configuration error. The process exits with status 2.
#[derive(Debug, thiserror::Error)]
pub enum BadInput {
    /// A non-loopback listen address has neither authentication nor `--allow-unauthenticated`.
    #[error(
        "refusing to listen on non-loopback address {0} without authentication. Protect peer ports with {init} or \
         `join`, or pass --allow-unauthenticated to let anyone in",
        init = Hint::local("cluster init")
    )]
    Exposed(IpAddr),
    /// The process runs as root, and cannot act as the user (given by UID) who owns the directory or a symlink to it.
    #[error(
        "refusing to run as root because {0} belongs to another user: prefix the command with `sudo -u \
         '#{1}'`, or make root the owner with `chown -R`"
    )]
    Others(String, u32),
    #[error("a password in the server URL and a token both need the Authorization header; omit one")]
    PasswordAndToken,
    #[error(
        "refusing to send credentials to {0} without TLS; use an https:// URL, or pass --allow-plain-http if a VPN \
         encrypts the traffic"
    )]
    PlainHttp(HostPort),
    #[error(
        "no server uses {0}, so nothing was changed; run this command in the server's working directory, or pass its \
         --data-dir. For a new server, first start it or run `grapevine cluster init`"
    )]
    NoServer(PathBuf),
    #[error("base path {0} conflicts with the server route {1}; choose another --base-path")]
    BasePath(BasePath, String),
    #[error("failed to listen on {0}{hint}", hint = port_in_use_hint(.1))]
    Listen(SocketAddr, #[source] std::io::Error),
    #[error("the data directory {0} is in use by another process; stop its server or peer first")]
    InUse(String),
    #[error("data directory {0} does not exist")]
    NoDirectory(String),
    /// A peer was given a server's data directory, where it would delete the server's blobs as unused.
    #[error("{0} is a server's data directory: use it with `grapevine serve`, or give this peer its own --data-dir")]
    Servers(String),
    #[error("{0} is not a Grapevine data directory")]
    NotData(String),
    /// The catalogue is missing, corrupt, or written by a newer release.
    #[error("{0}")]
    Catalogue(StoreError),
    /// The broker URL or queue name is invalid.
    #[error(transparent)]
    Broker(#[from] BrokerError),
    /// The cluster credentials are unusable, or the requested cluster operation is invalid.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("failed to read {0}")]
    Unreadable(PathBuf, #[source] std::io::Error),
    #[error("failed to parse {0} as a response from GET /files/ID/receipts")]
    NoReceipts(PathBuf, #[source] serde_json::Error),
    /// The recovery key read from standard input is malformed.
    #[error("{0}")]
    RecoveryKey(String),
    /// The accounts file is unusable, or the requested account change is invalid.
    #[error(transparent)]
    Accounts(#[from] AccountsError),
    #[error("cannot use --cluster {0}: this machine is a member of the cluster {1}")]
    OtherCluster(ClusterName, ClusterName),
    /// A new identity key would not match the machine's cluster certificate.
    #[error(
        "cannot use --new-identity: the cluster {0} identifies this machine by its key. If the data \
         directory is a copy, delete cluster/member.json and identity.key from it, then run {join}",
        join = Hint::local("cluster join INVITATION")
    )]
    NewIdentity(ClusterName),
    /// The machine's cluster role does not permit this command.
    #[error(
        "this command requires the role {needed}, but this machine has the role {role} in the cluster \
         {cluster}: run {leave}, then rejoin using an invitation created with --role {needed}",
        leave = Hint::local("cluster leave")
    )]
    Role { cluster: ClusterName, role: Role, needed: Role },
    #[error("failed to set up TLS")]
    Trust(#[from] TrustError),
    /// A file or machine name is unknown or ambiguous.
    #[error("{0}")]
    Unresolved(String),
    #[error("cannot export to {0}: {1}; choose another --export directory")]
    Export(PathBuf, String),
    /// A source, name, version or destination is unusable.
    #[error(transparent)]
    Publish(PublishError),
    #[error("failed to listen on {0} (--ops-listen)")]
    OpsListen(SocketAddr, #[source] std::io::Error),
    #[error(transparent)]
    Config(ConfigError),
    /// A backup or the directory to back up, restore to or start from is unsuitable.
    #[error(transparent)]
    Backup(BackupError),
    /// The URL of the shared database or bucket is invalid.
    #[error(transparent)]
    Backend(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Setup(#[from] SetupError),
    #[error(transparent)]
    Migration(MigrationError),
    /// The command cannot use a data directory whose files are in shared storage.
    #[error("this server's files are in PostgreSQL and S3, according to {0}; {1}")]
    Linked(PathBuf, &'static str),
}

fn port_in_use_hint(error: &std::io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::AddrInUse => " (use --port to choose another port)",
        _ => "",
    }
}

/// Runs a command to completion. `config` is the file that the process's arguments name, which a peer reads again on SIGHUP.
///
/// # Errors
/// Returns [`BadInput`] for usage and configuration errors, and other error types for runtime failures.
pub fn execute(command: Command, config: Option<PathBuf>) -> anyhow::Result<()> {
    if let Some(dir) = command.administered_dir() {
        data_dir::act_as_owner(dir)?;
    }
    match command {
        Command::Push(flags) => block_on(names::push(flags)),
        Command::Pull(flags) => block_on(names::pull(flags)),
        Command::Ls(flags) => block_on(names::list(flags)),
        Command::History(flags) => block_on(names::history(flags)),
        Command::Diff(flags) => block_on(names::diff(flags)),
        Command::Rm(flags) => block_on(names::remove(flags)),
        Command::Status(flags) => block_on(status::run(flags)),
        Command::Policy(flags) => block_on(rollout::policy(flags)),
        Command::Rollout(command) => block_on(rollout::control(command)),
        Command::Promote(flags) => block_on(names::promote(flags)),
        Command::Lock(flags) => {
            block_on(rollout::set_locks(flags.name, flags.common, Some(LockIn { message: flags.message })))
        }
        Command::Unlock(flags) => block_on(rollout::set_locks(flags.name, flags.common, None)),
        Command::Rollback(flags) => block_on(rollback::run(flags)),
        Command::Restart(flags) => block_on(operate::restart(flags)),
        Command::Machines(flags) => block_on(client::run_machines(flags)),
        Command::Watch(flags) => block_on(client::run_watch(flags)),
        Command::Trace(flags) => block_on(client::run_trace(flags)),
        Command::Serve(flags) => run_server(*flags),
        Command::Peer(flags) => run_peer(flags, config),
        Command::Bridge(flags) => block_on(async { bridge::run(flags, service_signals()?).await }),
        Command::Cluster(command) => block_on(cluster::run(command)),
        Command::User(command) => accounts::run_user(&command),
        Command::Token(command) => accounts::run_token(command),
        Command::Backup(flags) => backup::back_up(&flags),
        Command::Restore(flags) => backup::restore(&flags),
        Command::Fsck(flags) => run_fsck(&flags),
        Command::Migrate(flags) => block_on(shared_storage::migrate(flags)),
        Command::Republish(flags) => block_on(client::run_republish(flags)),
        Command::Config(ConfigCommand::Check(flags)) => setup::check_config(&flags),
        Command::Completions(flags) => setup::print_completions(&flags),
        Command::Man(flags) => setup::write_man_pages(&flags),
        Command::Concurrency(flags) => run_lab(&flags),
        Command::Simulate(flags) => Ok(run_simulation(&flags)?),
        Command::Bench(Bench::Child(flags)) if !flags.has_several() => {
            block_on_one_thread(run_bench(Bench::Child(flags)))
        }
        Command::Bench(command) => block_on(run_bench(command)),
    }
}

/// Reports flags that are valid one by one, but not together or not for this target.
fn bad_flag(error: impl std::fmt::Display) -> anyhow::Error {
    BadInput::Publish(PublishError::Refused(error.to_string())).into()
}

fn run_server(flags: Serve) -> anyhow::Result<()> {
    let open_files = rlimit::raise_limit();
    with_transfer_threads(|transfers| {
        block_on(async { serve::run(flags, service_signals()?, open_files, transfers).await })
    })
}

fn run_peer(flags: Peer, config: Option<PathBuf>) -> anyhow::Result<()> {
    if !os::IS_LINUX {
        warn!(
            "run production peers on Linux: on {}, a peer cannot manage units or drain ports, and may delete a release \
             that a process still uses",
            std::env::consts::OS
        );
    }

    let stores_files = flags.data_dir.is_some();
    // A peer runs as a single task, so moving it between threads would only add overhead.
    let run = |transfers| block_on_one_thread(async { peer::run(flags, config, service_signals()?, transfers).await });
    if stores_files { with_transfer_threads(|transfers| run(Some(transfers))) } else { run(None) }
}

/// Services call this before they start any component, so that shutdown is always graceful.
fn service_signals() -> anyhow::Result<StopSignals> {
    StopSignals::take(true).context("failed to install signal handlers")
}

fn run_fsck(flags: &Fsck) -> anyhow::Result<()> {
    if !flags.data_dir.is_dir() {
        return Err(BadInput::NoDirectory(flags.data_dir.display().to_string()).into());
    }
    if crate::backup::is_backup(&flags.data_dir) {
        return Err(BadInput::Backup(BackupError::IsABackup(flags.data_dir.clone())).into());
    }
    shared_storage::refuse_linked(&flags.data_dir, "fsck checks only embedded storage")?;
    if !fsck::is_data_dir(&flags.data_dir) {
        return Err(BadInput::NotData(flags.data_dir.display().to_string()).into());
    }
    let _lock = lock(&flags.data_dir)?;
    match fsck::run(&flags.data_dir, flags.repair, &mut Output::default()) {
        Err(FsckError::Newer(error)) => Err(BadInput::Catalogue(error).into()),
        checked => Ok(checked?),
    }
}

async fn run_bench(flags: Bench) -> anyhow::Result<()> {
    anyhow::ensure!(os::IS_LINUX, "the benchmarks need Linux, because they measure through /proc");
    grapevine_bench::start(flags, &mut Output::default()).await
}

fn run_simulation(flags: &Simulate) -> Result<(), SimulateError> {
    let &Simulate { scenario, peers, seed, runs, json } = flags;
    simulate::run(SimulateOptions { scenario, peers, seed, runs, json }, &mut Output::default())
}

fn run_lab(flags: &Concurrency) -> anyhow::Result<()> {
    let config = LabConfig {
        producers: flags.producers,
        consumers: flags.consumers,
        packets: flags.items,
        permits: flags.permits,
        queue_capacity: flags.queue,
        work_ms: flags.pace,
        race_threads: flags.race_threads,
        race_ms: flags.race_ms,
        seed: flags.seed,
    };
    let mut out = Output::default();
    if flags.json {
        let run = concurrency::run_in_terminal(config, &mut std::io::sink())?;
        writeln!(out, "{}", serde_json::to_string(&run)?)?;
    } else {
        concurrency::run_in_terminal(config, &mut out)?;
    }
    Ok(())
}

async fn listen(address: SocketAddr) -> Result<TcpListener, BadInput> {
    TcpListener::bind(address).await.map_err(|source| BadInput::Listen(address, source))
}

/// Configures the RabbitMQ client. Invalid settings fail here, before any component starts.
fn amqp(url: &str, queue: &str, ca_flags: &CaFlags) -> Result<Amqp, BadInput> {
    let broker = Amqp::new(url, queue)?;
    Ok(match load_trust_roots(broker.is_encrypted(), ca_flags)? {
        Some(trust) => broker.with_trust(trust),
        None => broker,
    })
}

/// Loads the TLS trust roots if `needed`. An explicit `--ca-file` is always loaded, to validate it.
fn load_trust_roots(needed: bool, ca_flags: &CaFlags) -> Result<Option<Trust>, BadInput> {
    let ca_file = ca_flags.ca_file.as_deref();
    Ok(if needed || ca_file.is_some() { Some(Trust::new(ca_file)?) } else { None })
}

fn gossip_config(overlay: &OverlayFlags) -> Config {
    Config { original: !overlay.no_json_lines, ..Config::default() }
}

/// Starts the exporter if `--export` or `--on-held` is set. The caller registers it as a peer observer.
async fn start_exporter(
    flags: &ContentFlags,
    uses_links: bool,
    data_dir: &Path,
    tasks: &Tasks,
) -> anyhow::Result<Option<Arc<Exporter>>> {
    let program = flags.on_held.clone().map(|path| Hook { path, limit: flags.on_held_limit });
    if flags.export_links && flags.export.is_none() {
        warn!("--export-links has no effect without --export");
    }
    if flags.export.is_none() && program.is_none() {
        return Ok(None);
    }
    if let Some(export) = &flags.export {
        export_dir::check(export, data_dir)?;
    }
    let exporter = Arc::new(Exporter::new(&transfer_policy(flags)).with_hard_links(uses_links));
    let token = tasks.token().clone();
    let config = ExportConfig { state: data_dir.join(export::STATE_FILE), folder: flags.export.clone(), program };
    let work = export::start(config, Arc::clone(&exporter), token).await.context("failed to start exporting files")?;
    tasks.spawn(work);
    Ok(Some(exporter))
}

fn transfer_policy(flags: &ContentFlags) -> TransferPolicy {
    TransferPolicy {
        follow: match &flags.content {
            ContentSelection::All => Follow::All,
            ContentSelection::None => Follow::Nothing,
            ContentSelection::Matching(pattern) => Follow::Filter([pattern.clone()].into_iter().collect()),
            ContentSelection::Filter(filter) => Follow::Filter(filter.clone()),
        },
        up: Throttle::new(flags.upload_limit).into(),
        down: Throttle::new(flags.download_limit).into(),
        quota_bytes: flags.disk_quota,
        keep_free_bytes: flags.keep_free,
    }
}

fn start_scrub(flags: &ContentFlags, data_dir: &Path, blobs: &SharedBlobs, store: Option<Store>, tasks: &Tasks) {
    let config = ScrubConfig {
        data_dir: data_dir.to_owned(),
        interval: flags.scrub_interval,
        bytes_per_second: flags.scrub_limit,
    };
    let store = store.map(|store| Arc::new(StoreFeed(store)) as Arc<dyn HostStore>);
    tasks.spawn(scrub::run(config, blobs.clone(), store, tasks.token().clone()));
}

fn check_exposure(host: IpAddr, is_allowed: bool) -> Result<(), BadInput> {
    if host.is_loopback() || is_allowed { Ok(()) } else { Err(BadInput::Exposed(host)) }
}
