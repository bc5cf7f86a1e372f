//! Starts a server's initial peers, retrying while the disk is full.

use std::time::Duration;

use grapevine_base::error_chain::explain;
use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use shared::format::counted;
use shared::wire::condition::Condition;
use tokio::time::sleep;

use crate::supervisor::{Supervisor, SupervisorError};

/// Interval between attempts to start peers on a full disk. Short, so that freeing space takes effect quickly.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

struct PendingPeers {
    supervisor: Supervisor,
    locals: u32,
    origin_pending: bool,
}

impl Supervisor {
    /// Starts `locals` local peers and the origin peer. If the disk is full, raises a condition and retries in the
    /// background.
    ///
    /// # Errors
    /// Fails if a peer cannot start for any other reason.
    pub async fn begin(&self, locals: u32, hub: &Hub, tasks: &Tasks) -> Result<(), SupervisorError> {
        let mut pending = PendingPeers { supervisor: self.clone(), locals, origin_pending: true };
        pending.start().await?;
        if pending.has_pending() {
            hub.raise(Condition::PeersNotStarted, pending.explain("not enough disk space for peer state"));
            let (hub, token) = (hub.clone(), tasks.token().clone());
            tasks.spawn(async move { token.run_until_cancelled_owned(pending.retry(hub)).await });
        }
        Ok(())
    }
}

impl PendingPeers {
    fn has_pending(&self) -> bool {
        self.locals > 0 || self.origin_pending
    }

    /// Starts as many pending peers as disk space allows.
    async fn start(&mut self) -> Result<(), SupervisorError> {
        for _ in 0..self.locals {
            self.locals -= u32::from(check_started(self.supervisor.start_peer().await)?);
        }
        self.origin_pending = self.origin_pending && !check_started(self.supervisor.start_origin().await)?;
        Ok(())
    }

    async fn retry(mut self, hub: Hub) {
        while self.has_pending() {
            sleep(RETRY_INTERVAL).await;
            match self.start().await {
                Err(SupervisorError::ShuttingDown) => return,
                Err(error) => hub.raise(Condition::PeersNotStarted, self.explain(&explain(&error))),
                Ok(()) => {}
            }
        }
        hub.clear(Condition::PeersNotStarted);
    }

    fn explain(&self, reason: &str) -> String {
        let locals = (self.locals > 0).then(|| counted(self.locals.into(), "local peer"));
        let origin = self.origin_pending.then(|| "the origin peer, which serves uploaded files".to_owned());
        let peers: Vec<String> = locals.into_iter().chain(origin).collect();
        format!("{reason}; waiting to start {}", peers.join(" and "))
    }
}

/// Maps a successful start to `true` and a disk-full error to `false`. Other errors pass through.
fn check_started<T>(started: Result<T, SupervisorError>) -> Result<bool, SupervisorError> {
    match started {
        Err(SupervisorError::Start(error)) if error.is_disk_full() => Ok(false),
        started => started.map(|_peer| true),
    }
}
