//! `grapevine peer`: runs a standalone peer with optional blob storage and dashboard.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use shared::wire::joining::Role;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tracing::info;

use crate::app::data_dir::lock;
use crate::app::{
    BadInput, OVERVIEW_FILES, SHUTDOWN_LIMIT, check_exposure, content_rules, export, gossip, listen, membership,
};
use crate::cli::peer::Peer;
use crate::contents::Contents;
use crate::http::limits::Limits;
use crate::http::window::{self, Window};
use crate::http::{self, HttpConfig};
use crate::hub::Hub;
use crate::log_lines::Line;
use crate::peer::counts::Counts;
use crate::peer::known::KnownFiles;
use crate::peer::log::Logs;
use crate::peer::observer::Observers;
use crate::peer::teller::Teller;
use crate::peer::{self, PeerConfig, door};
use crate::shutdown::{StopSignals, Tasks};
use crate::store::opening::CATALOGUE;
use crate::transfer::TransferConfig;
use crate::transfer::depot::Depot;

/// Runs the peer until a shutdown signal arrives.
pub(super) async fn run(flags: Peer, mut signals: StopSignals, contents: Handle) -> anyhow::Result<()> {
    let (tasks, data_dir) = (Tasks::default(), flags.data_dir.as_deref());
    if let Some(dir) = data_dir.filter(|dir| dir.join(CATALOGUE).exists()) {
        return Err(BadInput::Servers(dir.display().to_string()).into());
    }
    let cluster = membership::enter(&flags.overlay.cluster, data_dir, Role::Peer).await?;
    membership::refuse_new_identity(flags.new_identity, &cluster)?;
    check_exposure(flags.host, flags.overlay.allow_unauthenticated || cluster.role().is_some())?;
    if let Some(address) = flags.ui_listen {
        check_exposure(address.ip(), flags.overlay.allow_unauthenticated)?;
    }
    let _lock = flags.data_dir.as_deref().map(lock).transpose()?;
    membership::stay(&cluster, data_dir, None, &tasks);
    let address = SocketAddr::new(flags.host, flags.port);
    let listener = door::bind(address).map_err(|source| BadInput::Listen(address, source))?;
    let exporter = match &flags.data_dir {
        Some(dir) => export(&flags.contents, dir, &tasks).await?,
        None => None,
    };
    let transfer = flags.data_dir.as_ref().map(|dir| TransferConfig {
        dir: dir.join("contents"),
        depot: Depot::default(),
        rules: content_rules(&flags.contents),
        runtime: contents,
    });
    // Disable dashboard downloads in a cluster, where only servers know each file's permissions.
    let contents = transfer.as_ref().filter(|_| cluster.role().is_none()).map(|kept| Contents::at(kept.dir.clone()));
    let config = PeerConfig {
        transfer,
        advertise: flags.advertise,
        contacts: membership::contacts(&flags.contacts, &cluster),
        cluster,
        inject: flags.inject,
        data_dir: flags.data_dir,
        new_identity: flags.new_identity,
        gossip: gossip(&flags.overlay),
        ..PeerConfig::default()
    };
    let mut observers = Observers::default().and(Logs::default().of_a_peer()).and(Arc::new(Counts::default()));
    if let Some(address) = flags.ui_listen {
        observers = show(listen(address).await?, contents, observers, &tasks)?;
    }
    if let Some(exporter) = exporter {
        observers = observers.and(exporter);
    }
    let peer = peer::spawn(listener, config, observers, &tasks).await?;
    signals.asked_to_stop().await;
    peer.leave().await;
    tasks.shut_down(SHUTDOWN_LIMIT).await;
    Ok(())
}

/// Starts the peer's dashboard, offering downloads from `contents`. Returns `observers` plus the dashboard's own.
fn show(
    listener: TcpListener,
    contents: Option<Contents>,
    observers: Observers,
    tasks: &Tasks,
) -> anyhow::Result<Observers> {
    let address = listener.local_addr().context("failed to get the listen address")?;
    let (hub, known) = (Hub::of_a_peer(OVERVIEW_FILES), Arc::new(KnownFiles::default()));
    let window = Window { hub: hub.clone(), known: Arc::clone(&known), contents, tasks: tasks.clone() };
    let config = HttpConfig::new(0, address.ip(), Vec::new());
    let routes = window::router(window, config);
    tasks.spawn(http::door::serve(listener, routes, Limits::default(), None, tasks.clone()));
    info!("{}", Line::Ready(Some(("http", address))));
    Ok(observers.and(Arc::new(Teller::new(hub))).and(known))
}
