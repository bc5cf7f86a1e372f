//! `grapevine serve`: runs the store, event bus, local peers, broker, bridge, lab and API in one process.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use grapevine_api::downloads::{INSTALLER, Offer};
use grapevine_api::headers::forwarded::Proxies;
use grapevine_api::headers::idempotency::InFlightKeys;
use grapevine_api::limits::Limits;
use grapevine_api::middleware::exposure::Allowances;
use grapevine_api::monitor::Host;
use grapevine_api::monitor::Monitor;
use grapevine_api::notify::{Notifier, ReceiverUrl};
use grapevine_api::public_url::AllowedHost;
use grapevine_api::{AppState, HttpConfig, listener};
use grapevine_base::blocking::spawn_blocking;
use grapevine_base::events::Hub;
use grapevine_base::hint::Hint;
use grapevine_base::log_lines::Line;
use grapevine_base::rlimit;
use grapevine_base::shutdown::{StopSignals, Tasks};
use grapevine_fleet::{Fleet, FleetConfig};
use grapevine_lab::concurrency::Lab;
use grapevine_net::dial::HostPort;
use grapevine_net::pki::{Cluster, host_name};
use grapevine_net::tls::{ServerCertificate, Trust};
use grapevine_pipeline::bridge::BridgeConfig;
use grapevine_pipeline::broker::amqp::Amqp;
use grapevine_pipeline::broker::amqp::inspector::Depths;
use grapevine_pipeline::broker::embedded::Embedded;
use grapevine_pipeline::queue_monitor::{self, QueueMonitorConfig};
use grapevine_pipeline::services::AnyBroker;
use grapevine_storage::accounts;
use grapevine_storage::store::error::StoreError;
use grapevine_storage::store::{Store, StoreConfig};
use grapevine_supervisor::supervisor::{LocalBlobConfig, Supervisor, SupervisorConfig};
use grapevine_supervisor::{repair, resigning};
use shared::wire::condition::Condition;
use shared::wire::enrolment::Role;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use crate::args::limits::LimitFlags;
use crate::args::serve::Serve;
use crate::assets::DASHBOARD;
use crate::backup::recovery::{self, Recovery};
use crate::commands::data_dir::{close_to_others, lock};
use crate::commands::shared_storage::Checked;
use crate::commands::{
    BadInput, MAX_OVERVIEW_FILES, SHUTDOWN_TIMEOUT, access, amqp, demo, gossip_config, https, listen, load_trust_roots,
    membership, service, shared_storage, start_exporter, start_scrub, transfer_policy,
};
use crate::config::fleet::preview::PREDICTOR;

/// Shutdown timeout for the bridge, which only has pending waits to cancel.
const BRIDGE_STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for closing the catalogue, which checkpoints a WAL of a few MiB.
const STORE_CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(
    mut flags: Serve,
    mut signals: StopSignals,
    open_files: u64,
    transfers: Handle,
) -> anyhow::Result<()> {
    let tasks = Tasks::default();
    let is_restored = recovery::check_marker(&flags.data_dir).map_err(BadInput::Backup)?;
    close_to_others(&flags.data_dir);
    let cluster = membership::load(&flags.overlay.cluster, Some(&flags.data_dir), Role::Api).await?;
    membership::refuse_new_identity(flags.new_identity, &cluster)?;
    let storage = shared_storage::check(&flags.storage, &flags.data_dir, &cluster);
    let Some(storage) = unless_stopped(&mut signals, storage).await.transpose()? else { return Ok(()) };
    let requires_auth = requires_auth(&flags, storage.as_ref())?;
    let (peer_host, cluster) = access::peer_ports(&flags, cluster, requires_auth)?;
    check_base_path(&flags)?;
    let certificate = https::certificate(&flags, &tasks)?;
    let notifier = notifier(&flags)?;
    flags.allowed_host.extend(AllowedHost::own(flags.port));
    let broker = flags.amqp_url.as_deref().map(|url| amqp(url, &flags.queue, &flags.authorities)).transpose()?;
    // Bind first, so that clients connecting during startup wait instead of being refused.
    let listener = listen(SocketAddr::new(flags.host, flags.port)).await?;
    let bound = listener.local_addr().context("failed to get the listen address")?;
    let _lock = lock(&flags.data_dir)?;
    let monitor = service::start_monitor("serve", &flags.ops, host(&flags, certificate.clone()), &tasks).await?;
    let hub = Hub::new(MAX_OVERVIEW_FILES, !flags.no_bridge);
    // The integrity check of a large catalogue is slow and safe to abandon on shutdown.
    let Some(store) = unless_stopped(&mut signals, open_store(&flags, storage, &hub)).await.transpose()? else {
        return Ok(());
    };
    shared_storage::record_cluster(&store, &cluster).await?;
    store.start_upkeep(&tasks);
    let accounts = shared_storage::follow_accounts(&flags.data_dir, &store, &tasks).await?;
    access::follow(accounts.clone(), &cluster, monitor.clone(), &tasks);
    membership::spawn_maintenance(&cluster, Some(&flags.data_dir), Some(&hub), &tasks);
    let limits = limits(&flags, open_files, &hub);
    let config = supervisor_config(&flags, peer_host, cluster, &store, transfers);
    let supervisor = start_supervisor(&flags, config, &store, (open_files, is_restored), &hub, &tasks).await?;
    let config = http_config(&flags, limits, certificate.is_some(), bound);
    let announcer = notifier.attach(&store, supervisor.fleet(), &config, bound, &monitor);
    supervisor.fleet().drive_rollouts_in(store.clone());
    demo::equip(&supervisor, &flags, requires_auth);
    let started = unless_stopped(&mut signals, supervisor.begin(flags.peers, &hub, &tasks)).await.transpose();
    let Some(()) = started.context("failed to start the local peers")? else {
        ShutdownSequence { bridge: None, supervisor, tasks, store }.run().await;
        return Ok(());
    };

    // Again, for what a first start has created.
    close_to_others(&flags.data_dir);
    catch_up(&flags, is_restored, &store, &supervisor, &hub, &tasks).await;
    let bridge_tasks = tasks.child();
    let parts = PipelineParts::new(&store, &hub, &supervisor, (&tasks, &bridge_tasks));
    let (bridge, depths) = parts.start_with(&flags, broker.clone())?;
    let lab = Lab::new(hub.clone());
    let scheme = if certificate.is_some() { "https" } else { "http" };
    let advice = advice(&flags, &supervisor, &format!("{scheme}://{bound}"), requires_auth);
    let state = AppState {
        lab: lab.clone(),
        rabbit: broker,
        depths,
        keys: InFlightKeys::default(),
        accounts,
        config,
        store: store.clone(),
        hub: hub.clone(),
        swarm: supervisor.clone(),
        tasks: tasks.clone(),
    };
    let router = PREDICTOR.serve(announcer.serve(grapevine_api::router(state, DASHBOARD, &monitor), &tasks));
    demo::prepare(&router, &store, &supervisor).await?;
    log_ready(scheme, bound, &advice);
    listener::start(listener, router, limits, certificate, &tasks);
    service::report_started();

    signals.asked_to_stop().await;
    stop_activity(&monitor, &hub, &bridge_tasks, lab).await;
    ShutdownSequence { bridge, supervisor, tasks, store }.run().await;
    Ok(())
}

/// Begins to decide the operations, and compares the catalogue with what the peers have. After a restore, the recovery
/// continues in the background.
async fn catch_up(flags: &Serve, is_restored: bool, store: &Store, supervisor: &Supervisor, hub: &Hub, tasks: &Tasks) {
    supervisor.fleet().decide_operations_in(store.clone());
    if is_restored {
        let data_dir = flags.data_dir.clone();
        Recovery { data_dir, store: store.clone(), supervisor: supervisor.clone(), hub: hub.clone() }.start(tasks);
    } else {
        reconcile_with_peers(store, supervisor).await;
    }
}

/// Must precede the [`ShutdownSequence`].
async fn stop_activity(monitor: &Monitor, hub: &Hub, bridge_tasks: &Tasks, lab: Lab) {
    info!("stopping");
    service::report_stopping(monitor);
    hub.close();
    bridge_tasks.cancel();
    // Joins the lab's threads, which stop within milliseconds.
    drop(spawn_blocking(move || lab.stop()).await);
}

fn notifier(flags: &Serve) -> anyhow::Result<Notifier> {
    // The file may be meant only for a private broker.
    let trust = flags
        .notify
        .iter()
        .any(ReceiverUrl::is_encrypted)
        .then(|| Trust::with_system(flags.authorities.ca_file.as_deref()));
    // It is invalid input even if nothing needs it.
    load_trust_roots(false, &flags.authorities)?;
    Notifier::new(
        &flags.notify,
        trust.transpose().map_err(BadInput::from)?.as_ref(),
        flags.allowed_host.first().cloned(),
    )
    .context("failed to set up --notify")
}

fn host(flags: &Serve, https: Option<ServerCertificate>) -> Host {
    Host { data_dir: Some(flags.data_dir.clone()), export_dir: flags.contents.export.clone(), https }
}

/// Also tells `cluster invite` about the downloads.
fn http_config(flags: &Serve, limits: Limits, uses_tls: bool, bound: SocketAddr) -> HttpConfig {
    if let Some(directory) = flags.downloads.as_ref().filter(|directory| !directory.join(INSTALLER).is_file()) {
        warn!("--downloads {} has no {INSTALLER}; copy the files of `make dist` there", directory.display());
    }
    let config = HttpConfig::new(flags.max_upload_bytes, flags.host, flags.allowed_host.clone())
        .with_origins(&flags.allowed_origin)
        .under(flags.base_path.clone())
        .with_limits(limits)
        .behind(Proxies::new(flags.trusted_proxy.clone(), flags.user_header.clone()))
        .without_experiments(flags.no_experiments)
        .with_downloads(flags.downloads.clone())
        .allowing(Allowances {
            unauthenticated: flags.overlay.allow_unauthenticated,
            plain_http: flags.allow_plain_http,
        })
        .encrypting(uses_tls);
    if let Err(error) = Offer::save(&config, bound, &flags.data_dir) {
        warn!("failed to record --downloads for `cluster invite`: {error}");
    }
    config
}

/// Returns whether the API will require authentication.
fn requires_auth(flags: &Serve, storage: Option<&Checked>) -> Result<bool, BadInput> {
    // A database without accounts takes over those in the data directory.
    let has_accounts = storage.is_some_and(|storage| storage.has_accounts)
        || accounts::load(&flags.data_dir)?.is_some()
        || accounts::is_marked(&flags.data_dir);
    Ok(has_accounts || flags.user_header.is_some())
}

/// Rejects a base path that shadows a route.
fn check_base_path(flags: &Serve) -> anyhow::Result<()> {
    if let Some(path) = grapevine_api::conflicting_route(&flags.base_path) {
        return Err(BadInput::BasePath(flags.base_path.clone(), path).into());
    }
    Ok(())
}

/// Republishes updates that peers have lost and reports versions missing from the catalogue. Runs before the API
/// starts, so that clients cannot modify a file for which peers have a newer version.
async fn reconcile_with_peers(store: &Store, supervisor: &Supervisor) {
    store.tell_forgetful_peers().await;
    if let Some(known) = resigning::authentic_entries(supervisor).await {
        store.compare(&known).await;
    }
}

fn log_ready(scheme: &str, bound: SocketAddr, advice: &[String]) {
    info!("{}", Line::Ready(Some((scheme, bound))));
    for line in advice {
        info!("{line}");
    }
}

/// Returns the next steps for the operator. They exclude accounts during the demonstration, which the first user ends.
fn advice(flags: &Serve, supervisor: &Supervisor, url: &str, requires_auth: bool) -> Vec<String> {
    let mut lines = Vec::new();
    if !requires_auth && supervisor.workload().get().is_none() {
        let add = Hint::local("user add NAME --role admin");
        lines.push(format!("the API is unauthenticated and trusts the X-User-Id header; run {add} to require tokens"));
    }
    if flags.demo {
        lines.extend(demo::advice(supervisor, url, &flags.data_dir));
    }
    lines
}

/// Awaits `work`, or drops it and returns `None` if a shutdown signal arrives first.
async fn unless_stopped<T>(signals: &mut StopSignals, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        done = work => Some(done),
        () = signals.asked_to_stop() => {
            info!("stopping");
            None
        }
    }
}

/// The components to shut down, in order.
struct ShutdownSequence {
    /// The bridge task, which must already be cancelled.
    bridge: Option<JoinHandle<()>>,
    supervisor: Supervisor,
    tasks: Tasks,
    store: Store,
}

impl ShutdownSequence {
    async fn run(self) {
        if let Some(bridge) = self.bridge {
            // Stop the bridge before its peers leave, or it would report a failure. The runtime has already reported
            // any panic.
            drop(timeout(BRIDGE_STOP_TIMEOUT, bridge).await);
        }
        self.supervisor.close().await;
        self.tasks.shut_down(SHUTDOWN_TIMEOUT).await;
        self.store.close(STORE_CLOSE_TIMEOUT).await;
    }
}

async fn open_store(flags: &Serve, storage: Option<Checked>, hub: &Hub) -> anyhow::Result<Store> {
    let config = StoreConfig {
        reserve_bytes: flags.disk_reserve_bytes,
        new_catalogue: flags.new_catalogue,
        keep_versions: flags.keep_versions,
        new_identity: flags.new_identity,
    };
    let opened = match storage {
        Some(storage) => {
            Store::open_shared(&flags.data_dir, config, storage.config, storage.database_url, hub.clone()).await
        }
        None => Store::open(&flags.data_dir, config, hub.clone()).await,
    };
    match opened {
        Err(StoreError::Setup(error)) if !error.is_outage() => Err(BadInput::from(error).into()),
        Err(
            error @ (StoreError::NoCatalogue { .. }
            | StoreError::EmptyCatalogue { .. }
            | StoreError::DamagedCatalogue { .. }
            | StoreError::NewerCatalogue { .. }),
        ) => Err(BadInput::Catalogue(error).into()),
        Ok(store) if !flags.keep_versions_given => {
            store.keep_inherited_versions();
            Ok(store)
        }
        opened => opened.context("failed to open the store"),
    }
}

/// Builds the HTTP limits from flags, capping connections to fit the open file limit.
fn limits(flags: &Serve, open_files: u64, hub: &Hub) -> Limits {
    let limits = Limits::of(&flags.limits);
    let capacity = rlimit::connections_within(open_files, flags.peers);
    let connections = limits.connections.min(usize::try_from(capacity).unwrap_or(usize::MAX));
    if connections < limits.connections {
        hub.raise(
            Condition::FewOpenFiles,
            format!(
                "the open file limit of {open_files} allows only {connections} connections instead of {}; \
                 raise it (ulimit -n, LimitNOFILE=) or lower --max-connections",
                limits.connections
            ),
        );
    }
    Limits { connections, ..limits }
}

/// Starts the exporter, the roster and the supervisor of the peers that use them.
async fn start_supervisor(
    flags: &Serve,
    mut config: SupervisorConfig,
    store: &Store,
    (open_files, is_restored): (u64, bool),
    hub: &Hub,
    tasks: &Tasks,
) -> anyhow::Result<Supervisor> {
    // An edit through a link would corrupt the store, which may have the only copy.
    let uses_links = flags.contents.export_links && flags.own_copies;
    if flags.contents.export_links && !uses_links {
        warn!("--export-links needs --own-copies on a server; exporting copies");
    }
    let exporter = start_exporter(&flags.contents, uses_links, &flags.data_dir, tasks).await?;
    let fleet = FleetConfig {
        server: store.key().peer(),
        cluster: config.cluster.clone(),
        expiry: flags.machine_expiry,
        // Leave descriptors for the API and for transfers.
        max_connections: usize::try_from(open_files / 2).unwrap_or(usize::MAX),
    };
    if is_restored {
        let data_dir = flags.data_dir.clone();
        spawn_blocking(move || grapevine_fleet::store::forget_reports(&data_dir)).await??;
        store.abandon_restarts().await?;
    }
    let fleet = Fleet::open(fleet, flags.data_dir.clone(), hub.clone(), tasks).await?;
    if let Some(db) = store.shared_db() {
        fleet.share(db.clone()).await.context("failed to load the shared roster")?;
    }
    fleet.record_deployments_in(store.clone()).await.context("failed to load the live versions")?;
    fleet.presume_slots(store, is_restored).await.context("failed to reserve the machines' slots")?;

    // An address in the backup may have passed to another fleet. Only a cluster would keep that one out if it were a seed.
    let mut recalled = if is_restored { recovery::contacts(&fleet) } else { Vec::new() };
    if config.cluster.role().is_some() {
        config.contacts.append(&mut recalled);
    }

    let name = flags.machine_name.as_deref().or(config.cluster.machine_name()).map_or_else(host_name, str::to_owned);
    let supervisor = Supervisor::start(config, exporter, hub.clone(), fleet, name, flags.advertise, tasks);
    supervisor.recall(recalled.iter().filter_map(HostPort::addr).collect()).await?;
    supervisor.shared_blobs().zoning().set(flags.zone.clone());
    Ok(supervisor)
}

fn supervisor_config(
    flags: &Serve,
    host: IpAddr,
    cluster: Cluster,
    store: &Store,
    runtime: Handle,
) -> SupervisorConfig {
    let contents = LocalBlobConfig {
        store: store.clone(),
        own_copies: flags.own_copies,
        rules: transfer_policy(&flags.contents),
        runtime,
    };
    SupervisorConfig {
        host,
        first_port: flags.peer_port,
        limit: flags.max_peers,
        data_dir: Some(flags.data_dir.join("peers")),
        new_identity: flags.new_identity,
        contacts: membership::contacts(&flags.contacts, &cluster),
        cluster,
        gossip: gossip_config(&flags.overlay),
        contents: Some(contents),
    }
}

type DepthWatch = watch::Receiver<Option<Depths>>;

/// Handles needed to start the pipeline from the outbox through the broker to the peers.
struct PipelineParts<'a> {
    store: &'a Store,
    hub: &'a Hub,
    supervisor: &'a Supervisor,
    tasks: &'a Tasks,
    /// A separate task group, so that the bridge can stop first.
    bridge_tasks: &'a Tasks,
    /// The time from which the bridge should be its queue's only consumer.
    alone_from: watch::Sender<Option<Instant>>,
}

impl<'a> PipelineParts<'a> {
    fn new(
        store: &'a Store,
        hub: &'a Hub,
        supervisor: &'a Supervisor,
        (tasks, bridge_tasks): (&'a Tasks, &'a Tasks),
    ) -> Self {
        Self { store, hub, supervisor, tasks, bridge_tasks, alone_from: watch::Sender::new(None) }
    }

    /// Starts the pipeline on RabbitMQ or, with `None`, on the embedded broker.
    fn start_with(
        &self,
        flags: &Serve,
        broker: Option<Amqp>,
    ) -> anyhow::Result<(Option<JoinHandle<()>>, Option<DepthWatch>)> {
        Ok(match broker {
            Some(broker) => {
                (self.start(flags, AnyBroker::Amqp(broker.clone()))?, Some(self.start_queue_monitor(broker)))
            }
            None => (self.start(flags, AnyBroker::Embedded(Embedded::default()))?, None),
        })
    }

    /// Starts the RabbitMQ queue monitor and returns a receiver for the queue depths.
    fn start_queue_monitor(&self, broker: Amqp) -> DepthWatch {
        let (sender, depths) = watch::channel(None);
        let (store, hub, alone_from) = (self.store.clone(), self.hub.clone(), self.alone_from.subscribe());
        let parts = queue_monitor::QueueMonitorDeps { broker, store, hub, depths: sender, alone_from };
        let (supervisor, token) = (self.supervisor.clone(), self.tasks.token().clone());
        let origin = move || {
            let supervisor = supervisor.clone();
            async move { supervisor.trusted().await }
        };
        let cluster = self.supervisor.cluster().clone();
        self.tasks.spawn(queue_monitor::run(parts, cluster, origin, QueueMonitorConfig::default(), token));
        depths
    }

    /// Starts the relay, outbox depth monitor, scrub, repair, re-signing and bridge. Returns the bridge task, if any.
    fn start(&self, flags: &Serve, broker: AnyBroker) -> anyhow::Result<Option<JoinHandle<()>>> {
        let cluster = self.supervisor.cluster().clone();
        let bridge = if flags.no_bridge {
            None
        } else {
            let config = BridgeConfig::new(&cluster, self.alone_from.clone())?;
            let config = BridgeConfig { catalogue: Some(self.store.clone()), ..config };
            let hub = Some(self.hub.clone());
            Some(broker.clone().start_bridge(self.supervisor.entries(), hub, config, self.bridge_tasks))
        };
        let content_at = self.supervisor.content_at();
        broker.start_relay(cluster.clone(), self.store.clone(), self.hub.clone(), content_at, self.tasks);
        let (blobs, store) = (self.supervisor.shared_blobs(), self.store.clone());
        start_scrub(&flags.contents, &flags.data_dir, blobs, Some(store), self.tasks);
        repair::start(self.store.clone(), self.hub.clone(), cluster, self.tasks);
        resigning::start(self.store.clone(), self.supervisor.clone(), self.tasks);
        Ok(bridge)
    }
}

impl From<&LimitFlags> for Limits {
    fn from(flags: &LimitFlags) -> Self {
        let count = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
        let seconds = |number: u32| Duration::from_secs(number.into());
        Self {
            connections: count(flags.max_connections),
            connections_per_address: count(flags.max_connections_per_address),
            head_time: seconds(flags.head_timeout),
            idle_time: seconds(flags.idle_timeout),
            body_time: seconds(flags.body_timeout),
            stall_time: seconds(flags.stall_timeout),
            bytes_per_s: flags.min_rate,
            head_bytes: count(flags.max_head_bytes),
            headers: count(flags.max_headers),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command};

    fn limits_of(args: &[&str], open_files: u64) -> (Limits, Hub) {
        let args = ["grapevine", "serve"].iter().chain(args);
        let Command::Serve(flags) = Cli::parse_from(args).command else { panic!("expected the serve command") };
        let hub = Hub::new(1, true);
        (limits(&flags, open_files, &hub), hub)
    }

    #[test]
    fn flag_defaults_match_default_limits() {
        assert_eq!(limits_of(&[], u64::MAX).0, Limits::default());
    }

    #[test]
    fn low_open_file_limit_caps_connections_and_raises_condition() {
        let (limits, hub) = limits_of(&["--peers", "0"], 256);
        assert_eq!(limits.connections, 96);
        assert!(hub.read(|overview| overview.conditions.contains_key(&Condition::FewOpenFiles)));
        let (limits, hub) = limits_of(&["--peers", "0", "--max-connections", "50"], 256);
        assert_eq!(limits.connections, 50);
        assert!(hub.read(|overview| overview.conditions.is_empty()));
    }
}
