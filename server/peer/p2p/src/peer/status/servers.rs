//! Keeps one status connection to each remote server, however many addresses lead to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_control::wire::status_message::ToMachine;
use grapevine_net::connection::HELLO_TIMEOUT;
use grapevine_net::dial::HostPort;
use grapevine_net::pki::credentials::Credentials;
use grapevine_net::status_link::{Link, LinkError};
use shared::backoff::Backoff;
use shared::ids::PeerId;
use shared::rng::Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{debug, info, warn};

use crate::peer::status::sender::Sender;
use crate::peer::status::tracker::Lifecycle;

/// Short, so that a restarted server knows its machines within seconds.
const RECONNECT: Backoff = Backoff { first: Duration::from_millis(250), longest: Duration::from_secs(4) };
/// For an address that responds but is not a server.
const NOT_A_SERVER: Backoff = Backoff { first: Duration::from_secs(2), longest: Duration::from_mins(1) };
/// Consecutive failures after which a warning is logged. A quick server restart causes fewer.
const WARN_AFTER: u32 = 6;

/// An address to report to, and the server that announced it, if any.
type Target = (HostPort, Option<PeerId>);

/// Reports to the `configured`, cluster and announced addresses until the peer leaves. Skips the server `own`.
pub(super) async fn report(sender: Sender, configured: Vec<HostPort>, own: Option<PeerId>) {
    let tracker = &sender.tracker;
    let (mut announced, mut lifecycle) = (tracker.servers.subscribe(), tracker.lifecycle.subscribe());
    let no_cluster = watch::Sender::default();
    let mut cluster = tracker.cluster.watch_peers().unwrap_or_else(|| no_cluster.subscribe());
    let connected = watch::Sender::new(own.into_iter().collect());
    let (mut running, mut tasks) = (BTreeMap::<Target, DropGuard>::new(), JoinSet::new());
    while *lifecycle.borrow_and_update() != Lifecycle::Left {
        let mut targets: BTreeSet<Target> =
            announced.borrow_and_update().iter().map(|(server, addr)| ((*addr).into(), Some(*server))).collect();
        targets.extend(configured.iter().chain(&*cluster.borrow_and_update()).map(|addr| (addr.clone(), None)));
        running.retain(|target, _| targets.contains(target));
        for target in targets {
            running.entry(target.clone()).or_insert_with(|| {
                let retired = CancellationToken::new();
                tasks.spawn(keep_connected(sender.clone(), target, connected.clone(), retired.clone()));
                retired.drop_guard()
            });
        }
        tokio::select! {
            _ = announced.changed() => {}
            _ = cluster.changed() => {}
            _ = lifecycle.changed() => {}
            Some(_) = tasks.join_next() => {}
        }
    }
    drop(running);
    while tasks.join_next().await.is_some() {}
}

/// Dials one address whenever its server is not in `connected`. `retired` stops dialling, but not an open connection.
async fn keep_connected(
    mut sender: Sender,
    (addr, mut server): Target,
    connected: watch::Sender<BTreeSet<PeerId>>,
    retired: CancellationToken,
) {
    let is_announced = server.is_some();
    let tracker = Arc::clone(&sender.tracker);
    let mut rng = Rng::from_seed(sender.tracker.incarnation);
    let (mut failures, mut rejections, mut delay) = (0, 0, Duration::ZERO);
    loop {
        let dial = async {
            sleep(delay).await;
            let is_needed = |connected: &BTreeSet<PeerId>| server.is_none_or(|server| !connected.contains(&server));
            drop(connected.subscribe().wait_for(is_needed).await);
            if sender.wait_until_running().await { Some(dial_server(&addr, &sender.credentials).await) } else { None }
        };
        let result = match retired.run_until_cancelled(Box::pin(dial)).await.flatten() {
            None => return,
            Some(Ok((link, id))) if connected.send_if_modified(|connected| connected.insert(*server.insert(id))) => {
                let on_accepted = || {
                    (failures, rejections) = (0, 0);
                    tracker.accepted_by.lock().insert(id);
                    info!("[Status] reporting to server {} at {addr}", id.short());
                };
                let result = Box::pin(sender.report_remotely((link, id), on_accepted)).await;
                tracker.accepted_by.lock().remove(&id);
                connected.send_if_modified(|connected| connected.remove(&id));
                result
            }
            Some(dialled) => dialled.map(drop),
        };
        delay = RECONNECT.delay(failures, &mut rng);
        let Err(error) = result else { continue };
        if matches!(error, LinkError::NotAServer) && !is_announced {
            delay = NOT_A_SERVER.delay(rejections, &mut rng);
            rejections = rejections.saturating_add(1);
        }
        failures = failures.saturating_add(1);
        if failures == WARN_AFTER {
            warn!("[Status] failed to report to {addr}: {}; retrying", explain(&error));
        } else {
            debug!("[Status] failed to report to {addr}: {}", explain(&error));
        }
    }
}

/// Connects to a server, and returns its ID.
pub async fn dial_server(addr: &HostPort, credentials: &Credentials) -> Result<(Link, PeerId), LinkError> {
    let mut link = Link::dial(addr, credentials).await?;
    match timeout(HELLO_TIMEOUT, link.receive()).await.map_err(std::io::Error::from)? {
        Ok(ToMachine::Welcome { server }) => Ok((link, server)),
        Ok(ToMachine::Refused { reason }) => Err(LinkError::Refused(reason)),
        Ok(_) | Err(_) => Err(LinkError::NotAServer),
    }
}
