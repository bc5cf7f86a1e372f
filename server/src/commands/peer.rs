//! `grapevine peer`: runs a standalone peer with optional blob storage and dashboard.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use grapevine_api::limits::Limits;
use grapevine_api::middleware::exposure::Allowances;
use grapevine_api::monitor::{Components, Host};
use grapevine_api::peer_ui::{self, PeerUi};
use grapevine_api::{HttpConfig, listener};
use grapevine_base::events::Hub;
use grapevine_base::log_lines::Line;
use grapevine_base::shutdown::{StopSignals, Tasks};
use grapevine_base::transfer_policy::TransferPolicy;
use grapevine_deploy::deploy::Deployer;
use grapevine_deploy::export::Exporter;
use grapevine_net::pki::{Cluster, host_name};
use grapevine_p2p::peer::event_publisher::EventPublisher;
use grapevine_p2p::peer::known_files::KnownFiles;
use grapevine_p2p::peer::log::PeerLoggers;
use grapevine_p2p::peer::metrics::EventCounters;
use grapevine_p2p::peer::observer::Observers;
use grapevine_p2p::peer::status::StatusConfig;
use grapevine_p2p::peer::totals::PeerTotals;
use grapevine_p2p::peer::{self, PeerConfig, PeerHandle};
use grapevine_p2p::transfer::TransferConfig;
use grapevine_p2p::transfer::shared_blobs::SharedBlobs;
use grapevine_storage::blobs::BlobStore;
use grapevine_storage::store::startup::CATALOGUE_FILE;
use shared::wire::enrolment::Role;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tracing::info;

use crate::args::peer::Peer;
use crate::assets::DASHBOARD;
use crate::commands::data_dir::{close_to_others, lock};
use crate::commands::deployments::{self, Reloads};
use crate::commands::once::{self, Once, OnceError};
use crate::commands::{
    BadInput, MAX_OVERVIEW_FILES, SHUTDOWN_TIMEOUT, check_exposure, gossip_config, initial_sync, listen, membership,
    service, start_exporter, start_scrub, transfer_policy,
};

pub(super) async fn run(
    flags: Peer,
    config_file: Option<PathBuf>,
    mut signals: StopSignals,
    transfers: Option<Handle>,
) -> anyhow::Result<()> {
    let tasks = Tasks::default();
    let reloads = Reloads::listen(config_file)?;
    let data_dir = flags.data_dir.as_deref();
    refuse_catalogue(&flags)?;
    data_dir.into_iter().for_each(close_to_others);
    let host = Host { data_dir: flags.data_dir.clone(), export_dir: flags.contents.export.clone(), https: None };
    let monitor = service::start_monitor("peer", &flags.ops, host, &tasks).await?;
    // Only the operations listener reads this hub, for the membership's conditions.
    let hub = flags.ops.ops_listen.map(|_| Hub::of_a_peer(0));
    if flags.join.invitation.is_some() {
        monitor.set_waiting(Some("joining the cluster"));
    }
    let once = flags.once.then(|| Once::start(flags.once_timeout));
    if join(&flags, once, &mut signals).await?.is_break() {
        return Ok(());
    }
    let cluster = load_cluster(&flags).await?;
    let _lock = flags.data_dir.as_deref().map(lock).transpose()?;
    membership::spawn_maintenance(&cluster, data_dir, hub.as_ref(), &tasks);
    let address = SocketAddr::new(flags.host, flags.port);
    let listener = peer::listener::bind(address).map_err(|source| BadInput::Listen(address, source))?;
    let exporter = match &flags.data_dir {
        Some(dir) => start_exporter(&flags.contents, flags.contents.export_links, dir, &tasks).await?,
        None => None,
    };
    let deploying = Tasks::default();
    let deployer = deployments::start(&flags, &cluster, reloads, &deploying)?;
    let policy = policy(&flags, deployer.as_deref());
    let transfer = transfers.and_then(|runtime| start_store(&flags, &policy, runtime, &tasks));
    // Disable dashboard downloads in a cluster, where only servers know each file's permissions.
    let contents = transfer.as_ref().filter(|_| cluster.role().is_none()).map(|kept| BlobStore::at(kept.dir.clone()));
    let status = status_config(&flags, &cluster, exporter.as_deref(), deployer.as_deref());
    let config = peer_config(&flags, cluster, transfer);
    let totals = Arc::<PeerTotals>::default();
    let mut observers = observers(hub.as_ref().map(|_| totals.clone()), exporter.clone(), deployer.clone());
    if let Some(address) = flags.ui_listen {
        observers = start_dashboard(listen(address).await?, &flags, contents, observers, &tasks)?;
    }
    let has_contacts = !config.contacts.is_empty();
    let peer = peer::spawn(listener, config, status, observers, &[], &tasks).await?;
    // Again, for what a first start has created.
    data_dir.into_iter().for_each(close_to_others);
    service::report_started();
    let report_readiness = async {
        let is_monitored = hub.is_some();
        if let Some(hub) = hub {
            monitor.attach(Components::Peer { hub, status: peer.status(), totals, policy });
        }
        if is_monitored || deployer.is_some() {
            initial_sync::follow(&peer, has_contacts, deployer.as_deref(), &monitor).await;
        }
        std::future::pending().await
    };
    let outcome = tokio::select! {
        outcome = run_until_done(&peer, deployer.as_deref(), once, signals) => outcome,
        never = report_readiness => never,
    };
    service::report_stopping(&monitor);
    // A service that is soaking returns its slot now, which the peer must still report.
    deploying.shut_down(SHUTDOWN_TIMEOUT).await;
    peer.leave().await;
    tasks.shut_down(SHUTDOWN_TIMEOUT).await;
    Ok(outcome?)
}

/// Returns `None` for a peer without a data directory, which stores no content.
fn start_store(flags: &Peer, policy: &TransferPolicy, runtime: Handle, tasks: &Tasks) -> Option<TransferConfig> {
    let dir = flags.data_dir.as_deref()?;
    let depot = SharedBlobs::default();
    depot.zoning().set(flags.zone.clone());
    start_scrub(&flags.contents, dir, &depot, None, tasks);
    Some(TransferConfig { dir: dir.join("contents"), depot, rules: policy.clone(), runtime })
}

fn refuse_catalogue(flags: &Peer) -> Result<(), BadInput> {
    let of_server = flags.data_dir.as_deref().filter(|dir| dir.join(CATALOGUE_FILE).exists());
    of_server.map_or(Ok(()), |dir| Err(BadInput::Servers(dir.display().to_string())))
}

fn peer_config(flags: &Peer, cluster: Cluster, transfer: Option<TransferConfig>) -> PeerConfig {
    PeerConfig {
        transfer,
        advertise: flags.advertise,
        contacts: membership::contacts(&flags.contacts, &cluster),
        cluster,
        inject: flags.inject.clone(),
        data_dir: flags.data_dir.clone(),
        new_identity: flags.new_identity,
        gossip: gossip_config(&flags.overlay),
        ..PeerConfig::default()
    }
}

fn status_config(
    flags: &Peer,
    cluster: &Cluster,
    exporter: Option<&Exporter>,
    deployer: Option<&Deployer>,
) -> StatusConfig {
    StatusConfig {
        name: Some(flags.machine_name.as_deref().or(cluster.machine_name()).map_or_else(host_name, str::to_owned)),
        servers: flags.report_to.clone(),
        exports: exporter.map(Exporter::results),
        deployments: deployer.map(Deployer::results),
        is_ephemeral: flags.once,
        fleet: None,
    }
}

fn observers(
    totals: Option<Arc<PeerTotals>>,
    exporter: Option<Arc<Exporter>>,
    deployer: Option<Arc<Deployer>>,
) -> Observers {
    let always = Observers::default().and(PeerLoggers::default().of_a_peer()).and(Arc::new(EventCounters::default()));
    let optional = [
        totals.map(|totals| totals as _),
        exporter.map(|exporter| exporter as _),
        deployer.map(|deployer| deployer as _),
    ];
    optional.into_iter().flatten().fold(always, Observers::and)
}

/// Joins the cluster if invited. Breaks if a signal arrives first.
async fn join(flags: &Peer, once: Option<Once>, signals: &mut StopSignals) -> anyhow::Result<ControlFlow<()>> {
    let (data_dir, name) = (flags.data_dir.as_deref(), flags.machine_name.as_deref());
    tokio::select! {
        biased;
        joined = membership::join_if_invited(&flags.join, data_dir, name) => joined.map(ControlFlow::Continue),
        error = once::expire_enrolment(once) => Err(error.into()),
        () = signals.asked_to_stop() => once.map_or(Ok(ControlFlow::Break(())), |_| Err(OnceError::Interrupted.into())),
    }
}

/// Runs until a signal or, with `--once`, until everything is synchronised.
async fn run_until_done(
    peer: &PeerHandle,
    deployer: Option<&Deployer>,
    once: Option<Once>,
    mut signals: StopSignals,
) -> Result<(), OnceError> {
    let Some(once) = once else {
        signals.asked_to_stop().await;
        return Ok(());
    };
    tokio::select! {
        outcome = once::run(peer, deployer, once) => outcome,
        () = signals.asked_to_stop() => Err(OnceError::Interrupted),
    }
}

/// Loads the cluster membership, and checks that the listeners are not exposed without it.
async fn load_cluster(flags: &Peer) -> anyhow::Result<Cluster> {
    let cluster = membership::load(&flags.overlay.cluster, flags.data_dir.as_deref(), Role::Peer).await?;
    membership::refuse_new_identity(flags.new_identity, &cluster)?;
    check_exposure(flags.host, flags.overlay.allow_unauthenticated || cluster.role().is_some())?;
    if let Some(address) = flags.ui_listen {
        check_exposure(address.ip(), flags.overlay.allow_unauthenticated)?;
    }
    Ok(cluster)
}

fn policy(flags: &Peer, deployer: Option<&Deployer>) -> TransferPolicy {
    let policy = transfer_policy(&flags.contents);
    TransferPolicy { follow: deployer.map_or(policy.follow, Deployer::selection), ..policy }
}

/// Starts the peer's dashboard, offering downloads from `contents`. Returns `observers` plus the dashboard's own.
fn start_dashboard(
    listener: TcpListener,
    flags: &Peer,
    contents: Option<BlobStore>,
    observers: Observers,
    tasks: &Tasks,
) -> anyhow::Result<Observers> {
    let address = listener.local_addr().context("failed to get the listen address")?;
    let (hub, known) = (Hub::of_a_peer(MAX_OVERVIEW_FILES), Arc::new(KnownFiles::default()));
    let state = PeerUi { hub: hub.clone(), known: Arc::clone(&known), contents, tasks: tasks.clone() };
    let allowances = Allowances { unauthenticated: flags.overlay.allow_unauthenticated, plain_http: false };
    let config = HttpConfig::new(0, address.ip(), Vec::new()).allowing(allowances);
    let routes = peer_ui::router(state, config, DASHBOARD);
    listener::start(listener, routes, Limits::default(), None, tasks);
    info!("{}", Line::Ready(Some(("http", address))));
    Ok(observers.and(Arc::new(EventPublisher::new(hub, None))).and(known))
}
