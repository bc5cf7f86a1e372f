//! Starts a peer's deployments, and reads them again on SIGHUP, when the machine's labels change, and while one waits.

use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::error_chain::explain;
use grapevine_base::shutdown::Tasks;
use grapevine_deploy::deploy::service::Service;
use grapevine_deploy::deploy::{Deployer, Options};
use grapevine_net::pki::Cluster;
use shared::wire::labels::Labels;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::args::peer::Peer;
use crate::args::{Command, deploy};
use crate::commands::{BadInput, transfer_policy};
use crate::config::fleet::LabelledReader;
use crate::config::{self, ConfigError};

/// How often a deployment looks for the user, group or program that it waits for.
const LACK_INTERVAL: Duration = Duration::from_secs(2);

/// The requests to read the deployments again.
pub(super) struct Reloads {
    hang_ups: Signal,
    /// Whether the configuration can be read more than once, which a pipe cannot.
    has_file: bool,
}

impl Reloads {
    pub(super) fn listen(config_file: Option<PathBuf>) -> anyhow::Result<Self> {
        let hang_ups = signal(SignalKind::hangup()).context("failed to install signal handlers")?;
        Ok(Self { hang_ups, has_file: config_file.is_some_and(|path| path.is_file()) })
    }
}

/// Returns `None` for a peer that stores no files.
pub(super) fn start(
    flags: &Peer,
    cluster: &Cluster,
    reloads: Reloads,
    tasks: &Tasks,
) -> Result<Option<Arc<Deployer>>, BadInput> {
    let Some(data_dir) = &flags.data_dir else { return Ok(None) };
    let local = permitted(flags, cluster).map_err(|message| BadInput::Config(ConfigError::Flags(message)))?;
    let options = Options {
        keep_free_bytes: flags.contents.keep_free,
        is_one_run: flags.once,
        filter: transfer_policy(&flags.contents).follow,
        keeps_filter: flags.content_given || flags.contents.export.is_some() || flags.contents.on_held.is_some(),
        reader: cluster.labels().map(|labels| Arc::new(LabelledReader(labels)) as _),
    };
    // Before the first reading, so that no change is missed.
    let labels = cluster.labels();
    let deployer = Deployer::spawn(local.clone(), data_dir, options, tasks);
    let follow = follow(Arc::clone(&deployer), local, flags.clone(), cluster.clone(), reloads, labels);
    tasks.spawn(tasks.token().clone().run_until_cancelled_owned(Box::pin(follow)));
    Ok(Some(deployer))
}

/// Without signatures, any peer could publish the fleet configuration.
fn permitted(flags: &Peer, cluster: &Cluster) -> Result<Vec<Arc<Service>>, String> {
    let remedy = match cluster.role() {
        _ if flags.config_from.is_none() || cluster.requires_signatures() => return Ok(flags.local_services()),
        Some(_) => "run `grapevine cluster require-signatures` on the server, and start this peer once without it",
        None => "join one with `grapevine cluster join`",
    };
    Err(format!("config-from needs a cluster that requires signatures; {remedy}"))
}

async fn follow(
    deployer: Arc<Deployer>,
    mut local: Vec<Arc<Service>>,
    flags: Peer,
    cluster: Cluster,
    Reloads { mut hang_ups, has_file }: Reloads,
    mut labels: Option<watch::Receiver<Labels>>,
) {
    let mut is_reload_due = false;
    loop {
        let relabelled = async {
            let Some(labels) = &mut labels else { return pending().await };
            labels.changed().await
        };
        tokio::select! {
            Some(()) = hang_ups.recv() => is_reload_due = true,
            Some(completed) = complete(local.clone()) => {
                if deployer.reconfigure(Ok(completed.clone())).await {
                    local = completed;
                }
            }
            Ok(()) = relabelled => {
                // The runtime has already reported a panic.
                drop(deployer.refresh().await);
                continue;
            }
            else => return,
        }
        // It may have failed only for what the machine lacked.
        if is_reload_due {
            let latest = if has_file {
                read_again(&flags).await.and_then(|flags| permitted(&flags, &cluster))
            } else {
                Ok(local.clone())
            };
            if deployer.reconfigure(latest.clone()).await {
                local = latest.unwrap_or(local);
                is_reload_due = false;
            }
        }
    }
}

/// Waits until the machine has what one of `services` lacks. Returns `None` if none lacks anything.
async fn complete(services: Vec<Arc<Service>>) -> Option<Vec<Arc<Service>>> {
    while services.iter().any(|service| service.lack.is_some()) {
        sleep(LACK_INTERVAL).await;
        let known = services.clone();
        let retry = move || known.into_iter().map(|it| deploy::complete(&it).unwrap_or(it)).collect::<Vec<_>>();
        let completed = spawn_blocking(retry).await.ok()?;
        if completed != services {
            return Some(completed);
        }
    }
    None
}

/// Parses the process's arguments again, with the present content of the configuration file.
async fn read_again(flags: &Peer) -> Result<Peer, String> {
    let load = || config::load(std::env::args_os(), |name| std::env::var_os(name)).map_err(|error| explain(&error));
    match spawn_blocking(load).await.map_err(|error| explain(&error))??.cli.command {
        Command::Peer(peer) if peer.data_dir == flags.data_dir => Ok(peer),
        _ => Err("data-dir has changed, which needs a restart".to_owned()),
    }
}
