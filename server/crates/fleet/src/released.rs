//! Released items that the product does not use. Each calls its current counterpart.

use std::time::Duration;

use grapevine_base::events::Hub;
use grapevine_base::shutdown::Tasks;
use grapevine_net::pki::Cluster;
use grapevine_storage::store::metadata::FileRecord;
use shared::ids::{PeerId, Version};
use shared::wire::fleet::{MachineOut, RolloutOut};
use shared::wire::status::{Digests, Hello, Report};

use crate::roster::MAX_MACHINES;
use crate::session::{Refusal, Session};
use crate::store::Loaded;
use crate::{Fleet, FleetConfig, LegacyProbes};

impl FleetConfig {
    pub fn new(server: PeerId, cluster: Cluster) -> Self {
        Self { server, cluster, expiry: Duration::from_mins(5), max_connections: MAX_MACHINES }
    }
}

impl Fleet {
    /// Starts an empty roster that is not stored.
    pub fn in_memory(config: FleetConfig, hub: Hub, tasks: &Tasks) -> Self {
        Self::start(config, None, Loaded::default(), hub, tasks)
    }

    /// Returns all machines, sorted by their unique names.
    pub fn machines(&self) -> Vec<MachineOut> {
        self.roster().into_iter().map(Into::into).collect()
    }

    /// Returns every machine's progress with a version of a file whose newest version is `latest`.
    pub fn rollout(&self, file: &FileRecord, latest: Version, legacy: &LegacyProbes) -> RolloutOut {
        self.delivery(file, latest, legacy).into()
    }
}

impl Session {
    /// Connects a peer in this process that takes no requests. Returns the digests that it must synchronise with.
    ///
    /// # Errors
    /// Fails if the peer has the server's own identity.
    pub fn local(fleet: &Fleet, hello: Hello) -> Result<(Self, Digests), Refusal> {
        Self::in_process(fleet, hello).map(|(session, digests, _requests)| (session, digests))
    }

    /// Applies a report. Returns digests if the machine must synchronise again.
    ///
    /// # Errors
    /// Fails if the session has been replaced or the report is out of sequence.
    pub fn report(&self, report: Report) -> Result<Option<Digests>, Refusal> {
        self.handle(report.into())
    }
}
