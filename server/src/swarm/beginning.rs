//! Starts a server's initial peers, retrying while the disk is full.

use std::time::Duration;

use shared::wire::condition::Condition;
use shared::words::counted;
use tokio::time::sleep;

use crate::broker::explain;
use crate::hub::Hub;
use crate::shutdown::Tasks;
use crate::swarm::{Swarm, SwarmError};

/// Retry interval. Short, so that an operator who frees space sees the effect quickly.
const AGAIN: Duration = Duration::from_secs(2);

/// Peers that have not been started yet.
struct Missing {
    swarm: Swarm,
    locals: u32,
    is_origin: bool,
}

impl Swarm {
    /// Starts `locals` local peers and the origin peer. If the disk is full, raises a condition and retries in the
    /// background.
    ///
    /// # Errors
    /// Fails if a peer cannot start for any other reason.
    pub async fn begin(&self, locals: u32, hub: &Hub, tasks: &Tasks) -> Result<(), SwarmError> {
        let mut missing = Missing { swarm: self.clone(), locals, is_origin: true };
        missing.start().await?;
        if missing.is_any() {
            hub.raise(Condition::PeersNotStarted, missing.explain("not enough disk space for peer state"));
            let (hub, token) = (hub.clone(), tasks.token().clone());
            tasks.spawn(async move { token.run_until_cancelled_owned(missing.start_later(hub)).await });
        }
        Ok(())
    }
}

impl Missing {
    fn is_any(&self) -> bool {
        self.locals > 0 || self.is_origin
    }

    /// Starts as many pending peers as disk space allows.
    async fn start(&mut self) -> Result<(), SwarmError> {
        for _ in 0..self.locals {
            self.locals -= u32::from(has_room(self.swarm.start_peer().await)?);
        }
        self.is_origin = self.is_origin && !has_room(self.swarm.start_origin().await)?;
        Ok(())
    }

    async fn start_later(mut self, hub: Hub) {
        while self.is_any() {
            sleep(AGAIN).await;
            match self.start().await {
                Err(SwarmError::ShuttingDown) => return,
                Err(error) => hub.raise(Condition::PeersNotStarted, self.explain(&explain(&error))),
                Ok(()) => {}
            }
        }
        hub.clear(Condition::PeersNotStarted);
    }

    fn explain(&self, reason: &str) -> String {
        let locals = (self.locals > 0).then(|| counted(self.locals.into(), "local peer"));
        let own = self.is_origin.then(|| "the origin peer, which serves uploaded files".to_owned());
        let who: Vec<String> = locals.into_iter().chain(own).collect();
        format!("{reason}; waiting to start {}", who.join(" and "))
    }
}

/// Maps a successful start to `true` and a disk-full error to `false`.
///
/// # Errors
/// Returns any other startup error.
fn has_room<T>(started: Result<T, SwarmError>) -> Result<bool, SwarmError> {
    match started {
        Err(SwarmError::Start(error)) if error.is_disk_full() => Ok(false),
        started => started.map(|_peer| true),
    }
}
