//! The released items of [`crate::peer`].

use std::net::SocketAddr;
use std::sync::Arc;

use grapevine_base::shutdown::Tasks;
use shared::wire::signed::SignedUpdate;
use tokio::net::TcpListener;

use crate::peer::actor::Command;
use crate::peer::observer::Observers;
use crate::peer::status::StatusConfig;
use crate::peer::{PeerConfig, PeerError, PeerHandle, spawn_reporting};

/// Like [`spawn_reporting`], for a peer that neither sends nor accepts status reports.
///
/// # Errors
/// See [`spawn_reporting`].
pub async fn spawn(
    listener: TcpListener,
    config: PeerConfig,
    observers: Observers,
    tasks: &Tasks,
) -> Result<PeerHandle, PeerError> {
    spawn_reporting(listener, config, StatusConfig::default(), observers, tasks).await
}

impl PeerHandle {
    /// Returns the address at which the peer can be dialled.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Like [`PeerHandle::publish`], for a signed update. The peer verifies it if signatures are required.
    pub async fn publish_signed(&self, signed: Arc<SignedUpdate>) {
        drop(self.commands().send(Command::PublishSigned(signed)).await);
    }
}
