//! Reports the state of a long-running command to systemd and to the operations listener.

use anyhow::Context as _;
use grapevine_api::monitor::{Host, Monitor};
use grapevine_api::{listener, ops};
use grapevine_base::shutdown::Tasks;
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tracing::{info, warn};

use crate::args::OpsFlags;
use crate::commands::BadInput;

/// Creates the process's monitor, and starts the operations listener if there is an address for it.
pub(super) async fn start_monitor(
    command: &'static str,
    flags: &OpsFlags,
    host: Host,
    tasks: &Tasks,
) -> anyhow::Result<Monitor> {
    let monitor = Monitor::new(command, host);
    if let Some(address) = flags.ops_listen {
        let socket = TcpListener::bind(address).await.map_err(|source| BadInput::OpsListen(address, source))?;
        let bound = socket.local_addr().context("failed to get the listen address")?;
        listener::start(socket, ops::router(monitor.clone()), ops::limits(), None, tasks);
        info!("[Ops] serving /metrics, /health and /ready at http://{bound}");
    }
    Ok(monitor)
}

/// Tells systemd that startup has finished. This does not wait for readiness, which depends on other machines.
pub(super) fn report_started() {
    notify(NotifyState::Ready);
}

pub(super) fn report_stopping(monitor: &Monitor) {
    monitor.set_waiting(Some("stopping"));
    notify(NotifyState::Stopping);
}

/// Does nothing unless `NOTIFY_SOCKET` is set.
fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        warn!("failed to notify systemd through NOTIFY_SOCKET: {error}");
    }
}
