//! Released items that the product does not use. Each calls or re-exports its current counterpart.

pub(crate) mod peer;
pub(crate) mod transfer;

use std::sync::Arc;

use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_deploy::export::Exporter;
use grapevine_fleet::{Fleet, FleetConfig};
use grapevine_net::pki::host_name;
use shared::ids::PeerId;

use crate::supervisor::{Supervisor, SupervisorConfig};

pub(crate) mod root {
    pub use grapevine_deploy::deploy;

    /// Exports replicated files to an ordinary directory.
    pub mod export {
        pub use grapevine_deploy::export::{ExportConfig, ExportError, Exporter, STATE_FILE, check, start};
        pub use grapevine_deploy::hook;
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
}
