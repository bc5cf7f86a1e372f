//! Decides who may reach a server's peer ports, and follows its accounts while it runs.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use grapevine_api::monitor::Monitor;
use grapevine_base::shutdown::Tasks;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_net::enclosure::REFUSAL;
use grapevine_net::pki::Cluster;
use grapevine_storage::accounts::{AccountRegistry, AccountsError};

use crate::args::serve::Serve;
use crate::commands::{BadInput, check_exposure};

const REVIEW_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the address of the peer ports, and the cluster that they belong to.
///
/// Without a cluster, they stay on loopback, and they close to other processes once the server has accounts.
pub(super) fn peer_ports(flags: &Serve, cluster: Cluster, requires_auth: bool) -> Result<(IpAddr, Cluster), BadInput> {
    if flags.overlay.allow_unauthenticated || cluster.role().is_some() {
        return Ok((flags.peer_host.unwrap_or(flags.host), cluster));
    }

    let default = if flags.host.is_loopback() { flags.host } else { Ipv4Addr::LOCALHOST.into() };
    let host = flags.peer_host.unwrap_or(default);
    check_exposure(host, false)?;

    let cluster = cluster.enclosed();
    if requires_auth && let Some(ports) = cluster.enclosure() {
        ports.close();
    }
    Ok((host, cluster))
}

/// Closes the peer ports when the first user is added, and keeps the conditions about access current.
pub(super) fn follow(accounts: AccountRegistry, cluster: &Cluster, monitor: Monitor, tasks: &Tasks) {
    let ports = cluster.enclosure().cloned();
    tasks.spawn(tasks.token().clone().run_until_cancelled_owned(async move {
        loop {
            let found = accounts.now();
            match &found {
                Err(error @ AccountsError::Missing) => {
                    monitor.note_refusal(ConditionCode::AccountsMissing, error.to_string());
                }
                Ok(Some(_)) => {
                    monitor.clear_refusal(ConditionCode::AccountsMissing);
                    monitor.clear_refusal(ConditionCode::ApiLocalOnly);
                }
                Ok(None) | Err(_) => {}
            }

            if let Some(ports) = &ports {
                if matches!(found, Ok(Some(_)) | Err(AccountsError::Missing)) {
                    ports.close();
                }
                if ports.take_refusal() {
                    monitor.note_refusal(ConditionCode::PeerPortsClosed, REFUSAL.to_owned());
                }
            }
            tokio::time::sleep(REVIEW_INTERVAL).await;
        }
    }));
}
