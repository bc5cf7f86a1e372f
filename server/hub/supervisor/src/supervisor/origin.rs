//! Queries and updates the origin peer's catalogue. Callers wait for the peer themselves, so that a busy peer never
//! blocks the supervisor.

use std::sync::Arc;
use std::time::Duration;

use grapevine_p2p::peer::actor::Command as PeerCommand;
use shared::wire::signed::SignedUpdate;
use shared::wire::update::FileUpdate;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::supervisor::{Command, Supervisor, SupervisorError};

/// Timeout for copying the origin peer's catalogue. A million entries take under a second, but the peer may be busy.
const CATALOGUE_TIMEOUT: Duration = Duration::from_secs(10);

impl Supervisor {
    /// Returns the origin peer's catalogue, including tombstones, or `None` if it is not running or does not reply.
    /// Omits entries without a valid signature if signatures are required.
    pub async fn trusted(&self) -> Option<Vec<Arc<FileUpdate>>> {
        query(self.origin().await.ok()?, PeerCommand::Trusted).await
    }

    /// Returns the origin peer's entries whose signature a revocation or CA key rotation has invalidated, or `None` if
    /// it is not running or does not reply.
    pub(crate) async fn stale_signatures(&self) -> Option<Vec<Arc<SignedUpdate>>> {
        query(self.origin().await.ok()?, PeerCommand::StaleSignatures).await
    }

    /// Publishes a signed update through the origin peer, waiting while it is busy. Does nothing if it is not running.
    pub(crate) async fn publish_signed(&self, signed: Arc<SignedUpdate>) {
        if let Ok(Some(origin)) = self.origin().await {
            drop(origin.send(PeerCommand::PublishSigned(signed)).await);
        }
    }

    pub(crate) async fn origin(&self) -> Result<Option<mpsc::Sender<PeerCommand>>, SupervisorError> {
        self.request(Command::Origin).await
    }
}

pub(crate) async fn query<T>(
    peer: Option<mpsc::Sender<PeerCommand>>,
    command: fn(oneshot::Sender<T>) -> PeerCommand,
) -> Option<T> {
    let (reply, response) = oneshot::channel();
    timeout(CATALOGUE_TIMEOUT, peer?.send(command(reply))).await.ok()?.ok()?;
    timeout(CATALOGUE_TIMEOUT, response).await.ok()?.ok()
}
