//! Released items that the product does not use. Each calls or re-exports its current counterpart.

pub(crate) mod peer;
pub(crate) mod transfer;

use std::sync::Arc;

use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_control::wire::condition_code::ConditionCode;
use grapevine_deploy::export::Exporter;
use grapevine_fleet::{Fleet, FleetConfig};
use grapevine_net::pki::host_name;
use shared::ids::PeerId;
use shared::wire::condition::Condition;
use shared::wire::update::FileUpdate;

use crate::peer::actor::Command;
use crate::peer::settling::PeerStatus;
use crate::supervisor::origin::query;
use crate::supervisor::{Supervisor, SupervisorConfig, SupervisorError};

pub(crate) mod root {
    pub use grapevine_deploy::deploy;

    /// Exports replicated files to an ordinary directory.
    pub mod export {
        pub use grapevine_deploy::export::{ExportConfig, ExportError, Exporter, STATE_FILE, check, start};
        pub use grapevine_deploy::hook;
    }
}

pub(crate) mod state {
    use std::path::Path;

    use crate::peer::PeerError;
    use crate::peer::state::damaged_records;

    /// Checks a stopped peer's database without modifying it. Blocking.
    ///
    /// # Errors
    /// Fails if the database is corrupt or unreadable.
    pub fn check(path: &Path) -> Result<(), PeerError> {
        damaged_records(path)?.map_or(Ok(()), |damage| Err(PeerError::Damaged(damage)))
    }
}

pub(crate) mod status {
    pub use grapevine_deploy::results::ExportResults;
}

impl Supervisor {
    /// Like [`Self::with_fleet`], with a roster that is not stored.
    pub fn new(config: SupervisorConfig, exporter: Option<Arc<Exporter>>, hub: Hub, tasks: &Tasks) -> Self {
        let server = config.contents.as_ref().map_or(PeerId([0; 32]), |contents| contents.store.key().peer());
        let fleet = Fleet::in_memory(FleetConfig::new(server, config.cluster.clone()), hub.clone(), tasks);
        Self::with_fleet(config, exporter, hub, fleet, host_name(), None, tasks)
    }

    /// Returns the origin peer's catalogue, including tombstones, or `None` if it is not running or does not reply.
    ///
    /// # Errors
    /// Fails if the server is shutting down.
    pub async fn known(&self) -> Result<Option<Vec<Arc<FileUpdate>>>, SupervisorError> {
        let origin = self.origin().await?;
        Ok(query(origin, Command::Known).await)
    }
}

impl PeerStatus {
    pub fn conditions(&self) -> Vec<Condition> {
        let streamed = |code| if let ConditionCode::Streamed(condition) = code { Some(condition) } else { None };
        self.active_conditions().into_iter().filter_map(streamed).collect()
    }
}
